//! The Raft state machines of quorum queues and streams, as one type. Both kinds thus share one Raft host, with one log
//! and one disk sync.

use std::ops::RangeInclusive;
use std::sync::Arc;

use warren_metastore::records::QueueKind;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, NodeId};
use warren_proto::table::{FieldTable, FieldValue};
use warren_raft::live_commands::LiveCommands;
use warren_raft::log_store::Membership;
use warren_raft::machine::{
    Applied, Checkpoint, Frozen, GroupCx, MachineSnapshot, Refusal, RestoreError, StateMachine,
};

use super::group::{GroupContext, GroupRequest, HandoverRequest, OutboxRequest, QuorumMachine};
use crate::queue_rpc::protocol::{Delivery, QueueStats};
use crate::standby::{AppendRecords, Member, is_marked};
use crate::stream::Streams;
use crate::stream::machine::StreamMachine;

/// A member of a replicated queue.
pub enum GroupMachine {
    /// A member of a quorum queue's Raft group.
    Quorum(Box<Member<QuorumMachine>>),
    /// A member of a stream's Raft group.
    Stream(Box<Member<StreamMachine>>),
}

/// What reaches a member.
#[derive(Debug)]
pub enum MemberRequest {
    /// For a queue of any type.
    Group(GroupRequest),
    /// From the conversion of a classic queue.
    Handover(Box<HandoverRequest>),
    /// For the queue's outbox.
    Outbox(Box<OutboxRequest>),
    /// For a standby's copy, or a group that becomes one.
    Standby(Box<AppendRecords>),
}

impl From<GroupRequest> for MemberRequest {
    fn from(request: GroupRequest) -> Self {
        MemberRequest::Group(request)
    }
}

impl GroupMachine {
    /// Creates the initial state from a queue's arguments. A stream is recognised by `x-queue-type`, which its
    /// arguments always have.
    pub fn new(context: &Arc<GroupContext>, streams: &Arc<Streams>, arguments: &[u8]) -> Self {
        let table = FieldTable::decode_bare(arguments).unwrap_or_default();
        if table.get("x-queue-type").and_then(FieldValue::as_str) == Some(QueueKind::Stream.name()) {
            let stream = StreamMachine::new(Arc::clone(context), Arc::clone(streams), &table);
            return Self::Stream(Box::new(Member::new(stream, context, is_marked(&table))));
        }
        let queue = QuorumMachine::new(Arc::clone(context), &table);
        Self::Quorum(Box::new(Member::new(queue, context, is_marked(&table))))
    }
}

macro_rules! forward {
    ($self:ident.$method:ident($($argument:ident),*)) => {
        match $self {
            Self::Quorum(machine) => machine.$method($($argument),*),
            Self::Stream(machine) => machine.$method($($argument),*),
        }
    };
}

impl GroupMachine {
    /// False for the group of a classic queue whose messages are still, or again, in the classic store.
    pub(super) fn has_custody(&self) -> bool {
        match self {
            Self::Quorum(machine) => machine.has_custody(),
            Self::Stream(_) => true,
        }
    }

    /// The index of the last applied entry, in the numbering that references to messages use.
    pub(super) fn applied_index(&self) -> u64 {
        forward!(self.applied_index())
    }

    /// The queue's counts, as this member has them.
    pub fn stats(&self) -> QueueStats {
        forward!(self.stats())
    }

    /// The bytes of bodies that the log must keep, and the bytes that the next snapshot would free.
    pub fn log_usage(&self) -> (u64, u64) {
        match self {
            Self::Quorum(machine) => machine.log_usage(),
            Self::Stream(machine) => (0, StreamMachine::reclaimable_bytes(machine)),
        }
    }

    /// A stream's machine has no messages: they are in its files.
    pub(super) fn peek(&self, offset: usize, count: usize) -> Vec<Delivery> {
        match self {
            Self::Quorum(machine) => machine.peek(offset, count),
            Self::Stream(_) => Vec::new(),
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default method would hide the machine's own")]
impl StateMachine for GroupMachine {
    type Request = MemberRequest;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        forward!(self.supported())
    }

    fn oldest_served(&self) -> MachineVersion {
        forward!(self.oldest_served())
    }

    fn newest_allowed(&self) -> MachineVersion {
        forward!(self.newest_allowed())
    }

    fn may_upgrade(&self) -> bool {
        forward!(self.may_upgrade())
    }

    fn expects_member(&self, group: GroupId, membership: &Membership) -> bool {
        forward!(self.expects_member(group, membership))
    }

    fn prepare(&mut self, request: Self::Request, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        forward!(self.prepare(request, out, cx))
    }

    fn proposed(&mut self, outcome: Result<(u64, u64), Refusal>, cx: &GroupCx<'_>) {
        forward!(self.proposed(outcome, cx))
    }

    fn take_entries(&mut self) -> Vec<bytes::Bytes> {
        forward!(self.take_entries())
    }

    fn refuse(&mut self, request: Self::Request, why: Refusal, cx: &GroupCx<'_>) {
        forward!(self.refuse(request, why, cx))
    }

    fn apply(&mut self, entry: Applied, cx: &GroupCx<'_>) {
        forward!(self.apply(entry, cx))
    }

    fn needs_current_followers(&self) -> bool {
        forward!(self.needs_current_followers())
    }

    fn waits_for_disk(&self, batch: &bytes::Bytes) -> bool {
        forward!(self.waits_for_disk(batch))
    }

    fn applies_unsynced(&self) -> bool {
        forward!(self.applies_unsynced())
    }

    fn is_small(request: &MemberRequest) -> bool {
        Member::<QuorumMachine>::is_small(request)
    }

    fn is_deferrable(&self, request: &MemberRequest) -> bool {
        forward!(self.is_deferrable(request))
    }

    fn is_brief(&self, batch: &bytes::Bytes) -> bool {
        forward!(self.is_brief(batch))
    }

    fn role_changed(&mut self, cx: &GroupCx<'_>) {
        forward!(self.role_changed(cx))
    }

    fn tick(&mut self, out: &mut BatchBuilder, cx: &GroupCx<'_>) {
        forward!(self.tick(out, cx))
    }

    fn followers(&mut self, keeping_up: &[NodeId], cx: &GroupCx<'_>) {
        forward!(self.followers(keeping_up, cx))
    }

    fn urgent_followers(&mut self) -> Option<&mut Vec<NodeId>> {
        forward!(self.urgent_followers())
    }

    fn applied_by(&mut self, node: NodeId, index: u64) {
        forward!(self.applied_by(node, index))
    }

    fn wake_at(&self) -> Option<u64> {
        forward!(self.wake_at())
    }

    fn deadline(&self) -> Option<u64> {
        forward!(self.deadline())
    }

    fn reclaimable_bytes(&self) -> u64 {
        forward!(self.reclaimable_bytes())
    }

    fn live_commands(&self) -> LiveCommands {
        forward!(self.live_commands())
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        forward!(self.snapshot())
    }

    fn freeze(&mut self) -> Option<Frozen<Checkpoint>> {
        forward!(self.freeze())
    }

    fn restore(
        &mut self,
        state: &[u8],
        index: u64,
        version: MachineVersion,
        cx: &GroupCx<'_>,
    ) -> Result<(), RestoreError> {
        forward!(self.restore(state, index, version, cx))
    }

    fn digest(&self) -> Option<u64> {
        forward!(self.digest())
    }

    fn stopped(&mut self, cx: &GroupCx<'_>) {
        forward!(self.stopped(cx))
    }
}
