//! The account with which each run of a transfer or a cutover ends.

use std::fmt;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use warren_client::Removed;

/// What became of the messages that were found in the source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// Those that the target has confirmed.
    pub moved: u64,
    /// Those of them that it may have lost since.
    pub unverified: u64,
    /// Those of them that its own limits have removed since.
    pub removed_in_target: Removed,
    /// Those of them that a client of the source may have got too.
    pub raced: u64,
    /// Those that are still in the source.
    pub left: u64,
    /// Those that its other consumers got.
    pub consumed: u64,
    pub removed_in_source: Removed,
    /// Those that have left the source in any other way.
    pub missing: u64,
}

impl AddAssign for Balance {
    fn add_assign(&mut self, other: Self) {
        self.moved += other.moved;
        self.unverified += other.unverified;
        self.removed_in_target = self.removed_in_target + other.removed_in_target;
        self.raced += other.raced;
        self.left += other.left;
        self.consumed += other.consumed;
        self.removed_in_source = self.removed_in_source + other.removed_in_source;
        self.missing += other.missing;
    }
}

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Balance { moved, unverified, raced, left, consumed, missing, .. } = *self;
        let Removed { evicted, expired } = self.removed_in_source;
        let arrived = moved.saturating_sub(unverified);
        let found = arrived + unverified + left + consumed + evicted + expired + missing;
        write!(f, "found {found}, arrived {arrived}, left behind {left}")?;

        let parts = [
            ("unverified ", unverified, ""),
            ("removed ", consumed, " in the source by consumers"),
            ("removed ", expired, " in the source by their time to live"),
            ("removed ", evicted, " in the source by a length limit"),
            ("missing ", missing, ""),
            ("", raced, " may have been consumed in the source too"),
        ];
        for (before, count, after) in parts.into_iter().filter(|(_, count, _)| *count > 0) {
            write!(f, ", {before}{count}{after}")?;
        }

        let Removed { evicted, expired } = self.removed_in_target;
        if evicted + expired > 0 {
            write!(
                f,
                "; the target has since removed {evicted} by a length limit and {expired} by their time to live"
            )?;
        }
        Ok(())
    }
}
