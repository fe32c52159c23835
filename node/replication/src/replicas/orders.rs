//! Orders to a replicated queue's leader, which alone can change the group's members or hand the leadership over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls, Refusal};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_raft::driver::{ChangeError, GroupStatus, MemberChange, Removal};
use warren_raft::log_store::{Member, MemberRole, Membership};
use warren_raft::machine::Role;
use warren_raft::majority::{Fitness, NoMajority};
use warren_raft::transport::CallError;

use super::{InitialRole, MemberError, PAUSE, REPLY_TIMEOUT, Replicas, Safety, TRANSFER_TIME};

/// The peer call that sends an [`Order`] to a queue's leader.
pub const ORDER: Method<OrderFor, ()> =
    Method::new("queues/order", Codec::JSON, Codec::EMPTY_OBJECT).open_to_tools().with_malformed_code("again");

/// How long a leader waits for a member to catch up before it answers [`Order::CaughtUp`] with a refusal.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
const MIN_CATCH_UP_POLL: Duration = Duration::from_millis(10);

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
        of_mirror: bool,
        /// What the removal must leave intact.
        safety: Safety,
    },
    /// Hand leadership to the member on a node.
    Transfer {
        /// The node.
        to: u64,
    },
    /// Say whether the group can take a further member.
    Settled,
    /// Say whether a member has caught up.
    CaughtUp {
        /// Its id.
        uid: u64,
    },
}

impl Order {
    pub(super) fn remove(target: &QueueTarget, uid: MemberUid, safety: Safety) -> Self {
        Order::Remove { uid: uid.0, of_mirror: target.kind == QueueKind::Classic, safety }
    }

    /// The name of the node that it is about.
    fn node_name(self, replicas: &Replicas) -> String {
        let node = match self {
            Order::Add { node, .. } => node,
            Order::Transfer { to } => to,
            Order::Remove { .. } | Order::Settled | Order::CaughtUp { .. } => return String::new(),
        };
        let known = replicas.metadata.nodes().into_iter().find(|n| n.id == NodeId(node));
        known.map_or_else(|| NodeId(node).to_string(), |n| n.name.to_string())
    }
}

/// An order for the leader of a group.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct OrderFor {
    group: u64,
    order: Order,
}

/// Why a leader did not execute an order.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    /// The voters that would stay are no working majority, for this reason.
    NoMajority(String),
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

/// The code of [`Refused::NoMajority`], whose reason is the reply's message.
const NO_MAJORITY: &str = "no_majority";

impl Refused {
    /// The code and the message of its reply.
    fn into_wire(self) -> (&'static str, String) {
        if let Refused::NoMajority(reason) = self {
            return (NO_MAJORITY, reason);
        }
        let code = CODES.into_iter().find(|(refused, _)| *refused == self).map_or("again", |(_, code)| code);
        (code, "membership change failed".to_owned())
    }

    fn from_wire(code: &str, message: String) -> Self {
        if code == NO_MAJORITY {
            return Refused::NoMajority(message);
        }
        CODES.into_iter().find(|(_, known)| *known == code).map_or(Refused::Again, |(refused, _)| refused)
    }
}

impl From<ChangeError> for Refused {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::LastVoter => Refused::LastVoter,
            ChangeError::NoSuchMember => Refused::NoSuchMember,
            ChangeError::NotLeader(_)
            | ChangeError::NotPermitted
            | ChangeError::NoMajority(_)
            | ChangeError::RemovesLeader
            | ChangeError::NoSuchGroup
            | ChangeError::Unknown
            | ChangeError::Timeout => Refused::Again,
        }
    }
}

/// The groups whose members this node is changing as their leader.
#[derive(Default)]
pub(crate) struct ChangeLocks(Mutex<BTreeSet<GroupId>>);

/// Keeps other changes of a group's members off until it is dropped.
pub(super) struct ChangeLock<'a> {
    locks: &'a ChangeLocks,
    group: GroupId,
}

impl ChangeLocks {
    pub(super) fn try_lock(&self, group: GroupId) -> Option<ChangeLock<'_>> {
        let is_free = self.0.lock().insert(group);
        is_free.then(|| ChangeLock { locks: self, group })
    }
}

impl Drop for ChangeLock<'_> {
    fn drop(&mut self) {
        self.locks.0.lock().remove(&self.group);
    }
}

impl Replicas {
    /// Registers [`ORDER`].
    pub fn register_member_calls(self: &Arc<Self>, calls: &PeerCalls) {
        ORDER.serve(calls, self, |replicas, OrderFor { group, order }| async move {
            replicas.execute_order(GroupId(group), order).await.map_err(|refused| {
                let (code, message) = refused.into_wire();
                Refusal::new(code, message)
            })
        });
    }

    async fn execute_order(&self, group: GroupId, order: Order) -> Result<(), Refused> {
        let _lock = match order {
            Order::Add { .. } | Order::Remove { .. } => Some(self.change_locks.try_lock(group).ok_or(Refused::Again)?),
            Order::Transfer { .. } | Order::Settled | Order::CaughtUp { .. } => None,
        };
        let status = self.status_as_leader(group)?;

        match order {
            Order::Add { uid, node, part } => self.execute_addition(&status, MemberUid(uid), NodeId(node), part).await,
            Order::Remove { uid, .. } if status.membership.member(MemberUid(uid)).is_none() => {
                // Confirm the leadership before trusting that the member is absent: a deposed leader does not know
                // which members its successor has added.
                self.confirm_leadership(&status).await?;
                // Request the removal all the same. The Raft driver also knows of an addition that is in the log but
                // not applied yet.
                self.execute_removal(&status, MemberUid(uid), Safety::KeepMajority).await
            }
            Order::Remove { uid, of_mirror: true, .. }
                if self.conversion_keeps(group, &status.membership, MemberUid(uid)) =>
            {
                Err(Refused::Converted)
            }
            Order::Remove { uid, safety, .. } => self.execute_removal(&status, MemberUid(uid), safety).await,
            Order::Transfer { to } => {
                Ok(self.queues.transfer_leadership(group, Some(NodeId(to)), TRANSFER_TIME).await?)
            }
            Order::CaughtUp { uid } => self.await_catch_up(group, MemberUid(uid)).await,
            Order::Settled => {
                // A sole voter should get its second learner early, so that both are promoted together.
                let members = &status.membership.members;
                let counts =
                    |m: &Member| m.role == MemberRole::Voter || (members.len() == 2 && m.role != MemberRole::NonVoter);
                if members.iter().all(counts) && !status.membership.is_joint() {
                    Ok(())
                } else {
                    Err(Refused::NonVoters)
                }
            }
        }
    }

    /// Waits a little before it refuses, since polling here is much cheaper than the calls of a peer that polls.
    async fn await_catch_up(&self, group: GroupId, uid: MemberUid) -> Result<(), Refused> {
        let started = Instant::now();
        loop {
            let membership = self.status_as_leader(group)?.membership;
            match membership.member(uid).map(|member| member.role) {
                Some(MemberRole::Voter | MemberRole::NonVoter) if !membership.is_joint() => return Ok(()),
                Some(_) if started.elapsed() < CATCH_UP_WAIT => {}
                _ => return Err(Refused::NonVoters),
            }
            tokio::time::sleep((started.elapsed() / 4).clamp(MIN_CATCH_UP_POLL, PAUSE)).await;
        }
    }

    fn status_as_leader(&self, group: GroupId) -> Result<GroupStatus, Refused> {
        self.queues.status(group).filter(|status| status.role == Role::Leader).ok_or(Refused::Again)
    }

    /// Fails unless a majority still follows this node, in the term of `status`.
    async fn confirm_leadership(&self, status: &GroupStatus) -> Result<(), Refused> {
        self.queues.read_index(status.group).await.map_err(|_| Refused::Again)?;
        if self.status_as_leader(status.group)?.term == status.term { Ok(()) } else { Err(Refused::Again) }
    }

    async fn execute_addition(
        &self,
        status: &GroupStatus,
        uid: MemberUid,
        node: NodeId,
        part: InitialRole,
    ) -> Result<(), Refused> {
        if status.membership.member(uid).is_some() {
            return Ok(());
        }
        if !self.placer.knows_version(node, status.version) {
            return Err(Refused::TooOld);
        }

        self.record_admission(status.group, uid).await?;
        // Start over if the term has changed. The change lock is local, so another leader may have removed the member
        // meanwhile.
        if self.status_as_leader(status.group)?.term != status.term {
            return Err(Refused::Again);
        }

        // Remove the node's old member in the same change. That member has lost its data, so the group loses no working
        // voter.
        let old = status.membership.on_node(node);
        // A non-voter is replaced by a non-voter.
        let role = match (part, old.map(|old| old.role)) {
            (InitialRole::Promotable, Some(MemberRole::NonVoter)) => MemberRole::NonVoter,
            _ => part.role(),
        };
        let removal = old.map(|old| MemberChange::Remove(old.uid));
        let change = removal.into_iter().chain([MemberChange::Add(Member { uid, node, role })]).collect();
        Ok(self.queues.change_members(status.group, change).await?)
    }

    async fn execute_removal(&self, status: &GroupStatus, uid: MemberUid, safety: Safety) -> Result<(), Refused> {
        let group = status.group;
        let is_own = status.me == uid && status.membership.voters().count() > 1;
        if !is_own && status.membership.member(uid).is_some() {
            self.check_history(group, uid).await?;
        }

        let change = MemberChange::Remove(uid);
        let removed = match safety {
            Safety::KeepMajority => {
                let stopping = self.placer.drained_nodes();
                self.queues.remove_safely(group, Removal { change, stopping }).await
            }
            Safety::Force if is_own => Err(ChangeError::RemovesLeader),
            Safety::Force => self.queues.change_members(group, vec![change]).await,
        };

        match removed {
            Ok(()) | Err(ChangeError::NoSuchMember) => Ok(()),
            Err(ChangeError::NoMajority(shortfall)) => Err(Refused::NoMajority(self.describe(shortfall))),
            Err(ChangeError::RemovesLeader) => {
                // A leader cannot remove itself, so transfer the leadership, and let the caller repeat the order at the
                // new leader. The transfer fails while no member is ready to lead.
                let moved = self.queues.transfer_leadership(group, None, TRANSFER_TIME).await;
                Err(moved.map_or(Refused::Again, |()| Refused::Moved))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Takes the votes of all other members in one joint change, so that the group never has two voters on its way to
    /// one. This node must lead the group, whose members are removed afterwards.
    pub(crate) async fn demote_others(&self, group: GroupId) -> Result<(), MemberError> {
        let _lock = self.change_locks.try_lock(group).ok_or(MemberError::Timeout)?;
        let status = self.status_as_leader(group).map_err(|_| MemberError::Timeout)?;
        let others = status.membership.members.iter().filter(|member| member.uid != status.me);
        let change = others.map(|member| MemberChange::Add(Member { role: MemberRole::NonVoter, ..*member })).collect();
        self.queues.change_members(group, change).await.map_err(|_| MemberError::Timeout)
    }

    pub(super) fn describe(&self, shortfall: NoMajority) -> String {
        let Some((node, fitness)) = shortfall.nearest else { return "it has no other voter".to_owned() };
        let name = self.name_of(node).unwrap_or_else(|_| node.to_string());
        match fitness {
            Fitness::Unreachable => format!("its replica on {name} does not reply"),
            Fitness::Behind => format!("its replica on {name} has not caught up"),
            Fitness::Stopping | Fitness::Fit => format!("node {name} is drained"),
        }
    }

    /// Changes the queue's record, provided that it lists the member. A removal that is under way has then either taken
    /// the member out of the record already, or fails to and starts over.
    async fn record_admission(&self, group: GroupId, uid: MemberUid) -> Result<(), Refused> {
        let listing = || self.metadata.queue_of_group(group).filter(|queue| queue.members.iter().any(|m| m.uid == uid));

        // Catch up before refusing the member, since this node's copy of the record may be out of date.
        if listing().is_none() {
            self.metadata.fence(PAUSE * 10).await.map_err(|_| Refused::Again)?;
        }
        let Some(stored) = listing() else {
            tracing::debug!(%group, uid = uid.0, "refused a replica that the queue's record lacks");
            return Err(Refused::Again);
        };

        let mut record = stored.record.clone();
        record.count_admission();
        self.metadata.write(record.update(stored.mod_revision)).await.map(drop).map_err(|_| Refused::Again)
    }

    /// Whether a member has to stay because its queue is a quorum queue, or is to become one. The type can change while
    /// a removal is being committed.
    fn conversion_keeps(&self, group: GroupId, membership: &Membership, uid: MemberUid) -> bool {
        let is_in_the_way = blocks_conversion(membership, uid, |node| self.queue_transport.is_up(node));
        let queue = self.metadata.queue_of_group(group);
        queue.is_some_and(|queue| queue.kind != QueueKind::Classic || (queue.conversion().to_quorum && !is_in_the_way))
    }

    /// Sends an order to a queue's leader, and retries until it is executed or the time is up.
    pub(crate) async fn order(&self, target: &QueueTarget, order: Order, time: Duration) -> Result<(), MemberError> {
        let deadline = Instant::now() + time;
        let mut member = 0;
        // A removal often follows a transfer, after which the queue's record still names the old leader.
        let mut known = if matches!(order, Order::Remove { .. }) { self.queue_leader(target).await } else { None };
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
                Err(Refused::NoMajority(reason)) => return Err(MemberError::NoMajority(reason)),
                Err(Refused::Converted) => return Err(MemberError::Converted),
                Err(Refused::Again | Refused::Moved) if Instant::now() >= deadline => return Err(MemberError::Timeout),
                Err(Refused::Moved) => known = self.queue_leader(target).await,
                Err(Refused::Again) => {
                    // Pause with jitter, so that two removals do not keep handing the leadership to each other's
                    // member.
                    let pause = PAUSE.as_millis() as u64;
                    tokio::time::sleep(Duration::from_millis(pause / 2 + warren_env::random::id() % pause)).await;
                    known = self.queue_leader(target).await;
                }
            }
        }
    }

    async fn send_order(&self, leader: NodeId, group: GroupId, order: Order) -> Result<(), Refused> {
        let reply = ORDER.ask(&self.transport, leader, &OrderFor { group: group.0, order }, REPLY_TIMEOUT).await;
        reply.map_err(|error| match error {
            CallError::Failed { code, message } => Refused::from_wire(&code, message),
            _ => Refused::Again,
        })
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
