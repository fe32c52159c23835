//! Asks the planner which nodes vote in the metadata store. Zones come from `quorum_queue.member_placement_tag`.

use std::collections::HashMap;

use warren_cluster::membership::voters::{VOTERS, VoterPlacement};
use warren_metastore::records::Definition;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::table::FieldTable;

use super::planner::{self, Goal, Group, Zones};
use super::weakness::in_zones;
use super::{Placer, REDUNDANT, Weakness};

impl Placer {
    fn metadata_zones(&self) -> Zones {
        self.zones_by(&FieldTable::new(), &Definition::new())
    }

    /// Why the loss of one zone would stop the metadata store. Returns `None` while a vote is moving or a voter is
    /// about to leave, and on the legacy store, which has no voters.
    pub fn metadata_weakness(&self) -> Option<Weakness> {
        let status = self.metadata.host()?.status(GroupId::METADATA).filter(|_| !self.metadata.is_legacy())?;
        let voters: Vec<NodeId> = status.membership.voters().map(|voter| voter.node).collect();
        let leaving = self.leaving_nodes();
        if !(REDUNDANT..=VOTERS).contains(&voters.len()) || voters.iter().any(|node| leaving.contains(node)) {
            return None;
        }
        in_zones(&self.metadata_zones(), &voters, &self.nodes_without(&leaving))
    }

    /// Whether the loss of some zone would stop the metadata store once the `leaving` nodes are gone, however the
    /// voters are chosen. Always false for a cluster that has only one zone now.
    pub(crate) fn metadata_needs_a_zone_without(&self, leaving: &[NodeId]) -> bool {
        let zones = self.metadata_zones();
        let best = zones.choose(&self.nodes_without(leaving), VOTERS, |_| true);
        zones.count(&self.nodes_without(&[])) > 1 && !zones.survives_loss(&best)
    }
}

impl VoterPlacement for Placer {
    fn next_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        self.metadata_zones().next(voters, candidates)
    }

    fn occupancy(&self, node: NodeId, voters: &[NodeId]) -> usize {
        self.metadata_zones().occupancy(node, voters)
    }

    fn better_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        let mut nodes = self.model_nodes(&HashMap::new());
        nodes.retain(|node| voters.contains(&node.id) || candidates.contains(&node.id));

        let group =
            Group { id: GroupId::METADATA, members: voters.to_vec(), zones: self.metadata_zones(), ..Group::default() };
        planner::plan(nodes, vec![group], Goal::Zones, &[]).moves.first()?.to
    }
}
