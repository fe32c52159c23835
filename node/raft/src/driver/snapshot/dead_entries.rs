//! Frees disk space on a follower that has too little to receive a snapshot. The follower first drops the entries that
//! the leader's snapshot no longer lists as live. Otherwise it would hold its old backlog beside the new one.
//!
//! To drop them, the follower takes a snapshot of its own that lists fewer live entries than its state refers to. Its
//! term, its vote and the end of its log do not change. No client sees that incomplete state. The offered snapshot is
//! committed, so the member can win an election only with the log up to that index. Before it acts as the leader, it
//! has therefore applied the removal of each dropped message.

use crate::driver::replica::Replica;
use crate::log_store::SnapshotMeta;
use crate::machine::StateMachine;
use crate::ranges::{self, Ranges};

/// The applied entries that are to be dropped.
#[derive(Default)]
pub(crate) struct DeadEntries {
    /// The index of the last offer that was compared with the log.
    compared: u64,
    /// Until a snapshot has dropped them.
    indexes: Ranges,
}

impl DeadEntries {
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Finds the applied entries that an offered snapshot does not need. Returns false if it was compared before.
    pub fn compare(&mut self, replica: &Replica<impl StateMachine>, offered: &SnapshotMeta) -> bool {
        let is_new = std::mem::replace(&mut self.compared, offered.index) != offered.index;
        if is_new {
            self.indexes = ranges::difference(dead_in(offered, replica.state.applied), &dropped(replica));
        }
        is_new
    }

    /// What a snapshot at `index` keeps of the entries that its state refers to.
    pub fn entries_to_keep(&mut self, replica: &Replica<impl StateMachine>, live: Ranges, index: u64) -> Ranges {
        let dead = std::mem::take(&mut self.indexes);
        self.indexes = ranges::within(&dead, index + 1, u64::MAX).collect();

        // Also leave out the entries that an earlier snapshot has dropped. If they were listed as live, sending this
        // snapshot to a follower would fail.
        ranges::difference(ranges::difference(live, &dead), &dropped(replica))
    }
}

/// The entries up to `last` that a snapshot does not need.
fn dead_in(snapshot: &SnapshotMeta, last: u64) -> Ranges {
    ranges::difference([1..=snapshot.index.min(last)], &snapshot.live)
}

fn dropped(replica: &Replica<impl StateMachine>) -> Ranges {
    replica.raw.store().snapshot_meta().map(|own| dead_in(own, u64::MAX)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn a_snapshot_keeps_only_the_applied_entries_that_the_offered_one_needs() {
        let (mut replica, _) = fixture::follower();
        replica.state.applied = 8;
        let offered = fixture::snapshot(&replica, b"state");
        let mut dead = DeadEntries::default();
        assert!(dead.compare(&replica, &offered));
        assert!(!dead.compare(&replica, &offered));

        assert_eq!(dead.entries_to_keep(&replica, vec![1..=3, 5..=8], 8), [3..=3, 5..=6]);
        assert!(dead.is_empty());
    }
}
