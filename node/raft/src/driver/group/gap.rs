//! A member that cannot read an entry which it has not applied yet.
//!
//! Its term, its vote and the terms of all its entries are intact, so it goes on voting and appending. It applies
//! nothing beyond the damaged entry, and does not lead. The *gap* closes in one of three ways: the store gets a copy of
//! that entry, a leader overwrites it, or the member takes its state from a snapshot beyond it.

use raft::eraftpb;

use super::Group;
use crate::driver::log::is_stand_in;
use crate::driver::shared::Shared;
use crate::log_store::SnapshotMeta;
use crate::machine::StateMachine;

/// What keeps a member from applying its log.
#[derive(Default)]
pub(crate) struct Gap {
    /// The index of an entry that could not be read when it was last tried.
    unreadable: Option<u64>,
    /// Raft hands out each committed entry once. Those up to this index that are not applied have to be read again.
    passed_over: u64,
}

impl Gap {
    pub fn passed_over(&self) -> u64 {
        self.passed_over
    }
}

/// Why a member did not take its state from another member's snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdoptError {
    /// The member does not need it, is busy with another snapshot, or has not received the log up to there.
    #[error("the snapshot is of no use now")]
    NotNow,
    /// Raft learns of a change of members only from its log, or by giving that up.
    #[error("the members have changed in the entries that cannot be applied")]
    MembersChanged,
}

impl<M: StateMachine> Group<M> {
    pub fn has_gap(&self) -> bool {
        self.gap.unreadable.is_some() || self.gap.passed_over > self.replica.state.applied
    }

    /// Whether a committed entry from Raft is not to be applied now.
    pub(super) fn passes_over(&mut self, entry: &eraftpb::Entry) -> bool {
        if self.gap.passed_over > self.replica.state.applied || is_stand_in(entry) {
            self.gap.passed_over = self.gap.passed_over.max(entry.index);
            return true;
        }
        // An adopted snapshot may include it.
        entry.index <= self.replica.state.applied
    }

    /// Takes note of damage, and applies some of what was passed over. Returns whether there is more of that.
    pub(super) fn work_on_gap(&mut self, shared: &mut Shared) -> bool {
        let applied = self.replica.state.applied;
        if let Some(index) = self.replica.raw.store().take_damaged().filter(|index| *index > applied) {
            self.wait_for_entry(index);
        }
        let passed_over = self.gap.passed_over;
        if passed_over <= applied
            || self.gap.unreadable.is_some()
            || self.replica.stop.is_some()
            || self.receiver.is_installing()
        {
            return false;
        }

        let Some(entries) =
            self.replica.raw.store().try_read(applied + 1, passed_over + 1, shared.config.max_apply_bytes)
        else {
            self.wait_for_entry(applied + 1);
            return false;
        };
        self.gap.passed_over = 0;
        self.apply_committed(entries, shared);
        self.gap.passed_over = passed_over;
        self.reads.finish(&self.replica, shared);
        passed_over > self.replica.state.applied
    }

    fn wait_for_entry(&mut self, index: u64) {
        if self.gap.unreadable.is_none() {
            tracing::warn!(
                group = self.replica.id.0,
                index,
                "log entry is unreadable; the replica votes, and does not lead"
            );
            self.gap.unreadable = Some(index);
        }
        // Its heartbeats would keep the others from electing a leader that can do without the entry.
        if self.replica.is_raft_leader() {
            let term = self.replica.raw.raft.term;
            self.replica.raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Tries the unreadable entry again.
    pub fn tick_gap(&mut self) {
        let log = self.replica.raw.store();
        let unapplied = self.replica.state.applied + 1..=log.last();
        if !self.receiver.is_installing() {
            self.gap.unreadable.take_if(|at| !unapplied.contains(at) || log.try_read(*at, *at + 1, 0).is_some());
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
        if !self.has_gap() || !is_in_log || is_busy || !is_usable {
            return Err(AdoptError::NotNow);
        }
        if meta.membership.index > self.replica.state.membership.index {
            return Err(AdoptError::MembersChanged);
        }

        if !self.restore_machine(meta, state, shared) {
            return Err(AdoptError::NotNow);
        }
        // A snapshot covers only committed entries, and this log is the same up to there.
        self.replica.raw.raft.raft_log.commit_to(meta.index);
        self.replica.raw.advance_apply_to(meta.index);
        tracing::info!(group = self.replica.id.0, index = meta.index, "state taken from another replica's snapshot");

        self.wake(shared);
        self.tick_gap();
        self.maybe_snapshot(true, shared);
        Ok(())
    }
}
