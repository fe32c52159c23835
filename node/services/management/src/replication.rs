//! Where the leaders are, how far replicas lag, and which nodes can be stopped.

use std::cmp::Reverse;

use serde::Serialize;
use warren_broker::Broker;
use warren_metastore::projections::QueueTarget;

use crate::groups::{self, MemberInfo, RaftState, Replicas};
use crate::peers;
use crate::queues::{self, Selector};

/// Groups that a node's summary names as depending on it.
const NAMED_CRITICAL: usize = 20;

/// Identifies a Raft group.
#[derive(Debug, Clone, Serialize)]
pub struct GroupName {
    /// `None` for the metadata store.
    pub vhost: Option<String>,
    /// The queue's name, or `metadata`.
    pub name: String,
    /// The queue's type, or `metadata`.
    pub kind: &'static str,
}

/// A group's condition, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It has no leader or no majority.
    Unavailable,
    /// A member is offline, or lacks part of a stream's history.
    Degraded,
    /// All members are online.
    Healthy,
}

/// A member of a group.
#[derive(Debug, Clone, Serialize)]
pub struct Member {
    /// Its node.
    pub node: String,
    /// Its state.
    pub state: RaftState,
    /// Whether it counts towards the quorum. One that did not report is taken to.
    pub voter: bool,
    /// Log entries by which it trails the longest log. The nodes are not read at the same instant.
    pub lag: Option<u64>,
    #[serde(skip)]
    last_index: Option<u64>,
    #[serde(skip)]
    incomplete: bool,
}

impl Member {
    fn is_intact(&self) -> bool {
        self.state.is_online() && !self.incomplete
    }
}

/// A group with its members.
#[derive(Debug, Clone, Serialize)]
pub struct Group {
    /// Which one.
    #[serde(flatten)]
    pub id: GroupName,
    /// The leader's node.
    pub leader: Option<String>,
    /// Its condition.
    pub health: Health,
    /// The greatest lag of a member.
    pub max_lag: u64,
    /// Its members.
    pub members: Vec<Member>,
    /// Losing one more voter costs the quorum, or it is lost.
    #[serde(skip)]
    at_minimum: bool,
}

impl Group {
    fn new(id: GroupName, mut members: Vec<Member>) -> Self {
        let longest = members.iter().filter_map(|member| member.last_index).max().unwrap_or_default();
        members.iter_mut().for_each(|member| member.lag = member.last_index.map(|index| longest - index));
        let leader = members.iter().find(|member| member.state == RaftState::Leader).map(|member| member.node.clone());
        let quorum = members.iter().filter(|member| member.voter).count() / 2 + 1;
        let online = members.iter().filter(|member| member.voter && member.state.is_online()).count();
        let health = if leader.is_none() || online < quorum {
            Health::Unavailable
        } else if members.iter().all(Member::is_intact) {
            Health::Healthy
        } else {
            Health::Degraded
        };
        let max_lag = members.iter().filter_map(|member| member.lag).max().unwrap_or_default();
        let intact = members.iter().filter(|member| member.voter && member.is_intact()).count();
        Group { id, leader, health, max_lag, members, at_minimum: intact <= quorum }
    }
}

/// A node's part in all groups.
#[derive(Debug, Clone, Default, Serialize)]
pub struct NodeSummary {
    /// Its name.
    pub name: String,
    /// Whether it is reachable.
    pub running: bool,
    /// Whether it is in maintenance mode.
    pub being_drained: bool,
    /// Queues that it leads.
    pub leaders: usize,
    /// Queues that it has a member of.
    pub replicas: usize,
    /// The greatest lag of its members.
    pub max_lag: u64,
    /// Queues that only this node has. They are unavailable while it is stopped.
    pub unreplicated_queues: usize,
    /// Whether every group has a quorum without it.
    pub safe_to_stop: bool,
    /// Groups that do not.
    pub critical_count: usize,
    /// The first of them.
    pub critical: Vec<GroupName>,
}

/// The metadata store and all replicated queues, worst first.
#[warren_env::boxed]
pub async fn groups(broker: &Broker) -> Vec<Group> {
    let (replicas, metadata) = tokio::join!(Replicas::gather(broker), groups::metadata_status(broker));
    let member = |MemberInfo { node, state, log, .. }| Member {
        node,
        state,
        voter: log.as_ref().is_none_or(|log| log.membership == "voter"),
        lag: None,
        last_index: log.map(|log| log.last_log_index),
        incomplete: false,
    };
    let id = GroupName { vhost: None, name: "metadata".to_owned(), kind: "metadata" };
    let mut groups = vec![Group::new(id, metadata.into_iter().map(member).collect())];
    groups.extend(Selector::default().select(broker).iter().map(|queue| of_queue(broker, &replicas, queue)));
    groups.sort_by_key(|group| (group.health, Reverse(group.max_lag)));
    groups
}

fn of_queue(broker: &Broker, replicas: &Replicas, queue: &QueueTarget) -> Group {
    let member = |node| {
        let replica = replicas.on(queue.group, node);
        Member {
            node: peers::name(broker, node),
            state: replica.map_or_else(|| RaftState::unreported(broker, node), |replica| replica.state),
            voter: replica.and_then(|replica| replica.voter).unwrap_or(true),
            lag: None,
            last_index: replica.and_then(|replica| replica.last_index),
            incomplete: replica.is_some_and(|replica| replica.incomplete),
        }
    };
    let id = GroupName { vhost: Some(queue.vhost.to_string()), name: queue.name.to_string(), kind: queue.kind.name() };
    Group::new(id, queues::hosts(queue).into_iter().map(member).collect())
}

/// Sums up `groups` by node.
pub fn nodes(broker: &Broker, groups: &[Group]) -> Vec<NodeSummary> {
    let (view, drained) = (broker.metadata().projections().load(), broker.maintenance().nodes_in_maintenance());
    let summary = |id| {
        let mut node = NodeSummary {
            name: peers::name(broker, id),
            running: peers::is_up(broker, id),
            being_drained: drained.contains(&id),
            unreplicated_queues: view
                .queues()
                .filter(|queue| queue.home == id && !queues::is_replicated(queue))
                .count(),
            ..NodeSummary::default()
        };
        groups.iter().for_each(|group| node.count(group));
        NodeSummary { safe_to_stop: node.critical_count == 0, ..node }
    };
    peers::all(broker).into_iter().map(summary).collect()
}

impl NodeSummary {
    fn count(&mut self, group: &Group) {
        let Some(member) = group.members.iter().find(|member| member.node == self.name) else { return };
        if group.id.vhost.is_some() {
            self.replicas += 1;
            self.leaders += usize::from(member.state == RaftState::Leader);
        }
        self.max_lag = self.max_lag.max(member.lag.unwrap_or_default());
        if group.at_minimum && member.voter && member.state.is_online() {
            self.critical_count += 1;
            self.critical.extend((self.critical_count <= NAMED_CRITICAL).then(|| group.id.clone()));
        }
    }
}
