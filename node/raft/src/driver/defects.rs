//! What the [deliberate defects](crate::defect) change in the driver's writes and checks.

use warren_proto::peer::RaftMessageKind;

use crate::defect::Defect;
use crate::log_store::HardState;

/// Whether one of the driver's own rules is broken. Its invariants hold under the defects of the layers above.
pub(super) fn is_any_injected() -> bool {
    let own = [
        Defect::VoteBeforeSync,
        Defect::AckBeforeSync,
        Defect::CountUnsynced,
        Defect::CountReceipts,
        Defect::IgnorePeerStatus,
        Defect::TrustCommitIndex,
        Defect::VoteAfterLostWrites,
        Defect::SkipLogVerification,
        Defect::NoSnapshotRetry,
        Defect::SkipHardState,
    ];
    own.into_iter().any(Defect::is_injected)
}

/// Whether a defect sends this message before the write that it depends on is synced.
#[inline]
pub(super) fn sends_unsynced(kind: RaftMessageKind) -> bool {
    let is_vote = matches!(kind, RaftMessageKind::RaftVote | RaftMessageKind::RaftVoteResponse);
    (is_vote && Defect::VoteBeforeSync.is_injected())
        || (kind == RaftMessageKind::RaftAppendResponse && Defect::AckBeforeSync.is_injected())
}

/// The part of a hard state that is persisted.
#[inline]
pub(super) fn persisted(hard: HardState) -> HardState {
    if Defect::SkipHardState.is_injected() { HardState { term: 0, vote: 0, ..hard } } else { hard }
}
