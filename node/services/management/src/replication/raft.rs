//! The log positions of this node's Raft members.

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_proto::ids::GroupId;
use warren_raft::driver::GroupStatus;
use warren_raft::log_store::{Member, MemberRole};

use crate::groups::RaftState;
use crate::peers;
use crate::queues::Selector;

/// The members of the metadata store and of replicated queues. A digest of the state costs as much as a snapshot.
#[warren_env::boxed]
pub async fn local_members(broker: &Broker, with_digests: bool) -> Vec<Value> {
    let mut views = Vec::new();
    if let Some(host) = broker.metadata().host()
        && let Some(status) = host.status(GroupId::METADATA)
    {
        let digest = if with_digests { host.digest(status.group).await } else { None };
        views.push(view(broker, &status, digest));
    }
    for queue in Selector::default().select(broker) {
        let Some(status) = broker.queues().status(queue.group) else { continue };
        let digest = if with_digests { broker.queues().digest(status.group).await } else { None };
        views.push(view(broker, &status, digest));
    }
    views
}

/// A member's state as this node sees it, without asking the member.
fn member_state(broker: &Broker, status: &GroupStatus, member: &Member) -> RaftState {
    match member.node {
        node if node == broker.me() => RaftState::of(status),
        node if !peers::is_up(broker, node) => RaftState::Nodedown,
        node if status.leader == Some(node) => RaftState::Leader,
        _ => RaftState::Follower,
    }
}

fn view(broker: &Broker, status: &GroupStatus, digest: Option<(u64, u64)>) -> Value {
    let queue = broker.metadata().queue_of_group(status.group);
    let member = |member: &Member| {
        json!({
            "node": peers::name(broker, member.node),
            "voter": member.role == MemberRole::Voter,
            "state": member_state(broker, status, member),
        })
    };
    json!({
        // As text, because JavaScript's numbers have 53 bits.
        "id": status.group.0.to_string(),
        "uid": status.me.0.to_string(),
        "vhost": queue.as_ref().map(|queue| &*queue.vhost),
        "name": queue.as_ref().map_or("metadata", |queue| &*queue.name),
        "kind": queue.as_ref().map_or("metadata", |queue| queue.kind.name()),
        "state": RaftState::of(status),
        "hibernating": status.asleep,
        "leader": status.leader.map(|node| peers::name(broker, node)),
        "term": status.term,
        "last_index": status.last_index,
        "last_written": status.last_written,
        "commit_index": status.commit,
        "last_applied": status.applied,
        "snapshot_index": status.snapshot_index,
        "log_bytes": status.log_bytes,
        "machine_version": status.version.0,
        "members": status.membership.members.iter().map(member).collect::<Value>(),
        "digest_index": digest.map(|(index, _)| index),
        "digest": digest.map(|(_, digest)| format!("{digest:016x}")),
    })
}
