//! How long messages have waited in the queues that this node leads.

use std::collections::HashMap;

use warren_broker::Broker;
use warren_broker::clock::now_ms;
use warren_broker::queue_rpc::protocol::{ConsumerStats, QueueStats};
use warren_proto::ids::GroupId;
use warren_queues::Arrival;

/// The time since a message arrived or, if it was delayed, was due.
#[derive(Debug, Clone, Copy)]
pub struct Age {
    /// Whole seconds, rounded down.
    pub seconds: u64,
    /// The message may be older: the classic store has no times, so this counts from a start of the queue's node.
    pub is_lower_bound: bool,
}

/// The seconds since a cluster time in ms.
pub fn seconds_since(at_ms: u64) -> u64 {
    now_ms().saturating_sub(at_ms) / 1000
}

/// The age of each queue's oldest message. A queue is left out if it has none, or if its disk is not read in time.
pub async fn oldest_messages(broker: &Broker, led: &[&(GroupId, QueueStats)]) -> HashMap<GroupId, Age> {
    let since = |at_ms| Age { seconds: seconds_since(at_ms), is_lower_bound: false };
    let uptime = Age { seconds: broker.started().elapsed().as_secs(), is_lower_bound: true };
    let mut ages = HashMap::new();
    let mut in_log = Vec::new();
    let mut in_stream = Vec::new();
    for (group, stats) in led {
        match stats.oldest {
            Some(Arrival::At(at_ms)) => _ = ages.insert(*group, since(at_ms)),
            Some(Arrival::Before(at_ms)) => _ = ages.insert(*group, Age { is_lower_bound: true, ..since(at_ms) }),
            Some(Arrival::Restored) => _ = ages.insert(*group, uptime),
            Some(Arrival::InStream(offset)) => in_stream.push((*group, offset)),
            None if stats.longest_waiting.is_empty() => {}
            Some(Arrival::InLog(_)) | None => in_log.push((*group, stats.longest_waiting.clone())),
        }
    }
    let (entries, chunks) = tokio::join!(broker.waiting_since(in_log), broker.chunk_times(in_stream));
    ages.extend(entries.into_iter().chain(chunks).map(|(group, at_ms)| (group, since(at_ms))));
    ages
}

/// Whether a queue has a message whose age can be measured, even if [`oldest_messages`] has not read it in time.
pub fn has_oldest_message(stats: &QueueStats) -> bool {
    stats.oldest.is_some() || !stats.longest_waiting.is_empty()
}

/// The most seconds for which one of a queue's consumers has held a delivery.
pub fn oldest_unacknowledged(stats: &QueueStats) -> Option<u64> {
    stats.consumers.iter().filter_map(oldest_delivery).max()
}

/// The seconds for which a consumer has held its oldest delivery.
pub fn oldest_delivery(consumer: &ConsumerStats) -> Option<u64> {
    consumer.oldest_delivery?.at_ms.map(seconds_since)
}
