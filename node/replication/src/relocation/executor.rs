//! Moves one replica: adds a learner, awaits its promotion, moves the leader, and removes the old member.
//!
//! Each step can be repeated, from any node. Two nodes may work on one move for a moment, so the choice between
//! finishing and undoing it is a conditional write of the queue's record, and only then is a member removed.
//!
//! An unreplicated classic queue takes the same steps. [Mirroring](crate::mirroring) keeps it in a group of its own for
//! as long as its record has a move, and hands it to the store of its new node afterwards.

use std::time::Duration;

use tokio::time::sleep;
use warren_cluster::metadata::WriteError;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Member, MoveStage, Queue, QueueKind, ReplicaMove, Standby, Stored};
use warren_proto::ids::{GroupId, MemberUid, NodeId};

use super::Relocations;
use super::proposal::{Obstacle, PlannedMove, Proposal};
use crate::placement::new_group;
use crate::placement::planner::{self, Goal};
use crate::replicas::orders::Order;
use crate::replicas::{ADD_TIME, InitialRole, MemberError, Safety, TRANSFER_TIME};

/// The pause between two looks at a move is a tenth of its age, within these bounds.
const MIN_POLL: Duration = Duration::from_millis(20);
const MAX_POLL: Duration = Duration::from_millis(500);
/// A move to a node that is down for this long is undone, so that the planner can choose another.
const TARGET_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a move that is in no record may take, since nobody can cancel it.
const UNRECORDED_TIMEOUT: Duration = Duration::from_mins(10);

fn member_on(queue: &Queue, node: NodeId) -> Option<Member> {
    queue.members.iter().find(|member| member.node == node).copied()
}

async fn pause(started: Instant) {
    sleep((started.elapsed() / 10).clamp(MIN_POLL, MAX_POLL)).await;
}

impl Relocations {
    /// Notes a move in its queue's record, unless the queue has changed its nodes since the plan.
    pub(super) async fn begin_move(&self, planned: &PlannedMove) -> Result<(), MemberError> {
        let Some(queue) = self.metadata.queue_of_group(planned.queue.group) else { return Ok(()) };
        if queue.replica_move().is_some() || queue.nodes() != planned.queue.nodes() {
            return Ok(());
        }

        // A standby's placeholder has nothing to copy, so one write moves it.
        if let Some(to) = planned.change.to.filter(|_| Standby::is_placeholder(&self.metadata.tree(), &queue)) {
            self.metadata.write(Standby::rehome(&queue, NodeId(to), new_group())).await?;
            return Ok(());
        }
        self.write_move(&queue, Some(planned.change)).await
    }

    /// Undoes the moves whose source has run out of disk space or memory. They would hold up the other moves, which may
    /// free some. A later plan has them again.
    pub(super) async fn undo_exhausted_moves(&self, proposal: &Proposal) {
        for obstacle in [Obstacle::NoRoomToCopy, Obstacle::NoMemoryToCopy] {
            let Some(queues) = proposal.obstacles.get(&obstacle) else { continue };
            for queue in queues {
                if let Some(change) = queue.replica_move().filter(|change| change.stage() == MoveStage::Copying)
                    && let Err(error) = self.write_move(queue, Some(change.at(MoveStage::Undoing))).await
                {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to undo move, will retry");
                    return;
                }
            }
        }
    }

    /// Works on a queue's move until it has ended, or this node no longer leads the metadata.
    #[warren_env::boxed]
    pub(super) async fn execute_move(&self, group: GroupId) -> Result<(), MemberError> {
        let started = Instant::now();
        let mut target_seen = started;
        while self.metadata.leader() == Some(self.me) {
            let Some(target) = self.metadata.projections().peek().queue_of_group(group).cloned() else { break };
            let queue = target.record();
            let Some(change) = queue.replica_move() else { break };

            let to = change.to.map(NodeId);
            if to.is_none_or(|to| self.queue_transport.is_up(to)) {
                target_seen = Instant::now();
            }
            let is_wanted =
                self.relocation().is_some_and(|latest| latest.is_active() && latest.id == change.relocation)
                    && to.is_none_or(|to| self.metadata.has_node(to))
                    && target_seen.elapsed() < TARGET_TIMEOUT;

            match self.take_move_step(&target, &queue, change, is_wanted).await? {
                Some(stage) if stage == change.stage() => pause(started).await,
                next => self.write_move(&queue, next.map(|stage| change.at(stage))).await?,
            }
        }
        Ok(())
    }

    /// Returns the stage that the move is in afterwards, or `None` at its end.
    async fn take_move_step(
        &self,
        target: &QueueTarget,
        queue: &Queue,
        change: ReplicaMove,
        is_wanted: bool,
    ) -> Result<Option<MoveStage>, MemberError> {
        let from = NodeId(change.from);
        let to = change.to.map(NodeId);
        let (surplus, successor) = match (change.stage(), to) {
            (MoveStage::Copying, _) if !is_wanted => return Ok(Some(MoveStage::Undoing)),
            (MoveStage::Copying, None) => return Ok(Some(MoveStage::Retiring)),
            (MoveStage::Copying, Some(to)) => {
                let is_copied = self.copy_replica(target, queue, to).await?;
                return Ok(Some(if is_copied { MoveStage::Retiring } else { MoveStage::Copying }));
            }
            // Keep the old replica while the new replica's node is down.
            (MoveStage::Retiring, Some(to)) if is_wanted && !self.queue_transport.is_up(to) => {
                return Ok(Some(MoveStage::Retiring));
            }
            (MoveStage::Retiring, _) => (Some(from), to),
            (MoveStage::Undoing, _) => (to, Some(from)),
            _ => (None, None),
        };

        // If somebody has removed the replica that was to stay, the other one stays instead.
        if let Some(member) = surplus.and_then(|node| member_on(queue, node))
            && successor.map_or(queue.members.len() > 1, |node| member_on(queue, node).is_some())
        {
            self.retire_replica(target, member, successor).await?;
            return Ok(Some(change.stage()));
        }
        Ok(self.is_being_restored(queue).then_some(MoveStage::Restoring))
    }

    /// Whether a running node has yet to take a classic queue back into its store.
    fn is_being_restored(&self, queue: &Queue) -> bool {
        queue.kind == QueueKind::Classic
            && matches!(queue.members[..], [only] if self.queue_transport.is_up(only.node))
            && self.placer.lasting_mirrors(queue).is_none()
            && !self.metadata.is_standby_vhost(&queue.vhost)
    }

    /// Does nothing if the record has changed since it was read: the next step begins with the new one.
    async fn write_move(&self, queue: &Stored<Queue>, change: Option<ReplicaMove>) -> Result<(), MemberError> {
        let mut record = queue.record.clone();
        record.set_replica_move(change);
        if let Some(change) = change.filter(|change| change.stage() == MoveStage::Retiring)
            && let Some(to) = change.to.filter(|_| queue.preferred_leader() == Some(NodeId(change.from)))
        {
            record.set_preferred_leader(NodeId(to));
        }

        match self.metadata.write(record.update(queue.mod_revision)).await {
            Ok(_) => Ok(()),
            Err(WriteError::Refused(_)) => Ok(self.metadata.fence(TRANSFER_TIME).await?),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes a step towards a complete replica on a node, and returns whether there is one.
    async fn copy_replica(&self, target: &QueueTarget, queue: &Queue, to: NodeId) -> Result<bool, MemberError> {
        if !queue.location().is_group() || !self.queue_transport.is_up(to) {
            return Ok(false);
        }
        let change = queue.replica_move();

        let Some(member) = member_on(queue, to) else {
            let node_incarnation = self.replicas.running_node(&self.replicas.name_of(to)?)?.incarnation;
            let new = Member { uid: MemberUid(warren_env::random::id()), node: to, node_incarnation, joined: true };
            let add = |record: &mut Queue| {
                // Another node may have undone the move meanwhile.
                if record.replica_move() == change && member_on(record, to).is_none() {
                    record.members.push(new);
                }
            };
            return self.replicas.write_record(target, add).await.map(|()| false);
        };

        let is_non_voter = change.is_some_and(|change| change.is_non_voter);
        let part = if is_non_voter { InitialRole::NonVoter } else { InitialRole::Promotable };
        let uid = member.uid.0;
        self.replicas.order(target, Order::Add { uid, node: to.0, part }, ADD_TIME).await?;

        match self.replicas.order(target, Order::CaughtUp { uid }, TRANSFER_TIME).await {
            Ok(()) => self.replicas.has_history(target, to).await,
            Err(MemberError::NonVoters) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes a member through the gate that keeps a majority. If it leads, `successor` takes over first.
    async fn retire_replica(
        &self,
        target: &QueueTarget,
        member: Member,
        successor: Option<NodeId>,
    ) -> Result<(), MemberError> {
        if let Some(to) = successor.filter(|node| self.placer.nodes_that_may_lead().contains(node))
            && self.replicas.queue_leader(target).await == Some(member.node)
        {
            // If this fails, the removal hands the leadership to any voter.
            let _ = self.replicas.order(target, Order::Transfer { to: to.0 }, TRANSFER_TIME).await;
        }
        self.replicas.await_history(target, member.node, Safety::KeepMajority).await?;
        self.replicas.remove_member(target, member.uid, Safety::KeepMajority).await
    }

    /// Spreads a queue's replicas evenly over its zones, as a rebalance of leaders does first. These moves are in no
    /// record, so they need no feature flag and end with the call.
    #[warren_env::boxed]
    pub async fn spread(&self, target: &QueueTarget) -> Result<(), MemberError> {
        let queue = target.record();
        let group = self.placer.model_group(&queue);
        let is_claimed = queue.replica_move().is_some() || self.relocation().is_some_and(|latest| latest.is_active());
        let moves = |loads| planner::plan(self.placer.model_nodes(&loads), vec![group.clone()], Goal::Zones, &[]).moves;
        // First plan without the nodes' loads. Counting those reads all queues, and most queues need no move.
        if is_claimed || moves(Default::default()).is_empty() {
            return Ok(());
        }

        for planner::Move { from, to, .. } in moves(self.placer.members_by_node()) {
            let Some(to) = to else { continue };
            self.replicas.check_settled(target).await?;
            let copied = self.await_copy(target, to).await;
            let (surplus, successor) = if copied.is_ok() { (from, to) } else { (to, from) };
            if let Some(member) = member_on(&target.record(), surplus) {
                self.retire_replica(target, member, Some(successor)).await?;
            }
            copied?;
            tracing::info!(queue = %queue.name, vhost = %queue.vhost, to = %self.queue_transport.name_of(to), "replica moved to another zone");
        }
        Ok(())
    }

    async fn await_copy(&self, target: &QueueTarget, to: NodeId) -> Result<(), MemberError> {
        let started = Instant::now();
        while !self.copy_replica(target, &self.replicas.stored(target)?.record, to).await? {
            if started.elapsed() >= UNRECORDED_TIMEOUT {
                return Err(MemberError::NonVoters);
            }
            pause(started).await;
        }
        Ok(())
    }
}
