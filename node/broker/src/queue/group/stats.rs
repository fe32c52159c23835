//! A quorum queue's statistics.

use warren_queues::quorum::Mode;

use super::QuorumMachine;
use crate::queue::protocol::{ConsumerStats, QueueStats};

impl QuorumMachine {
    pub(super) fn stats(&self) -> QueueStats {
        let overview = self.queue.overview();
        QueueStats {
            ready: overview.ready,
            unacknowledged: overview.unacked,
            ready_bytes: overview.bytes_ready,
            unacknowledged_bytes: overview.bytes_unacked,
            publishers: overview.publishers,
            dead: overview.dead,
            dead_bytes: overview.bytes_dead,
            delayed: overview.delayed,
            delayed_bytes: overview.bytes - overview.bytes_ready - overview.bytes_unacked,
            returned: overview.ready_returned,
            by_priority: self.queue.ready_by_priority().collect(),
            delayed_until: self.queue.delayed_until(),
            delivery_limit: self.queue.config().delivery_limit,
            transient: 0,
            transient_bytes: 0,
            in_memory: 0,
            memory_bytes: 0,
            consumers: self
                .queue
                .consumers()
                .map(|c| ConsumerStats {
                    tag: c.id.tag.clone(),
                    session: c.id.session,
                    ack_required: c.meta.ack,
                    prefetch: match c.mode {
                        Mode::SimplePrefetch(n) => n,
                        Mode::Credited { .. } => 0,
                    },
                    status: c.status,
                    priority: c.priority,
                    user: String::from_utf8_lossy(&c.meta.username).into_owned(),
                })
                .collect(),
        }
    }
}
