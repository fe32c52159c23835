//! Members of quorum queues, and who leads them.
//!
//! A new member is first written into the queue's record, so that its node starts it. The leader then adds it to the
//! group as a non-voter, and promotes it once it has caught up. Removal takes the opposite order: a member's data is
//! deleted when its node sees a record without it, which is after the group has removed it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_cluster::alarms::Alarms;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_cluster::peer_calls::{Callers, PeerCalls};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{self, Queue, QueueKind, Stored};
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_queue_host::queue::machine::GroupMachine;
use warren_queue_host::queue::quarantine::Quarantine;
use warren_queue_host::queue::queue_transport::QueueTransport;
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_raft::driver::{ChangeError, MemberChange};
use warren_raft::log_store::{Member, MemberRole, Membership};
use warren_raft::machine::Role;
use warren_raft::runtime::Host;
use warren_raft::transport::{CallError, CallTarget, Transport};

use crate::config::NodeConfig;
use crate::operations::legacy::Legacy;
use crate::operations::maintenance::Maintenance;

/// The peer call that sends an [`Order`] to a queue's leader.
pub(crate) const ORDER: &str = "queues/order";
/// A member is added within this time, or the change is undone.
pub const ADD_TIME: Duration = Duration::from_secs(20);
/// A member is removed within this time.
pub const REMOVE_TIME: Duration = Duration::from_secs(15);
/// Leadership moves within this time.
pub const TRANSFER_TIME: Duration = Duration::from_secs(5);
/// Pause before a leader is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// Queues whose members are completed or repaired at once.
pub(super) const AT_ONCE: usize = 32;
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

/// A request that only a queue's leader can execute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    /// Add a member, in place of the one that its node has in the group, if it has one.
    Add {
        /// Its id.
        uid: u64,
        /// Its node.
        node: u64,
        /// Its initial role.
        part: InitialRole,
    },
    /// Remove a member.
    Remove {
        /// Its id.
        uid: u64,
        /// The removal was decided for a mirrored classic queue. Such a queue regains members by its policy, and a
        /// quorum queue does not.
        #[serde(default)]
        of_mirror: bool,
    },
    /// Hand leadership to the member on a node.
    Transfer {
        /// The node.
        to: u64,
    },
    /// Say whether all members vote.
    Settled,
}

impl Order {
    pub(super) fn remove(target: &QueueTarget, uid: MemberUid) -> Self {
        Order::Remove { uid: uid.0, of_mirror: target.kind == QueueKind::Classic }
    }

    /// The name of the node that it is about.
    fn node_name(self, replicas: &Replicas) -> String {
        let node = match self {
            Order::Add { node, .. } => node,
            Order::Transfer { to } => to,
            Order::Remove { .. } | Order::Settled => return String::new(),
        };
        let known = replicas.metadata.nodes().into_iter().find(|n| n.id == NodeId(node));
        known.map_or_else(|| NodeId(node).to_string(), |n| n.name.to_string())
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
            // The leader sets the target.
            InitialRole::Promotable => MemberRole::Promotable { target: 0 },
            InitialRole::Voter => MemberRole::Voter,
            InitialRole::NonVoter => MemberRole::NonVoter,
        }
    }
}

/// When a queue's preferred leader is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// In any case: an operator chose the node.
    Chosen,
    /// Only if none of its members is preferred.
    IfUnplaced,
}

/// An order for the leader of a group.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OrderFor {
    group: u64,
    order: Order,
}

/// Why a leader did not execute an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// Any failure that a retry may overcome.
    Again,
    /// The leader is the member to remove, and has transferred its leadership.
    Moved,
    LastVoter,
    NoSuchMember,
    NonVoters,
    TooOld,
    Converted,
}

/// The codes of refusals in replies to other nodes.
const CODES: [(Refused, &str); 7] = [
    (Refused::Moved, "moved"),
    (Refused::Again, "again"),
    (Refused::LastVoter, "last_voter"),
    (Refused::NoSuchMember, "no_such_member"),
    (Refused::NonVoters, "non_voters"),
    (Refused::TooOld, "too_old"),
    (Refused::Converted, "converted"),
];

impl Refused {
    pub(crate) fn code(self) -> &'static str {
        CODES.iter().find(|(refused, _)| *refused == self).map_or("again", |(_, known)| known)
    }
}

impl From<ChangeError> for Refused {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::LastVoter => Refused::LastVoter,
            ChangeError::NoSuchMember => Refused::NoSuchMember,
            ChangeError::NotLeader(_)
            | ChangeError::NotPermitted
            | ChangeError::NoSuchGroup
            | ChangeError::Unknown
            | ChangeError::Timeout => Refused::Again,
        }
    }
}

/// Starts, adds, removes and repairs the members of replicated queues.
pub struct Replicas {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) me: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) metadata: Metadata,
    pub(crate) transport: Transport,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) queue_transport: Arc<QueueTransport>,
    pub(crate) router: Arc<QueueRouter>,
    pub(crate) hosts: Arc<QueueHosts>,
    pub(crate) queues: Host<GroupMachine>,
    pub(crate) classic: Arc<ClassicHost>,
    pub(crate) quarantine: Arc<Quarantine>,
    /// Triggers a round of membership reconciliation.
    pub(crate) may_grow: Arc<Notify>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) legacy: Arc<Legacy>,
}

impl Replicas {
    /// Registers [`ORDER`].
    pub(crate) fn register_member_calls(self: &Arc<Self>, calls: &PeerCalls) {
        calls.register(ORDER, Callers::Any, Arc::downgrade(self), |replicas, payload, replies| async move {
            match replicas.take_order(&payload).await {
                Ok(()) => drop(replies.send("{}").await),
                Err(refused) => replies.fail(refused.code(), "membership change failed").await,
            }
        });
    }

    /// Executes an order from another node.
    async fn take_order(&self, payload: &[u8]) -> Result<(), Refused> {
        let order: OrderFor = serde_json::from_slice(payload).map_err(|_| Refused::Again)?;
        self.execute_order(GroupId(order.group), order.order).await
    }

    async fn execute_order(&self, group: GroupId, order: Order) -> Result<(), Refused> {
        // This can wait, so it comes before the group's status is read.
        if let Order::Add { uid, .. } = order {
            self.check_recorded(group, MemberUid(uid)).await?;
        }

        let status = self.queues.status(group).filter(|s| s.role == Role::Leader).ok_or(Refused::Again)?;
        let has = |uid: u64| status.membership.member(MemberUid(uid)).is_some();

        match order {
            Order::Add { uid, .. } if has(uid) => Ok(()),
            Order::Add { node, .. } if !self.knows_version(NodeId(node), status.version) => Err(Refused::TooOld),
            Order::Add { uid, node, part } => {
                let old = status.membership.on_node(NodeId(node)).map(|old| MemberChange::Remove(old.uid));
                // A non-voter is replaced by a non-voter.
                let before = status.membership.on_node(NodeId(node)).map(|old| old.role);
                let role = match (part, before) {
                    (InitialRole::Promotable, Some(MemberRole::NonVoter)) => MemberRole::NonVoter,
                    _ => part.role(),
                };
                let new = MemberChange::Add(Member { uid: MemberUid(uid), node: NodeId(node), role });
                Ok(self.queues.change_members(group, old.into_iter().chain([new]).collect()).await?)
            }
            Order::Remove { uid, .. } if !has(uid) => Ok(()),
            Order::Remove { uid, of_mirror: true }
                if self.conversion_keeps(group, &status.membership, MemberUid(uid)) =>
            {
                Err(Refused::Converted)
            }
            Order::Remove { uid, .. } => {
                if status.me == MemberUid(uid) && status.membership.voters().count() > 1 {
                    // The order is repeated at the next leader, which is then sure to have the change. The transfer
                    // fails while no member is ready to lead.
                    let moved = self.queues.transfer_leadership(group, None, TRANSFER_TIME).await;
                    return Err(moved.map_or(Refused::Again, |()| Refused::Moved));
                }
                let _guard = self.guard_history(group, MemberUid(uid)).await?;
                Ok(self.queues.change_members(group, vec![MemberChange::Remove(MemberUid(uid))]).await?)
            }
            Order::Transfer { to } => {
                Ok(self.queues.transfer_leadership(group, Some(NodeId(to)), TRANSFER_TIME).await?)
            }
            Order::Settled => {
                let all = status.membership.members.iter().all(|m| m.role == MemberRole::Voter);
                if all && !status.membership.is_joint() { Ok(()) } else { Err(Refused::NonVoters) }
            }
        }
    }

    /// Refuses a member that its queue's record lacks. A node with outdated metadata can ask to add one that has been
    /// removed. It deletes that member when it catches up, and a group that needed its vote would never have a leader.
    async fn check_recorded(&self, group: GroupId, uid: MemberUid) -> Result<(), Refused> {
        let is_recorded =
            || self.metadata.queue_of_group(group).is_some_and(|queue| queue.members.iter().any(|m| m.uid == uid));

        // It may be this node that is behind.
        if is_recorded() || (self.metadata.fence(PAUSE * 10).await.is_ok() && is_recorded()) {
            return Ok(());
        }
        tracing::debug!(%group, uid = uid.0, "refused a replica that the queue's record lacks");
        Err(Refused::Again)
    }

    /// Whether a member has to stay because its queue is a quorum queue, or is to become one. The type can change while
    /// a removal is being committed.
    fn conversion_keeps(&self, group: GroupId, membership: &Membership, uid: MemberUid) -> bool {
        let is_in_the_way = blocks_conversion(membership, uid, |node| self.queue_transport.is_up(node));
        let queue = self.metadata.queue_of_group(group);
        queue.is_some_and(|queue| queue.kind != QueueKind::Classic || (queue.conversion().to_quorum && !is_in_the_way))
    }

    /// Whether a node's binary supports a machine version. A node that has recorded none is assumed to.
    pub(crate) fn knows_version(&self, node: NodeId, version: MachineVersion) -> bool {
        let known = self.metadata.nodes().into_iter().find(|n| n.id == node).map_or(0, |n| n.machine_version);
        known == 0 || known >= version.0
    }

    /// Sends an order to a queue's leader, and retries until it is executed or the time is up.
    pub(super) async fn order(&self, target: &QueueTarget, order: Order, time: Duration) -> Result<(), MemberError> {
        let deadline = Instant::now() + time;
        let mut member = 0;
        let mut known = None;
        loop {
            let leader = known.take().or_else(|| self.router.find_leader(target, &mut member));
            let outcome = match leader {
                Some(leader) if leader == self.me => self.execute_order(target.group, order).await,
                Some(leader) => self.send_order(leader, target.group, order).await,
                None => Err(Refused::Again),
            };

            match outcome {
                Ok(()) => return Ok(()),
                Err(Refused::LastVoter) => return Err(MemberError::LastNode),
                Err(Refused::NoSuchMember) => return Err(MemberError::NotVoter),
                Err(Refused::NonVoters) => return Err(MemberError::NonVoters),
                Err(Refused::TooOld) => return Err(MemberError::TooOld(order.node_name(self))),
                Err(Refused::Converted) => return Err(MemberError::Converted),
                Err(Refused::Again | Refused::Moved) if Instant::now() >= deadline => return Err(MemberError::Timeout),
                Err(Refused::Moved) => known = self.queue_leader(target).await,
                Err(Refused::Again) => {
                    // With jitter, so that two removals do not keep handing the leadership to each other's member.
                    let pause = PAUSE.as_millis() as u64;
                    tokio::time::sleep(Duration::from_millis(pause / 2 + warren_env::random::id() % pause)).await;
                    known = self.queue_leader(target).await;
                }
            }
        }
    }

    async fn send_order(&self, leader: NodeId, group: GroupId, order: Order) -> Result<(), Refused> {
        let payload = serde_json::to_vec(&OrderFor { group: group.0, order }).map_err(|_| Refused::Again)?;
        let replies = self.transport.call(CallTarget::Node(leader), ORDER, Bytes::from(payload), REPLY_TIMEOUT).await;
        let reply = match replies {
            Ok(replies) => replies.one().await.map(|_| ()),
            Err(error) => Err(error),
        };
        reply.map_err(|error| match error {
            CallError::Failed { code, .. } => {
                CODES.iter().find(|(_, known)| *known == code).map_or(Refused::Again, |(refused, _)| *refused)
            }
            _ => Refused::Again,
        })
    }

    /// The leader of a quorum queue. `None` if none is found within a second.
    #[warren_env::boxed]
    pub async fn queue_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        self.router.locate_leader(target, Duration::from_secs(1)).await
    }

    pub(super) fn stored(&self, target: &QueueTarget) -> Result<Stored<Queue>, MemberError> {
        let found = Queue::get(&self.metadata.tree(), &target.vhost, &target.name);
        let stored = found.map_err(|e| MemberError::Metadata(e.to_string()))?;
        let stored = stored.filter(|queue| queue.group == target.group).ok_or(MemberError::NotFound)?;
        if stored.is_replicated() { Ok(stored) } else { Err(MemberError::NotQuorum) }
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
    pub(super) async fn write_record(
        &self,
        target: &QueueTarget,
        change: impl Fn(&mut Queue),
    ) -> Result<(), MemberError> {
        for _ in 0..10 {
            let stored = self.stored(target)?;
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
        let node = self.running_node(node)?;
        let id = node.id;
        let before = self.stored(target)?.members.iter().any(|m| m.node == id);

        let new = records::Member {
            uid: MemberUid(warren_env::random::id()),
            node: id,
            node_incarnation: node.incarnation,
            joined: true,
        };
        // Of two concurrent additions, the second adopts the member that the first has written.
        self.write_members(target, |members| {
            if !members.iter().any(|m| m.node == id && m.node_incarnation == new.node_incarnation) {
                members.retain(|m| m.node != id);
                members.push(new);
            }
        })
        .await?;

        let stored = self.stored(target)?;
        let member = stored.members.iter().find(|m| m.node == id).copied().ok_or(MemberError::NotFound)?;
        if id == self.me {
            self.start_here(&stored).await;
        }
        let order = Order::Add { uid: member.uid.0, node: id.0, part };
        let added = self.order(target, order, ADD_TIME).await;
        if added.is_err() && !before && member == new {
            self.undo_add(target, member).await;
        }
        added
    }

    /// Rolls back an addition that did not finish in time. If the group may have the member, it stays in the record: a
    /// member that counts towards a majority must not lose its data.
    async fn undo_add(&self, target: &QueueTarget, member: records::Member) {
        let removed = self.order(target, Order::remove(target, member.uid), REPLY_TIMEOUT).await;
        let undone = match removed {
            Ok(()) => self.write_members(target, |members| members.retain(|m| m.uid != member.uid)).await,
            Err(error) => Err(error),
        };
        if let Err(error) = undone {
            tracing::warn!(queue = %target.name, vhost = %target.vhost, %error, "failed to roll back adding a replica");
        }
    }

    /// Removes the member on a node, which may be down. Succeeds if there is none.
    #[warren_env::boxed]
    pub async fn delete_member(&self, target: &QueueTarget, node: &str) -> Result<(), MemberError> {
        let id = NodeId::of_name(node);
        let stored = self.stored(target)?;
        let Some(member) = stored.members.iter().find(|m| m.node == id).copied() else { return Ok(()) };
        if stored.members.len() == 1 {
            return Err(MemberError::LastNode);
        }
        self.await_history(target, id).await?;
        self.remove_member(target, member.uid).await
    }

    /// Removes a member from the group, and then from the record.
    pub(crate) async fn remove_member(&self, target: &QueueTarget, uid: MemberUid) -> Result<(), MemberError> {
        self.order(target, Order::remove(target, uid), REMOVE_TIME).await?;
        self.write_members(target, |members| members.retain(|m| m.uid != uid)).await
    }

    /// Fails unless every member of a queue is a voter. Bulk changes check this before they add another.
    #[warren_env::boxed]
    pub async fn check_settled(&self, target: &QueueTarget) -> Result<(), MemberError> {
        self.order(target, Order::Settled, TRANSFER_TIME).await
    }

    /// Makes this node's member the only one of a queue that has lost its majority for good. What this member does not
    /// have is lost; the other members' data is deleted as soon as their nodes see the queue's new record.
    #[warren_env::boxed]
    pub async fn force_shrink(&self, target: &QueueTarget) -> Result<(), MemberError> {
        let stored = self.stored(target)?;
        let own = stored.members.iter().find(|m| m.node == self.me).ok_or(MemberError::NoMemberHere)?;
        let status = self.queues.status(target.group).filter(|s| s.me == own.uid).ok_or(MemberError::NoMemberHere)?;
        if status.stopped.is_some() {
            return Err(MemberError::Stopped);
        }

        // The fence fails if this node is the one that is cut off, in which case the other members may still be alive.
        self.metadata.fence(REPLY_TIMEOUT).await?;
        if status.leader.is_some() || self.router.responsive_leader(target, LEADER_SEARCH_TIMEOUT).await.is_some() {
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
            record.leader = Some(self.me);
        })
        .await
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
        if !self.router.flags.has_warren_0_4() {
            return Ok(());
        }
        self.write_record(target, |record| {
            let is_placed = record.members.iter().any(|member| Some(member.node) == record.preferred_leader());
            if placement == Placement::Chosen || !is_placed {
                record.set_preferred_leader(node);
            }
        })
        .await
    }

    /// Replaces this node's members whose data is lost or corrupt, and repeats the addition of those that their groups
    /// do not know yet.
    pub(crate) async fn complete_members(&self) {
        let quorum = self.metadata.queues().into_iter().filter(|q| q.is_replicated());
        // Concurrently, so that a queue without a leader does not hold up the others.
        stream::iter(quorum)
            .for_each_concurrent(AT_ONCE, |queue| async move { self.complete_member(&queue).await })
            .await;
    }

    async fn complete_member(&self, queue: &Queue) {
        let Some(own) = queue.members.iter().find(|m| m.node == self.me) else { return };
        let lost = own.node_incarnation.0 != self.incarnation;
        let corrupted = self.quarantine.is_corrupted(queue.group);
        if !lost && !corrupted && !self.waits_to_join(queue.group, own.uid) {
            return;
        }
        if lost && queue.members.len() == 1 {
            tracing::warn!(
                queue = %queue.name, vhost = %queue.vhost,
                "only replica lost with this node's data; the queue can only be deleted"
            );
            return;
        }

        if corrupted && let Err(error) = self.replace_corrupted(queue, own).await {
            tracing::warn!(
                queue = %queue.name, vhost = %queue.vhost, %error,
                "failed to replace corrupt replica, will retry; its data is kept"
            );
            return;
        }

        let Some(target) = self.metadata.queue_target(&queue.vhost, &queue.name) else { return };
        match self.add_member(&target, &self.config.name, InitialRole::Promotable).await {
            Ok(()) => tracing::info!(queue = %queue.name, vhost = %queue.vhost, "replica joining queue"),
            Err(error) => {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "replica failed to join queue, will retry");
            }
        }
    }

    /// Whether the local member still has its initial membership, which means that no leader has contacted it.
    fn waits_to_join(&self, group: GroupId, own: MemberUid) -> bool {
        let status = self.queues.status(group).filter(|s| s.me == own && s.leader.is_none());
        let begun = MemberRole::Promotable { target: u64::MAX };
        status.is_some_and(|s| s.membership.member(own).is_some_and(|m| m.role == begun))
    }
}

/// Whether member `uid` is down while the group has no running majority. A conversion then cannot end until a member is
/// back or removed.
fn blocks_conversion(membership: &Membership, uid: MemberUid, is_up: impl Fn(NodeId) -> bool) -> bool {
    let running = membership.members.iter().filter(|member| is_up(member.node)).count();
    running <= membership.members.len() / 2 && membership.member(uid).is_some_and(|member| !is_up(member.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_that_are_down_and_leave_no_majority_block_a_conversion() {
        let blocking = |members: u64, running: u64| -> Vec<u64> {
            let role = |n| if n <= running { MemberRole::Voter } else { MemberRole::Promotable { target: 1 } };
            let member = |n| Member { uid: MemberUid(n), node: NodeId(n), role: role(n) };
            let group = Membership { members: (1..=members).map(member).collect(), ..Membership::default() };
            (1..=members).filter(|n| blocks_conversion(&group, MemberUid(*n), |node| node.0 <= running)).collect()
        };
        assert_eq!(blocking(3, 1), [2, 3]);
        assert_eq!(blocking(2, 1), [2]);
        assert!(blocking(3, 2).is_empty() && blocking(3, 3).is_empty());
    }
}
