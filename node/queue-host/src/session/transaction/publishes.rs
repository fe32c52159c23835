//! Keeps the routed publishes of a transaction in a [`Spool`].
//!
//! A route goes into the spool with its message, since it can be the larger of the two. The queues and exchanges that
//! routes refer to stay in a table in memory, so a route can be rebuilt even if one of them was deleted meanwhile.

use std::sync::Arc;

use bincode::config::standard;
use bincode::{Decode, Encode};
use indexmap::{IndexMap, IndexSet};
use rustc_hash::FxBuildHasher;
use warren_error::{BrokerError, Failure};
use warren_memory::intake::{Spool, SpoolOwner};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Exchange, Stored};
use warren_proto::ids::Reference;
use warren_recent_history::Passed;

use crate::direct_reply::ReplyAddress;
use crate::queue_rpc::protocol::{Attributes, QueuedMessage};
use crate::route::{Route, Traced};

#[derive(Debug)]
pub struct BufferedPublish {
    pub route: Route,
    pub message: QueuedMessage,
    pub mandatory: bool,
}

/// All of a publish but its head and body. Queues and exchanges are positions in the [`Destinations`].
#[derive(Encode, Decode)]
struct Envelope {
    exchange: Option<usize>,
    is_traced: bool,
    queues: Vec<usize>,
    history: Vec<usize>,
    routed_at: u64,
    replies: Vec<String>,
    generation: u64,
    repeatable: bool,
    narrowed: bool,
    retry_in: Option<usize>,
    mandatory: bool,
    delivery_count: u32,
    priority: Option<u8>,
    ttl_ms: Option<u64>,
}

/// What the routes of a transaction refer to.
#[derive(Default)]
struct Destinations {
    /// The names of exchanges, and of the virtual host.
    names: IndexSet<Arc<str>, FxBuildHasher>,
    /// Keyed by the target's memory address. The queue's id would be ambiguous, because it stays the same when the
    /// queue is moved or converted.
    queues: IndexMap<usize, Arc<QueueTarget>, FxBuildHasher>,
    history: IndexMap<usize, Arc<Stored<Exchange>>, FxBuildHasher>,
    /// The same for all traced publishes of a session.
    traced: Option<Arc<Traced>>,
}

impl Destinations {
    fn envelope(&mut self, route: &Route, attributes: Attributes, mandatory: bool) -> Envelope {
        // The stamps are not stored, because they were already applied to the message.
        let Route { exchange, traced, stamps: _, queues, history, replies, generation, repeatable, narrowed, retry_in } =
            route;
        let Attributes { delivery_count, priority, ttl_ms } = attributes;
        if traced.is_some() {
            self.traced.clone_from(traced);
        }

        Envelope {
            exchange: exchange.clone().map(|name| self.names.insert_full(name).0),
            is_traced: traced.is_some(),
            queues: queues.iter().map(|queue| intern(&mut self.queues, queue)).collect(),
            history: history.exchanges.iter().map(|exchange| intern(&mut self.history, exchange)).collect(),
            routed_at: history.routed_at.0,
            replies: replies.iter().map(ReplyAddress::encode).collect(),
            generation: *generation,
            repeatable: *repeatable,
            narrowed: *narrowed,
            retry_in: retry_in.clone().map(|vhost| self.names.insert_full(vhost).0),
            mandatory,
            delivery_count,
            priority,
            ttl_ms,
        }
    }

    fn route(&self, envelope: &Envelope) -> Route {
        let passed = envelope.history.iter().map(|at| Arc::clone(&self.history[*at])).collect();
        Route {
            exchange: envelope.exchange.map(|at| Arc::clone(&self.names[at])),
            traced: self.traced.clone().filter(|_| envelope.is_traced),
            stamps: None,
            queues: envelope.queues.iter().map(|at| Arc::clone(&self.queues[*at])).collect(),
            history: Passed { exchanges: passed, routed_at: Reference(envelope.routed_at) },
            replies: envelope.replies.iter().filter_map(|name| ReplyAddress::decode(name.as_bytes())).collect(),
            generation: envelope.generation,
            repeatable: envelope.repeatable,
            narrowed: envelope.narrowed,
            retry_in: envelope.retry_in.map(|at| Arc::clone(&self.names[at])),
        }
    }
}

/// The position of `value` in `table`, to which it is added if it is new.
fn intern<T>(table: &mut IndexMap<usize, Arc<T>, FxBuildHasher>, value: &Arc<T>) -> usize {
    let entry = table.entry(Arc::as_ptr(value).addr());
    let position = entry.index();
    entry.or_insert_with(|| Arc::clone(value));
    position
}

/// Publishes in their order.
pub struct Publishes {
    /// Each record is an envelope, a head and a body.
    pub spool: Spool<3>,
    destinations: Destinations,
    scratch: Vec<u8>,
}

impl Publishes {
    pub fn new(owner: Arc<SpoolOwner>) -> Self {
        Publishes { spool: Spool::new(owner), destinations: Destinations::default(), scratch: Vec::new() }
    }

    pub fn push(&mut self, route: &Route, message: &QueuedMessage, mandatory: bool) {
        let envelope = self.destinations.envelope(route, message.attributes, mandatory);
        self.scratch.clear();
        bincode::encode_into_std_write(envelope, &mut self.scratch, standard()).expect("a vector takes any write");
        self.spool.push([&self.scratch, &message.head, &message.body]);
    }

    /// See [`Spool::pop`].
    pub fn pop(&mut self) -> Result<Option<BufferedPublish>, BrokerError> {
        let Some([envelope, head, body]) = self.spool.pop()? else { return Ok(None) };
        let (envelope, _): (Envelope, _) = bincode::decode_from_slice(&envelope, standard())
            .map_err(|error| Failure::UnreadableTransaction { cause: error.to_string() })?;

        let Envelope { delivery_count, priority, ttl_ms, mandatory, .. } = envelope;
        let message = QueuedMessage { head, body, attributes: Attributes { delivery_count, priority, ttl_ms } };
        Ok(Some(BufferedPublish { route: self.destinations.route(&envelope), message, mandatory }))
    }

    pub fn clear(&mut self) {
        self.spool.clear();
        self.destinations = Destinations::default();
    }
}
