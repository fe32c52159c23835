//! The one model of the cluster's health. Checks, metrics, `cluster_status` and the web UI are views of it.
//!
//! [`Health::survey`] asks each node for what it has already published about itself and its replicas, so it wakes no
//! hibernating group and costs nothing until somebody asks. All that follows is a pure function of the replies.

mod backups;
mod bindings;
mod checks;
mod commits;
mod divergence;
mod findings;
mod group;
mod network;
mod node;
mod outlook;
mod placement;
mod restart;
mod roster;
mod rules;
mod scrapes;
mod single_copies;
mod subscriptions;
mod summary;
mod survey;
#[cfg(test)]
mod tests;
mod upstream_queues;
mod uris;
mod voters;

pub use checks::{
    Affected, ClusterSize, NO_METADATA_LEADER, QuorumCheck, announce_stop, at_minimum_quorum, canonical_protocol,
    has_port_listener, has_protocol_listener, leaderless_queues, metadata_has_data, mirror_sync_critical,
    quorum_critical, syncing_replicas, unreplicated_queues, vhosts_down,
};
pub use divergence::divergence_refusal;
pub use findings::{Finding, Problem, Severity, describe, status_of};
pub use group::{Condition, Group, GroupName, Member};
pub(crate) use node::Signs;
pub use node::{Node, NodeState};
pub use outlook::ConfigStatus;
pub use restart::Pauses;
pub use roster::keep_roster;
pub use scrapes::RefusedScrapes;
pub use summary::{CatchingUp, Link, NodeSummary};

use std::collections::BTreeMap;
use std::sync::Arc;

use network::Network;
use warren_broker::placement::Weakness;
use warren_broker::quota::Usage;
use warren_metastore::records::{Binding, Parameter, UpstreamQueue};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::majority::{self, Fitness};

use crate::disk;
use crate::policy_effect::Ineffective;
use crate::standby::Lag;
pub use rules::quoted;

/// The most queues that a finding or a node's summary lists by name. Further queues are only counted.
const MAX_NAMED: usize = 20;

/// The cluster as one node found it.
#[derive(Debug)]
pub struct Health {
    /// The nodes, sorted by name.
    pub nodes: Vec<Node>,
    /// The metadata store and the replicated queues, worst first.
    pub groups: Vec<Group>,
    /// The queues that live on one node.
    unreplicated: Vec<Unreplicated>,
    weak_placements: Vec<placement::WeakPlacement>,
    single_copies: single_copies::SingleCopies,
    /// Set if the loss of one zone would stop the metadata store.
    metadata_weakness: Option<Weakness>,
    network: Network,
    /// Set if the cluster makes scheduled backups.
    backups: Option<backups::Backups>,
    /// Set if the cluster is a warm standby.
    standby: Option<Lag>,
    /// The seconds since the standby last copied anything, while it is promoted for a drill.
    drill_lag_seconds: Option<f64>,
    /// The bindings of headers exchanges that have a list or a table as a value.
    compound_bindings: Vec<Binding>,
    /// The parameters with a URI that the surveying node cannot decrypt.
    undecryptable: Vec<Parameter>,
    /// The queues at upstreams that federation links have left and cannot drain.
    stranded_queues: Vec<UpstreamQueue>,
    policies: Vec<Ineffective>,
    /// What the latest boot has skipped of its definitions.
    skipped_definitions: Vec<warren_broker::definitions::boot::Skipped>,
    /// The queues whose policy asks for atomic commits, which their type does not have.
    not_atomic: Vec<GroupName>,
    /// The virtual hosts that have a quota of bytes.
    quotas: Vec<(Arc<str>, Usage)>,
    /// The disks of the nodes with a disk alarm.
    full_disks: BTreeMap<NodeId, disk::Usage>,
}

#[derive(Debug)]
struct Unreplicated {
    group: GroupId,
    id: GroupName,
    home: NodeId,
    /// An exclusive queue is deleted with its connection, so it is not reported as unavailable while its node is down.
    is_exclusive: bool,
}

impl Health {
    fn new(nodes: Vec<Node>, mut groups: Vec<Group>, unreplicated: Vec<Unreplicated>) -> Self {
        groups.sort_by_key(|group| (group.health, std::cmp::Reverse(group.max_lag)));
        Health {
            network: Network::new(&nodes),
            nodes,
            groups,
            unreplicated,
            weak_placements: Vec::new(),
            single_copies: Default::default(),
            metadata_weakness: None,
            backups: None,
            standby: None,
            drill_lag_seconds: None,
            compound_bindings: Vec::new(),
            undecryptable: Vec::new(),
            stranded_queues: Vec::new(),
            policies: Vec::new(),
            skipped_definitions: Vec::new(),
            not_atomic: Vec::new(),
            quotas: Vec::new(),
            full_disks: BTreeMap::new(),
        }
    }

    /// A node of the cluster.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.state == NodeState::Running)
    }

    /// The non-exclusive queues that exist only on `node`.
    fn only_on(&self, node: NodeId) -> impl Iterator<Item = &GroupName> {
        self.unreplicated.iter().filter(move |queue| queue.home == node && !queue.is_exclusive).map(|queue| &queue.id)
    }

    /// The groups for which it is not safe to stop a node.
    pub fn depending_on(&self, node: NodeId) -> impl Iterator<Item = &Group> {
        let is_up = self.node(node).is_some_and(|node| node.state.is_reachable());
        self.groups.iter().filter(move |group| is_up && self.needs_at(group, node, Fitness::Fit))
    }

    /// Whether `group` would lose its majority if `node` stopped now.
    fn needs(&self, group: &Group, node: NodeId) -> bool {
        self.needs_at(group, node, Fitness::Stopping)
    }

    /// Whether `group` depends on `node`. That is so if the node votes or relays for the group, and the remaining
    /// voters with the `needed` fitness form no connected majority.
    fn needs_at(&self, group: &Group, node: NodeId, needed: Fitness) -> bool {
        let has_majority = |part: &Vec<NodeId>| {
            let voters = group.voters().map(|voter| (voter.id, self.fitness(voter, part, node)));
            majority::check(voters, needed).is_ok()
        };
        if self.network.parts(Some(node)).iter().any(has_majority) {
            return false;
        }

        let current = group.current_voters();
        let relays = self.network.most_connected(&current, Some(node)) < self.network.most_connected(&current, None);
        relays || group.member(node).is_some_and(|member| member.voter)
    }

    /// Rates whether the `connected` nodes can still count on `voter` when the node `leaving` stops.
    fn fitness(&self, voter: &Member, connected: &[NodeId], leaving: NodeId) -> Fitness {
        if !connected.contains(&voter.id) {
            Fitness::Unreachable
        } else if !voter.up_to_date {
            Fitness::Behind
        } else if self.node(voter.id).zip(self.node(leaving)).is_some_and(|(node, other)| node.stops_before(other)) {
            Fitness::Stopping
        } else {
            Fitness::Fit
        }
    }

    /// Whether every node is down or means to stop, so that no wait could keep a majority.
    fn is_stopping(&self) -> bool {
        self.nodes.iter().all(|node| node.state == NodeState::Down || node.is_drained || node.stop_ticket().is_some())
    }

    /// Whether a node is connected and did not say what it leads.
    fn is_unresponsive(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.state == NodeState::Unresponsive)
    }

    /// Explains why the node `home` did not report one of its unreplicated queues. Returns `None` if the node did not
    /// reply at all, since the queue may still be running.
    pub(crate) fn outage_on(&self, home: NodeId) -> Option<Outage> {
        match self.node(home).map(|node| node.state) {
            Some(NodeState::Running) => Some(Outage::NoLeader),
            Some(NodeState::Unresponsive) => None,
            Some(NodeState::Suspected | NodeState::Down) | None => Some(Outage::HomeDown),
        }
    }

    /// Why a group is unavailable. Returns `None` if it is available, or if a node that did not reply may be leading
    /// it.
    pub(crate) fn outage(&self, group: &Group) -> Option<Outage> {
        let is_reachable = |member: &&Member| self.node(member.id).is_some_and(|node| node.state.is_reachable());
        if group.health != Condition::Unavailable {
            None
        } else if group.voters().filter(is_reachable).count() < group.quorum() {
            Some(Outage::Minority)
        } else {
            (!group.voters().any(|member| self.is_unresponsive(member.id))).then_some(Outage::NoLeader)
        }
    }
}

/// Why a queue does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// It is not replicated, and its node is down.
    HomeDown,
    /// Too few of its voters' nodes are up.
    Minority,
    /// Enough of the queue's nodes are up, but none leads it.
    NoLeader,
}
