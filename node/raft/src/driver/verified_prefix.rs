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
//! snapshot has covered the gap, such a member neither votes nor stands, also after another restart.

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};
use warren_proto::peer::RaftMessage;

use super::fault::Fault;
use super::group::Group;
use super::output::Event;
use super::shared::Shared;
use crate::machine::StateMachine;

/// How far this process has matched its log with a leader's.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct VerifiedPrefix {
    /// The leader's term.
    term: u64,
    index: u64,
    /// The leader's last commit index was beyond the prefix.
    is_commit_unverified: bool,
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

    fn in_term(self, term: u64) -> u64 {
        if self.term == term { self.index } else { 0 }
    }
}

impl<M: StateMachine> Group<M> {
    /// Extends the prefix to the end of an append, if Raft has accepted it.
    pub fn extend_verified_prefix(&mut self, end: Option<AppendEnd>) {
        let Some(AppendEnd { leader_term: term, index, entry_term }) = end else { return };
        let raft = &self.replica.raw.raft;
        if raft.term != term || !raft.raft_log.match_term(index, entry_term) {
            return;
        }
        if self.verified.term != term {
            self.verified = VerifiedPrefix { term, ..VerifiedPrefix::default() };
        }
        if index >= self.verified.index {
            self.verified.index = index;
            self.verified.is_commit_unverified = false;
        }
        self.covered_to(index);
    }

    /// The leader's log or snapshot covers what was lost up to this index.
    pub fn covered_to(&mut self, index: u64) {
        if let Some(lost) = self.lost_writes.take_if(|lost| *lost <= index) {
            tracing::info!(group = self.replica.id.0, lost, "lost writes recovered from the leader");
        }
    }

    /// Lowers a heartbeat's commit index to this member's verified prefix.
    pub fn clamp_commit(&mut self, message: &mut eraftpb::Message, shared: &mut Shared) {
        if shared.config.injects(Fault::TrustCommitIndex) {
            return;
        }
        if message.commit > self.replica.last_index() {
            self.lost_entries(message.commit, shared);
        }
        let verified = self.verified.in_term(message.term).max(self.replica.commit());
        self.verified.is_commit_unverified = message.commit > verified;
        message.commit = message.commit.min(verified);
    }

    /// A heartbeat's response says whether the leader's commit index is believed.
    pub fn flag_unverified_commit(&self, response: &mut RaftMessage) {
        if self.verified.is_commit_unverified {
            response.reject = true;
            response.reject_hint = self.replica.last_index();
        }
    }

    /// Probes a follower that could not verify what it once acknowledged. Meanwhile none of its log counts as matched.
    pub fn reverify_follower(&mut self, response: &eraftpb::Message, shared: &Shared) {
        let is_ignored = shared.config.injects(Fault::SkipLogVerification);
        if is_ignored || !self.replica.is_raft_leader() || response.term != self.replica.raw.raft.term {
            return;
        }
        self.wake(shared);
        let end = response.reject_hint.min(self.replica.last_index());
        let Some(progress) = self.replica.raw.raft.mut_prs().get_mut(response.from) else { return };
        progress.matched = 0;
        // A snapshot on its way covers the member better than entries would.
        if progress.state != ProgressState::Snapshot {
            progress.become_probe();
            progress.next_idx = end + 1;
        }
    }

    /// The log ends before something that this member once acknowledged.
    pub fn lost_entries(&mut self, commit: u64, shared: &mut Shared) {
        if self.lost_writes.is_some_and(|known| known >= commit) {
            return;
        }
        let last_index = self.replica.last_index();
        shared.events.push(Event::LostWrites { group: self.replica.id, commit, last_index });
        if !shared.config.injects(Fault::VoteAfterLostWrites) {
            self.lost_writes = Some(commit);
            let commit = self.commit_to_remember();
            self.writes.remember_commit(&self.replica, commit, shared);
        }
    }

    /// The commit index to persist. After lost writes it lies beyond the log, so the loss is still known after a
    /// restart.
    pub fn commit_to_remember(&self) -> u64 {
        self.replica.commit().max(self.lost_writes.unwrap_or(0))
    }
}
