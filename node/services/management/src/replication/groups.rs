//! The Raft groups behind quorum queues and the metadata store, as each member's node sees them.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::Broker;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::driver::{GroupStatus, StopReason};
use warren_raft::log_store::MemberRole;
use warren_raft::machine::Role;

use crate::peer_commands::{LOCAL_GROUPS, LOCAL_MEMBER};
use crate::queues::{QueueCounts, Selector};
use crate::wire::Request;
use crate::{Code, Error, Result, peers};

/// The argument of [`LOCAL_GROUPS`] that names groups.
pub(crate) const ONLY: &str = "groups";

/// The state of a group's member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RaftState {
    /// It leads.
    Leader,
    /// It has won an election and does not serve yet.
    Elected,
    /// It follows, or waits for a leader.
    Follower,
    /// Its binary is too old for the group's machine version.
    BlockedOnVersion,
    /// It stopped after an error; its log is kept.
    Stopped,
    /// Its node is up and did not report it.
    Noproc,
    /// Its node is down.
    Nodedown,
    /// A state that only a newer release knows.
    #[serde(other)]
    Unknown,
}

impl RaftState {
    pub(crate) fn of(status: &GroupStatus) -> Self {
        match (&status.stopped, status.role) {
            (Some(StopReason::BlockedOnVersion(_)), _) => RaftState::BlockedOnVersion,
            (Some(_), _) => RaftState::Stopped,
            (None, Role::Leader) => RaftState::Leader,
            (None, Role::Elected) => RaftState::Elected,
            (None, Role::Follower) => RaftState::Follower,
        }
    }

    pub(crate) fn unreported(broker: &Broker, node: NodeId) -> Self {
        if peers::is_up(broker, node) { RaftState::Noproc } else { RaftState::Nodedown }
    }

    pub(crate) fn is_online(self) -> bool {
        matches!(self, RaftState::Leader | RaftState::Elected | RaftState::Follower)
    }
}

/// A member of a group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Its node.
    #[serde(rename = "Node Name")]
    pub node: String,
    /// Its state.
    #[serde(rename = "Raft State")]
    pub state: RaftState,
    /// Absent if its node did not report it.
    #[serde(flatten)]
    pub log: Option<MemberLog>,
    /// Present for the leader of a queue.
    #[serde(flatten, skip_deserializing)]
    pub counts: Option<QueueCounts>,
}

/// A member's role and log positions.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct MemberLog {
    #[serde(rename = "Membership")]
    pub membership: String,
    #[serde(rename = "Last Log Index")]
    pub last_log_index: u64,
    #[serde(rename = "Last Written")]
    pub last_written: u64,
    #[serde(rename = "Last Applied")]
    pub last_applied: u64,
    #[serde(rename = "Commit Index")]
    pub commit_index: u64,
    #[serde(rename = "Snapshot Index")]
    pub snapshot_index: u64,
    #[serde(rename = "Term")]
    pub term: u64,
    #[serde(rename = "Machine Version")]
    pub machine_version: u16,
    /// The index up to which its disk lost acknowledged writes. It does not vote until it has them again.
    pub lost_up_to: Option<u64>,
    pub supported_machine_version: u16,
}

/// The summary of one queue replica that its node sends to peers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replica {
    /// The queue's group.
    pub group: u64,
    /// Its state.
    pub state: RaftState,
    /// Entries since the newest snapshot.
    pub log: u64,
    /// The effective machine version.
    pub effective: u16,
    /// The oldest and the newest machine version that it supports.
    pub supported: (u16, u16),
    /// The last index of its log.
    pub last_index: Option<u64>,
    /// The last index that it has applied and synced.
    pub applied: Option<u64>,
    /// Whether it votes.
    pub voter: Option<bool>,
    /// Whether it lacks part of a stream's history, or has damaged entries.
    #[serde(default)]
    pub incomplete: bool,
    /// The bytes of a stream's history that the replica lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
}

impl Replica {
    fn of_metadata(member: MemberInfo) -> Option<Self> {
        let log = member.log?;
        Some(Replica {
            group: GroupId::METADATA.0,
            state: member.state,
            log: log.last_log_index.saturating_sub(log.snapshot_index),
            effective: log.machine_version,
            supported: (log.machine_version, log.supported_machine_version),
            last_index: Some(log.last_log_index),
            applied: Some(log.last_applied),
            voter: Some(log.membership == "voter"),
            incomplete: false,
            missing_bytes: None,
        })
    }
}

/// The machine versions of one queue replica.
#[derive(Debug, Clone, Serialize)]
pub struct VersionInfo {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The replica's node.
    pub node: String,
    /// The replica's state.
    pub state: RaftState,
    /// The version in force, if reported.
    pub effective: Option<u16>,
    /// The oldest and newest version that the replica supports, if reported.
    pub supported: Option<(u16, u16)>,
}

/// This node's queue replicas: those that the request names, or else all.
pub fn local_replicas(broker: &Broker, request: &Request) -> Vec<Replica> {
    let groups: Vec<GroupId> = match request.args.get(ONLY).and_then(Value::as_array) {
        Some(named) => named.iter().filter_map(Value::as_u64).map(GroupId).collect(),
        None => broker.queues().groups(),
    };
    let streams = broker.router().streams();
    let damaged = broker.repairs().damaged_groups();
    let statuses = groups.into_iter().filter_map(|group| broker.queues().status(group));
    statuses
        .map(|status| Replica {
            group: status.group.0,
            state: RaftState::of(&status),
            log: status.last_index.saturating_sub(status.snapshot_index),
            effective: status.version.0,
            last_index: Some(status.last_index),
            // Cap the index at what is synced. A member may apply entries before they are on its disk, but only durable
            // entries make it safe to stop another member.
            applied: Some(status.applied.min(status.last_written)),
            voter: status.membership.settled_role(status.me).map(|role| role == MemberRole::Voter),
            incomplete: streams.is_incomplete(status.group) || damaged.binary_search(&status.group).is_ok(),
            missing_bytes: streams.local_status(status.group).map(|stream| stream.missing_bytes),
            supported: (status.supported.0.0, status.supported.1.0),
        })
        .collect()
}

/// The queue replicas on all running nodes, gathered with one call per node.
pub(crate) struct Replicas {
    /// The nodes that reported, this one included.
    pub nodes: Vec<NodeId>,
    groups: HashMap<GroupId, Vec<(NodeId, Replica)>>,
}

impl Replicas {
    #[warren_env::boxed]
    pub async fn gather(broker: &Broker) -> Self {
        Self::ask(broker, &peers::all(broker), None).await
    }

    /// The members of some groups, which may include the metadata store, on this node and the given ones.
    #[warren_env::boxed]
    pub async fn gather_some(broker: &Broker, nodes: &[NodeId], groups: &[GroupId]) -> Self {
        let numbers: Vec<u64> = groups.iter().map(|group| group.0).collect();
        let mut all = Self::ask(broker, nodes, Some(numbers)).await;
        if groups.contains(&GroupId::METADATA) {
            let members = members(broker, GroupId::METADATA, &all.nodes).await;
            let replica = |member: MemberInfo| Some((NodeId::of_name(&member.node), Replica::of_metadata(member)?));
            all.groups.insert(GroupId::METADATA, members.into_iter().filter_map(replica).collect());
        }
        all
    }

    async fn ask(broker: &Broker, nodes: &[NodeId], only: Option<Vec<u64>>) -> Self {
        let mut replies = peers::ask(broker, nodes, LOCAL_GROUPS, &only).await;
        replies.push((broker.me(), local_replicas(broker, &LOCAL_GROUPS.request(&only))));
        let mut all = Replicas { nodes: Vec::new(), groups: HashMap::new() };
        for (node, replicas) in replies {
            all.nodes.push(node);
            for replica in replicas {
                all.groups.entry(GroupId(replica.group)).or_default().push((node, replica));
            }
        }
        all
    }

    /// The position of the member that has come the furthest.
    pub fn furthest(&self, group: GroupId) -> u64 {
        let replicas = self.groups.get(&group).into_iter().flatten().filter(|(_, replica)| replica.state.is_online());
        replicas.filter_map(|(_, replica)| replica.applied).max().unwrap_or_default()
    }

    pub fn on(&self, group: GroupId, node: NodeId) -> Option<&Replica> {
        self.groups.get(&group)?.iter().find(|(host, _)| *host == node).map(|(_, replica)| replica)
    }

    pub fn in_state(&self, group: GroupId, state: RaftState) -> Option<&(NodeId, Replica)> {
        self.groups.get(&group)?.iter().find(|(_, replica)| replica.state == state)
    }
}

/// The machine versions of the selected queues' replicas.
#[warren_env::boxed]
pub async fn versions(broker: &Broker, selector: &Selector) -> Vec<VersionInfo> {
    let targets = selector.select(broker);
    let replicas = Replicas::gather(broker).await;
    let mut versions = Vec::new();
    for target in targets {
        for (name, node) in by_name(broker, &target.nodes()) {
            let replica = replicas.on(target.group, node);
            versions.push(VersionInfo {
                vhost: target.vhost.to_string(),
                name: target.name.to_string(),
                node: name,
                state: replica.map_or_else(|| RaftState::unreported(broker, node), |replica| replica.state),
                effective: replica.map(|replica| replica.effective),
                supported: replica.map(|replica| replica.supported),
            });
        }
    }
    versions
}

/// The members of a quorum queue, by node name. `timeout` bounds the wait for the leader's counts.
#[warren_env::boxed]
pub async fn quorum_status(broker: &Broker, queue: &QueueTarget, timeout: Duration) -> Result<Vec<MemberInfo>> {
    if !queue.location().is_group() {
        return Err(Error::new(Code::Invalid, format!("queue '{}' is not a quorum queue", queue.name)));
    }
    let mut members = members(broker, queue.group, &queue.nodes()).await;
    if let Some(leader) = members.iter_mut().find(|member| member.state == RaftState::Leader)
        && let Ok(stats) = broker.queue_stats(queue, timeout).await
    {
        leader.counts = Some(QueueCounts::new(broker, queue.kind, &stats));
    }
    Ok(members)
}

/// The members of the metadata store, by node name.
#[warren_env::boxed]
pub async fn metadata_status(broker: &Broker) -> Vec<MemberInfo> {
    members(broker, GroupId::METADATA, &peers::all(broker)).await
}

fn by_name(broker: &Broker, nodes: &[NodeId]) -> Vec<(String, NodeId)> {
    let mut named: Vec<_> = nodes.iter().map(|node| (peers::name(broker, *node), *node)).collect();
    named.sort();
    named.dedup();
    named
}

async fn members(broker: &Broker, group: GroupId, nodes: &[NodeId]) -> Vec<MemberInfo> {
    let mut replies = peers::ask(broker, nodes, LOCAL_MEMBER, &group).await;
    replies.push((broker.me(), local_member(broker, group).into_iter().collect()));
    let member = |(name, node)| {
        let reported = replies.iter().find(|(from, _)| *from == node).and_then(|(_, members)| members.first().cloned());
        reported.unwrap_or_else(|| MemberInfo {
            node: name,
            state: RaftState::unreported(broker, node),
            log: None,
            counts: None,
        })
    };
    by_name(broker, nodes).into_iter().map(member).collect()
}

/// This node's member of a group, if it has one.
pub fn local_member(broker: &Broker, group: GroupId) -> Option<MemberInfo> {
    let status = if group == GroupId::METADATA {
        broker.metadata().host().and_then(|host| host.status(group))
    } else {
        broker.queues().status(group)
    }?;
    let membership = match status.membership.settled_role(status.me) {
        Some(MemberRole::Voter) => "voter",
        Some(MemberRole::Promotable { .. }) => "promotable",
        Some(MemberRole::NonVoter) => "non_voter",
        None => "unknown",
    };
    let log = MemberLog {
        membership: membership.to_owned(),
        last_log_index: status.last_index,
        last_written: status.last_written,
        last_applied: status.applied,
        commit_index: status.commit,
        snapshot_index: status.snapshot_index,
        term: status.term,
        machine_version: status.version.0,
        lost_up_to: status.lost_writes,
        supported_machine_version: status.supported.1.0,
    };
    Some(MemberInfo { node: broker.name().to_owned(), state: RaftState::of(&status), log: Some(log), counts: None })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_member_has_the_wire_format_of_release_0_1() {
        let row = json!({
            "Node Name": "w1@h", "Raft State": "blocked_on_version", "Membership": "voter", "Last Log Index": 9,
            "Last Written": 8, "Last Applied": 6, "Commit Index": 7, "Snapshot Index": 0, "Term": 2,
            "Machine Version": 1, "lost_up_to": null, "supported_machine_version": 2,
        });
        assert_eq!(json!(from_value::<MemberInfo>(row.clone()).unwrap()), row);
    }

    #[test]
    fn a_state_of_a_newer_release_does_not_count_as_online() {
        assert!(!from_value::<RaftState>(json!("recovering")).unwrap().is_online());
    }
}
