//! The verified prefix of a member's log: a guard against disks that forget what they said was synced.
//!
//! A leader remembers what a member acknowledged, even after that member restarts. If the member's disk lost synced
//! writes, its log is shorter than that, or ends in entries that had been overwritten. Raft would panic in the first
//! case, and commit the wrong entries in the second. So a member trusts a heartbeat's commit index only as far as this
//! process has matched its log with that leader's. If the index is higher, the member flags its response, and the
//! leader resets the member's matched index and probes its log again. With a healthy disk this happens once after a
//! restart within the leader's term.
//!
//! A commit index beyond the end of the log proves that entries are lost: *lost writes*. Until a leader's log or
//! snapshot has covered the gap, such a member neither votes nor campaigns, even after another restart.

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};
use warren_proto::peer::RaftMessage;

use crate::defect::Defect;
use crate::driver::log::pending_writes::PendingWrites;
use crate::driver::output::Event;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// How far this process has matched its log with a leader's.
///
/// Invariant: lost writes are marked in the hard state, so that a restart does not forget them.
#[derive(Debug, Default)]
pub(crate) struct VerifiedPrefix {
    /// The leader's term.
    term: u64,
    index: u64,
    /// The leader's last commit index was beyond the prefix.
    is_commit_unverified: bool,
    /// The log lost entries up to this index that were acknowledged.
    lost_writes: Option<u64>,
}

/// The last entry that an append covers.
pub(crate) struct AppendEnd {
    leader_term: u64,
    index: u64,
    entry_term: u64,
}

impl VerifiedPrefix {
    /// Where a message ends, if it is an append.
    pub fn end_of(message: &eraftpb::Message) -> Option<AppendEnd> {
        let (index, entry_term) =
            message.entries.last().map_or((message.index, message.log_term), |e| (e.index, e.term));
        (message.get_msg_type() == MessageType::MsgAppend).then_some(AppendEnd {
            leader_term: message.term,
            index,
            entry_term,
        })
    }

    fn in_term(&self, term: u64) -> u64 {
        if self.term == term { self.index } else { 0 }
    }

    /// The index up to which acknowledged entries are missing. Meanwhile the member neither votes nor campaigns.
    pub fn lost_writes(&self) -> Option<u64> {
        self.lost_writes
    }

    /// Extends the prefix to the end of an append, if Raft has accepted it.
    pub fn extend(&mut self, replica: &Replica<impl StateMachine>, end: Option<AppendEnd>) {
        let Some(AppendEnd { leader_term: term, index, entry_term }) = end else { return };
        let raft = &replica.raw.raft;
        if raft.term != term || !raft.raft_log.match_term(index, entry_term) {
            return;
        }
        if self.term != term {
            *self = VerifiedPrefix { term, lost_writes: self.lost_writes, ..VerifiedPrefix::default() };
        }
        if index >= self.index {
            self.index = index;
            self.is_commit_unverified = false;
        }
        self.covered_to(replica, index);
    }

    /// The leader's log or snapshot covers what was lost up to this index.
    pub fn covered_to(&mut self, replica: &Replica<impl StateMachine>, index: u64) {
        if let Some(lost) = self.lost_writes.take_if(|lost| *lost <= index) {
            tracing::info!(group = replica.id.0, lost, "lost writes recovered from the leader");
        }
    }

    /// Lowers a heartbeat's commit index to this member's verified prefix.
    pub fn clamp_commit(
        &mut self,
        replica: &Replica<impl StateMachine>,
        writes: &mut PendingWrites,
        message: &mut eraftpb::Message,
        shared: &mut Shared,
    ) {
        if Defect::TrustCommitIndex.is_injected() {
            return;
        }
        if message.commit > replica.last_index() {
            self.lost_entries(replica, writes, message.commit, shared);
        }
        let verified = self.in_term(message.term).max(replica.commit());
        self.is_commit_unverified = message.commit > verified;
        message.commit = message.commit.min(verified);
    }

    /// A heartbeat's response says whether the leader's commit index is believed.
    pub fn flag_unverified_commit(&self, replica: &Replica<impl StateMachine>, response: &mut RaftMessage) {
        if self.is_commit_unverified {
            response.reject = true;
            response.reject_hint = replica.last_index();
        }
    }

    /// The log ends before something that this member once acknowledged.
    pub fn lost_entries(
        &mut self,
        replica: &Replica<impl StateMachine>,
        writes: &mut PendingWrites,
        commit: u64,
        shared: &mut Shared,
    ) {
        if self.lost_writes.is_some_and(|known| known >= commit) {
            return;
        }
        let last_index = replica.last_index();
        shared.events.push(Event::LostWrites { group: replica.id, commit, last_index });
        if !Defect::VoteAfterLostWrites.is_injected() {
            self.lost_writes = Some(commit);
            let commit = self.commit_to_remember(replica);
            writes.remember_commit(replica, commit, shared);
        }
    }

    /// Accepts that the lost writes will not come back.
    pub fn give_up_lost_writes(
        &mut self,
        replica: &Replica<impl StateMachine>,
        writes: &mut PendingWrites,
        shared: &mut Shared,
    ) {
        if self.lost_writes.take().is_some() {
            let commit = self.commit_to_remember(replica);
            writes.remember_commit(replica, commit, shared);
        }
    }

    /// The commit index to persist. After lost writes it lies beyond the log, so the loss is still known after a
    /// restart.
    pub fn commit_to_remember(&self, replica: &Replica<impl StateMachine>) -> u64 {
        replica.commit().max(self.lost_writes.unwrap_or(0))
    }

    pub fn check_invariants(&self, replica: &Replica<impl StateMachine>, writes: &PendingWrites) {
        assert!(self.term <= replica.raw.raft.term, "the log was verified in a later term");
        assert!(self.lost_writes.is_none_or(|lost| lost <= writes.stored_commit()), "lost writes are not marked");
    }
}

/// Has the leader forget what a follower has acknowledged, and probe from where its response says its log ends.
pub(in crate::driver) fn reset_progress(replica: &mut Replica<impl StateMachine>, response: &eraftpb::Message) {
    let end = response.reject_hint.min(replica.last_index());
    let Some(progress) = replica.raw.raft.mut_prs().get_mut(response.from) else { return };
    progress.matched = 0;
    // Probe from the end of the member's log, unless a snapshot is already being sent to it.
    if progress.state != ProgressState::Snapshot {
        progress.become_probe();
        progress.next_idx = end + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn lost_writes_outlast_a_new_leader_until_they_are_covered() {
        let (mut replica, mut shared) = fixture::follower();
        let mut writes = PendingWrites::new(Default::default());
        let mut verified = VerifiedPrefix::default();
        let mut heartbeat = eraftpb::Message { term: 1, commit: 5, ..eraftpb::Message::default() };
        verified.clamp_commit(&replica, &mut writes, &mut heartbeat, &mut shared);
        assert_eq!(heartbeat.commit, 0);
        verified.check_invariants(&replica, &writes);

        replica.raw.raft.become_follower(2, 3);
        verified.extend(&replica, Some(AppendEnd { leader_term: 2, index: 0, entry_term: 0 }));
        verified.covered_to(&replica, 4);
        assert_eq!(verified.lost_writes(), Some(5));
        verified.covered_to(&replica, 5);
        assert_eq!(verified.lost_writes(), None);
    }
}
