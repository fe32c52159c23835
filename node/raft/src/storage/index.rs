//! Where each entry of a group is: which segment, which term. Kept in memory, immutable once readers can see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::keys::EntryKey;
use super::ranges::{self, Ranges};
use super::state_blocks::StoredBlocks;

/// No log gets this long: an index at or above it is corruption, and counting on from one below it cannot overflow.
pub(super) const MAX_INDEX: u64 = 1 << 62;

/// Entries `first..=last` of one term in one segment. Those that are dead (at or below the floor and not live) may have
/// no key any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub first: u64,
    pub last: u64,
    pub term: u64,
    pub segment: u32,
    /// Index of the snapshot for which they were staged; 0 = appended.
    pub staged: u64,
}

impl Run {
    fn continues(&self, next: &Run) -> bool {
        self.last + 1 == next.first
            && self.term == next.term
            && self.segment == next.segment
            && self.staged == next.staged
    }
}

/// A group's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// Index of the snapshot; entries at or below it exist only where live.
    pub floor: u64,
    pub floor_term: u64,
    /// The indexes at or below the floor that the snapshot needs. Shared, since each write copies the index.
    pub live: Arc<Ranges>,
    /// Ascending, disjoint; contiguous above the floor.
    pub runs: Vec<Run>,
    /// The numbers of chunks of the snapshot's state and of its live ranges.
    pub chunks: (u32, u32),
    /// The blocks of that state, which its chunks leave out.
    pub blocks: Option<Arc<StoredBlocks>>,
    pub has_snapshot: bool,
    /// The index of the newest snapshot that was received from a leader.
    pub installed: u64,
}

/// Entries received for a snapshot that is not installed yet. No reader sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Staging {
    pub snapshot: u64,
    /// Ascending, disjoint.
    pub runs: Vec<Run>,
}

impl Index {
    /// Last index of the log.
    pub fn last(&self) -> u64 {
        self.runs.last().map_or(self.floor, |r| r.last.max(self.floor))
    }

    /// Whether an entry must be readable, if it is in a run.
    pub fn is_alive(&self, index: u64) -> bool {
        index > self.floor || ranges::contains(&self.live, index)
    }

    /// The alive indexes within `first..=last`, in order.
    pub fn alive_within(&self, first: u64, last: u64) -> Ranges {
        let mut out: Ranges = ranges::within(&self.live, first, last.min(self.floor)).collect();
        let above = first.max(self.floor + 1);
        if above <= last {
            out.push(above..=last);
        }
        out
    }

    /// Number of alive entries of a run.
    pub fn alive_in(&self, run: &Run) -> u64 {
        let above = if run.last > self.floor { run.last - run.first.max(self.floor + 1) + 1 } else { 0 };
        above + ranges::count(&self.live, run.first, run.last.min(self.floor))
    }

    /// The run that holds an index, whether that is alive or not.
    pub fn run_of(&self, index: u64) -> Option<&Run> {
        find(&self.runs, index)
    }

    /// The first consecutive alive entries from an index on, as a part of one run.
    pub fn next_alive(&self, from: u64) -> Option<Run> {
        let at = self.runs.partition_point(|run| run.last < from);
        self.runs[at..].iter().find_map(|run| {
            let first = run.first.max(from);
            let below = ranges::within(&self.live, first, run.last.min(self.floor)).next();
            let alive = below.unwrap_or(first.max(self.floor + 1)..=run.last);
            (!alive.is_empty()).then(|| Run { first: *alive.start(), last: *alive.end(), ..*run })
        })
    }

    /// Whether this is the key of an alive entry, rather than of a dead, superseded or moved one.
    pub fn holds(&self, key: &EntryKey) -> bool {
        let place = self.run_of(key.index).map(|run| (run.segment, run.term, run.staged));
        self.is_alive(key.index) && place == Some((key.segment, key.term, key.staged))
    }

    /// The segments that hold its runs, in ascending order.
    pub fn segments(&self) -> BTreeSet<u32> {
        self.runs.iter().map(|run| run.segment).collect()
    }

    /// The index before the first live entry that is in none of this log's runs. From there on,
    /// entries have to be received again when a snapshot is installed.
    pub fn keepable_up_to(&self) -> u64 {
        let keepable: Ranges = self.runs.iter().map(|run| run.first..=run.last).collect();
        let lacking = ranges::difference(self.live.iter().cloned(), &keepable);
        lacking.first().map_or(self.last(), |range| range.start().saturating_sub(1))
    }

    /// Adds entries at the end.
    pub fn append(&mut self, run: Run) {
        push(&mut self.runs, run);
    }

    /// Removes the entries from an index on, and returns their runs.
    pub fn truncate(&mut self, from: u64) -> Vec<Run> {
        let keep = self.runs.partition_point(|r| r.first < from);
        let mut cut = self.runs.split_off(keep);
        if let Some(last) = self.runs.last_mut()
            && last.last >= from
        {
            cut.insert(0, Run { first: from, ..*last });
            last.last = from - 1;
        }
        cut
    }

    /// Forgets runs without an alive entry, and returns them.
    pub fn forget_dead(&mut self) -> Vec<Run> {
        let runs = std::mem::take(&mut self.runs);
        let (alive, dead) = runs.into_iter().partition(|r| self.alive_in(r) > 0);
        self.runs = alive;
        dead
    }

    /// Moves the part `first..=last` of a run to another segment.
    pub fn relocate(&mut self, first: u64, last: u64, segment: u32) {
        let mut runs = Vec::with_capacity(self.runs.len() + 2);
        for run in self.runs.drain(..) {
            let from = run.first.max(first);
            let to = run.last.min(last);
            if from > to {
                push(&mut runs, run);
                continue;
            }

            if run.first < from {
                push(&mut runs, Run { last: from - 1, ..run });
            }
            push(&mut runs, Run { first: from, last: to, segment, ..run });
            if to < run.last {
                push(&mut runs, Run { first: to + 1, ..run });
            }
        }
        self.runs = runs;
    }

    /// Joins neighbours of one segment and term where nothing alive lies between them.
    pub fn join(&mut self) {
        let mut runs: Vec<Run> = Vec::with_capacity(self.runs.len());
        for run in std::mem::take(&mut self.runs) {
            if let Some(last) = runs.last_mut()
                && last.term == run.term
                && last.segment == run.segment
                && last.staged == run.staged
                && run.first <= self.floor + 1
                && ranges::count(&self.live, last.last + 1, run.first - 1) == 0
            {
                last.last = run.last;
                continue;
            }
            push(&mut runs, run);
        }
        self.runs = runs;
    }

    /// Every entry above the floor is in exactly one run. A live one below it is in at most one, since a damaged store
    /// may have lost it.
    #[cfg(test)]
    pub fn check_invariants(&self) {
        assert!(self.runs.iter().all(|run| 0 < run.first && run.first <= run.last), "a run is empty");
        assert!(self.runs.is_sorted_by(|a, b| a.last < b.first), "runs overlap or are out of order");
        let above_floor: u64 = self.runs.iter().map(|run| run.last.saturating_sub(self.floor.max(run.first - 1))).sum();
        assert_eq!(above_floor, self.last() - self.floor, "the log has a gap above the floor");

        assert!(ranges::is_valid(&self.live), "live ranges overlap or are out of order");
        assert!(self.live.last().is_none_or(|live| *live.end() <= self.floor), "a live range is above the floor");

        assert!(self.has_snapshot || self.floor == 0, "the log was cut without a snapshot");
        assert!(self.installed <= self.floor, "the floor is below a received snapshot");
        for run in self.runs.iter().filter(|run| run.staged != 0) {
            assert!(run.last <= run.staged, "an entry was staged for a snapshot before it");
            assert!(run.staged <= self.installed, "recovery would take a run for that of an abandoned transfer");
        }
    }
}

impl Staging {
    pub fn contains(&self, index: u64) -> bool {
        find(&self.runs, index).is_some()
    }

    /// Adds one entry, joined with its neighbours.
    pub fn insert(&mut self, run: Run) {
        let at = self.runs.partition_point(|r| r.last < run.first);
        if let Some(next) = self.runs.get_mut(at).filter(|next| run.continues(next)) {
            next.first = run.first;
        } else {
            self.runs.insert(at, run);
        }

        // Merge the run with the previous one if they are now adjacent.
        if at > 0 && self.runs[at - 1].continues(&self.runs[at]) {
            self.runs[at - 1].last = self.runs[at].last;
            self.runs.remove(at);
        }
    }
}

/// Adds a run above all others, joined to the last where it continues it.
pub(super) fn push(runs: &mut Vec<Run>, run: Run) {
    match runs.last_mut() {
        Some(last) if last.continues(&run) => last.last = run.last,
        _ => runs.push(run),
    }
}

fn find(runs: &[Run], index: u64) -> Option<&Run> {
    let at = runs.partition_point(|r| r.last < index);
    runs.get(at).filter(|r| r.first <= index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, last: u64, term: u64, segment: u32) -> Run {
        Run { first, last, term, segment, staged: 0 }
    }

    #[test]
    fn truncation_gives_back_what_it_takes() {
        let mut index = Index { runs: vec![run(1, 5, 1, 1), run(6, 9, 2, 1), run(10, 12, 2, 2)], ..Index::default() };
        assert_eq!(index.truncate(8), [run(8, 9, 2, 1), run(10, 12, 2, 2)]);
        assert_eq!(index.runs, [run(1, 5, 1, 1), run(6, 7, 2, 1)]);
        assert_eq!(index.last(), 7);
        assert_eq!(index.truncate(20), []);
    }

    #[test]
    fn staged_entries_are_joined_in_whichever_order_they_come() {
        let mut staging = Staging::default();
        for index in [10, 12, 11, 1, 3, 2, 9, 20] {
            assert!(!staging.contains(index));
            staging.insert(run(index, index, 1, 1));
            assert!(staging.contains(index));
        }
        assert_eq!(staging.runs, [run(1, 3, 1, 1), run(9, 12, 1, 1), run(20, 20, 1, 1)]);
        staging.insert(run(4, 4, 2, 1));
        assert_eq!(staging.runs.len(), 4, "another term");
    }

    #[test]
    fn only_live_entries_count_below_the_floor() {
        let mut index = Index {
            floor: 10,
            live: Arc::new(vec![2..=3, 9..=9]),
            runs: vec![run(1, 5, 1, 1), run(6, 8, 2, 1), run(9, 12, 2, 2)],
            ..Index::default()
        };
        assert_eq!(index.alive_in(&index.runs[0]), 2);
        assert_eq!(index.alive_in(&index.runs[2]), 3);
        assert_eq!(index.alive_within(1, 11), [2..=3, 9..=9, 11..=11]);
        index.forget_dead();
        assert_eq!(index.runs.len(), 2);
        index.relocate(2, 3, 5);
        assert_eq!(index.runs, [run(1, 1, 1, 1), run(2, 3, 1, 5), run(4, 5, 1, 1), run(9, 12, 2, 2)]);
    }
}
