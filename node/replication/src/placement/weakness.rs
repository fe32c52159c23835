//! Finds the queues that would survive fewer failures than their settings ask for, even with all nodes running.

use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::NodeId;

use super::planner::Zones;
use super::{Placer, REDUNDANT};

/// Why the loss of one node or zone would stop a queue or the metadata store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weakness {
    /// It has one replica, although it asks for three or more and the cluster has the nodes.
    SingleReplica,
    /// One zone has half of its replicas or more, and the same number could be spread better.
    Crowded,
    /// No spread of so many replicas survives a zone. The one on this node is in the fullest.
    Oversized(NodeId),
    /// The cluster has two zones, so one of them has half of any group.
    TwoZones,
}

impl Placer {
    /// Judges a replicated queue by its record and the nodes that stay. One that is being moved, or is about to be,
    /// passes.
    pub fn weakness(&self, queue: &Queue) -> Option<Weakness> {
        let members = queue.nodes();
        let leaving = self.leaving_nodes();
        if queue.replica_move().is_some() || members.iter().any(|node| leaving.contains(node)) {
            return None;
        }
        let nodes = self.nodes_without(&leaving);
        let (arguments, policies) = self.settings_of(queue);

        if members.len() < REDUNDANT {
            // Do not report a mirrored classic queue, which gets its missing replicas automatically.
            let asked = self.asked_size(queue.kind, &arguments, &policies).min(nodes.len());
            let is_short = members.len() == 1 && asked >= REDUNDANT && queue.kind != QueueKind::Classic;
            return is_short.then_some(Weakness::SingleReplica);
        }

        in_zones(&self.zones_by(&arguments, &policies), &members, &nodes)
    }

    pub(super) fn nodes_without(&self, leaving: &[NodeId]) -> Vec<NodeId> {
        self.metadata.nodes().iter().map(|node| node.id).filter(|id| !leaving.contains(id)).collect()
    }
}

/// Why the loss of one zone would stop a group with these `members`, in a cluster of `nodes`.
pub(super) fn in_zones(zones: &Zones, members: &[NodeId], nodes: &[NodeId]) -> Option<Weakness> {
    match zones.count(nodes) {
        0 | 1 => None,
        _ if zones.survives_loss(members) => None,
        2 => Some(Weakness::TwoZones),
        _ if zones.survives_loss(&zones.choose(nodes, members.len(), |_| true)) => Some(Weakness::Crowded),
        _ => members.iter().copied().max_by_key(|node| zones.occupancy(*node, members)).map(Weakness::Oversized),
    }
}
