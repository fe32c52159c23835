//! The requests that a leader has appended and not answered yet.

use std::collections::VecDeque;

use warren_proto::ids::SessionRef;
use warren_queues::{ConsumerKey, MsgIds};
use warren_raft::defect::Defect;
use warren_raft::machine::{GroupCx, Refusal};

use crate::queue::group::replica::Replica;
use crate::queue::group::requests::{not_leader, refusal};
use crate::queue_rpc::pacing::{AckWaits, Acks};
use crate::queue_rpc::protocol::{EnqueueOutcome, QueueEvent};

/// A command whose reply somebody waits for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Awaited {
    pub position: u16,
    pub session: SessionRef,
    pub correlation: u64,
    pub awaits: Awaits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaits {
    Reply,
    /// The state of this consumer's credit.
    Credit(ConsumerKey),
    /// The first message id that is valid for this consumer after a `Withhold`.
    Withholding(ConsumerKey),
    /// The queue's stats, once it is renewed.
    Stats,
}

/// Publishes of a session in the batch that is being collected.
#[derive(Debug)]
pub(super) struct Staged {
    pub session: SessionRef,
    pub first_seq: u64,
    pub count: u64,
}

/// A proposed entry with commands whose replies sessions wait for.
#[derive(Debug)]
pub(super) struct AwaitedEntry {
    index: u64,
    term: u64,
    pub replies: Vec<Awaited>,
    pub acks: Option<Acks>,
}

/// The sessions' requests in the batch that is being collected.
#[derive(Default)]
struct StagedBatch {
    commands: Vec<Awaited>,
    /// Needed only to tell the sessions if the batch is refused. Confirms do not use it, because each publish in the
    /// log names its session.
    publishes: Vec<Staged>,
    /// How many messages the batch settles.
    settled: u64,
}

/// A request is *staged* until its batch is proposed, and then *awaited* until its entry is applied.
#[derive(Default)]
pub(super) struct Pending {
    staged: StagedBatch,
    /// In log order. The host's limit on uncommitted entries bounds it.
    awaited: VecDeque<AwaitedEntry>,
}

impl Pending {
    pub fn stage_command(&mut self, command: Awaited) {
        debug_assert!(self.staged.commands.last().is_none_or(|last| last.position < command.position));
        self.staged.commands.push(command);
    }

    pub fn stage_publishes(&mut self, publishes: Staged) {
        self.staged.publishes.push(publishes);
    }

    pub fn count_settled(&mut self, ids: &MsgIds) {
        self.staged.settled = ids.runs().iter().map(|run| run.count).fold(self.staged.settled, u64::saturating_add);
    }

    /// The batch has become the entry with this index and term.
    pub fn proposed(&mut self, replica: &Replica, (index, term): (u64, u64), ack_waits: &AckWaits, cx: &GroupCx<'_>) {
        let StagedBatch { commands, publishes, settled } = std::mem::take(&mut self.staged);
        if !commands.is_empty() {
            self.awaited.push_back(AwaitedEntry { index, term, replies: commands, acks: ack_waits.proposed(settled) });
        }

        if Defect::ConfirmOnAppend.is_injected() {
            for Staged { session, first_seq, count } in publishes.into_iter().filter(|staged| staged.count > 0) {
                let last_seq = first_seq + count - 1;
                let outcome = EnqueueOutcome::Enqueued;
                replica.confirm(session, cx, QueueEvent::Enqueued { first_seq, last_seq, outcome });
            }
        }
    }

    /// The batch was not appended, so its sessions may send all of it again.
    pub fn refused(&mut self, replica: &Replica, why: Refusal, cx: &GroupCx<'_>) {
        let StagedBatch { commands, publishes, .. } = std::mem::take(&mut self.staged);
        let (leader, busy) = refusal(why);
        for awaited in commands {
            replica.send_event(awaited.session, cx, not_leader(leader, vec![awaited.correlation], None, busy));
        }
        for Staged { session, first_seq, .. } in publishes {
            replica.send_event(session, cx, not_leader(leader, Vec::new(), Some(first_seq), busy));
        }
    }

    /// Takes the commands that wait for the entry which is about to be applied.
    pub fn take_entry(&mut self, index: u64, term: u64) -> Option<AwaitedEntry> {
        // Discard the records of earlier indexes. Their entries were skipped or replaced in another term, so their
        // commands get no reply.
        while self.awaited.front().is_some_and(|entry| entry.index < index) {
            self.awaited.pop_front();
        }
        self.awaited.pop_front_if(|entry| entry.index == index && entry.term == term)
    }

    /// Tells the waiting sessions that this member no longer leads.
    pub fn abandon(self, replica: &Replica, cx: &GroupCx<'_>) {
        for awaited in self.awaited.into_iter().flat_map(|entry| entry.replies) {
            replica.send_event(awaited.session, cx, not_leader(cx.leader, vec![awaited.correlation], None, false));
        }
    }

    /// Checks that no request is still staged, and that the awaited entries come after `applied`, in log order.
    pub fn check_invariants(&self, applied: u64) {
        assert!(self.staged.commands.is_empty(), "a command is in no batch");
        assert!(self.staged.publishes.iter().all(|staged| staged.count == 0), "a publish is in no batch");

        let indexes = std::iter::once(applied).chain(self.awaited.iter().map(|entry| entry.index));
        assert!(indexes.is_sorted_by(|a, b| a < b), "awaited after index {applied}: {:?}", self.awaited);
    }
}
