//! What a queue reports of its messages and consumers.

use std::sync::LazyLock;

use bytes::Bytes;
use warren_proto::ids::{Reference, SessionRef};
use warren_queues::Drops;
use warren_queues::quorum::ConsumerStatus;

/// A queue's stats as its leader knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueStats {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages delivered and not settled.
    pub unacknowledged: u64,
    /// Body bytes of ready messages.
    pub ready_bytes: u64,
    /// Body bytes of unacknowledged messages.
    pub unacknowledged_bytes: u64,
    /// Sessions that publish.
    pub publishers: u64,
    /// The first [`LISTED_PUBLISHERS`](Self::LISTED_PUBLISHERS) of them. Not sent to other nodes.
    pub publisher_sessions: Vec<SessionRef>,
    /// When the oldest ready or unacknowledged message arrived. Not sent to other nodes.
    pub oldest: Option<warren_queues::Arrival>,
    /// The candidates for the oldest message, which a replicated queue reports instead of `oldest`. Not sent to other
    /// nodes.
    pub longest_waiting: Vec<Reference>,
    /// Consumers.
    pub consumers: Vec<ConsumerStats>,
    /// Further consumers, which are only counted.
    pub unlisted_consumers: u64,
    /// Dead letters that the queue keeps until their targets have them.
    pub dead: u64,
    /// Bytes of their bodies.
    pub dead_bytes: u64,
    /// The results of atomic commits that wait for their targets. They are not among the queue's messages.
    pub results: u64,
    /// Bytes of their bodies.
    pub result_bytes: u64,
    /// Messages that wait for their delivery time.
    pub delayed: u64,
    /// Bytes of their bodies.
    pub delayed_bytes: u64,
    /// Ready messages that were requeued.
    pub returned: u64,
    /// Ready messages that were never handed out, by descending priority.
    pub by_priority: Vec<(u8, u64)>,
    /// When the first and the last delayed message get ready, ms since 1970.
    pub delayed_until: Option<(u64, u64)>,
    /// Failed deliveries after which a message leaves the queue; `None` = none.
    pub delivery_limit: Option<u32>,
    /// The settings that delay the retry of requeued messages. Not sent to other nodes.
    pub delayed_retry: Option<warren_queues::quorum::DelayedRetry>,
    /// The counts of delays, deduplication and groups.
    pub gates: warren_queues::quorum::GateCounts,
    /// Messages that would not survive a restart: all of a transient queue without replicas, and otherwise none.
    pub transient: u64,
    /// Bytes of their bodies.
    pub transient_bytes: u64,
    /// Messages whose content is in memory (classic queues).
    pub in_memory: u64,
    /// The memory of the messages counted in `in_memory`. For a quorum queue, the memory of its references to messages.
    pub memory_bytes: u64,
    /// Shows whether the queue may have lost messages. `None` for streams and mailboxes.
    pub continuity: Option<Continuity>,
}

/// The ids and counts that change when a queue loses messages other than to its consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Continuity {
    /// The id of the queue's latest purge. An unreplicated queue forgets it in a restart.
    pub purge: Option<u64>,
    /// The id of the leader's process, which changes with each restart.
    pub process: u64,
    /// The boot id of the leader's host, if its operating system provides one.
    pub boot: Option<u64>,
    /// The messages dropped by length limits and expiry.
    pub drops: Drops,
}

impl Continuity {
    /// The continuity of a queue whose leader is this node.
    pub(crate) fn here(purge: Option<u64>, drops: Drops, process: u64) -> Self {
        static BOOT: LazyLock<Option<u64>> = LazyLock::new(read_boot_id);
        Continuity { purge, process, boot: *BOOT, drops }
    }
}

#[allow(clippy::disallowed_methods, reason = "it is read once, and no node decides anything by it")]
fn read_boot_id() -> Option<u64> {
    let uuid = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    u64::from_str_radix(uuid.replace('-', "").get(..16)?, 16).ok()
}

impl QueueStats {
    /// The most publishers that the stats list individually. A queue may have a million.
    pub const LISTED_PUBLISHERS: usize = 100;

    /// Stats with only the two counts that a declare needs. Consumers are not listed, because each may declare the
    /// queue, which would make the work quadratic.
    pub fn of_declare(ready: u64, consumers: u64) -> Self {
        QueueStats { ready, unlisted_consumers: consumers, ..QueueStats::default() }
    }

    /// All consumers, listed or not.
    pub fn consumer_count(&self) -> u64 {
        self.consumers.len() as u64 + self.unlisted_consumers
    }

    /// All messages that the queue holds.
    pub fn messages(&self) -> u64 {
        self.ready + self.unacknowledged + self.delayed + self.dead
    }
}

/// One consumer of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerStats {
    /// Its tag.
    pub tag: Bytes,
    /// Its session.
    pub session: SessionRef,
    /// Whether deliveries must be acknowledged.
    pub ack_required: bool,
    /// Its prefetch; 0 = unlimited.
    pub prefetch: u32,
    /// Whether the queue gives it messages, and why not.
    pub status: ConsumerStatus,
    /// Its priority.
    pub priority: i32,
    /// Who consumes.
    pub user: String,
    /// Its arguments as an encoded table. Known only on the queue's node.
    pub arguments: Bytes,
    /// Whether it is the queue's exclusive consumer.
    pub exclusive: bool,
    /// The number of the consumer's unsettled deliveries. Known only on the queue's node, and never for a stream.
    pub unacknowledged: Option<u64>,
    /// The consumer's oldest unsettled delivery.
    pub oldest_delivery: Option<warren_queues::OldestDelivery>,
}
