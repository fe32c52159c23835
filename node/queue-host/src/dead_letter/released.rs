//! A message that leaves a holding queue: its new form, and its route.

use bytes::Bytes;
use warren_metastore::projections::{QueueTarget, Routed};
use warren_metastore::records::Hold;
use warren_proto::message::{KeysHeader, Message, annotations};
use warren_proto::table::{FieldValue, ValueRef};

use super::deaths::died_in;
use super::source::{Source, queued};
use crate::queue_rpc::protocol::QueuedMessage;
use crate::recent_history::Passed;

/// Holding queues that a message passes in a row, at most. Exchanges that are bound in a circle would pass it round for
/// ever if they forgot its key in between.
const MAX_HOLDS: i64 = 8;

pub(super) struct Released {
    pub message: Message,
    hold: Hold,
    /// Holding queues that it has passed, with this one.
    holds: i64,
}

fn is_holding(queue: &QueueTarget) -> bool {
    Hold::of_queue(&queue.name, queue.kind).is_some()
}

impl Released {
    /// `None` if it cannot be read.
    pub fn new(container: Bytes, hold: Hold) -> Option<Self> {
        let mut message = Message::parse(container).ok()?;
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

    /// Where the bindings of `exchange` lead it now.
    pub fn route(&self, source: &Source, exchange: &str) -> (Routed, Passed) {
        let (converted, mut keys) = (self.message.clone().into_amqp091(), vec![self.message.routing_key()]);
        for header in [KeysHeader::Cc, KeysHeader::Bcc] {
            keys.extend(converted.keys_in(header).into_iter().flatten());
        }
        let (view, me) = (source.router.metadata().projections().peek(), source.router.me());
        let route =
            view.vhost(&source.vhost).map(|vhost| vhost.route_released(me, exchange, self.hold, &keys, &self.message));
        let (mut queues, exchanges) = route.unwrap_or_default();
        // The queue that dead-lettered it could not see past this exchange. A delay is served once, and needs no such check.
        let died_in = if self.hold == Hold::Deduplication { died_in(&self.message) } else { Vec::new() };
        queues.retain(|queue| {
            !died_in.iter().any(|name| name == queue.name.as_bytes()) && (self.holds < MAX_HOLDS || !is_holding(queue))
        });
        (queues, Passed { exchanges, routed_at: view.applied() })
    }

    /// `failed`: deliveries that failed in earlier queues.
    pub fn copy_for(&self, queue: &QueueTarget, failed: u32) -> QueuedMessage {
        let mut copy = match is_holding(queue) {
            true => queued(&self.message.with_annotation(annotations::HOLDS, FieldValue::I64(self.holds)), failed),
            false => queued(&self.message, failed),
        };
        copy.attributes.ttl_ms = self.message.expiration_ms();
        copy
    }
}
