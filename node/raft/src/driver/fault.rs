//! Raft rules that tests break on purpose, to show that the checkers notice. Compiled out without the `fault-injection`
//! feature.

use warren_proto::peer::RaftMessageKind;

use super::DriverConfig;
use crate::log_store::HardState;

/// A rule to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Vote requests and votes are sent before the term and the vote are durable.
    VoteBeforeSync,
    /// Entries are acknowledged before they are durable.
    AckBeforeSync,
    /// A member counts its own entries as persisted when they are only handed to the writer.
    CountUnsynced,
    /// Changes of peer status do not wake hibernating groups.
    IgnorePeerStatus,
    /// A member accepts any commit index, even beyond the end of its log.
    TrustCommitIndex,
    /// A member that lost acknowledged writes still votes and campaigns.
    VoteAfterLostWrites,
    /// A leader ignores a member's request to verify its log.
    SkipLogVerification,
    /// Lost snapshot chunks are never sent again.
    NoSnapshotRetry,
    /// Terms and votes are not persisted.
    SkipHardState,
}

impl DriverConfig {
    #[cfg(any(test, feature = "fault-injection"))]
    pub(crate) fn injects(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    #[cfg(not(any(test, feature = "fault-injection")))]
    #[inline(always)]
    pub(crate) fn injects(&self, _: Fault) -> bool {
        false
    }

    pub(crate) fn injects_any(&self) -> bool {
        #[cfg(any(test, feature = "fault-injection"))]
        return self.fault.is_some();
        #[cfg(not(any(test, feature = "fault-injection")))]
        false
    }

    /// Whether a fault sends this message before the write that it depends on is synced.
    pub(crate) fn sends_unsynced(&self, kind: RaftMessageKind) -> bool {
        let is_vote = matches!(kind, RaftMessageKind::RaftVote | RaftMessageKind::RaftVoteResponse);
        (self.injects(Fault::VoteBeforeSync) && is_vote)
            || (self.injects(Fault::AckBeforeSync) && kind == RaftMessageKind::RaftAppendResponse)
    }

    /// The part of a hard state that is persisted.
    pub(crate) fn persisted(&self, hard: HardState) -> HardState {
        if self.injects(Fault::SkipHardState) { HardState { term: 0, vote: 0, ..hard } } else { hard }
    }
}
