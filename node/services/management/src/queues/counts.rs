//! Views of what only a queue's leader knows: message counts and consumers.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use warren_broker::clock::to_wall;
use warren_broker::queue_rpc::protocol::{ConsumerStats, QueueStats};
use warren_broker::session::client_tag;
use warren_broker::{Broker, ConsumerStatus};
use warren_metastore::records::QueueKind;
use warren_proto::ids::SessionRef;

use crate::{Pid, peers};

/// The lowest priority that counts as high.
const HIGH_PRIORITY: u8 = 5;

/// The counts of a queue of any type.
#[derive(Debug, Clone, Default, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct QueueCounts {
    pub messages: u64,
    pub messages_ready: u64,
    pub messages_unacknowledged: u64,
    pub messages_persistent: u64,
    pub message_bytes: u64,
    pub message_bytes_ready: u64,
    pub message_bytes_unacknowledged: u64,
    pub message_bytes_persistent: u64,
    pub messages_ready_ram: u64,
    pub messages_unacknowledged_ram: u64,
    pub messages_ram: u64,
    pub message_bytes_ram: u64,
    pub memory: u64,
    /// The dead letters that some target does not have yet. `messages` includes them.
    pub messages_dlx: u64,
    pub message_bytes_dlx: u64,
    pub deduplication_keys: u64,
    pub deduplication_evictions: u64,
    pub messages_deduplicated: u64,
    pub publishers: u64,
    pub consumers: usize,
    pub single_active_consumer_tag: Option<String>,
    pub single_active_consumer_pid: Option<Pid>,
    #[serde(flatten)]
    pub quorum: Option<QuorumCounts>,
}

/// The counts that only quorum queues have.
#[derive(Debug, Clone, Default, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct QuorumCounts {
    pub messages_ready_high: u64,
    pub messages_ready_normal: u64,
    pub messages_ready_returned: u64,
    pub messages_by_priority: BTreeMap<u8, u64>,
    pub messages_active_priorities: usize,
    pub messages_delayed: u64,
    /// Milliseconds since the Unix epoch, like `last_delayed_at`.
    pub next_delayed_at: Option<u64>,
    pub last_delayed_at: Option<u64>,
    pub message_groups: u64,
    pub messages_blocked: u64,
    /// The results of atomic commits that some target does not have yet. `messages` leaves them out.
    pub results_waiting: u64,
    pub result_bytes_waiting: u64,
    #[serde(serialize_with = "limit_or_unlimited")]
    pub delivery_limit: Option<u32>,
}

/// A consumer.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ConsumerInfo {
    pub queue_name: String,
    pub channel_pid: Pid,
    pub consumer_tag: String,
    pub ack_required: bool,
    pub prefetch_count: u32,
    pub active: bool,
    pub activity_status: &'static str,
    pub arguments: Value,
}

impl QueueCounts {
    /// Whether a column of a queue listing is one of these counts, so that each queue must be asked.
    pub fn has_column(column: &str) -> bool {
        let all = QueueCounts { quorum: Some(QuorumCounts::default()), ..QueueCounts::default() };
        serde_json::to_value(all).is_ok_and(|columns| columns.get(column).is_some())
    }

    pub(crate) fn new(broker: &Broker, kind: QueueKind, stats: &QueueStats) -> Self {
        let messages = stats.ready + stats.unacknowledged + stats.delayed + stats.dead;
        let bytes = stats.ready_bytes + stats.unacknowledged_bytes + stats.delayed_bytes + stats.dead_bytes;
        let counted = |status| is_active(status) || status == ConsumerStatus::Waiting;
        let single = stats.consumers.iter().find(|consumer| consumer.status == ConsumerStatus::SingleActive);
        let common = QueueCounts {
            messages,
            messages_ready: stats.ready,
            messages_unacknowledged: stats.unacknowledged,
            messages_persistent: messages.saturating_sub(stats.transient),
            message_bytes: bytes,
            message_bytes_ready: stats.ready_bytes,
            message_bytes_unacknowledged: stats.unacknowledged_bytes,
            message_bytes_persistent: bytes.saturating_sub(stats.transient_bytes),
            memory: stats.memory_bytes,
            messages_dlx: stats.dead,
            message_bytes_dlx: stats.dead_bytes,
            deduplication_keys: stats.gates.keys,
            deduplication_evictions: stats.gates.evictions,
            messages_deduplicated: stats.gates.duplicates,
            publishers: stats.publishers,
            consumers: stats.consumers.iter().filter(|consumer| counted(consumer.status)).count(),
            single_active_consumer_tag: single.map(tag),
            single_active_consumer_pid: single.map(|consumer| session_pid(broker, consumer.session)),
            ..QueueCounts::default()
        };
        match kind {
            QueueKind::Classic | QueueKind::MqttQos0 => QueueCounts {
                messages_ready_ram: stats.in_memory.min(stats.ready),
                messages_unacknowledged_ram: stats.in_memory.saturating_sub(stats.ready).min(stats.unacknowledged),
                messages_ram: stats.in_memory,
                message_bytes_ram: stats.memory_bytes,
                ..common
            },
            // Bodies are in the log, not in memory.
            QueueKind::Quorum => QueueCounts { quorum: Some(QuorumCounts::new(stats)), ..common },
            QueueKind::Stream => common,
        }
    }
}

impl QuorumCounts {
    fn new(stats: &QueueStats) -> Self {
        let high: u64 =
            stats.by_priority.iter().filter(|(priority, _)| *priority >= HIGH_PRIORITY).map(|(_, n)| n).sum();
        QuorumCounts {
            messages_ready_high: high,
            messages_ready_normal: stats.ready.saturating_sub(high + stats.returned + stats.gates.blocked),
            messages_ready_returned: stats.returned,
            messages_by_priority: stats.by_priority.iter().copied().collect(),
            messages_active_priorities: stats.by_priority.len(),
            messages_delayed: stats.delayed,
            next_delayed_at: stats.delayed_until.map(|(next, _)| to_wall(next)),
            last_delayed_at: stats.delayed_until.map(|(_, last)| to_wall(last)),
            message_groups: stats.gates.groups,
            messages_blocked: stats.gates.blocked,
            results_waiting: stats.results,
            result_bytes_waiting: stats.result_bytes,
            delivery_limit: stats.delivery_limit,
        }
    }
}

impl ConsumerInfo {
    pub(crate) fn new(broker: &Broker, queue: &str, consumer: &ConsumerStats) -> Self {
        ConsumerInfo {
            queue_name: queue.to_owned(),
            channel_pid: session_pid(broker, consumer.session),
            consumer_tag: tag(consumer),
            ack_required: consumer.ack_required,
            prefetch_count: consumer.prefetch,
            active: is_active(consumer.status),
            activity_status: activity(consumer.status),
            arguments: if consumer.priority == 0 { json!({}) } else { json!({"x-priority": consumer.priority}) },
        }
    }
}

fn limit_or_unlimited<S: Serializer>(limit: &Option<u32>, serializer: S) -> Result<S::Ok, S::Error> {
    match limit {
        Some(limit) => serializer.serialize_u32(*limit),
        None => serializer.serialize_str("unlimited"),
    }
}

fn tag(consumer: &ConsumerStats) -> String {
    String::from_utf8_lossy(client_tag(&consumer.tag)).into_owned()
}

pub(crate) fn session_pid(broker: &Broker, session: SessionRef) -> Pid {
    Pid::new(peers::name(broker, session.node), session.incarnation, session.id)
}

fn is_active(status: ConsumerStatus) -> bool {
    matches!(status, ConsumerStatus::Up | ConsumerStatus::SingleActive)
}

/// A consumer's status in RabbitMQ's words.
fn activity(status: ConsumerStatus) -> &'static str {
    match status {
        ConsumerStatus::Up => "up",
        ConsumerStatus::SingleActive => "single_active",
        ConsumerStatus::Waiting => "waiting",
        ConsumerStatus::Suspected => "suspected_down",
        ConsumerStatus::TimedOut => "timeout",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_counts_need_the_queue_to_be_asked() {
        assert!(["messages", "delivery_limit", "next_delayed_at"].into_iter().all(QueueCounts::has_column));
        assert!(!["name", "leader", "quorum"].into_iter().any(QueueCounts::has_column));
    }
}
