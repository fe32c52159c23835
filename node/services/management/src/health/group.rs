//! A Raft group in the health model.

use serde::Serialize;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};

use crate::groups::{RaftState, Replica};

/// Identifies a queue or the metadata store.
#[derive(Debug, Clone, Serialize)]
pub struct GroupName {
    /// `None` for the metadata store.
    pub vhost: Option<String>,
    /// The queue's name, or `metadata`.
    pub name: String,
    /// The queue's type, or `metadata`.
    pub kind: &'static str,
    #[serde(skip)]
    pub(super) queue_kind: Option<QueueKind>,
}

impl GroupName {
    pub(super) fn metadata() -> Self {
        GroupName { vhost: None, name: "metadata".to_owned(), kind: "metadata", queue_kind: None }
    }

    pub(super) fn of(queue: &QueueTarget) -> Self {
        GroupName {
            vhost: Some(queue.vhost.to_string()),
            name: queue.name.to_string(),
            kind: queue.kind.name(),
            queue_kind: Some(queue.kind),
        }
    }
}

/// A group's condition, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// It has no leader or no majority.
    Unavailable,
    /// A member is offline or behind.
    Degraded,
    /// All members are up to date.
    Healthy,
}

/// A member of a group.
#[derive(Debug, Clone, Serialize)]
pub struct Member {
    /// Its node.
    pub node: String,
    /// Its state.
    pub state: RaftState,
    /// Whether the member counts towards the quorum. True if no node reports its role.
    pub voter: bool,
    /// Log entries by which it trails the longest log. The nodes are not read at the same instant.
    pub lag: Option<u64>,
    /// Whether the member is online, has complete data, and has reached the group's target index.
    pub up_to_date: bool,
    #[serde(skip)]
    pub(super) id: NodeId,
    #[serde(skip)]
    pub(super) report: Option<Replica>,
}

impl Member {
    pub(super) fn is_behind(&self) -> bool {
        self.state.is_online() && !self.up_to_date
    }
}

/// A group with its members.
#[derive(Debug, Clone, Serialize)]
pub struct Group {
    /// The group's name.
    #[serde(flatten)]
    pub id: GroupName,
    /// The leader's node.
    pub leader: Option<String>,
    /// Its condition.
    pub health: Condition,
    /// The greatest lag of a member.
    pub max_lag: u64,
    /// Its members.
    pub members: Vec<Member>,
    #[serde(skip)]
    pub(crate) group: GroupId,
    /// The highest index that any member had applied when the survey began. A member must reach it to be up to date.
    #[serde(skip)]
    pub(super) target: u64,
    /// One of its replicas is being moved, so its number of members is temporary.
    #[serde(skip)]
    pub(super) is_moving: bool,
}

impl Group {
    /// Fills in each member's `lag` and `up_to_date` from its report.
    pub(super) fn new(group: GroupId, id: GroupName, mut members: Vec<Member>, target: u64) -> Self {
        let longest = members.iter().filter_map(|member| member.report.as_ref()?.last_index).max().unwrap_or_default();
        for member in &mut members {
            let Some(report) = &member.report else { continue };
            member.lag = report.last_index.map(|index| longest - index);
            let has_reached = report.applied.is_some_and(|position| position >= target);
            member.up_to_date = report.state.is_online() && !report.incomplete && has_reached;
        }

        let leader = members.iter().find(|member| member.state == RaftState::Leader).map(|member| member.node.clone());
        let max_lag = members.iter().filter_map(|member| member.lag).max().unwrap_or_default();
        let mut group =
            Group { id, leader, health: Condition::Healthy, max_lag, members, group, target, is_moving: false };
        if group.leader.is_none() || !group.has_majority_online() {
            group.health = Condition::Unavailable;
        } else if !group.members.iter().all(|member| member.up_to_date) {
            group.health = Condition::Degraded;
        }
        group
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == node)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.voter)
    }

    pub(super) fn current_voters(&self) -> Vec<NodeId> {
        self.voters().filter(|member| member.up_to_date).map(|member| member.id).collect()
    }

    pub(super) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub(super) fn has_majority_online(&self) -> bool {
        self.voters().filter(|member| member.state.is_online()).count() >= self.quorum()
    }
}
