//! Carries out Raft's `Ready`: hands its state to the disk, and holds each message until what it promises is durable.

use raft::Ready;
use raft::eraftpb::{self, MessageType};
use warren_proto::peer::{RaftMessage, RaftMessageKind};

use super::Group;
use crate::driver::fault::Fault;
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::log_store::{Entry, HardState, Write};
use crate::machine::StateMachine;

pub(super) struct PendingReady {
    write: u64,
    ready: u64,
    /// Last entry that the write holds.
    last: Option<(u64, u64)>,
}

impl<M: StateMachine> Group<M> {
    pub(super) fn handle_ready(&mut self, shared: &mut Shared) {
        let mut ready = self.replica.raw.ready();
        let leads = self.replica.is_raft_leader();
        // Writes are gathered first, because each message needs the number of the write that it waits for.
        let wrote = self.gather_writes(&mut ready, shared);
        for state in ready.take_read_states() {
            self.reads.confirmed(state.index, &state.request_ctx);
        }
        for message in ready.take_messages().into_iter().chain(ready.take_persisted_messages()) {
            self.dispatch(message, leads, shared);
        }

        let committed = ready.take_committed_entries();
        let number = ready.number();
        self.replica.raw.advance_append_async(ready);
        match (wrote, self.pending.back_mut()) {
            (Some(last), Some(back)) if back.write == shared.number => {
                back.ready = number;
                back.last = last.or(back.last);
            }
            (Some(last), _) => self.pending.push_back(PendingReady { write: shared.number, ready: number, last }),
            // This `Ready` has nothing to write, so it counts as durable as soon as the previous one is.
            (None, Some(back)) => back.ready = number,
            (None, None) => self.replica.raw.on_persist_ready(number),
        }
        if shared.config.injects(Fault::CountUnsynced) {
            self.replica.raw.on_persist_ready(number);
        }

        self.apply_committed(committed, shared);
        self.reads.finish(&self.replica, shared);
        debug_assert!(self.replica.raw.raft.prs().iter().all(|(_, p)| p.next_idx > p.matched));
    }

    /// Turns a ready's state into writes. `Some` if there are any, with the last entry that they hold.
    fn gather_writes(&mut self, ready: &mut Ready, shared: &mut Shared) -> Option<Option<(u64, u64)>> {
        let mut wrote = false;
        if !ready.snapshot().is_empty() {
            self.begin_install(shared);
            wrote = true;
        }

        let entries = ready.take_entries();
        let last = entries.last().map(|e| (e.index, e.term));
        if last.is_some() {
            let stored: Vec<Entry> = entries.iter().map(wire::entry_from_raft).collect();
            if let Some(lengthy) = stored.iter().rfind(|entry| !self.replica.state.is_brief(entry)) {
                self.lengthy = lengthy.index;
            }
            shared.write(self.replica.id, Write::Append(self.replica.id, stored));
            self.replica.raw.mut_store().append(&entries);
            self.last_append = shared.tick;
            self.wake(shared);
            wrote = true;
        }

        let raft = &self.replica.raw.raft;
        let hard = HardState { term: raft.term, vote: raft.vote, commit: self.commit_to_remember() };
        let voted = (hard.term, hard.vote) != (self.hard.term, self.hard.vote);
        // A commit index alone is not worth a sync: a restarted member learns it again.
        if voted || (wrote && hard != self.hard) {
            self.hard = hard;
            let written = shared.config.persisted(hard);
            let number = shared.write(self.replica.id, Write::HardState(self.replica.id, written));
            if voted {
                self.vote_write = number;
            }
            wrote = true;
        }

        if wrote {
            self.last_write = shared.number;
        }
        wrote.then_some(last)
    }

    /// Persists the commit index that marks lost writes, or clears that mark. The stored term and vote do not change.
    pub fn remember_commit(&mut self, shared: &mut Shared) {
        self.hard.commit = self.commit_to_remember();
        let written = shared.config.persisted(self.hard);
        self.last_write = shared.write(self.replica.id, Write::HardState(self.replica.id, written));
    }

    /// Sends a message, now or when what it promises is durable.
    fn dispatch(&mut self, mut message: eraftpb::Message, leads: bool, shared: &mut Shared) {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgSnapshot {
            self.start_sending(message.to, message.get_snapshot().get_metadata().index, shared);
            return;
        }
        if kind == MessageType::MsgAppend {
            self.strip_repeated_probe(&mut message);
        }

        let promises_nothing = matches!(
            kind,
            MessageType::MsgAppend
                | MessageType::MsgHeartbeat
                | MessageType::MsgTimeoutNow
                | MessageType::MsgReadIndexResp
        );
        // A leader may send entries while it is still writing them, but only once its term and vote are durable.
        let mut after = if leads && promises_nothing { self.vote_write } else { self.last_write };
        let to = message.to;
        let Some(mut message) = wire::message_to_wire(self.replica.id, message) else { return };
        if kind == MessageType::MsgHeartbeatResponse {
            self.flag_unverified_commit(&mut message);
            // A heartbeat response acknowledges the term and no entry. Held behind a large write, it would make the
            // leader step down.
            if shared.congested && !shared.stalled && !message.reject {
                after = self.vote_write;
            }
        }

        while let Some(part) = wire::split_append(&mut message, shared.config.max_piece_bytes) {
            self.send(to, part, after, shared);
        }
        self.send(to, message, after, shared);
    }

    /// Sends a message to a member once write `after` is durable.
    pub fn send(&mut self, to: u64, message: RaftMessage, after: u64, shared: &mut Shared) {
        let kind = message.kind();
        let Some(out) = self.replica.address(to, message) else { return };
        if after > shared.persisted && !shared.config.sends_unsynced(kind) {
            self.held.push((after, out));
        } else {
            shared.messages.push(out);
        }
    }

    /// Puts the applied index into this round's append responses: those from position `from` on, and the released ones.
    /// They were made before the entries were applied.
    pub fn report_applied(&mut self, from: usize, shared: &mut Shared) {
        let applied = self.replica.state.applied;
        for range in [std::mem::take(&mut self.released), from..shared.messages.len()] {
            for out in &mut shared.messages[range] {
                if out.message.group == self.replica.id.0 && out.message.kind() == RaftMessageKind::RaftAppendResponse {
                    out.message.applied = applied;
                }
            }
        }
    }

    /// Writes up to `number` are durable.
    pub fn persisted(&mut self, number: u64, shared: &mut Shared) {
        if self.replica.is_faulted() {
            return;
        }
        if self.installing.as_ref().is_some_and(|i| i.write <= number) {
            self.finish_install(shared);
            if self.replica.is_faulted() {
                return;
            }
        }

        let mut ready = None;
        while self.pending.front().is_some_and(|p| p.write <= number) {
            if let Some(p) = self.pending.pop_front() {
                if let Some((index, term)) = p.last {
                    self.replica.raw.mut_store().persisted(index, term);
                }
                ready = Some(p.ready);
            }
        }
        if let Some(ready) = ready {
            self.replica.raw.on_persist_ready(ready);
        }

        self.finish_snapshot(number, shared);
        self.acknowledge_install(shared);
        if !self.held.is_empty() {
            let from = if self.released.is_empty() { shared.messages.len() } else { self.released.start };
            shared.messages.extend(self.held.extract_if(.., |(after, _)| *after <= number).map(|(_, out)| out));
            self.released = from..shared.messages.len();
        }
        self.election.reseed_timeout(&mut self.replica, shared);
    }
}
