//! The settings of queues and their consumers.

use std::time::Duration;

use warren_metastore::records::QueueKind;
use warren_policy::LeaderLocator;
use warren_proto::ids::MachineVersion;
use warren_replication::Reconciliation;

use crate::{MACHINE_VERSIONS, PriorityMode};

/// What holds for a queue unless its arguments or a policy say otherwise.
#[derive(Debug, Clone)]
pub struct QueueSettings {
    /// The type where neither the client nor the virtual host names one.
    pub default_type: QueueKind,
    /// Members of a new quorum queue.
    pub initial_cluster_size: usize,
    /// The node tag over whose values the replicas of queues and streams are spread.
    pub member_placement_tag: Option<String>,
    /// Whether and how quorum queues get the members that they lack.
    pub reconciliation: Reconciliation,
    /// Where a new queue's leader is placed.
    pub leader_locator: LeaderLocator,
    /// Whether this node gives leaderships back to the nodes that lost them.
    pub leader_return: bool,
    /// How long such a node has to be steady first.
    pub leader_return_delay: Duration,
    /// The newest machine version of quorum queues that this node supports.
    pub machine_version: MachineVersion,
    /// Whether a quorum queue may be declared again as a classic one.
    pub relaxed_redeclaration: bool,
    /// The priority mode of quorum queues without `x-priority-mode`.
    pub default_priority_mode: PriorityMode,
    /// Whether quorum queues without a delivery limit requeue to the back, as those of RabbitMQ 4.2 do.
    pub requeues_to_back: bool,
    /// Whether the key of a topic binding may have more than two `#`, as in RabbitMQ 4.2.
    pub unlimited_wildcards: bool,
    /// Whether classic queues sync the messages that a durable queue must keep, and do so before a confirm.
    pub classic_fsync: bool,
    /// The replicas of a new durable classic queue that no policy mirrors. With 1 it stays in the classic store.
    pub classic_replicas: usize,
    /// How long a consumer may hold a message.
    pub consumer_timeout: Duration,
    /// How long a consumer keeps its messages while its node is unreachable. `None` stands for a minute, or until the
    /// node is evicted if that is sooner.
    pub consumer_disconnected_timeout: Option<Duration>,
    /// The most unconfirmed dead letters that one queue may have in flight.
    pub dead_letter_prefetch: u32,
    /// Longest delay before a dead letter that was refused or unroutable is sent again.
    pub dead_letter_retry: Duration,
    /// Bytes of expired and evicted dead letters that may wait for a route; `None` for a share of the disk.
    pub unroutable_limit: Option<u64>,
}

impl QueueSettings {
    /// The consumer timeout as queues count it. `None` is no limit.
    pub fn consumer_timeout_ms(&self) -> Option<u64> {
        u64::try_from(self.consumer_timeout.as_millis()).ok()
    }
}

impl Default for QueueSettings {
    fn default() -> Self {
        QueueSettings {
            default_type: QueueKind::Classic,
            initial_cluster_size: 3,
            member_placement_tag: None,
            reconciliation: Reconciliation::default(),
            leader_locator: LeaderLocator::ClientLocal,
            leader_return: true,
            leader_return_delay: Duration::from_secs(30),
            machine_version: *MACHINE_VERSIONS.end(),
            relaxed_redeclaration: false,
            default_priority_mode: PriorityMode::Strict,
            requeues_to_back: false,
            unlimited_wildcards: false,
            classic_fsync: true,
            classic_replicas: 3,
            consumer_timeout: Duration::from_mins(30),
            consumer_disconnected_timeout: None,
            dead_letter_prefetch: 32,
            dead_letter_retry: Duration::from_mins(3),
            unroutable_limit: None,
        }
    }
}
