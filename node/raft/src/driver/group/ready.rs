//! Carries out Raft's `Ready`: hands its state to the disk, dispatches its messages and applies its entries.

use raft::Ready;
use raft::eraftpb::{self, MessageType};

use super::Group;
use crate::defect::Defect;
use crate::driver::replication::probe::strip_repeated_probe;
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::log_store::{Entry, Write};
use crate::machine::StateMachine;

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
        self.writes.track_ready(&mut self.replica, number, wrote, shared);
        if Defect::CountUnsynced.is_injected() {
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
            self.receiver.begin_install(&mut self.replica, shared);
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
            self.tail.appended(shared.tick);
            self.wake(shared);
            wrote = true;
        }

        let commit = self.verified.commit_to_remember(&self.replica);
        self.writes.write_hard_state(&self.replica, commit, wrote, shared).then_some(last)
    }

    /// Sends a message, now or when what it promises is durable.
    fn dispatch(&mut self, mut message: eraftpb::Message, leads: bool, shared: &mut Shared) {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgSnapshot {
            self.sender.start(&mut self.replica, message.to, message.get_snapshot().get_metadata().index, shared);
            return;
        }
        if kind == MessageType::MsgAppend {
            strip_repeated_probe(&self.replica, &mut self.followers, &mut message);
        }

        let to = message.to;
        let Some(mut message) = wire::message_to_wire(self.replica.id, message) else { return };
        if kind == MessageType::MsgHeartbeatResponse {
            self.verified.flag_unverified_commit(&self.replica, &mut message);
        }

        let after = self.writes.awaited_write(&message, leads, shared);
        while let Some(part) = wire::split_append(&mut message, shared.config.max_piece_bytes) {
            self.writes.send(&self.replica, to, part, after, shared);
        }
        self.writes.send(&self.replica, to, message, after, shared);
    }

    /// Writes up to `number` are durable.
    pub fn persisted(&mut self, number: u64, shared: &mut Shared) {
        if self.replica.is_faulted() {
            return;
        }
        if let Some((meta, state)) = self.receiver.take_durable(number) {
            self.finish_install(&meta, &state, shared);
            if self.replica.is_faulted() {
                return;
            }
        }

        self.writes.persisted(&mut self.replica, number);
        // Report the applied index before a snapshot compacts the log. When Raft campaigns it reads the log from that
        // index on, so those entries must still exist.
        self.replica.report_applied();

        self.snapshots.persisted(&mut self.replica, number, shared);
        if let Some((number, checkpoint)) = self.snapshots.take_held() {
            self.write_snapshot(number, checkpoint, shared);
        }
        if let Some(index) = self.receiver.acknowledge_install(&mut self.replica, shared) {
            self.verified.covered_to(&self.replica, index);
            self.reads.finish(&self.replica, shared);
        }
        self.changes.report(&self.replica, number, shared);
        self.writes.release_messages(number, shared);
        self.election.reseed_timeout(&mut self.replica, shared);
    }
}
