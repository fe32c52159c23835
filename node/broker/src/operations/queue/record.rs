//! Chooses the nodes of a new queue, and builds its record.

use std::collections::HashMap;
use std::sync::Arc;

use warren_cluster::metadata::now_ms;
use warren_cluster::policy::{self, LeaderLocator};
use warren_metastore::records::{Member, Queue, QueueKind, SessionOwner};
use warren_proto::ids::{GroupId, Incarnation, MemberUid, NodeId};
use warren_proto::table::FieldTable;
use warren_queue_host::capabilities::Capabilities;
use warren_queues::quorum::{MV4, SUPPORTED};

use super::QueueSpec;
use crate::operations::Topology;
use crate::operations::exchange::bare;
use crate::placement::planner::{State, Zones};

/// With this many queues or more, new ones are placed at random instead of by counting.
const MANY_QUEUES: usize = 1000;

impl Topology {
    /// The record of a new queue, with the nodes that it is to live on.
    pub(crate) fn new_queue(
        &self,
        vhost: &Arc<str>,
        user: &Arc<str>,
        kind: QueueKind,
        spec: &QueueSpec,
        owner: Option<SessionOwner>,
    ) -> Queue {
        let policies = policy::merged(&self.metadata.queue_policies(vhost, &spec.name, kind));
        let locator = policy::leader_locator(&spec.arguments, &policies).unwrap_or(self.config.queues.leader_locator);
        let home = match locator {
            LeaderLocator::Balanced if !spec.exclusive => self.node_to_lead(kind),
            LeaderLocator::ClientLocal
                if Capabilities::of(kind).replicated && self.placer.drained_nodes().contains(&self.me) =>
            {
                self.node_to_lead(kind)
            }
            LeaderLocator::Balanced | LeaderLocator::ClientLocal => self.me,
        };
        self.new_queue_on(home, vhost, user, kind, spec, owner)
    }

    pub(in crate::operations) fn new_queue_on(
        &self,
        home: NodeId,
        vhost: &Arc<str>,
        user: &Arc<str>,
        kind: QueueKind,
        spec: &QueueSpec,
        owner: Option<SessionOwner>,
    ) -> Queue {
        // Choose another home if this one is being decommissioned. Exclusive and MQTT QoS 0 queues have to stay on
        // their connection's node.
        let is_leaving = !spec.exclusive && kind != QueueKind::MqttQos0 && self.placer.leaving_node() == Some(home);
        let home = if is_leaving { self.node_to_lead(kind) } else { home };

        let mut full_size = 0;
        let members = match kind {
            QueueKind::Classic if owner.is_none() => self.place_mirrors(home, vhost, &spec.name).unwrap_or_default(),
            QueueKind::Classic | QueueKind::MqttQos0 => Vec::new(),
            QueueKind::Quorum | QueueKind::Stream => {
                let policies = policy::merged(&self.metadata.queue_policies(vhost, &spec.name, kind));
                let size = self.placer.asked_size(kind, &spec.arguments, &policies);
                full_size = size.min(self.config.target_cluster_size.max(self.metadata.nodes().len()));
                self.place(home, size, &self.placer.zones_by(&spec.arguments, &policies), |_| true)
            }
        };
        // A policy can keep a mirrored queue off the node that it was declared on.
        let home = members.first().filter(|_| kind == QueueKind::Classic).map_or(home, |first| first.node);

        let mut queue = Queue {
            vhost: Arc::clone(vhost),
            name: spec.name.as_str().into(),
            kind,
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            exclusive_owner: owner,
            arguments: bare(&spec.arguments),
            group: new_group(),
            home,
            leader: (!members.is_empty()).then_some(home),
            machine_version: if members.is_empty() { 0 } else { self.version_for(&members) },
            members,
            user: Arc::clone(user),
            created_ms: now_ms(),
            ..Queue::default()
        };
        if queue.is_replicated() && self.flags.has_warren_0_4() {
            queue.set_preferred_leader(home);
        }
        if queue.members.len() < full_size && self.flags.has_warren_0_6() {
            queue.set_owed_size(Some(full_size));
        }
        queue
    }

    /// The members of a new classic queue that a policy mirrors. Nodes that are down get theirs later, unless the queue
    /// has a majority without them.
    fn place_mirrors(&self, home: NodeId, vhost: &str, name: &str) -> Option<Vec<Member>> {
        let mirrors = self.placer.mirrors_by_policy(vhost, name)?;
        crate::mirroring::check_enabled(&self.flags, &self.metadata).ok()?;
        let policies = policy::merged(&self.metadata.queue_policies(vhost, name, QueueKind::Classic));
        let zones = self.placer.zones_by(&FieldTable::new(), &policies);
        let fits = |node| mirrors.allows(node) && self.placer.knows_version(node, MV4);
        let mut members = self.place(home, mirrors.size(), &zones, fits);
        let is_up = |member: &Member| self.queue_transport.is_up(member.node);
        if members.iter().filter(|member| is_up(member)).count() <= members.len() / 2 {
            members.retain(is_up);
        }
        (self.version_for(&members) >= MV4.0).then_some(members)
    }

    /// Whether there are so many queues that chance spreads them as well as counting does.
    fn has_many_queues(&self) -> bool {
        self.metadata.projections().peek().queue_count() >= MANY_QUEUES
    }

    /// The node in service that leads the fewest queues of this type. This node wins a tie. With many queues, the
    /// choice is random.
    fn node_to_lead(&self, kind: QueueKind) -> NodeId {
        let nodes = self.placer.model_nodes(&HashMap::new());
        let mut running: Vec<NodeId> = nodes.iter().filter(|n| n.state == State::Serving).map(|n| n.id).collect();
        if !running.iter().all(|id| self.placer.has_slow_disk(*id)) {
            running.retain(|id| !self.placer.has_slow_disk(*id));
        }
        if self.has_many_queues() {
            return running
                .get((warren_env::random::id() % running.len().max(1) as u64) as usize)
                .copied()
                .unwrap_or(self.me);
        }

        let mut leaders: HashMap<NodeId, usize> = HashMap::new();
        for target in self.metadata.projections().load().queues().filter(|target| target.kind == kind) {
            if let Some(leader) = self.hosts.leader_of(target).or_else(|| target.record().leader) {
                *leaders.entry(leader).or_default() += 1;
            }
        }
        let load = |id: &NodeId| (leaders.get(id).copied().unwrap_or_default(), *id != self.me);
        running.into_iter().min_by_key(load).unwrap_or(self.me)
    }

    /// Chooses the members of a new replicated queue. The leader's node comes first, and then the spread over zones
    /// decides. Within that, it prefers nodes in service, then this node, then running nodes, then those with the
    /// fewest members.
    fn place(&self, home: NodeId, size: usize, zones: &Zones, fits: impl Fn(NodeId) -> bool) -> Vec<Member> {
        let size = size.max(1);
        // Exclude a node that is being decommissioned, unless it is the home, which happens only if no other node is in
        // service.
        let leaving = self.placer.leaving_node().filter(|node| *node != home);
        let mut nodes = self.metadata.nodes();
        nodes.retain(|node| fits(node.id) && Some(node.id) != leaving);

        // Rotate the nodes by a random amount, so that the stable sort below breaks ties at random.
        let turn = (warren_env::random::id() % nodes.len().max(1) as u64) as usize;
        nodes.rotate_left(turn);

        let loads = if self.has_many_queues() { HashMap::new() } else { self.placer.members_by_node() };
        let away = self.placer.drained_nodes();
        nodes.sort_by_key(|n| {
            let load = loads.get(&n.id).copied().unwrap_or_default();
            (n.id != home, away.contains(&n.id), n.id != self.me, !self.queue_transport.is_up(n.id), load)
        });

        let preferred: Vec<NodeId> = nodes.iter().map(|n| n.id).collect();
        let available = |id: NodeId| self.queue_transport.is_up(id) && !away.contains(&id);
        zones
            .choose(&preferred, size, available)
            .into_iter()
            .filter_map(|id| nodes.iter().find(|n| n.id == id))
            .map(|n| Member {
                uid: MemberUid(warren_env::random::id()),
                node: n.id,
                node_incarnation: Incarnation(n.incarnation.0),
                joined: false,
            })
            .collect()
    }

    /// The machine version that a new group begins with: the newest one that all of its members' nodes support.
    fn version_for(&self, members: &[Member]) -> u16 {
        let nodes = self.metadata.nodes();
        let supported = |node| nodes.iter().find(|n| n.id == node).map_or(0, |n| n.machine_version);
        let newest = members.iter().map(|m| supported(m.node)).min().unwrap_or_default();
        newest.clamp(SUPPORTED.start().0, self.config.queues.machine_version.0)
    }
}

fn new_group() -> GroupId {
    loop {
        let group = GroupId(warren_env::random::id());
        if group != GroupId::METADATA {
            return group;
        }
    }
}
