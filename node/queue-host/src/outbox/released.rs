//! A message that leaves a holding queue: its new form, and its route.

use bytes::Bytes;
use warren_metastore::projections::{QueueTarget, Routed};
use warren_metastore::records::Hold;
use warren_proto::message::{KeysHeader, Message, annotations};
use warren_proto::table::{FieldValue, ValueRef};

use crate::dead_letter::deaths::{died_in, public_keys};
use crate::queue_rpc::router::QueueRouter;
use crate::recent_history::Passed;

/// The most holding queues that a message passes in a row. Deduplicating exchanges that are bound in a circle would
/// otherwise pass it round forever, if each forgot its key before it came back.
const MAX_HOLDS: i64 = 8;

/// A message that a delayed or deduplicating exchange has kept in its *holding queue*, and now routes.
pub(super) struct Released {
    pub message: Message,
    hold: Hold,
    /// The number of holding queues that the message has passed, including this one.
    holds: i64,
}

fn is_holding(queue: &QueueTarget) -> bool {
    Hold::of_queue(&queue.name, queue.kind).is_some()
}

impl Released {
    /// Removes what only the holding queue needed. `None` if the annotations cannot be parsed.
    pub fn new(mut message: Message, hold: Hold) -> Option<Self> {
        let holds = message.annotations().get(annotations::HOLDS).and_then(ValueRef::as_int).unwrap_or(0) + 1;

        if !message.annotations().is_empty() {
            let mut kept = message.annotations().to_table().ok()?;
            kept.remove(annotations::HOLDS);
            kept.remove(annotations::DELAY);
            if message.received_at_ms().is_some() {
                // An MQTT message's expiry interval starts now, as any other time to live does.
                kept.set(annotations::RECEIVED_AT, warren_cluster::clock::now_ms() as i64);
            }
            message = message.with_annotations(&kept);
        }

        let message = if hold == Hold::Delay { message.with_delay_served() } else { message };
        Some(Released { message, hold, holds })
    }

    /// Routes the message by the current bindings of `exchange`.
    pub fn route(&self, router: &QueueRouter, vhost: &str, exchange: &str) -> (Routed, Passed) {
        let converted = self.message.clone().into_amqp091();
        let hidden_keys = converted.keys_in(KeysHeader::Bcc).into_iter().flatten();
        let keys: Vec<&[u8]> = public_keys(&converted).chain(hidden_keys).collect();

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

    /// The head that `queue` gets. The count of holding queues passed is added only if `queue` is another holding
    /// queue.
    pub fn head_for(&self, queue: &QueueTarget) -> Bytes {
        if is_holding(queue) {
            self.message.with_annotation(annotations::HOLDS, FieldValue::I64(self.holds)).head().clone()
        } else {
            self.message.head().clone()
        }
    }
}
