//! Passes a shared subscription's message on to another member if it exceeds this client's Maximum Packet Size.
//!
//! Members declare their limits as consumer arguments, so the queue can tell whether anyone could take a message. While
//! those members are busy, the queue redelivers a requeued message to this client at once. So oversized messages are
//! requeued only once a tick, which is every 100 ms.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_broker::queue_rpc::protocol::ConsumerStats;
use warren_broker::{ConsumerStatus, Delivered, Settlement};
use warren_metastore::projections::QueueTarget;
use warren_proto::message::Message;
use warren_proto::mqtt::{MAX_REMAINING_LENGTH, Qos};
use warren_proto::table::{FieldTable, FieldValue};

use super::{Connection, queued};

const LIMIT_ARGUMENT: &str = "x-mqtt-maximum-packet-size";
/// How long a connection waits for a queue to list its consumers. The next tick asks again.
const LISTING_TIMEOUT: Duration = Duration::from_secs(1);

/// An unsettled delivery. The consumer's prefetch bounds their number.
pub struct Oversized {
    pub consumer_tag: Bytes,
    delivery_tag: u64,
    packet_size: usize,
    /// A QoS 0 message is enqueued anew, since no member sends one that is marked as redelivered.
    copy: Option<Message>,
}

fn limit_of(consumer: &ConsumerStats) -> usize {
    let arguments = FieldTable::decode_bare(&consumer.arguments).unwrap_or_default();
    arguments.get(LIMIT_ARGUMENT).and_then(FieldValue::as_int).map_or(MAX_REMAINING_LENGTH, |limit| limit as usize)
}

/// The largest packet that a consumer takes, among those that get turns beside the members.
fn largest_limit(consumers: &[ConsumerStats]) -> usize {
    let served =
        consumers.iter().filter(|consumer| matches!(consumer.status, ConsumerStatus::Up) && consumer.priority >= 0);
    served.map(limit_of).max().unwrap_or(0)
}

impl Connection {
    /// The consumer arguments for a shared subscription.
    pub(super) fn member_arguments(&self) -> FieldTable {
        FieldTable::new().with(LIMIT_ARGUMENT, self.encoder.max_packet_size as i64)
    }

    /// Keeps a delivery until the next tick.
    pub(super) fn hold_oversized(&mut self, delivery: &Delivered, packet_size: usize) {
        let copy = Message::parse(delivery.container.clone())
            .ok()
            .filter(|message| !delivery.redelivered && message.mqtt_attributes().qos == Qos::Zero);
        let consumer_tag = delivery.tag.clone();
        let delivery_tag = delivery.delivery_tag;
        self.oversized.push(Oversized { consumer_tag, delivery_tag, packet_size, copy });
        self.pause = Duration::ZERO;
    }

    /// Returns the held messages that another member can take, and rejects the rest.
    pub(super) async fn settle_oversized(&mut self) {
        let mut held = std::mem::take(&mut self.oversized);
        while let Some(tag) = held.first().map(|first| first.consumer_tag.clone()) {
            let batch: Vec<_> = held.extract_if(.., |other| other.consumer_tag == tag).collect();
            let queue = self.session.consumed().find(|(other, _)| **other == tag).map(|(_, queue)| Arc::clone(queue));
            let Some(queue) = queue else {
                // The client has unsubscribed.
                batch
                    .iter()
                    .for_each(|message| self.settle(message.delivery_tag, Settlement::Requeue { failed: false }));
                continue;
            };
            let Ok(stats) = self.mqtt.broker.queue_stats(&queue, LISTING_TIMEOUT).await else {
                // Move this queue's messages to the back, so that the next attempt asks the other queues first.
                held.extend(batch);
                self.oversized = held;
                self.pause = Duration::ZERO;
                return;
            };
            let limit = largest_limit(&stats.consumers);
            batch.into_iter().for_each(|message| self.pass_on(message, &queue, limit));
        }
    }

    fn pass_on(&mut self, message: Oversized, queue: &Arc<QueueTarget>, limit: usize) {
        let settlement = match message.copy {
            _ if message.packet_size > limit => Settlement::Discard { failed: true },
            Some(copy) => {
                self.session.publish(std::slice::from_ref(queue), queued(&copy));
                Settlement::Ack
            }
            None => Settlement::Requeue { failed: false },
        };
        self.settle(message.delivery_tag, settlement);
    }
}
