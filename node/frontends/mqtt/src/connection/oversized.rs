//! Passes a shared subscription's message on to another member if it exceeds this client's Maximum Packet Size.
//!
//! Members declare their limits as consumer arguments, so the queue can tell whether anyone could take a message. While
//! those members are busy, the queue redelivers a requeued message to this client at once. So oversized messages are
//! requeued only once a tick, which is every 100 ms.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::queue_rpc::protocol::ConsumerStats;
use warren_broker::{ConsumerStatus, Delivered, Settlement};
use warren_metastore::projections::QueueTarget;
use warren_proto::mqtt::MAX_REMAINING_LENGTH;
use warren_proto::table::{FieldTable, FieldValue};

use super::state::Oversized;
use super::{Connection, queued};

const LIMIT_ARGUMENT: &str = "x-mqtt-maximum-packet-size";
/// How long a connection waits for a queue to list its consumers. The next tick asks again.
const LISTING_TIMEOUT: Duration = Duration::from_secs(1);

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
        self.backlog.hold_oversized(delivery, packet_size);
        self.timer.note_activity();
    }

    /// Returns the held messages that another member can take, and rejects the rest.
    pub(super) async fn settle_oversized(&mut self) {
        while let Some((tag, batch)) = self.backlog.take_oversized() {
            let queue = self.session.consumed().find(|(other, _)| **other == tag).map(|(_, queue)| Arc::clone(queue));
            let Some(queue) = queue else {
                // The client has unsubscribed.
                batch
                    .iter()
                    .for_each(|message| self.settle(message.delivery_tag, Settlement::Requeue { failed: false }));
                continue;
            };
            let Ok(stats) = self.mqtt.broker.queue_stats(&queue, LISTING_TIMEOUT).await else {
                self.backlog.postpone_oversized(batch);
                self.timer.note_activity();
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
