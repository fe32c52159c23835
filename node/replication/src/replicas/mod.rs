//! Members of quorum queues, and who leads them.
//!
//! A new member is first written into the queue's record, so that its node starts it. The leader then adds it to the
//! group as a non-voter, and promotes it once it has caught up. Removal takes the opposite order: a member's data is
//! deleted when its node sees a record without it, which is after the group has removed it.
//!
//! The group must not add a member between the two steps of its removal, or it would count on a voter whose data is
//! deleted. So the leader rewrites the record before each addition, and a removal's write fails if the record has
//! changed since the removal began.

mod leaders;
pub mod orders;
pub mod reconcile;
pub mod regrowth;
mod stream_history;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{self, Queue, Stored};
use warren_proto::ids::{MemberUid, NodeId};
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue_rpc::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_raft::driver::ChangeError;
use warren_raft::log_store::MemberRole;
use warren_raft::runtime::Host;
use warren_raft::transport::Transport;

use crate::ReplicationConfig;
use crate::placement::Placer;
use crate::replicas::orders::{ChangeLocks, Order};

pub use leaders::LedQueue;

/// A member is added within this time, or the change is undone.
pub const ADD_TIME: Duration = Duration::from_secs(20);
/// A member is removed within this time.
pub const REMOVE_TIME: Duration = Duration::from_secs(15);
/// Leadership moves within this time.
pub const TRANSFER_TIME: Duration = Duration::from_secs(5);
/// Pause before a leader is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// Queues whose members are completed or repaired at once.
pub const AT_ONCE: usize = 32;
/// How long a forced shrink looks for a leader first. It is longer than an election takes.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader's node may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a queue's members or its leader were not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// No such queue.
    #[error("the queue does not exist")]
    NotFound,
    /// It has no members.
    #[error("the queue is not a quorum queue")]
    NotQuorum,
    /// The metadata does not name such a node.
    #[error("node {0} is not part of the cluster")]
    NoSuchNode(String),
    /// The new member's node has to take part.
    #[error("node {0} is not running")]
    NodeNotRunning(String),
    /// A queue needs a member.
    #[error("last_node: the queue's last member cannot be removed")]
    LastNode,
    /// Without the member, too few voters would be reachable, up to date and not drained.
    #[error("no_majority: the queue needs this replica for its majority, because {0}")]
    NoMajority(String),
    /// A member is still catching up.
    #[error("non_voters_found: a member of the queue has not caught up yet")]
    NonVoters,
    /// Removing the replica could lose a stream's history.
    #[error(
        "too few of the stream's other replicas are running and complete: see stream_status, and discard_lost_segments if missing_bytes does not fall"
    )]
    HistoryIncomplete,
    /// Leadership can go to a voter only.
    #[error("the queue has no voting member on that node")]
    NotVoter,
    /// This node has no member of it.
    #[error("this node has no member of the queue")]
    NoMemberHere,
    /// Its member does not take part: it is stopped, or its binary is too old for the queue.
    #[error("this node's member of the queue is stopped: see quorum_status")]
    Stopped,
    /// Only a queue that has lost its majority is reduced by force.
    #[error("the queue has a leader: use delete_member or shrink")]
    HasLeader,
    /// The node's binary is too old for the queue's machine version, so a member on it would stop.
    #[error("node {0} does not support the queue's machine version: upgrade it first")]
    TooOld(String),
    /// The change was meant for a mirrored queue.
    #[error("the queue is being converted to a quorum queue: remove the member afterwards")]
    Converted,
    /// The queue has no leader, or its leader did not commit the change in time.
    #[error("timed out: the queue's leader did not make the change in time")]
    Timeout,
    /// The queue's record was not written, since the metadata has no majority.
    #[error("{}", WriteError::NoQuorum)]
    NoQuorum,
    /// The queue's record could not be read or brought up to date.
    #[error("{0}")]
    Metadata(String),
}

impl From<WriteError> for MemberError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NoQuorum => MemberError::NoQuorum,
            other => MemberError::Metadata(other.to_string()),
        }
    }
}

/// The role with which a new member joins its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InitialRole {
    /// Votes once it has caught up.
    #[default]
    Promotable,
    /// Votes at once.
    Voter,
    /// Never votes.
    NonVoter,
}

impl InitialRole {
    /// Parses the name that the command line uses.
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "promotable" => Some(InitialRole::Promotable),
            "voter" => Some(InitialRole::Voter),
            "non_voter" => Some(InitialRole::NonVoter),
            _ => None,
        }
    }

    fn role(self) -> MemberRole {
        match self {
            // The leader replaces the 0 by the log index that the member must reach to be promoted.
            InitialRole::Promotable => MemberRole::Promotable { target: 0 },
            InitialRole::Voter => MemberRole::Voter,
            InitialRole::NonVoter => MemberRole::NonVoter,
        }
    }
}

/// Whether a removal may stop its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Safety {
    /// It is refused unless the queue keeps a working majority.
    #[default]
    KeepMajority,
    /// An operator has accepted that the queue may stop.
    Force,
}

/// The result of a forced shrink to a replica that was still being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IncompleteCopy {
    /// The messages that the queue has now.
    pub messages: u64,
    /// The size of the queue when its move was planned, if it was being moved.
    pub original_bytes: Option<u64>,
}

/// When a queue's preferred leader is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// In any case: an operator chose the node.
    Chosen,
    /// Only if none of its members is preferred.
    IfUnplaced,
}

/// Adds and removes the members of replicated queues, and moves their leaders.
pub struct Replicas {
    me: NodeId,
    metadata: Metadata,
    queue_transport: Arc<QueueTransport>,
    queues: Host<GroupMachine>,
    hosts: Arc<QueueHosts>,
    config: Arc<ReplicationConfig>,
    transport: Transport,
    router: Arc<QueueRouter>,
    placer: Arc<Placer>,
    /// Whether other nodes may have other metadata than this one, which happens only on the legacy store. No members
    /// are added and no records are repaired meanwhile.
    may_have_diverged: Box<dyn Fn() -> bool + Send + Sync>,
    change_locks: ChangeLocks,
    may_grow: Arc<Notify>,
}

impl Replicas {
    /// `may_have_diverged` says whether other nodes may have other metadata than this one.
    pub fn new(
        hosts: &Arc<QueueHosts>,
        config: &Arc<ReplicationConfig>,
        transport: &Transport,
        router: &Arc<QueueRouter>,
        placer: &Arc<Placer>,
        may_have_diverged: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Replicas {
            me: hosts.me,
            metadata: hosts.metadata.clone(),
            queue_transport: Arc::clone(&hosts.queue_transport),
            queues: hosts.quorum.clone(),
            hosts: Arc::clone(hosts),
            config: Arc::clone(config),
            transport: transport.clone(),
            router: Arc::clone(router),
            placer: Arc::clone(placer),
            may_have_diverged: Box::new(may_have_diverged),
            change_locks: Default::default(),
            may_grow: Default::default(),
        }
    }

    /// Triggers a round of membership reconciliation when it is notified.
    pub fn may_grow(&self) -> &Arc<Notify> {
        &self.may_grow
    }

    /// The connections to the other nodes.
    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Starts this node's part of a queue, unless it is running.
    #[warren_env::boxed]
    pub async fn start_here(&self, queue: &Queue) {
        self.hosts.start(queue).await;
    }

    /// The leader of a quorum queue. `None` if none is found within a second.
    #[warren_env::boxed]
    pub async fn queue_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        self.router.locate_leader(target, Duration::from_secs(1)).await
    }

    pub(crate) fn stored(&self, target: &QueueTarget) -> Result<Stored<Queue>, MemberError> {
        let found = Queue::get(&self.metadata.tree(), &target.vhost, &target.name);
        let stored = found.map_err(|e| MemberError::Metadata(e.to_string()))?;
        let stored = stored.filter(|queue| queue.group == target.group).ok_or(MemberError::NotFound)?;
        if stored.location().is_group() { Ok(stored) } else { Err(MemberError::NotQuorum) }
    }

    /// Changes the members in a queue's record.
    pub(crate) async fn write_members(
        &self,
        target: &QueueTarget,
        change: impl Fn(&mut Vec<records::Member>),
    ) -> Result<(), MemberError> {
        self.write_record(target, |record| change(&mut record.members)).await
    }

    /// Changes a queue's record, and retries after a concurrent update.
    pub(crate) async fn write_record(
        &self,
        target: &QueueTarget,
        change: impl Fn(&mut Queue),
    ) -> Result<(), MemberError> {
        self.write_record_after(target, &[], change).await
    }

    /// The same, but in each attempt the leader executes `orders` between the read of the record and its write.
    async fn write_record_after(
        &self,
        target: &QueueTarget,
        orders: &[Order],
        change: impl Fn(&mut Queue),
    ) -> Result<(), MemberError> {
        for _ in 0..10 {
            let stored = self.stored(target)?;
            for order in orders {
                self.order(target, *order, REMOVE_TIME).await?;
            }

            let mut record = stored.record.clone();
            change(&mut record);
            if record == stored.record {
                return Ok(());
            }

            if record.members.is_empty() {
                return Err(MemberError::LastNode);
            }
            if record.members != stored.members {
                record.founders = stored.founding_members();
            }

            match self.metadata.write(record.update(stored.mod_revision)).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(_)) => self.metadata.fence(PAUSE * 10).await?,
                Err(error) => return Err(error.into()),
            }
        }
        Err(MemberError::Metadata("too many concurrent updates of the queue's record".into()))
    }

    fn known_node(&self, name: &str) -> Result<Arc<Stored<records::Node>>, MemberError> {
        let id = NodeId::of_name(name);
        let found = self.metadata.nodes().into_iter().find(|known| known.id == id);
        found.ok_or_else(|| MemberError::NoSuchNode(name.to_owned()))
    }

    pub(crate) fn name_of(&self, id: NodeId) -> Result<String, MemberError> {
        let name = self.metadata.nodes().iter().find(|node| node.id == id).map(|node| node.name.to_string());
        name.ok_or_else(|| MemberError::NoSuchNode(id.to_string()))
    }

    /// A node of the cluster that runs.
    pub fn running_node(&self, name: &str) -> Result<Arc<Stored<records::Node>>, MemberError> {
        let node = self.known_node(name)?;
        if node.id == self.me || self.queue_transport.is_up(node.id) {
            Ok(node)
        } else {
            Err(MemberError::NodeNotRunning(name.to_owned()))
        }
    }

    /// Adds a member on a running node. Succeeds if the node has one already, and replaces one whose data is lost.
    /// Returns once the group has applied the change, although the member may still be catching up. An addition that
    /// fails is rolled back.
    #[warren_env::boxed]
    pub async fn add_member(&self, target: &QueueTarget, node: &str, part: InitialRole) -> Result<(), MemberError> {
        self.add_members(target, &[self.running_node(node)?.id], part).await
    }

    /// Like [`add_member`](Self::add_member), for several nodes. If one addition fails, all are rolled back.
    ///
    /// The record gets all members in one write, so a sole voter knows that its first learner is not to vote alone.
    #[warren_env::boxed]
    pub async fn add_members(
        &self,
        target: &QueueTarget,
        nodes: &[NodeId],
        part: InitialRole,
    ) -> Result<(), MemberError> {
        let member_on = |node: &NodeId| {
            let node_incarnation = self.running_node(&self.name_of(*node)?)?.incarnation;
            Ok(records::Member {
                uid: MemberUid(warren_env::random::id()),
                node: *node,
                node_incarnation,
                joined: true,
            })
        };
        let drawn: Vec<records::Member> = nodes.iter().map(member_on).collect::<Result<_, MemberError>>()?;
        let before = self.stored(target)?;

        // Of two concurrent additions, the second adopts the member that the first has written.
        self.write_members(target, |members| {
            for new in &drawn {
                if !members.iter().any(|m| m.node == new.node && m.node_incarnation == new.node_incarnation) {
                    members.retain(|m| m.node != new.node);
                    members.push(*new);
                }
            }
        })
        .await?;

        let stored = self.stored(target)?;
        if nodes.contains(&self.me) {
            self.start_here(&stored).await;
        }
        let added = self.order_additions(target, &stored, nodes, part).await;
        if added.is_err() {
            let own = drawn.iter().filter(|new| !before.is_on(new.node) && stored.members.contains(new));
            self.undo_additions(target, &Vec::from_iter(own.map(|new| new.uid))).await;
        }
        added
    }

    async fn order_additions(
        &self,
        target: &QueueTarget,
        queue: &Queue,
        nodes: &[NodeId],
        part: InitialRole,
    ) -> Result<(), MemberError> {
        for node in nodes {
            let member = queue.members.iter().find(|m| m.node == *node).ok_or(MemberError::NotFound)?;
            self.order(target, Order::Add { uid: member.uid.0, node: node.0, part }, ADD_TIME).await?;
        }
        Ok(())
    }

    /// Rolls back additions that did not finish in time. If the group may have a member, it stays in the record: a
    /// member that counts towards a majority must not lose its data.
    async fn undo_additions(&self, target: &QueueTarget, uids: &[MemberUid]) {
        let orders = Vec::from_iter(uids.iter().map(|uid| Order::remove(target, *uid, Safety::KeepMajority)));
        let undone =
            self.write_record_after(target, &orders, |record| record.members.retain(|m| !uids.contains(&m.uid)));
        if let Err(error) = undone.await {
            tracing::warn!(queue = %target.name, vhost = %target.vhost, %error, "failed to roll back adding a replica");
        }
    }

    /// Removes the member on a node, which may be down. Succeeds if there is none. The queue gives up the members that
    /// it was still owed, so that it does not grow back.
    #[warren_env::boxed]
    pub async fn delete_member(&self, target: &QueueTarget, node: &str, safety: Safety) -> Result<(), MemberError> {
        let Some(uid) = self.removable_member(target, node, safety).await? else { return Ok(()) };
        let shrink = |record: &mut Queue| {
            record.members.retain(|m| m.uid != uid);
            record.set_owed_size(None);
        };
        self.write_record_after(target, &[Order::remove(target, uid, safety)], shrink).await
    }

    /// Like [`delete_member`](Self::delete_member), for a node that leaves the cluster. That is no decision about the
    /// queue's size, so the queue keeps what it is owed.
    #[warren_env::boxed]
    pub async fn forget_member(&self, target: &QueueTarget, node: &str) -> Result<(), MemberError> {
        let Some(uid) = self.removable_member(target, node, Safety::KeepMajority).await? else { return Ok(()) };
        self.remove_member(target, uid, Safety::KeepMajority).await
    }

    /// The member on a node, once the other members can do without it.
    async fn removable_member(
        &self,
        target: &QueueTarget,
        node: &str,
        safety: Safety,
    ) -> Result<Option<MemberUid>, MemberError> {
        let id = NodeId::of_name(node);
        let stored = self.stored(target)?;
        let Some(member) = stored.members.iter().find(|m| m.node == id).copied() else { return Ok(None) };
        if stored.members.len() == 1 {
            return Err(MemberError::LastNode);
        }
        self.await_history(target, id, safety).await?;
        Ok(Some(member.uid))
    }

    /// Removes a member from the group, and then from the record.
    pub(crate) async fn remove_member(
        &self,
        target: &QueueTarget,
        uid: MemberUid,
        safety: Safety,
    ) -> Result<(), MemberError> {
        let order = Order::remove(target, uid, safety);
        self.write_record_after(target, &[order], |record| record.members.retain(|m| m.uid != uid)).await
    }

    /// Fails unless every member of a queue is a voter, or the queue has one voter and one learner. Bulk changes check
    /// this before they add another.
    #[warren_env::boxed]
    pub async fn check_settled(&self, target: &QueueTarget) -> Result<(), MemberError> {
        self.order(target, Order::Settled, TRANSFER_TIME).await
    }

    /// Makes this node's member the only one of a queue that has lost its majority for good. What this member does not
    /// have is lost; the other members' data is deleted as soon as their nodes see the queue's new record.
    #[warren_env::boxed]
    pub async fn force_shrink(&self, target: &QueueTarget) -> Result<Option<IncompleteCopy>, MemberError> {
        let stored = self.stored(target)?;
        let own = stored.members.iter().find(|m| m.node == self.me).ok_or(MemberError::NoMemberHere)?;
        let status = self.queues.status(target.group).filter(|s| s.me == own.uid).ok_or(MemberError::NoMemberHere)?;
        if status.stopped.is_some() {
            return Err(MemberError::Stopped);
        }

        // The fence fails if this node is the one that is cut off, in which case the other members may still be alive.
        self.metadata.fence(REPLY_TIMEOUT).await?;
        // A member without a vote never campaigns, so it goes on naming a leader whose node is down.
        let is_led = status.leader.is_some_and(|leader| self.queue_transport.is_up(leader));
        if is_led || self.router.responsive_leader(target, LEADER_SEARCH_TIMEOUT).await.is_some() {
            return Err(MemberError::HasLeader);
        }

        self.queues.make_alone(target.group).await.map_err(|error| match error {
            ChangeError::NotPermitted => MemberError::HasLeader,
            _ => MemberError::NoMemberHere,
        })?;
        let leads = tokio::time::timeout(TRANSFER_TIME, self.queues.wait_leader(target.group)).await;
        leads.map_err(|_| MemberError::Timeout)?.map_err(|_| MemberError::Timeout)?;

        self.write_record(target, |record| {
            record.members.retain(|m| m.uid == own.uid);
            record.set_owed_size(None);
            record.leader = Some(self.me);
        })
        .await?;

        let role = status.membership.member(own.uid).map(|member| member.role);
        let lacks_segments = self.router.streams().local_status(target.group).is_some_and(|own| own.missing_bytes > 0);
        if matches!(role, Some(MemberRole::Voter | MemberRole::NonVoter)) && !lacks_segments {
            return Ok(None);
        }
        let counts = self.queues.inspect(&[target.group], |machine| machine.stats().messages()).await;
        let messages = counts.first().map_or(0, |(_, messages)| *messages);
        tracing::warn!(queue = %target.name, vhost = %target.vhost, messages, "queue reduced to an incomplete replica");
        Ok(Some(IncompleteCopy { messages, original_bytes: stored.replica_move().map(|change| change.bytes) }))
    }

    /// Hands a queue's leadership to its member on a node.
    #[warren_env::boxed]
    pub async fn transfer_leadership(&self, target: &QueueTarget, node: &str) -> Result<(), MemberError> {
        self.stored(target)?;
        let to = self.known_node(node)?.id.0;
        self.order(target, Order::Transfer { to }, TRANSFER_TIME).await
    }

    /// Records the node to which a queue's leader returns.
    #[warren_env::boxed]
    pub async fn prefer_leader(
        &self,
        target: &QueueTarget,
        node: NodeId,
        placement: Placement,
    ) -> Result<(), MemberError> {
        self.write_record(target, |record| {
            let is_placed = record.members.iter().any(|member| Some(member.node) == record.preferred_leader());
            if placement == Placement::Chosen || !is_placed {
                record.set_preferred_leader(node);
            }
        })
        .await
    }
}
