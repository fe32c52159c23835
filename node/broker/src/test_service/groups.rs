//! The local members of all Raft groups.

use warren_proto::ids::{GroupId, NodeId};
use warren_proto::test_service::Group;
use warren_raft::driver::GroupStatus;
use warren_raft::log_store::MemberRole;
use warren_raft::machine::{Role, StateMachine};
use warren_raft::runtime::Host;

use crate::node::Broker;

/// The members on this node, the metadata's first; with digests of their states if asked for.
pub(super) async fn local(broker: &Broker, digest: bool) -> Vec<Group> {
    let names = Names::of(broker);
    let mut groups = Vec::new();
    if let Some(host) = broker.metadata().host() {
        add(&mut groups, host, &names, digest).await;
    }
    add(&mut groups, broker.queues(), &names, digest).await;
    groups
}

async fn add<M: StateMachine>(groups: &mut Vec<Group>, host: &Host<M>, names: &Names<'_>, digest: bool) {
    let mut ids = host.groups();
    ids.sort_unstable();
    for group in ids {
        let digest = if digest { host.digest(group).await } else { None };
        // The group may have been removed meanwhile.
        if let Some(status) = host.status(group) {
            groups.push(shown(&status, names, digest));
        }
    }
}

fn shown(status: &GroupStatus, names: &Names<'_>, digest: Option<(u64, u64)>) -> Group {
    let (applied_index, digest) = match digest {
        Some((index, digest)) => (index, format!("{digest:016x}")),
        None => (status.applied, String::new()),
    };
    Group {
        group: status.group.0,
        uid: status.me.0,
        name: names.group(status.group),
        role: role(status).to_owned(),
        term: status.term,
        last_index: status.last_index,
        // The applied index can come from the digest, which is read separately. Never report a commit index below it.
        commit_index: status.commit.max(applied_index),
        applied_index,
        snapshot_index: status.snapshot_index,
        machine_version: status.version.0.into(),
        members: status.membership.members.iter().map(|member| names.node(member.node)).collect(),
        leader: status.leader.map(|node| names.node(node)).unwrap_or_default(),
        digest,
        dead_letter_workers: names.broker.dead_letters().workers_of(status.group),
    }
}

fn role(status: &GroupStatus) -> &'static str {
    let votes = status.membership.member(status.me).is_some_and(|member| member.role == MemberRole::Voter);
    match status.role {
        Role::Leader => "leader",
        // The member has won the election, but does not lead yet.
        Role::Elected => "candidate",
        Role::Follower if votes => "follower",
        Role::Follower => "learner",
    }
}

/// Names of groups and nodes.
struct Names<'a> {
    broker: &'a Broker,
    nodes: Vec<(NodeId, String)>,
}

impl<'a> Names<'a> {
    fn of(broker: &'a Broker) -> Self {
        let known = broker.metadata().nodes();
        let mut nodes: Vec<_> = known.iter().map(|node| (node.id, node.name.to_string())).collect();
        // Add the initial members, whose names are known even before the metadata can be read.
        nodes.extend(broker.cluster().initial_members.iter().map(|f| (NodeId::of_name(&f.name), f.name.clone())));
        Names { broker, nodes }
    }

    /// The name of a node; the number of one that has left.
    fn node(&self, id: NodeId) -> String {
        let known = self.nodes.iter().find(|(node, _)| *node == id);
        known.map_or_else(|| id.to_string(), |(_, name)| name.clone())
    }

    /// `metadata`, `VHOST/QUEUE`; nothing where the queue is gone.
    fn group(&self, group: GroupId) -> String {
        if group == GroupId::METADATA {
            return "metadata".to_owned();
        }
        let queue = self.broker.metadata().queue_of_group(group);
        queue.map_or_else(String::new, |queue| format!("{}/{}", queue.vhost, queue.name))
    }
}
