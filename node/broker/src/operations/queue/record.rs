//! Builds the record of a new queue, on the nodes that the planner chooses.

use std::sync::Arc;

use warren_cluster::metadata::now_ms;
use warren_metastore::projections::Policies;
use warren_metastore::records::{Definition, Member, Queue, QueueKind, SessionOwner};
use warren_policy::{LeaderLocator, Mirrors};
use warren_proto::ids::{Incarnation, MemberUid, NodeId};
use warren_proto::table::FieldTable;
use warren_queue_host::queue::versions;
use warren_queues::quorum::OLDEST_SERVED;
use warren_replication::placement::model::ALL_NODES;
use warren_replication::placement::planner::Zones;
use warren_replication::placement::{new_group, takes_default_replicas};

use super::QueueSpec;
use crate::operations::Topology;
use crate::operations::exchange::bare;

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
        let policies = warren_policy::merged(&self.metadata.queue_policies(vhost, &spec.name, kind));
        let queue = self.unplaced_queue(vhost, user, kind, spec, owner);
        self.place_queue(self.choose_home(&queue, spec, &policies), queue, spec, &policies)
    }

    /// Like [`new_queue`](Self::new_queue), for an import whose `policies` are not stored yet.
    pub(crate) fn new_queue_under(
        &self,
        policies: &Policies,
        vhost: &Arc<str>,
        user: &Arc<str>,
        kind: QueueKind,
        spec: &QueueSpec,
    ) -> Queue {
        let policies = warren_policy::merged(&policies.of_queue(&spec.name, kind));
        let queue = self.unplaced_queue(vhost, user, kind, spec, None);
        self.place_queue(self.choose_home(&queue, spec, &policies), queue, spec, &policies)
    }

    fn choose_home(&self, queue: &Queue, spec: &QueueSpec, policies: &Definition) -> NodeId {
        let kind = queue.kind;
        let gets_group = || match kind {
            QueueKind::Quorum | QueueKind::Stream => true,
            QueueKind::Classic => self.place_mirrors(self.me, queue, policies).is_some(),
            QueueKind::MqttQos0 => false,
        };
        match warren_policy::leader_locator(&spec.arguments, policies).unwrap_or(self.config.queues.leader_locator) {
            LeaderLocator::Balanced if !spec.exclusive => self.placer.node_to_lead(kind),
            LeaderLocator::ClientLocal if self.placer.drained_nodes().contains(&self.me) && gets_group() => {
                self.placer.node_to_lead(kind)
            }
            LeaderLocator::Balanced | LeaderLocator::ClientLocal => self.me,
        }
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
        let policies = warren_policy::merged(&self.metadata.queue_policies(vhost, &spec.name, kind));
        self.place_queue(home, self.unplaced_queue(vhost, user, kind, spec, owner), spec, &policies)
    }

    /// A record without its nodes.
    fn unplaced_queue(
        &self,
        vhost: &Arc<str>,
        user: &Arc<str>,
        kind: QueueKind,
        spec: &QueueSpec,
        owner: Option<SessionOwner>,
    ) -> Queue {
        let mut queue = Queue {
            vhost: Arc::clone(vhost),
            name: spec.name.as_str().into(),
            kind,
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            exclusive_owner: owner,
            arguments: bare(&spec.arguments),
            user: Arc::clone(user),
            created_ms: now_ms(),
            ..Queue::default()
        };
        if takes_default_replicas(&queue) {
            queue.set_default_replicas(self.config.queues.classic_replicas);
        }
        queue
    }

    fn place_queue(&self, home: NodeId, mut queue: Queue, spec: &QueueSpec, policies: &Definition) -> Queue {
        let kind = queue.kind;
        // Choose another home if this one is being decommissioned. Exclusive and MQTT QoS 0 queues have to stay on
        // their connection's node.
        let is_leaving = !spec.exclusive && kind != QueueKind::MqttQos0 && self.placer.leaving_nodes().contains(&home);
        let home = if is_leaving { self.placer.node_to_lead(kind) } else { home };

        let mut full_size = 0;
        let members = match kind {
            QueueKind::Classic => self.place_mirrors(home, &queue, policies).unwrap_or_default(),
            QueueKind::MqttQos0 => Vec::new(),
            QueueKind::Quorum | QueueKind::Stream => {
                let size = self.placer.asked_size(kind, &spec.arguments, policies);
                full_size = match size {
                    // A stream that asks for every node is not copied to every node that joins later.
                    ALL_NODES => {
                        let nodes = self.config.target_cluster_size.max(self.metadata.nodes().len());
                        nodes.max(self.config.queues.initial_cluster_size)
                    }
                    size => size,
                };
                self.place(home, size, &self.placer.zones_by(&spec.arguments, policies), |_| true)
            }
        };
        // A policy can keep a mirrored queue off the node that it was declared on.
        let home = members.first().filter(|_| kind == QueueKind::Classic).map_or(home, |first| first.node);

        queue.group = new_group();
        queue.home = home;
        if !members.is_empty() {
            queue.leader = Some(home);
            queue.machine_version = self.version_for(&members);
            queue.members = members;
        }
        if queue.location().is_group() {
            queue.set_preferred_leader(home);
        }
        if queue.members.len() < full_size {
            queue.set_owed_size(Some(full_size));
        }
        if kind == QueueKind::Stream {
            queue.set_initial_offset(warren_policy::initial_offset(&spec.arguments).unwrap_or(0));
        }
        queue
    }

    /// The members of a new classic queue that is mirrored. Nodes that are down get theirs later, unless the queue has a
    /// majority without them.
    fn place_mirrors(&self, home: NodeId, queue: &Queue, policies: &Definition) -> Option<Vec<Member>> {
        // The `policies` of an import are not stored yet. A queue that only they mirror begins without members, or it
        // would be converted back until they are.
        self.placer.lasting_mirrors(queue)?;
        let mirrors = self.placer.mirrors_under(queue, Mirrors::of(policies))?;
        let zones = self.placer.zones_by(&FieldTable::new(), policies);
        let mut members = self.place(home, mirrors.size(), &zones, |node| mirrors.allows(node));
        let is_up = |member: &Member| self.queue_transport.is_up(member.node);
        if members.iter().filter(|member| is_up(member)).count() <= members.len() / 2 {
            members.retain(is_up);
        }
        Some(members)
    }

    /// The members of a new replicated queue, with the leader's first.
    fn place(&self, home: NodeId, size: usize, zones: &Zones, fits: impl Fn(NodeId) -> bool) -> Vec<Member> {
        let nodes = self.metadata.nodes();
        self.placer
            .founding_nodes(home, size, zones, fits)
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

    /// The machine version that a new group begins with: the newest one that all of its members' nodes support, and
    /// that the feature flags allow.
    fn version_for(&self, members: &[Member]) -> u16 {
        let nodes = self.metadata.nodes();
        let supported = |node| nodes.iter().find(|n| n.id == node).map_or(0, |n| n.machine_version);
        let newest = members.iter().map(|m| supported(m.node)).min().unwrap_or_default();
        newest.min(versions::newest_allowed(&self.flags).0).clamp(OLDEST_SERVED.0, self.config.queues.machine_version.0)
    }
}
