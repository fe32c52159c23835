//! A quorum queue's member on this node.
//!
//! Every member has a `Replica`: the replicated queue, which it snapshots, and from which it delivers to the sessions
//! of its own node. From its election to the end of its term, one member also has a `Leader`. The `Leader` turns
//! requests and timers into log commands, and replies once they are applied.

mod apply;
mod checkpoint;
mod context;
mod copy;
mod delivery;
mod gate_totals;
mod headers;
mod leader;
mod mirror;
mod outbox;
mod replica;
mod requests;
mod stats;

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::records::QueueKind;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, NodeId};
use warren_proto::table::FieldTable;
use warren_queues::quorum::{OLDEST_SERVED, Queue};
use warren_raft::live_commands::LiveCommands;
use warren_raft::machine::{
    Applied, Checkpoint, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, StateMachine,
};

use self::leader::Leader;
use self::replica::Replica;
use crate::queue::check_budget::CheckBudget;
use crate::queue::unattended::{UnattendedSignal, UnattendedWatch};
use crate::queue_rpc::inline_handling::{SMALL_BYTES, SMALL_ITEMS};
use crate::queue_rpc::protocol::ToQueue;
use crate::standby::Content as _;

pub use checkpoint::CheckpointConfig;
pub(crate) use checkpoint::{EncodedBacklog, FrozenBacklog};
pub use context::{GroupContext, GroupMetadata};
pub use gate_totals::GateTotals;
pub(super) use mirror::member_arguments;
pub use mirror::{Exported, HandoverRequest, HandoverStep};
pub use outbox::OutboxRequest;
pub(crate) use outbox::member_source;
#[cfg(test)]
pub(crate) use requests::command;
pub(crate) use requests::refusal;
pub use requests::refuse;

/// The longest queue whose entries count as quick to apply. In a longer queue even one command can take long, such as a
/// purge or the snapshot that it triggers.
const BRIEF_BACKLOG: u64 = 20_000;
/// The least that a message takes in the log beside its body.
const MIN_MESSAGE_OVERHEAD: u64 = 16;

/// What reaches a quorum queue's member.
#[derive(Debug)]
pub enum GroupRequest {
    /// From a session.
    Session(ToQueue),
    /// A node has become suspected, gone or evicted.
    NodeDown(NodeId),
    /// A node can be reached again.
    NodeUp(NodeId),
    /// The queue's policies changed.
    Configure,
    /// Nodes have left the cluster for good.
    NodesLeft(Vec<NodeId>),
    /// A member's node has too many deduplication keys.
    EvictKeys {
        /// How many the queue may keep.
        keep: u64,
    },
}

/// A quorum queue's member, as the Raft host drives it.
pub struct QuorumMachine {
    replica: Replica,
    /// The state that only a leader has. Boxed, since most members on a node are followers.
    leader: Option<Box<Leader>>,
    checks: CheckBudget,
    unattended: UnattendedSignal,
}

impl QuorumMachine {
    /// A member that has applied nothing. Its state depends on the arguments alone: policies arrive through the log.
    pub fn new(context: Arc<GroupContext>, arguments: &FieldTable) -> Self {
        QuorumMachine {
            replica: Replica::new(context, arguments),
            leader: None,
            checks: CheckBudget::default(),
            unattended: UnattendedSignal::default(),
        }
    }

    pub(super) fn watch_unattended(&self) -> UnattendedWatch {
        self.unattended.watch()
    }

    /// The replica, and the leader if it may act in this call. The role in `cx` decides: after a fault, or on becoming
    /// a standby's copy, a member is called as a follower before `role_changed` has dropped its `Leader`.
    fn parts(&mut self, cx: &GroupCx<'_>) -> (&mut Replica, Option<&mut Leader>) {
        (&mut self.replica, self.leader.as_deref_mut().filter(|_| cx.role == Role::Leader))
    }

    /// Panics unless the member is sound after the entry at index `applied`.
    fn check_invariants(&self, applied: u64, cx: &GroupCx<'_>) {
        assert_eq!(self.replica.queue.check_invariants(), Ok(()), "group {} at index {applied}", cx.group);
        assert!(self.replica.fx.iter().next().is_none(), "effects were not carried out");

        let led_term = (cx.role == Role::Leader).then_some(cx.term);
        assert_eq!(self.leader.as_deref().map(Leader::term), led_term, "the leader's state is not of this term");
        if let Some(leader) = &self.leader {
            leader.check_invariants(&self.replica, applied);
        }
    }
}

impl StateMachine for QuorumMachine {
    type Request = GroupRequest;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        self.replica.context.supported.clone()
    }

    fn oldest_served(&self) -> MachineVersion {
        OLDEST_SERVED
    }

    fn newest_allowed(&self) -> MachineVersion {
        self.replica.context.newest_allowed()
    }

    fn may_upgrade(&self) -> bool {
        let context = &self.replica.context;
        // Upgrade a mirrored queue only once all nodes support the new version, not just its members. A policy may add
        // a mirror on any node at any time, and a machine version cannot be lowered.
        self.replica.kind() != QueueKind::Classic || context.metadata.all_nodes_support(context.newest_allowed())
    }

    fn prepare(&mut self, request: GroupRequest, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        match &mut self.leader {
            Some(leader) if self.replica.serves() => leader.prepare(&mut self.replica, request, out, cx),
            _ => self.refuse(request, Refusal::Busy, cx),
        }
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        self.replica.step_proposed(outcome);
        if let Some(leader) = &mut self.leader {
            leader.proposed(&self.replica, outcome, cx);
        }
    }

    fn refuse(&mut self, request: GroupRequest, why: Refusal, cx: &GroupCx<'_>) {
        if let GroupRequest::Session(to) = request {
            self.replica.refuse(to, why, cx);
        }
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        let place = (entry.index, entry.term);
        self.apply_entry(entry, cx);
        self.step_applied(place, cx);

        if let (replica, Some(leader)) = self.parts(cx) {
            leader.outboxes().for_each(|outbox| outbox.applied(replica, place));
        }
        self.ensure_workers(cx);
        self.replica.charge_keys(cx);
        self.replica.report_poison(cx.group, cx.role == Role::Leader);

        let queue = &self.replica.queue;
        self.unattended.update(|| queue.depth().ready > 0 && matches!(queue.ready_and_consumers(), (_, 0)));
        if self.checks.is_due(|| queue.message_count() + queue.results().len() + queue.gate_counts().keys) {
            self.check_invariants(place.0, cx);
        }
    }

    fn applies_unsynced(&self) -> bool {
        true
    }

    fn is_deferrable(&self, request: &GroupRequest) -> bool {
        // A session sends an empty request when its client has begun to wait for earlier acknowledgements.
        let GroupRequest::Session(to) = request else { return false };
        !to.items.is_empty() && to.items.iter().all(|item| self.replica.is_idle_ack(item))
    }

    fn is_brief(&self, batch: &Bytes) -> bool {
        batch.len() <= SMALL_BYTES
            && self.replica.stored_messages() <= BRIEF_BACKLOG
            && Batch::parse(batch.clone()).is_ok_and(|batch| batch.len() <= SMALL_ITEMS)
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        let leads = cx.role == Role::Leader;
        self.replica.report_poison(cx.group, leads);
        if let Some(leader) = self.leader.take_if(|leader| !leads || leader.term() != cx.term) {
            leader.step_down(&self.replica, cx);
        }

        if leads {
            self.leader.get_or_insert_with(|| Box::new(Leader::new(cx))).start_serving(&mut self.replica, cx);
        }
        self.ensure_workers(cx);
    }

    fn followers(&mut self, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.set_followers(&mut self.replica, keeping_up, cx);
        }
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        Some(&mut self.replica.urgent)
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        if let Some(leader) = &mut self.leader
            && self.replica.serves()
        {
            leader.tick(&mut self.replica, out, cx);
        }
    }

    fn wake_at(&self) -> Option<u64> {
        self.leader.as_ref()?.next_tick_at(&self.replica).filter(|_| self.replica.serves())
    }

    fn deadline(&self) -> Option<u64> {
        self.leader.as_ref()?.next_delivery_at(&self.replica)
    }

    fn reclaimable_bytes(&self) -> u64 {
        self.replica.reclaimable_bytes()
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.replica.take_snapshot()
    }

    fn freeze(&mut self) -> Option<Frozen<Checkpoint>> {
        self.replica.freeze_long_queue().map(|backlog| Frozen::new(move || backlog.checkpoint()))
    }

    fn live_commands(&self) -> LiveCommands {
        LiveCommands::new(self.live_references())
    }

    fn restore(
        &mut self,
        state: &[u8],
        _index: u64,
        _version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        let (replica, leader) = self.parts(cx);
        replica.queue = Queue::decode_state(state).map_err(RestoreError::new)?;
        replica.headers = headers::HeaderBytes::restored(replica.stored_messages());
        replica.charge_keys(cx);

        replica.fx.clear();
        // Send this node's sessions their unsettled deliveries again, because this member skipped the entries up to the
        // snapshot and never sent the deliveries in them.
        replica.queue.redeliver(replica.context.me, &mut replica.fx);
        replica.perform(leader, None, cx);
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.replica.queue.digest())
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        self.replica.retire_log();
        self.replica.report_poison(cx.group, false);
        self.leader = None;
        if self.replica.deleted.is_none() && self.replica.context.metadata.is_deleted(cx.group) {
            self.replica.end_sessions(cx);
        }
    }
}

#[cfg(test)]
mod tests;
