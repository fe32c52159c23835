//! Handles a *gap*: a damaged entry that the local member has not applied yet and cannot read.
//!
//! The member's term, its vote and the terms of all its entries are intact, so it goes on voting and appending. It
//! applies nothing beyond the damaged entry, and does not lead. The *gap* closes in one of three ways: the store gets a
//! copy of that entry, a leader overwrites it, or the member takes its state from a snapshot beyond it.

use raft::eraftpb;

use super::is_stand_in;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// What keeps a member from applying its log.
///
/// Invariant: only committed entries are passed over, since they are later applied without asking Raft.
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

    pub fn is_open(&self, replica: &Replica<impl StateMachine>) -> bool {
        self.unreadable.is_some() || self.passed_over > replica.state.applied
    }

    /// Whether a committed entry from Raft is not to be applied now.
    pub fn passes_over(&mut self, replica: &Replica<impl StateMachine>, entry: &eraftpb::Entry) -> bool {
        if self.passed_over > replica.state.applied || is_stand_in(entry) {
            self.passed_over = self.passed_over.max(entry.index);
            return true;
        }
        // Skip an entry that is already applied: either from memory before it was durable, or as part of an adopted
        // snapshot.
        entry.index <= replica.state.applied
    }

    /// Opens the gap if the log has found an entry damaged that is not applied yet.
    pub fn note_damage(&mut self, replica: &mut Replica<impl StateMachine>) {
        if let Some(index) = replica.raw.store().take_damaged().filter(|index| *index > replica.state.applied) {
            self.wait_for_entry(replica, index);
        }
    }

    /// Reads the first of the entries that were passed over, and lets them be applied. The caller then gives the
    /// returned index back to [`pass_over_to`](Self::pass_over_to).
    pub fn take_passed_over(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        shared: &Shared,
    ) -> Option<(Vec<eraftpb::Entry>, u64)> {
        let next = replica.state.applied + 1;
        if self.passed_over < next || self.unreadable.is_some() {
            return None;
        }

        let Some(entries) = replica.raw.store().try_read(next, self.passed_over + 1, shared.config.max_apply_bytes)
        else {
            self.wait_for_entry(replica, next);
            return None;
        };
        Some((entries, std::mem::take(&mut self.passed_over)))
    }

    pub fn pass_over_to(&mut self, index: u64) {
        self.passed_over = index;
    }

    fn wait_for_entry(&mut self, replica: &mut Replica<impl StateMachine>, index: u64) {
        if self.unreadable.is_none() {
            tracing::warn!(
                group = replica.id.0,
                index,
                "log entry is unreadable; this replica cannot become leader until it is repaired"
            );
            self.unreadable = Some(index);
        }
        // Step down. This member's heartbeats would keep the others from electing a leader that is not blocked by the
        // damaged entry.
        if replica.is_raft_leader() {
            let term = replica.raw.raft.term;
            replica.raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Tries the unreadable entry again.
    pub fn retry(&mut self, replica: &Replica<impl StateMachine>) {
        let log = replica.raw.store();
        let unapplied = replica.state.applied + 1..=log.last();
        self.unreadable.take_if(|at| !unapplied.contains(at) || log.try_read(*at, *at + 1, 0).is_some());
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>) {
        assert!(self.passed_over <= replica.commit(), "an uncommitted entry would be applied");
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn entries_behind_a_gap_are_passed_over_and_read_again_in_order() {
        let (mut replica, shared) = fixture::follower();
        let entries = [1, 2].map(|index| eraftpb::Entry { index, term: 1, ..eraftpb::Entry::default() });
        replica.raw.mut_store().append(&entries);
        replica.raw.raft.raft_log.commit_to(2);
        let mut gap = Gap { unreadable: Some(1), passed_over: 1 };
        assert!(gap.passes_over(&replica, &entries[1]));
        assert_eq!(gap.take_passed_over(&mut replica, &shared), None);
        gap.check_invariants(&replica);

        gap.retry(&replica);
        assert_eq!(gap.take_passed_over(&mut replica, &shared), Some((entries.to_vec(), 2)));
        assert!(!gap.passes_over(&replica, &entries[0]));
    }

    #[test]
    fn a_leader_that_cannot_read_an_entry_steps_down() {
        let (mut replica, _) = fixture::leader();
        let mut gap = Gap::default();
        gap.wait_for_entry(&mut replica, 1);
        assert!(gap.is_open(&replica) && !replica.is_raft_leader());
    }
}
