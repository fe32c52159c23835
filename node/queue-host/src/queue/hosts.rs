//! Dispatch by queue type: the one place that knows which host runs which queues.

use std::sync::Arc;

use warren_cluster::metadata::{Metadata, Observer};
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Delta, Location, Queue, QueueKind};
use warren_proto::ids::{GroupId, Incarnation, MachineVersion, NodeId};
use warren_queues::quorum::{MV9, Overflow};
use warren_raft::driver::{GroupSpec, GroupStatus, OpenError};
use warren_raft::log_store::{Member, MemberRole};
use warren_raft::runtime::{CreateError, Host, HostError};

use super::classic::ClassicHost;
use super::group::{GroupContext, GroupRequest, refuse};
use super::machine::{GroupMachine, MemberRequest};
use crate::queue_rpc::protocol::{NO_TERM, QueueItem, ToQueue};
use crate::queue_rpc::queue_transport::{LocalQueues, QueueTransport};
use crate::queue_rpc::router::QueueLocator;

/// The hosts of this node's queues, one per queue type.
#[derive(warren_env::SendSync)]
pub struct QueueHosts {
    /// This node.
    pub me: NodeId,
    /// Incarnation of this node's data directory.
    pub incarnation: u64,
    /// Holds the queues' records.
    pub metadata: Metadata,
    /// Carries events to sessions, and requests to other nodes' queues.
    pub queue_transport: Arc<QueueTransport>,
    /// The classic queues.
    pub classic: Arc<ClassicHost>,
    /// The Raft groups of quorum queues and streams.
    pub quorum: Host<GroupMachine>,
    /// The streams' data.
    pub streams: Arc<crate::stream::Streams>,
    /// What the groups' machines share.
    pub groups: Arc<GroupContext>,
    /// The timestamps of first messages.
    pub heads: super::heads::HeadCache,
    /// Notices stalls of this process.
    pub pauses: Arc<super::pause::PauseDetector>,
    /// Holds back the messages for which a disk has no room.
    pub disk_admission: super::disk_admission::DiskAdmission,
}

impl QueueHosts {
    /// Starts this node's part of a queue, unless it is running.
    #[warren_env::boxed]
    pub async fn start(&self, queue: &Queue) {
        match queue.location() {
            Location::Group | Location::Converting(_) => self.start_member(queue).await,
            Location::Local(home) if home == self.me && queue.kind == QueueKind::Classic => {
                self.classic.start(queue.group)
            }
            Location::Local(_) => {}
        }
    }

    async fn start_member(&self, queue: &Queue) {
        let Some(me) = queue.members.iter().find(|m| m.node == self.me) else { return };
        if self.quorum.has_group(queue.group) {
            return;
        }
        if me.node_incarnation != Incarnation(self.incarnation) {
            // Do not start the member: this node's data was wiped after the member was added. A member that starts
            // empty under the old uid could vote for a log that it has lost.
            tracing::debug!(queue = %queue.name, vhost = %queue.vhost, "skipping replica: it belongs to a previous incarnation of this node");
            return;
        }
        let joined = me.joined;
        let me = me.uid;

        // Founding members all start with the founding membership, however late they start. A member that joined later
        // starts with the current list, and with no vote of its own. The log or the leader's snapshot corrects any
        // errors in that list.
        let begin = if joined { queue.members.clone() } else { queue.founding_members() };
        let role =
            |uid| if joined && uid == me { MemberRole::Promotable { target: u64::MAX } } else { MemberRole::Voter };
        let members = begin.iter().map(|m| Member { uid: m.uid, node: m.node, role: role(m.uid) }).collect();
        let is_copy = self.metadata.is_standby_vhost(&queue.vhost);

        let arguments = crate::stream::machine::with_initial_offset(super::group::member_arguments(queue), queue);
        let init = crate::standby::mark_as_copy(arguments, is_copy);
        let spec = GroupSpec {
            group: queue.group,
            me,
            members,
            version: match queue.machine_version {
                // Every founding member must choose the same version, so this cannot depend on a feature flag.
                0 => MV9,
                version => MachineVersion(version),
            },
            init: init.clone(),
            campaign: queue.home == self.me && !joined,
            machine: GroupMachine::new(&self.groups, &self.streams, &init),
        };

        if let Err(error) = self.quorum.create_group(spec).await
            && !matches!(error, CreateError::Open(OpenError::Exists) | CreateError::Host(HostError::Stopped))
        {
            tracing::error!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to start replica");
        }
    }

    /// Reports the number of messages in this node's member of a deleted queue. A follower may lack the last
    /// acknowledgements, so it reports only if there is no leader to do that.
    #[warren_env::boxed]
    pub async fn report_deleted_member(&self, queue: &Queue) {
        if self.quorum.leader(queue.group).is_some_and(|leader| leader != self.me && self.metadata.is_up(leader)) {
            return;
        }
        for (_, messages) in self.quorum.inspect(&[queue.group], |machine| machine.stats().messages()).await {
            self.metadata.events().deletions.report(queue, messages);
        }
    }

    /// Stops this node's member of a replicated queue and deletes its data.
    #[warren_env::boxed]
    pub async fn remove_member(&self, group: GroupId) {
        // Segment files are deleted first. After a crash in between, the remaining group is found and removed again,
        // whereas nothing would refer to leftover files.
        if let Err(error) = self.streams.delete(group).await {
            tracing::warn!(%group, %error, "failed to delete stream segments");
        }
        match self.quorum.remove_group(group).await {
            Ok(()) | Err(HostError::NoSuchGroup) => {}
            Err(error) => tracing::warn!(%group, %error, "failed to remove data of deleted queue"),
        }
    }

    /// Tells a queue that this node leads to take its settings from the metadata, and returns whether it has them yet.
    #[warren_env::boxed]
    pub async fn configure(&self, group: GroupId) -> bool {
        if self.classic.upcoming_position(group).is_some() {
            self.classic.reconfigure(group);
            return true;
        }

        let _ = self.quorum.send(group, GroupRequest::Configure.into());
        // A deposed leader may have the wanted settings from before a change that it has missed.
        if self.quorum.read_index(group).await.is_err() {
            return false;
        }

        let is_configured = move |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(queue) => queue.is_configured(group),
            GroupMachine::Stream(stream) => stream.is_configured(group),
        };
        self.quorum.inspect(&[group], is_configured).await == [(group, true)]
    }

    /// The leader of a queue, if this node knows it.
    pub fn leader_of(&self, target: &QueueTarget) -> Option<NodeId> {
        target.location().sole_node().or_else(|| self.quorum.leader(target.group))
    }

    /// A peer became reachable.
    pub fn peer_up(&self, node: NodeId) {
        self.quorum.peer_up(node);
        self.broadcast(|| GroupRequest::NodeUp(node));
        self.classic.node_up(node);
    }

    /// A peer fell silent: groups elect other leaders, and quorum queues deliver nothing more to it.
    pub fn peer_suspected(&self, node: NodeId) {
        self.quorum.peer_down(node);
        self.broadcast(|| GroupRequest::NodeDown(node));
    }

    /// A peer is gone: classic queues, mirrored or not, requeue what its clients hold.
    pub fn peer_gone(&self, node: NodeId) {
        self.classic.node_gone(node);
        self.tell_mirrored_queues(node);
    }

    /// Handles a peer's eviction. Its consumers lose their messages and their place as single active consumer, and no
    /// longer keep any queue from being deleted.
    pub fn peer_evicted(&self, node: NodeId) {
        self.classic.drop_evicted_consumers();
        self.broadcast(|| GroupRequest::NodeDown(node));
    }

    /// Sends `NodeDown` to mirrored classic queues only. Thousands of other groups may be busy with elections.
    fn tell_mirrored_queues(&self, node: NodeId) {
        for group in self.quorum.groups() {
            if self.metadata.queue_of_group(group).is_some_and(|queue| queue.kind == QueueKind::Classic) {
                let _ = self.quorum.send(group, GroupRequest::NodeDown(node).into());
            }
        }
    }

    /// Queue traffic with a peer may have been lost.
    pub fn peer_gap(&self, node: NodeId) {
        if self.queue_transport.is_up(node) {
            self.classic.node_up(node);
        }
    }

    /// Flushes pending writes and stops the hosts' threads. Blocks.
    pub fn shutdown(&self) {
        self.quorum.shutdown();
        self.classic.shutdown();
    }

    /// Whether another node of the cluster is reachable.
    pub fn has_peers(&self) -> bool {
        self.metadata.projections().peek().nodes().any(|node| node.id != self.me && self.queue_transport.is_up(node.id))
    }

    /// Whether to refuse a request's publishes because the queue is deleted, or may have been deleted while this
    /// process was paused. The session retries until the queue accepts them or it learns of the deletion.
    fn holds_back(&self, to: &ToQueue) -> bool {
        if !to.items.iter().any(QueueItem::has_messages) {
            return false;
        }
        // Check the metadata, because a replicated queue's members keep running for a moment after its record is
        // deleted.
        self.metadata.is_queue_deleted(to.group)
            || (self.pauses.is_catching_up(Instant::now())
                && self.metadata.queue_of_group(to.group).is_some_and(|queue| queue.members.len() <= 1)
                && self.has_peers())
    }

    fn broadcast(&self, request: impl Fn() -> GroupRequest) {
        for group in self.quorum.groups() {
            let _ = self.quorum.send(group, request().into());
        }
    }

    /// The leader if it is known here, otherwise the members in turn.
    fn find_member(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        if let Some(leader) = self.quorum.leader(target.group) {
            return Some(leader);
        }
        let votes = |s: GroupStatus| s.membership.member(s.me).is_some_and(|m| m.role == MemberRole::Voter);
        if self.quorum.status(target.group).is_some_and(votes) {
            // Do not ask other members: a voter on this node would know the leader if one were reachable. That is not
            // true of a member that has just joined and has no vote yet.
            return None;
        }

        let members = target.members();
        let up = |node: NodeId| node != self.me && self.queue_transport.is_up(node);
        // The leader in the queue's record is the best first guess. After it, the members take turns.
        if *member == 0 {
            *member = 1;
            if let Some(leader) = target.record().leader.filter(|node| up(*node)) {
                return Some(leader);
            }
        }
        for _ in 0..members.len() {
            let node = members[*member % members.len()].node;
            *member = member.wrapping_add(1).max(1);
            if up(node) {
                return Some(node);
            }
        }
        None
    }
}

/// A classic queue exists as soon as its record does. Replicated queues are left to the supervisor.
impl Observer for QueueHosts {
    fn queue_changed(&self, delta: &Delta<Queue>) {
        // Arguments are changed by operators, and by an MQTT client that sets the expiry of its session.
        if let (Some(old), Some(new)) = (&delta.old, delta.changed())
            && (old.arguments != new.arguments || old.pause() != new.pause())
        {
            self.classic.reconfigure(new.group);
            let _ = self.quorum.send(new.group, GroupRequest::Configure.into());
        }

        if let Some(old) = delta.removed() {
            self.note_placement(old);
        }
        if let Some(old) = delta.removed().filter(|queue| queue.home == self.me) {
            match old.kind {
                QueueKind::MqttQos0 => self.queue_transport.mailboxes().close(old.group),
                QueueKind::Classic => self.classic.stop(old.group),
                QueueKind::Quorum | QueueKind::Stream => {}
            }
        }
        if let Some(new) = delta.created().filter(|queue| queue.home == self.me) {
            match new.kind {
                QueueKind::MqttQos0 => {}
                QueueKind::Classic => self.classic.start(new.group),
                QueueKind::Quorum | QueueKind::Stream => {}
            }
        }
    }
}

impl LocalQueues for QueueHosts {
    fn accept(&self, to: ToQueue) {
        let group = to.group;
        if self.holds_back(&to) {
            return refuse(&self.queue_transport, self.me, NO_TERM, to, None, true);
        }
        if !self.admit_to_disks(&to) {
            return;
        }

        if let Err(to) = self.classic.accept(to)
            && let Err(MemberRequest::Group(GroupRequest::Session(to))) =
                self.quorum.send(group, GroupRequest::Session(to).into())
        {
            if self.metadata.queue_of_group(group).is_some_and(|queue| queue.kind == QueueKind::MqttQos0) {
                return super::mailboxes::accept(&self.queue_transport, self.me, to);
            }
            // There is no member here, or its mailbox is full. The session retries in either case.
            refuse(&self.queue_transport, self.me, NO_TERM, to, None, self.quorum.has_group(group));
        }
    }
}

impl QueueLocator for QueueHosts {
    fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        match target.location().sole_node() {
            Some(home) => self.queue_transport.is_up(home).then_some(home),
            None => self.find_member(target, member),
        }
    }

    fn known_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        self.leader_of(target)
    }

    fn home_is_lost(&self, target: &QueueTarget) -> bool {
        // An exclusive queue that is about to be deleted by an eviction does not count as lost. Publishes wait for the
        // deletion and then complete without that queue. A refusal would make publishers resend messages that all other
        // queues already have.
        target.location().sole_node().is_some_and(|home| self.queue_transport.is_gone(home))
            && !self.queue_transport.is_being_evicted(target)
    }

    fn may_refuse_publishes(&self, target: &QueueTarget) -> bool {
        match target.kind {
            QueueKind::Classic | QueueKind::MqttQos0 => false,
            QueueKind::Stream => false,
            QueueKind::Quorum => self
                .metadata
                .quorum_config(target.group)
                .is_some_and(|config| config.overflow == Overflow::RejectPublish),
        }
    }
}
