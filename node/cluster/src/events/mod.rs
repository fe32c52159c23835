//! What has happened on this node: [`Event`]s for the event exchange, entries for the [`History`], and traced messages
//! for the firehose.
//!
//! Reporting never waits. Each kind has a bounded backlog, which drops and counts what does not fit.

mod attribution;
mod bounded_queue;
mod deletions;
mod history;
mod kind;
mod records;
mod request;
mod watchers;

use std::cell::LazyCell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use serde_json::{Map, Value};
use warren_proto::table::{FieldTable, FieldValue};

pub use attribution::{Attributed, acting_user};
pub use bounded_queue::BoundedQueue;
pub use deletions::Deletions;
pub use history::{Category, History, Importance, PendingEntry, is_temporary};
pub use kind::EventKind;
pub use request::{RequestDetails, Requester};
pub use watchers::Watcher;
use watchers::Watchers;

/// The field that names who caused an event.
pub const ACTOR: &str = "user_who_performed_action";
/// The value of [`ACTOR`] for the node's own actions.
pub const INTERNAL_USER: &str = "rmq-internal";
/// The value of [`ACTOR`] if this node does not know the user.
pub const UNKNOWN_USER: &str = "unknown";

/// One change of state.
#[derive(Debug, Clone)]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// When, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Its properties, as an encoded table.
    pub fields: Bytes,
}

/// A message that a client published or received in a traced virtual host.
#[derive(Debug)]
pub struct Trace {
    /// The traced virtual host.
    pub vhost: Arc<str>,
    /// The queue that delivered it; `None` for a publish.
    pub queue: Option<Arc<str>>,
    /// What the message itself does not tell, as an encoded table.
    pub fields: Bytes,
    /// The whole message.
    pub container: Bytes,
}

/// A node's events, traced messages and history entries that wait to be published or stored.
#[derive(Debug, Default, warren_env::SendSync)]
pub struct Events {
    /// Whether the event exchange takes events.
    enabled: AtomicBool,
    watchers: Watchers,
    /// Events that wait for the event exchange.
    pub backlog: BoundedQueue<Event>,
    /// Messages that wait for the firehose.
    pub traces: BoundedQueue<Trace>,
    /// Entries that wait to be stored.
    pub history: History,
    /// Deleted queues that wait for their line in the log.
    pub deletions: Arc<Deletions>,
}

impl Events {
    /// Whether the event exchange or a watcher wants all events. The history gets its kinds of events regardless.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Relaxed) || self.watchers.any()
    }

    /// Starts or stops the events for the event exchange. Returns whether they were enabled before.
    pub fn set_enabled(&self, enabled: bool) -> bool {
        self.enabled.swap(enabled, Relaxed)
    }

    /// A reader of the events from now on; `None` if there are too many.
    pub fn watch(&self) -> Option<Watcher> {
        self.watchers.add()
    }

    /// Reports an event. `fields` runs only if the event is kept.
    pub fn emit(&self, kind: EventKind, fields: impl FnOnce() -> FieldTable) {
        self.emit_with_details(kind, &Map::new(), fields);
    }

    /// Like [`emit`](Self::emit), with `details` that only the history gets. The event keeps RabbitMQ's fields.
    pub fn emit_with_details(
        &self,
        kind: EventKind,
        details: &Map<String, Value>,
        fields: impl FnOnce() -> FieldTable,
    ) {
        self.report(kind, Some(Importance::Notable), details, fields);
    }

    /// Without an `importance`, the event stays out of the history.
    fn report(
        &self,
        kind: EventKind,
        importance: Option<Importance>,
        details: &Map<String, Value>,
        fields: impl FnOnce() -> FieldTable,
    ) {
        let event = LazyCell::new(|| {
            let at_ms = warren_env::time::wall_ms();
            Event { kind, at_ms, fields: fields().to_bytes() }
        });

        if let Some(importance) = importance.filter(|_| kind.is_in_history()) {
            self.history.record_event(importance, &event, details);
        }
        if self.watchers.any() {
            self.watchers.push(&event);
        }
        if self.enabled.load(Relaxed) {
            self.backlog.push(|| (event.fields.len(), Event::clone(&event)));
        }
    }

    /// Events and traced messages that were dropped since the node started.
    pub fn dropped(&self) -> [u64; 2] {
        [self.backlog.dropped(), self.traces.dropped()]
    }
}

/// An encoded table as a field.
pub fn table(encoded: &[u8]) -> FieldTable {
    FieldTable::decode_bare(encoded).unwrap_or_default()
}

/// A list of names as a field.
pub fn texts(items: impl IntoIterator<Item = impl AsRef<str>>) -> FieldValue {
    FieldValue::Array(items.into_iter().map(|item| item.as_ref().into()).collect())
}
