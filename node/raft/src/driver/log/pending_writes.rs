//! Tracks a member's writes that are not durable yet, and holds back the messages that depend on them.

use std::collections::VecDeque;
use std::ops::Range;

use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::unsynced;
use crate::driver::defects;
use crate::driver::output::Outgoing;
use crate::driver::replica::Replica;
use crate::driver::replication::receipts;
use crate::driver::shared::Shared;
use crate::log_store::{HardState, Write};
use crate::machine::StateMachine;

/// Invariant: whatever waits here waits for a write of this member that is still under way, so it will be released.
pub(crate) struct PendingWrites {
    /// Readies whose writes are not durable yet, by write number.
    pending: VecDeque<PendingReady>,
    /// Messages that wait for a write.
    held: Vec<(u64, Outgoing)>,
    /// How many messages at the end of `held` were not yet considered for a receipt.
    unreceipted: usize,
    /// The range of [`Shared::messages`] that a durable write has released from `held` in this round.
    released: Range<usize>,
    hard: HardState,
    /// Number of the newest write, and of the newest one that changed the term or the vote.
    last_write: u64,
    vote_write: u64,
}

struct PendingReady {
    write: u64,
    ready: u64,
    /// When the write was handed to the disk.
    since_ms: u64,
    /// Last entry that the write holds.
    last: Option<(u64, u64)>,
}

impl PendingWrites {
    /// For a member whose disk has this hard state.
    pub fn new(hard: HardState) -> Self {
        PendingWrites {
            pending: VecDeque::new(),
            held: Vec::new(),
            unreceipted: 0,
            released: 0..0,
            hard,
            last_write: 0,
            vote_write: 0,
        }
    }

    /// Whether anything that was handed to the disk is not reported durable yet.
    pub fn waits_for_disk(&self) -> bool {
        !self.pending.is_empty() || !self.held.is_empty()
    }

    /// Whether the member's term or vote is not durable yet.
    pub fn is_writing_vote(&self, shared: &Shared) -> bool {
        self.vote_write > shared.persisted
    }

    /// Ends the writes of a `Ready` with its hard state, if that is needed. Returns whether it has any write now.
    pub fn write_hard_state(
        &mut self,
        replica: &Replica<impl StateMachine>,
        commit: u64,
        mut wrote: bool,
        shared: &mut Shared,
    ) -> bool {
        let raft = &replica.raw.raft;
        let hard = HardState { term: raft.term, vote: raft.vote, commit };
        let voted = (hard.term, hard.vote) != (self.hard.term, self.hard.vote);
        // A commit index alone is not worth a sync: a restarted member learns it again.
        if voted || (wrote && hard != self.hard) {
            self.hard = hard;
            let written = defects::persisted(hard);
            let number = shared.write(replica.id, Write::HardState(replica.id, written));
            if voted {
                self.vote_write = number;
            }
            wrote = true;
        }

        if wrote {
            self.last_write = shared.number;
        }
        wrote
    }

    /// The commit index in the last hard state that was handed to the disk.
    pub fn stored_commit(&self) -> u64 {
        self.hard.commit
    }

    /// Persists the commit index that marks lost writes, or clears that mark. The stored term and vote do not change.
    pub fn remember_commit(&mut self, replica: &Replica<impl StateMachine>, commit: u64, shared: &mut Shared) {
        self.hard.commit = commit;
        let written = defects::persisted(self.hard);
        self.last_write = shared.write(replica.id, Write::HardState(replica.id, written));
    }

    /// Has Raft's `Ready` of this number wait for the disk. `wrote` is `Some` if it added to this round's write, with
    /// the index and term of its last entry.
    pub fn track_ready(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        number: u64,
        wrote: Option<Option<(u64, u64)>>,
        shared: &Shared,
    ) {
        match (wrote, self.pending.back_mut()) {
            (Some(last), Some(back)) if back.write == shared.number => {
                back.ready = number;
                back.last = last.or(back.last);
            }
            (Some(last), _) => self.pending.push_back(PendingReady {
                write: shared.number,
                ready: number,
                since_ms: shared.now_ms,
                last,
            }),
            // This `Ready` has nothing to write, so it counts as durable as soon as the previous one is.
            (None, Some(back)) => back.ready = number,
            (None, None) => replica.raw.on_persist_ready(number),
        }
    }

    /// The number of the write that makes durable what a message promises.
    pub fn awaited_write(&self, message: &RaftMessage, leads: bool, shared: &Shared) -> u64 {
        let promises_no_entry = match message.kind() {
            // A leader may send entries while it is still writing them, but only once its term and vote are durable.
            RaftMessageKind::RaftAppend
            | RaftMessageKind::RaftHeartbeat
            | RaftMessageKind::RaftTimeoutNow
            | RaftMessageKind::RaftReadIndexResponse => leads,
            // A heartbeat response acknowledges no entry, so it need not wait for entries to be written. Delaying it
            // could make the leader step down. It does wait if the disk has stalled, so that a group with a stalled
            // majority is reported as unavailable.
            RaftMessageKind::RaftHeartbeatResponse => !shared.stalled && !message.reject,
            RaftMessageKind::RaftPreVote | RaftMessageKind::RaftPreVoteResponse => true,
            // A request for a read index does not even carry a term.
            RaftMessageKind::RaftReadIndex => return 0,
            _ => false,
        };
        if promises_no_entry { self.vote_write } else { self.last_write }
    }

    /// Sends a message to a member once write `after` is durable.
    pub fn send(
        &mut self,
        replica: &Replica<impl StateMachine>,
        to: u64,
        message: RaftMessage,
        after: u64,
        shared: &mut Shared,
    ) {
        let kind = message.kind();
        let Some(out) = replica.address(to, message) else { return };
        if after > shared.persisted && !defects::sends_unsynced(kind) {
            self.held.push((after, out));
            self.unreceipted += 1;
        } else {
            shared.messages.push(out);
        }
    }

    /// Sends [`receipts`] for the responses that a slow write holds back, while there is memory for more entries.
    pub fn send_receipts(&mut self, replica: &Replica<impl StateMachine>, shared: &mut Shared) {
        let is_slow = self.pending.front().is_some_and(|oldest| oldest.since_ms + receipts::DELAY_MS <= shared.now_ms);
        if self.unreceipted == 0 || !is_slow || !replica.state.machine.needs_current_followers() {
            return;
        }
        // The backlog also counts the entries that cannot be applied yet, such as those behind a change of members.
        if unsynced::room(replica, shared) == 0 || shared.backlog.used() >= shared.config.max_unsynced_bytes {
            return;
        }

        let first = self.held.len().saturating_sub(std::mem::take(&mut self.unreceipted));
        for (after, response) in self.held.split_off(first) {
            let receipt = receipts::receipt_for(&response.message, replica.state.applied);
            let is_rejection = receipt.as_ref().is_some_and(|receipt| receipt.reject);
            shared.messages.extend(receipt.map(|message| Outgoing { to: response.to, lane: response.lane, message }));

            // The receipt replaces a rejection. Arriving after the stall, that would make the leader start over.
            if !is_rejection {
                self.held.push((after, response));
            }
        }
    }

    /// Tells Raft and its log what the writes up to `number` have made durable.
    pub fn persisted(&mut self, replica: &mut Replica<impl StateMachine>, number: u64) {
        let mut ready = None;
        while self.pending.front().is_some_and(|p| p.write <= number) {
            if let Some(p) = self.pending.pop_front() {
                if let Some((index, term)) = p.last {
                    replica.raw.mut_store().persisted(index, term);
                }
                ready = Some(p.ready);
            }
        }
        if let Some(ready) = ready {
            replica.raw.on_persist_ready(ready);
        }
    }

    /// Sends the messages that waited for the writes up to `number`.
    pub fn release_messages(&mut self, number: u64, shared: &mut Shared) {
        if !self.held.is_empty() {
            let from = if self.released.is_empty() { shared.messages.len() } else { self.released.start };
            shared.messages.extend(self.held.extract_if(.., |(after, _)| *after <= number).map(|(_, out)| out));
            self.released = from..shared.messages.len();
            self.unreceipted = self.unreceipted.min(self.held.len());
        }
    }

    /// Puts the applied index into this round's append responses: those from position `from` on, and the released ones.
    /// They were made before the entries were applied.
    pub fn report_applied(&mut self, replica: &Replica<impl StateMachine>, from: usize, shared: &mut Shared) {
        let applied = replica.state.applied;
        for range in [std::mem::take(&mut self.released), from..shared.messages.len()] {
            for out in &mut shared.messages[range] {
                if out.message.group == replica.id.0 && out.message.kind() == RaftMessageKind::RaftAppendResponse {
                    out.message.applied = applied;
                }
            }
        }
    }

    pub fn discard_messages(&mut self) {
        self.held.clear();
        self.released = 0..0;
    }

    pub fn check_invariants(&self, shared: &Shared) {
        let under_way = shared.persisted + 1..=self.last_write;
        assert!(self.held.iter().all(|(write, _)| under_way.contains(write)), "a message waits for no write");
        assert!(self.pending.iter().all(|ready| under_way.contains(&ready.write)), "a Ready waits for no write");
        assert!(
            self.pending.iter().is_sorted_by(|a, b| a.write < b.write && a.ready < b.ready),
            "Readies are out of order"
        );
        assert!(self.vote_write <= self.last_write, "a message could leave before the vote is durable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    fn message(kind: RaftMessageKind) -> RaftMessage {
        RaftMessage { kind: kind.into(), ..RaftMessage::default() }
    }

    #[test]
    fn a_vote_leaves_only_when_its_term_is_durable() {
        let (mut replica, mut shared) = fixture::follower();
        let mut writes = PendingWrites::new(HardState::default());
        replica.raw.raft.become_follower(1, raft::INVALID_ID);
        assert!(writes.write_hard_state(&replica, 0, false, &mut shared));

        let vote = message(RaftMessageKind::RaftVoteResponse);
        let after = writes.awaited_write(&vote, false, &shared);
        writes.send(&replica, 2, vote, after, &mut shared);
        writes.check_invariants(&shared);
        assert!(shared.messages.is_empty());

        writes.release_messages(after, &mut shared);
        assert_eq!(shared.messages.len(), 1);
        assert!(!writes.waits_for_disk());
    }

    #[test]
    fn entries_hold_back_an_acknowledgement_but_not_a_leaders_append() {
        let (replica, mut shared) = fixture::follower();
        let mut writes = PendingWrites::new(HardState::default());
        writes.write_hard_state(&replica, 0, true, &mut shared);
        assert_eq!(writes.awaited_write(&message(RaftMessageKind::RaftAppend), true, &shared), 0);
        assert_eq!(writes.awaited_write(&message(RaftMessageKind::RaftAppendResponse), false, &shared), shared.number);
    }

    #[test]
    fn a_commit_index_alone_is_not_written() {
        let (replica, mut shared) = fixture::follower();
        assert!(!PendingWrites::new(HardState::default()).write_hard_state(&replica, 5, false, &mut shared));
        assert!(shared.writes.is_empty());
    }
}
