//! The health queries that a rolling restart uses.

use warren_proto::ids::{GroupId, NodeId};

use super::checks::by_name;
use super::{Affected, Group, Health, NodeState};
use crate::groups::RaftState;

/// Whether a group without a spare voter may stop while one of its nodes restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pauses {
    /// The restart must not make such a group unavailable.
    Refused,
    /// The operator accepts that such a group is unavailable during the restart.
    Accepted,
}

impl Health {
    /// Leaves out the metadata group, which does not run while the legacy store is in use.
    pub fn ignore_metadata(&mut self) {
        self.groups.retain(|group| group.group != GroupId::METADATA);
    }

    /// Describes each node that is not in service.
    pub fn nodes_out_of_service(&self) -> Vec<String> {
        let described = self.nodes.iter().filter_map(|node| match node.state {
            NodeState::Running if node.is_drained => Some(format!("node {} is drained: revive it", node.name)),
            NodeState::Running => None,
            NodeState::Unresponsive => Some(format!("node {} is booting, stopping or slow to reply", node.name)),
            NodeState::Suspected | NodeState::Down => Some(format!("node {} is down: start or forget it", node.name)),
        });
        described.collect()
    }

    /// Describes each node with a replica that needs a newer machine version than the node offers.
    pub fn nodes_blocked_on_version(&self) -> Vec<String> {
        let blocked = self.running().filter(|node| {
            let mut replicas = self.groups.iter().filter_map(|group| group.member(node.id));
            replicas.any(|replica| replica.state == RaftState::BlockedOnVersion)
        });
        let remedy = "upgrade it or remove its quorum_queue.machine_version_limit, and restart it with its supervisor";
        blocked.map(|node| format!("node {} is too old for some of its replicas: {remedy}", node.name)).collect()
    }

    /// The groups with too few online voters to keep a majority without one of them, even if all replicas are up to
    /// date.
    pub fn without_spare_voter(&self) -> Vec<Affected> {
        by_name(self.groups.iter().filter(|group| lacks_spare_voter(group)).map(|group| &group.id))
    }

    /// The groups for which a node's restart has to wait.
    pub fn blocking_restart(&self, node: NodeId, pauses: Pauses) -> Vec<Affected> {
        // Accept pauses only while all nodes run: the operator did not agree to pauses that a failed node causes.
        let may_pause = pauses == Pauses::Accepted && self.running().count() == self.nodes.len();
        let blocking = self.depending_on(node).filter(|group| !(may_pause && lacks_spare_voter(group)));
        by_name(blocking.map(|group| &group.id))
    }

    /// The groups whose replica on a node is not up to date.
    pub fn behind_on(&self, node: NodeId) -> Vec<Affected> {
        let is_behind = |group: &&Group| group.member(node).is_some_and(|member| !member.up_to_date);
        by_name(self.groups.iter().filter(is_behind).map(|group| &group.id))
    }
}

fn lacks_spare_voter(group: &Group) -> bool {
    group.voters().filter(|voter| voter.state.is_online()).count() <= group.quorum()
}
