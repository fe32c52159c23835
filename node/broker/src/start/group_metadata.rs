//! Answers the members of replicated queues from this node's metadata.

use std::sync::Arc;

use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::{Authority, Metadata};
use warren_env::time::Instant;
use warren_policy::QuorumSettings;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId, Reference};
use warren_queue_host::queue::group::GroupMetadata;
use warren_queue_host::queue::versions;

use crate::forget::Unreachable;

pub(super) struct NodeMetadata {
    pub metadata: Metadata,
    pub flags: Arc<FeatureFlags>,
    /// Whether the node's configuration sets a timeout for disconnected consumers.
    pub has_timeout_key: bool,
    pub unreachable: Arc<Unreachable>,
}

impl GroupMetadata for NodeMetadata {
    fn all_nodes_support(&self, version: MachineVersion) -> bool {
        // A node that is starting may know of no nodes yet. Version 0 means that a node has recorded none.
        let recorded = self.metadata.nodes().into_iter().map(|node| node.machine_version).filter(|known| *known > 0);
        recorded.min().is_some_and(|lowest| lowest >= version.0)
    }

    fn newest_version(&self) -> MachineVersion {
        versions::newest_allowed(&self.flags)
    }

    fn is_deleted(&self, group: GroupId) -> bool {
        self.metadata.is_queue_deleted(group)
    }

    fn is_sealed(&self, group: GroupId) -> bool {
        self.metadata.is_queue_sealed(group)
    }

    fn intended_members(&self, group: GroupId) -> Vec<MemberUid> {
        let queue = self.metadata.queue_of_group(group).filter(|queue| queue.replica_move().is_none());
        queue.iter().flat_map(|queue| &queue.members).map(|member| member.uid).collect()
    }

    fn has_disconnected_timeout(&self, group: GroupId) -> bool {
        self.has_timeout_key || self.metadata.has_own_disconnected_timeout(group).unwrap_or(true)
    }

    fn missing_revision(&self, group: GroupId, limit: Reference) -> Option<Reference> {
        self.metadata.missing_revision(&self.metadata.queue_of_group(group)?.vhost, limit)
    }

    fn authority_over(&self, group: GroupId, since: Option<Instant>) -> Authority {
        self.metadata.authority_over(group, since)
    }

    fn settings(&self, group: GroupId) -> Option<QuorumSettings> {
        self.metadata.quorum_settings(group)
    }

    fn report_unreachable(&self, group: GroupId, node: NodeId) {
        if !self.metadata.has_node(node) {
            self.unreachable.note(group, node);
        }
    }
}
