//! Passes events between the parts that take, send and receive snapshots, and keeps them out of each other's way.

use super::Group;
use crate::driver::dead_entries::DeadEntries;
use crate::driver::output::Work;
use crate::driver::shared::Shared;
use crate::driver::snapshot_take::Taken;
use crate::machine::{Checkpoint, StateMachine};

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
        let busy = self.snapshots.is_writing() || self.installing.is_some() || !self.sender.is_idle();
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
    pub fn write_snapshot(&mut self, number: u64, checkpoint: Checkpoint, shared: &mut Shared) {
        let Some(meta) = self.snapshots.finish_encoding(number) else { return };
        if self.replica.stop.is_some() || self.installing.is_some() {
            return;
        }

        self.snapshots.write(&self.replica, &mut self.dead_entries, meta, checkpoint, shared);
    }

    /// Drops the applied entries that the snapshot which is being received does not need.
    pub fn free_dead_entries(&mut self, shared: &mut Shared) {
        let Some(offered) = self.receiving.as_ref().map(|receiving| receiving.snapshot()) else { return };
        if self.dead_entries.compare(&self.replica, offered) {
            self.tick_dead_entries(shared);
        }
    }

    /// Asks for the snapshot that drops the dead entries. An earlier one, or a full disk, may be in its way.
    pub fn tick_dead_entries(&mut self, shared: &mut Shared) {
        if self.receiving.is_none() {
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
}
