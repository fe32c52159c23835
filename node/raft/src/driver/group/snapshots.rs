//! Passes events between the parts that take, send and receive snapshots, and keeps them out of each other's way.

use warren_proto::peer::{SnapshotAckStatus, SnapshotStep, snapshot_step};

use super::Group;
use crate::driver::log::gap::AdoptError;
use crate::driver::output::{Event, Work, WorkDone};
use crate::driver::shared::Shared;
use crate::driver::snapshot::dead_entries::DeadEntries;
use crate::driver::snapshot::take::Taken;
use crate::log_store::SnapshotMeta;
use crate::machine::{Checkpoint, StateMachine};

/// More bytes than any piece of a transfer has.
const AMPLE_ROOM: usize = 1 << 30;

impl<M: StateMachine> Group<M> {
    /// Takes a snapshot if it would free enough, or if `force` says so.
    pub fn maybe_snapshot(&mut self, force: bool, shared: &mut Shared) {
        let log_bytes = self.snapshots.log_bytes();
        let is_postponed = !force && self.followers.retain_log(&mut self.replica, &mut self.sender, log_bytes, shared);
        if is_postponed || !self.can_snapshot() {
            return;
        }
        if !force && !self.snapshots.is_due(&self.replica, shared) {
            return;
        }

        match self.snapshots.take(&mut self.replica, shared) {
            (number, Taken::Ready(checkpoint)) => self.write_snapshot(number, checkpoint, shared),
            (number, Taken::Frozen(state)) => shared.work.push(Work::Encode { group: self.replica.id, number, state }),
        }
    }

    fn can_snapshot(&self) -> bool {
        let busy = self.snapshots.is_writing() || self.receiver.is_installing() || !self.sender.is_idle();
        self.replica.stop.is_none()
            && !busy
            && (self.replica.state.applied > self.replica.snapshot_index() || !self.dead_entries.is_empty())
    }

    /// Retries a postponed snapshot on every tick, so that the log is released as soon as no follower needs it.
    pub fn tick_retention(&mut self, shared: &mut Shared) {
        if self.followers.retains_log() {
            self.maybe_snapshot(false, shared);
        }
    }

    /// Raft found no snapshot for a member that the log no longer serves: takes one.
    pub fn snapshot_if_wanted(&mut self, shared: &mut Shared) {
        if self.replica.raw.store().take_wanted().is_some() {
            self.maybe_snapshot(true, shared);
        }
    }

    /// Takes a snapshot before an orderly stop, if that shortens the next start.
    pub fn snapshot_to_stop(&mut self, shared: &mut Shared) {
        if self.snapshots.is_due_at_stop(&shared.config) && self.can_snapshot() {
            let (number, state) = self.snapshots.take(&mut self.replica, shared);
            self.write_snapshot(number, state.encode(), shared);
        }
    }

    /// Writes the checkpoint of the snapshot with this number, unless one from the leader has replaced it or is
    /// about to.
    pub(super) fn write_snapshot(&mut self, number: u64, checkpoint: Checkpoint, shared: &mut Shared) {
        let Some(checkpoint) = self.snapshots.hold_if_ahead(&self.replica, number, checkpoint) else { return };
        let Some(meta) = self.snapshots.finish_encoding(number) else { return };
        if self.replica.stop.is_some() || self.receiver.is_installing() {
            return;
        }

        self.snapshots.write(&self.replica, &mut self.dead_entries, meta, checkpoint, shared);
    }

    /// Drops the applied entries that the snapshot which is being received does not need.
    pub fn free_dead_entries(&mut self, shared: &mut Shared) {
        let Some(offered) = self.receiver.incoming() else { return };
        if self.dead_entries.compare(&self.replica, offered) {
            self.tick_dead_entries(shared);
        }
    }

    /// Asks for the snapshot that drops the dead entries. An earlier one, or a full disk, may be in its way.
    pub fn tick_dead_entries(&mut self, shared: &mut Shared) {
        if self.receiver.incoming().is_none() {
            self.dead_entries = DeadEntries::default();
        }
        if self.dead_entries.is_empty() {
            return;
        }
        let state_len = self.replica.raw.store().snapshot_meta().map_or(0, |meta| meta.state_len);
        if shared.store.has_room_for(state_len as usize, 0) {
            self.maybe_snapshot(true, shared);
        }
    }

    /// A step of a transfer arrived, in either direction.
    pub fn on_snapshot_step(&mut self, from: u64, term: u64, step: SnapshotStep, shared: &mut Shared) {
        let transfer = step.transfer;
        match step.step {
            Some(snapshot_step::Step::Ack(ack)) => {
                self.sender.on_ack(&mut self.replica, &mut self.followers, from, transfer, &ack, shared)
            }
            Some(snapshot_step::Step::Offer(offer)) => {
                let is_accepted = self.receiver.on_offer(&mut self.replica, from, term, transfer, &offer, shared);
                if is_accepted {
                    self.make_room_for_transfer(shared);
                    self.receiver.ack(&self.replica, from, transfer, SnapshotAckStatus::SnapshotContinue, shared);
                }
            }
            Some(snapshot_step::Step::State(chunk)) => {
                self.receiver.on_state(&mut self.replica, &self.snapshots, from, transfer, &chunk, shared)
            }
            Some(snapshot_step::Step::Entries(entries)) => {
                self.receiver.on_entries(&mut self.replica, &self.snapshots, from, transfer, entries, shared)
            }
            None => {}
        }
    }

    /// Frees what a transfer makes obsolete, if disk space is low.
    fn make_room_for_transfer(&mut self, shared: &mut Shared) {
        if shared.store.has_room_above_limit(AMPLE_ROOM, 0) {
            return;
        }
        self.free_dead_entries(shared);
        self.receiver.drop_stale_entries(&self.replica, shared);
    }

    /// The snapshot is durable: it becomes the state.
    pub fn finish_install(&mut self, meta: &SnapshotMeta, state: &[u8], shared: &mut Shared) {
        if !self.restore_machine(meta, state, shared) {
            return;
        }

        self.replica.state.membership = meta.membership.clone();
        shared.counters.snapshots_installed += 1;
        shared.events.push(Event::Membership { group: self.replica.id, membership: meta.membership.clone() });
        tracing::info!(group = self.replica.id.0, index = meta.index, "snapshot installed");
    }

    /// Replaces the machine's state by that of another member's snapshot. False: the group has faulted.
    fn restore_machine(&mut self, meta: &SnapshotMeta, state: &[u8], shared: &mut Shared) -> bool {
        let cx = self.replica.cx(shared);
        if let Err(error) = self.replica.state.machine.restore(state, meta.index, meta.version, &cx) {
            self.fault(error.to_string(), shared);
            return false;
        }

        self.replica.state.version = meta.version;
        self.replica.state.applied = meta.index;
        self.replica.state.applied_term = meta.term;
        self.replica.state.last_ts = self.replica.state.last_ts.max(meta.time_ms);
        self.replica.follow_time(shared);
        self.snapshots.replaced(&self.replica, meta.index, meta.state_len, shared);
        true
    }

    /// Hands the result of some [`Work`] to the part that asked for it.
    pub fn work_done(&mut self, number: u64, mut done: WorkDone, shared: &mut Shared) {
        if let WorkDone::Encoded(state) = done {
            self.write_snapshot(number, state, shared);
        } else if !self.sender.loaded(&mut self.replica, number, &mut done, shared) {
            self.receiver.staged(&mut self.replica, &self.snapshots, number, &done, shared);
        }
    }

    /// Takes the state from another member's snapshot, for when no member has kept the damaged entry whole.
    ///
    /// Unlike a snapshot from the leader it replaces no log, so the member keeps all that it has acknowledged. It has
    /// the entries that the state refers to, and those that are damaged can then be replaced by pruned copies.
    pub fn adopt(&mut self, meta: &SnapshotMeta, state: &[u8], shared: &mut Shared) -> Result<(), AdoptError> {
        let log = self.replica.raw.store();
        let is_in_log = meta.index <= log.written() && log.term_of(meta.index) == Some(meta.term);
        let is_busy = self.replica.stop.is_some() || self.receiver.is_installing() || self.snapshots.is_writing();
        let is_usable = meta.index > self.replica.state.applied && self.replica.state.supports(meta.version);
        if !self.gap.is_open(&self.replica) || !is_in_log || is_busy || !is_usable {
            return Err(AdoptError::NotNow);
        }
        if meta.membership.index > self.replica.state.membership.index {
            return Err(AdoptError::MembersChanged);
        }

        if !self.restore_machine(meta, state, shared) {
            return Err(AdoptError::NotNow);
        }
        // Advance Raft's commit and applied indexes to the snapshot. That is safe: a snapshot covers only committed
        // entries, and the local log matches up to its index.
        self.replica.raw.raft.raft_log.commit_to(meta.index);
        self.replica.raw.advance_apply_to(meta.index);
        tracing::info!(group = self.replica.id.0, index = meta.index, "state taken from another replica's snapshot");

        self.wake(shared);
        self.gap.retry(&self.replica);
        self.maybe_snapshot(true, shared);
        Ok(())
    }
}
