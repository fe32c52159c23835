//! Estimates what queues take of this node's disk and memory.

use std::collections::BTreeMap;

use warren_proto::ids::GroupId;

use crate::Broker;
use crate::queue_rpc::protocol::QueueStats;

// Estimates, from the sizes in `docs/reference/memory-use.md`.
const QUEUE_MEMORY: u64 = 11_000;
const MESSAGE_MEMORY: u64 = 50;
/// The bytes on disk of a message besides its body.
const MESSAGE_OVERHEAD: u64 = 150;

/// What a queue takes on this node.
#[derive(Debug, Clone, Copy)]
pub struct QueueUsage {
    /// Bytes on disk. Whole bodies count, even if other queues share them.
    pub disk: u64,
    /// Bytes in memory.
    pub memory: u64,
    /// Whether the queue has a consumer on any node.
    pub has_consumers: bool,
}

impl QueueUsage {
    fn of(stats: &QueueStats) -> Self {
        let bodies = stats.ready_bytes + stats.unacknowledged_bytes;
        let messages = stats.ready + stats.unacknowledged;
        QueueUsage {
            disk: bodies + messages * MESSAGE_OVERHEAD,
            memory: QUEUE_MEMORY + messages * MESSAGE_MEMORY,
            has_consumers: !stats.consumers.is_empty() || stats.unlisted_consumers > 0,
        }
    }
}

impl Broker {
    /// The usage of those queues that this node has, or has a replica of.
    pub async fn queue_usage(&self, groups: &[GroupId]) -> BTreeMap<GroupId, QueueUsage> {
        let mut usage = BTreeMap::new();
        // Ask in chunks, so that other work on this thread and on the queues' shards goes on in between.
        for chunk in groups.chunks(256) {
            usage.extend(self.queues().inspect(chunk, |machine| QueueUsage::of(&machine.stats())).await);
            let classic = self.classic().stats(Some(chunk));
            usage.extend(classic.iter().map(|(group, stats)| (*group, QueueUsage::of(stats))));
            tokio::task::yield_now().await;
        }
        usage
    }

    /// The disk space of all classic and quorum queues on this node.
    pub async fn stored_queue_bytes(&self) -> u64 {
        let [_metadata, queues] = self.store_stats().await;
        queues.disk_bytes + self.classic().store_stats().disk_bytes
    }
}
