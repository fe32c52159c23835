//! How much a target can take before it reaches a length limit.
//!
//! The queue itself accepts or refuses each put. This estimate lets a tool stop or wait beforehand.

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::table::FieldTable;
use warren_queues::classic::Config;

use crate::node::QUEUE_TIMEOUT;
use crate::{Broker, BrokerError, policy};

/// A queue's length limits, time to live and dead-letter route, which classic and quorum queues read alike.
pub fn queue_config(broker: &Broker, queue: &QueueTarget) -> Config {
    let arguments = FieldTable::decode_bare(&queue.record().arguments).unwrap_or_default();
    let policies = policy::merged(&broker.metadata().queue_policies(&queue.vhost, &queue.name, queue.kind));
    policy::classic_config(&arguments, &policies)
}

/// What is left below a queue's limits.
pub struct QueueRoom {
    messages: u64,
    bytes: u64,
    /// Whether the queue has consumers, which may make more room.
    pub may_grow: bool,
}

impl QueueRoom {
    /// Asks the queue for its size if it has a length limit. A stream always has room: its limit is its retention.
    #[warren_env::boxed]
    pub async fn of(broker: &Broker, queue: &QueueTarget) -> Result<QueueRoom, BrokerError> {
        let config = queue_config(broker, queue);
        if queue.kind == QueueKind::Stream || config.max_length.or(config.max_length_bytes).is_none() {
            return Ok(QueueRoom { messages: u64::MAX, bytes: u64::MAX, may_grow: false });
        }

        let stats = broker.queue_stats(queue, QUEUE_TIMEOUT).await?;
        let left = |limit: Option<u64>, used| limit.unwrap_or(u64::MAX).saturating_sub(used);
        let counts_dead = broker.metadata().quorum_config(queue.group).is_some_and(|config| config.at_least_once());
        let (dead, dead_bytes) = if counts_dead { (stats.dead, stats.dead_bytes) } else { (0, 0) };
        Ok(QueueRoom {
            messages: left(config.max_length, stats.ready + stats.delayed + dead),
            bytes: left(config.max_length_bytes, stats.ready_bytes + stats.delayed_bytes + dead_bytes),
            may_grow: stats.consumer_count() > 0,
        })
    }

    /// Reserves room for a message with a body of this size. Returns false if it does not fit.
    pub fn take(&mut self, bytes: usize) -> bool {
        let Some(left) = self.messages.checked_sub(1).zip(self.bytes.checked_sub(bytes as u64)) else { return false };
        (self.messages, self.bytes) = left;
        true
    }
}
