//! The node's services and settings that the members of replicated queues use.

use std::ops::RangeInclusive;
use std::sync::Arc;

use warren_cluster::metadata::Authority;
use warren_env::time::Instant;
use warren_policy::QuorumSettings;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId, Reference};
use warren_queues::quorum::PriorityMode;

use super::{CheckpointConfig, GateTotals};
use crate::dead_letter::DeadLetters;
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::session::registry::Sessions;
use crate::standby::StandbyContext;

/// What every member on this node shares.
#[derive(warren_env::SendSync)]
pub struct GroupContext {
    /// The priority mode for quorum queues that this node leads and that have no `x-priority-mode`.
    pub default_priority_mode: PriorityMode,
    /// Whether the quorum queues without a delivery limit that this node leads requeue to the back.
    pub requeues_to_back: bool,
    /// This node.
    pub me: NodeId,
    /// What the cluster says of its nodes and queues.
    pub metadata: Arc<dyn GroupMetadata>,
    /// Sessions of this node.
    pub sessions: Arc<Sessions>,
    /// Carries events to sessions.
    pub queue_transport: Arc<QueueTransport>,
    /// Decides which queues are long enough to have their snapshots encoded on another thread.
    pub checkpoints: CheckpointConfig,
    /// Machine versions that this node supports.
    pub supported: RangeInclusive<MachineVersion>,
    /// The node's shared state and counters for dead letters.
    pub dead_letters: Arc<DeadLetters>,
    /// Takes the groups whose queues have expired and are to be deleted, each with the time of that decision.
    pub unused: tokio::sync::mpsc::UnboundedSender<(GroupId, Instant)>,
    /// Counters of deduplication and of holding queues.
    pub totals: Arc<GateTotals>,
    /// The queues that this node has come to lead.
    pub takeovers: crate::symptoms::Takeovers,
    /// The queues with poison messages that this node leads.
    pub poisoned: crate::symptoms::PoisonedQueues,
    /// The node's state for warm standby replication, as a primary or as a standby.
    pub standby: Arc<StandbyContext>,
}

impl GroupContext {
    /// The newest machine version that this node supports and the cluster's feature flags allow.
    pub fn newest_allowed(&self) -> MachineVersion {
        self.metadata.newest_version().min(*self.supported.end())
    }
}

/// What a member asks of its node's metadata. No method blocks.
///
/// Nodes may answer differently. So an answer can decide what a leader appends or replies, but never what an entry does
/// when it is applied.
pub trait GroupMetadata: Send + Sync {
    /// Whether every node of the cluster supports a machine version.
    fn all_nodes_support(&self, version: MachineVersion) -> bool;

    /// The newest machine version that the cluster's feature flags allow.
    fn newest_version(&self) -> MachineVersion;

    /// Whether the group's queue is gone.
    fn is_deleted(&self, group: GroupId) -> bool;

    /// Whether the group's queue is sealed for a conditional deletion.
    fn is_sealed(&self, group: GroupId) -> bool;

    /// The members that the queue's record lists. The list is empty during a move, whose new member must vote before the
    /// old member can go.
    fn intended_members(&self, group: GroupId) -> Vec<MemberUid>;

    /// Whether an argument, a policy or a configuration key sets the queue's `consumer-disconnected-timeout`, or that
    /// cannot be ruled out. A node's eviction ends the wait early only if the timeout is the default.
    fn has_disconnected_timeout(&self, group: GroupId) -> bool;

    /// The settings that the queue should have. `None` if it is unknown, or if this node has not caught up.
    fn settings(&self, group: GroupId) -> Option<QuorumSettings>;

    /// The newest revision up to `limit` that may concern the queue, if this node has heard of it and not applied it.
    fn missing_revision(&self, group: GroupId, limit: Reference) -> Option<Reference>;

    /// What this node may do to the queue by its own metadata. On the legacy store it may not decide while the node
    /// could be behind, or on another side of a partition. With `since`, both must have been ruled out after that time.
    fn authority_over(&self, group: GroupId, since: Option<Instant>) -> Authority;

    /// Called by a leader for each unreachable node that has sessions at its queue. If that node has left the cluster,
    /// the member gets [`NodesLeft`](super::GroupRequest::NodesLeft).
    fn report_unreachable(&self, group: GroupId, node: NodeId);
}
