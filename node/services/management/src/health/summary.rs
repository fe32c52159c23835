//! Views of the health model: node summaries, links between nodes, and replicas that are catching up.

use std::cmp::Reverse;

use serde::Serialize;

use super::{GroupName, Health, MAX_NAMED, Member, Node, NodeState};
use crate::groups::RaftState;

/// A node's condition, and its part in all groups.
#[derive(Debug, Clone, Serialize)]
pub struct NodeSummary {
    /// Its name.
    pub name: String,
    /// Whether it is reachable.
    pub running: bool,
    /// How the node answered the survey.
    pub state: NodeState,
    /// Warren's version, if it replied.
    pub version: Option<String>,
    /// Whether it is in maintenance mode.
    pub being_drained: bool,
    /// The resources that it is short of.
    pub alarms: Vec<&'static str>,
    /// Whether its disk is much slower than its peers'.
    pub slow_disk: bool,
    /// Queues that it leads.
    pub leaders: usize,
    /// Queues that it has a member of.
    pub replicas: usize,
    /// Its members that are catching up.
    pub behind: usize,
    /// The greatest lag of its members.
    pub max_lag: u64,
    /// Queues that only this node has. They are unavailable while it is stopped.
    pub unreplicated_queues: usize,
    /// The first few unreplicated queues that are not exclusive.
    pub unreplicated: Vec<GroupName>,
    /// Whether every group has a connected majority of up-to-date members without it.
    pub safe_to_stop: bool,
    /// The number of groups that would lack such a majority without this node.
    pub critical_count: usize,
    /// The names of the first few groups that `critical_count` counts.
    pub critical: Vec<GroupName>,
}

/// How one node reaches another.
#[derive(Debug, Clone, Serialize)]
pub struct Link<'a> {
    /// The node that dials.
    pub from: &'a str,
    /// The node that is dialled.
    pub to: &'a str,
    /// `direct`, `relayed` or `down`.
    pub state: &'static str,
    /// The relays, nearest first.
    pub via: &'a [String],
}

/// A replica that is behind.
#[derive(Debug, Clone, Serialize)]
pub struct CatchingUp<'a> {
    /// Its group.
    #[serde(flatten)]
    pub id: &'a GroupName,
    /// Its node.
    pub node: &'a str,
    /// The log index that it has applied.
    pub applied: u64,
    /// The log index that the replica must reach to be up to date.
    pub target: u64,
    /// What it lacks of a stream's history.
    pub missing_bytes: u64,
}

impl Health {
    /// All nodes, by name.
    pub fn node_summaries(&self) -> Vec<NodeSummary> {
        self.nodes.iter().map(|node| self.summary(node)).collect()
    }

    fn summary(&self, node: &Node) -> NodeSummary {
        let members = || self.groups.iter().filter_map(|group| group.member(node.id));
        let queues = self.groups.iter().filter(|group| group.id.vhost.is_some());
        let replicas: Vec<&Member> = queues.filter_map(|group| group.member(node.id)).collect();
        let critical: Vec<&GroupName> = self.depending_on(node.id).map(|group| &group.id).collect();

        NodeSummary {
            name: node.name.clone(),
            running: node.state.is_reachable(),
            state: node.state,
            version: node.facts.as_ref().map(|facts| facts.product_version.clone()),
            being_drained: node.is_drained,
            alarms: node.alarms.clone(),
            slow_disk: node.has_slow_disk(),
            leaders: replicas.iter().filter(|member| member.state == RaftState::Leader).count(),
            replicas: replicas.len(),
            behind: members().filter(|member| member.is_behind()).count(),
            max_lag: members().filter_map(|member| member.lag).max().unwrap_or_default(),
            unreplicated_queues: self.unreplicated.iter().filter(|queue| queue.home == node.id).count(),
            unreplicated: self.only_on(node.id).take(MAX_NAMED).cloned().collect(),
            safe_to_stop: critical.is_empty(),
            critical_count: critical.len(),
            critical: critical.into_iter().take(MAX_NAMED).cloned().collect(),
        }
    }

    /// The links from each running node to each other node.
    pub fn links(&self) -> Vec<Link<'_>> {
        let mut links = Vec::new();
        for from in self.running() {
            for to in self.nodes.iter().filter(|to| to.id != from.id) {
                let route = from.route_to(to);
                let state = match route {
                    Some([]) => "direct",
                    Some(_) => "relayed",
                    None => "down",
                };
                links.push(Link { from: &from.name, to: &to.name, state, via: route.unwrap_or_default() });
            }
        }
        links
    }

    /// The replicas that are behind, the furthest first.
    pub fn catching_up(&self) -> Vec<CatchingUp<'_>> {
        let mut replicas = Vec::new();
        for group in &self.groups {
            for member in group.members.iter().filter(|member| member.is_behind()) {
                replicas.extend(member.report.as_ref().map(|report| CatchingUp {
                    id: &group.id,
                    node: &member.node,
                    applied: report.applied.unwrap_or_default().min(group.target),
                    target: group.target,
                    missing_bytes: report.missing_bytes.unwrap_or_default(),
                }));
            }
        }
        replicas.sort_by_key(|replica| Reverse((replica.missing_bytes, replica.target - replica.applied)));
        replicas
    }
}
