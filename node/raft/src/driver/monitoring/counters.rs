//! What a driver's groups have done since it began, including groups that are gone.

use std::ops::AddAssign;

use crate::histogram::Histogram;

/// Totals over the local members. They never fall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Times that a member began to ask for pre-votes.
    pub pre_votes: u64,
    /// Terms in which a member was a candidate.
    pub elections: u64,
    /// Snapshots taken here.
    pub snapshots_written: u64,
    /// Snapshots received from a leader.
    pub snapshots_installed: u64,
    /// Milliseconds from append to commit, of the entries that leaders timed.
    pub commit_ms: Histogram,
}

impl AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.pre_votes += other.pre_votes;
        self.elections += other.elections;
        self.snapshots_written += other.snapshots_written;
        self.snapshots_installed += other.snapshots_installed;
        self.commit_ms += other.commit_ms;
    }
}
