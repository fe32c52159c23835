//! A message that leaves a holding queue: its new form, and its route.

use bytes::Bytes;
use warren_metastore::projections::{QueueTarget, Routed};
use warren_metastore::records::Hold;
use warren_proto::message::{KeysHeader, Message, annotations};
use warren_proto::table::{FieldValue, ValueRef};
use warren_queues::quorum::DeadReason;
use warren_recent_history::Passed;

use crate::dead_letter::REASONS;
use crate::dead_letter::deaths::{died_in, public_keys};
use crate::queue_rpc::router::QueueRouter;

/// The most holding queues that a message passes in a row. Deduplicating exchanges that are bound in a circle would
/// otherwise pass it round forever, if each forgot its key before it came back.
const MAX_HOLDS: i64 = 8;

/// A message that a delayed or deduplicating exchange has kept in its *holding queue*, and now routes.
pub(crate) struct Released {
    pub message: Message,
    hold: Hold,
    /// The number of holding queues that the message has passed, including this one.
    holds: i64,
    /// Whether the message was published as mandatory, so that this holding queue must keep it until it has a route.
    pub is_mandatory: bool,
}

fn is_holding(queue: &QueueTarget) -> bool {
    Hold::of_queue(&queue.name, queue.kind).is_some()
}

impl Released {
    /// Removes what only the holding queue, whose name is `queue`, needed. `None` if the annotations cannot be parsed.
    pub fn new(mut message: Message, hold: Hold, queue: &str) -> Option<Self> {
        let holds = message.annotations().get(annotations::HOLDS).and_then(ValueRef::as_int).unwrap_or(0) + 1;
        let is_mandatory =
            message.annotations().get(annotations::MANDATORY_IN) == Some(ValueRef::LongStr(queue.as_bytes()));

        if !message.annotations().is_empty() {
            let mut kept = message.annotations().to_table().ok()?;
            kept.remove(annotations::HOLDS);
            kept.remove(annotations::DELAY);
            kept.remove(annotations::MANDATORY_IN);
            if message.received_at_ms().is_some() {
                // An MQTT message's expiry interval starts now, as any other time to live does.
                kept.set(annotations::RECEIVED_AT, warren_cluster::clock::now_ms() as i64);
            }
            message = message.with_annotations(&kept);
        }

        let message = if hold == Hold::Delay { message.with_delay_served() } else { message };
        Some(Released { message, hold, holds, is_mandatory })
    }

    /// The keys to route the message by.
    pub fn keys(&self) -> Vec<Bytes> {
        let converted = self.message.clone().into_amqp091();
        let hidden_keys = converted.keys_in(KeysHeader::Bcc).into_iter().flatten();
        public_keys(&converted).chain(hidden_keys).map(Bytes::copy_from_slice).collect()
    }

    /// The queue that the message last died in, and why, if it is a dead letter.
    pub fn last_death(&self) -> Option<(String, DeadReason)> {
        let text = |name| Some(self.message.header(name)?.to_value().ok()?.as_str()?.to_owned());
        let reason = text("x-last-death-reason").filter(|_| self.message.is_dead_lettered())?;
        Some((text("x-last-death-queue")?, REASONS.into_iter().find(|known| known.name() == reason)?))
    }

    /// Routes the message by the current bindings of `exchange`.
    pub fn route(&self, router: &QueueRouter, vhost: &str, exchange: &str) -> (Routed, Passed) {
        let keys = self.keys();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();

        let view = router.metadata().projections().peek();
        let route =
            view.vhost(vhost).map(|vhost| vhost.route_released(router.me(), exchange, self.hold, &keys, &self.message));
        let (mut queues, exchanges) = route.unwrap_or_default();

        // Check for dead-letter cycles here, because the queue that dead-lettered the message saw only the holding
        // queue as its target. A delayed exchange holds a message only once, and needs no such check.
        let died_in = if self.hold == Hold::Deduplication { died_in(&self.message) } else { Vec::new() };
        queues.retain(|queue| {
            !died_in.iter().any(|name| name == queue.name.as_bytes()) && (self.holds < MAX_HOLDS || !is_holding(queue))
        });
        (queues, Passed { exchanges, routed_at: view.applied() })
    }

    /// The head that `queue` gets. Only another holding queue gets the count of those passed, and learns that the message
    /// is mandatory.
    pub fn head_for(&self, queue: &QueueTarget) -> Bytes {
        if !is_holding(queue) {
            return self.message.head().clone();
        }

        let mut message = self.message.with_annotation(annotations::HOLDS, FieldValue::I64(self.holds));
        if self.is_mandatory {
            message = message.with_annotation(annotations::MANDATORY_IN, FieldValue::text(&*queue.name));
        }
        message.head().clone()
    }
}
