//! Maps the primary's entry indexes, which a copy's machine uses, to the indexes of the copy's own log.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use prost::Message;

/// The last index of the open-ended run, which maps the entries that a queue writes itself. It is the highest index
/// that fits into a reference.
const OPEN_END: u64 = (1 << 48) - 1;

/// An entry in this group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    pub index: u64,
    /// The entry's [mark](super::wire::Position::mark) minus its time stamp here.
    pub skew_ms: i64,
}

/// Maps the machine's indexes to the log's.
#[derive(Clone, PartialEq, Message)]
pub(super) struct IndexMap {
    /// The runs, keyed by their first index in the machine's numbering. They do not overlap.
    #[prost(btree_map = "uint64, message", tag = "1")]
    runs: BTreeMap<u64, Run>,
}

/// Entries that are consecutive both for the machine and in the log.
#[derive(Clone, Copy, PartialEq, Message)]
struct Run {
    /// The run's last index in the machine's numbering.
    #[prost(uint64, tag = "1")]
    last: u64,
    /// The run's first index in the log.
    #[prost(uint64, tag = "2")]
    start: u64,
    #[prost(sint64, tag = "3")]
    skew_ms: i64,
}

impl Run {
    fn at(&self, offset: u64) -> Location {
        Location { index: self.start + offset, skew_ms: self.skew_ms }
    }
}

impl IndexMap {
    pub fn get(&self, index: u64) -> Option<Location> {
        let (first, run) = self.runs.range(..=index).next_back()?;
        (index <= run.last).then(|| run.at(index - first))
    }

    /// Adds an entry that is not in the map yet.
    pub fn insert(&mut self, index: u64, location: Location) {
        debug_assert!(self.get(index).is_none());
        if let Some((first, run)) = self.runs.range_mut(..index).next_back()
            && run.last + 1 == index
            && run.at(index - first) == location
        {
            run.last = index;
            return;
        }
        self.runs.insert(index, Run { last: index, start: location.index, skew_ms: location.skew_ms });
    }

    /// Maps all indexes from `first` on to those of the log from `start` on.
    pub fn open(&mut self, first: u64, start: u64) {
        self.truncate(first - 1);
        self.runs.insert(first, Run { last: OPEN_END, start, skew_ms: 0 });
    }

    /// Forgets the indexes above `last`.
    pub fn truncate(&mut self, last: u64) {
        self.runs.retain(|first, run| {
            run.last = run.last.min(last);
            *first <= last
        });
    }

    /// Removes and returns the runs that have no `live` entry, except for the open-ended run. `live` holds
    /// [merged](merge) ranges of log indexes.
    pub fn retain(&mut self, live: &[RangeInclusive<u64>]) -> IndexMap {
        let mut dead = IndexMap::default();
        self.runs.retain(|first, run| {
            let next = live.get(live.partition_point(|range| *range.end() < run.start));
            let is_live =
                run.last == OPEN_END || next.is_some_and(|range| *range.start() <= run.at(run.last - first).index);
            if !is_live {
                dead.runs.insert(*first, *run);
            }
            is_live
        });
        dead
    }

    /// Forgets the runs that an earlier clone did not [retain](Self::retain), unless they have changed since.
    pub fn forget(&mut self, dead: &IndexMap) {
        for (first, run) in &dead.runs {
            if self.runs.get(first) == Some(run) {
                self.runs.remove(first);
            }
        }
    }

    /// The machine's indexes, ascending.
    pub fn indexes(&self) -> impl DoubleEndedIterator<Item = RangeInclusive<u64>> {
        self.runs.iter().map(|(first, run)| *first..=run.last)
    }

    /// The log's indexes for a range of the machine's, in no order.
    pub fn translate(&self, range: RangeInclusive<u64>) -> impl Iterator<Item = RangeInclusive<u64>> {
        let (from, to) = range.into_inner();
        let runs = self.runs.range(..=to).rev().take_while(move |(_, run)| run.last >= from);
        runs.map(move |(first, run)| run.at(from.saturating_sub(*first)).index..=run.at(to.min(run.last) - first).index)
    }

    /// The log's indexes for all entries in the map, in no order.
    pub fn translate_all(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.translate(0..=OPEN_END)
    }

    /// Whether it has no index above `last`.
    pub fn ends_by(&self, last: u64) -> bool {
        self.runs.last_key_value().is_none_or(|(_, run)| run.last <= last)
    }

    /// Panics if a run is empty or overlaps the next.
    pub fn check_invariants(&self) {
        assert!(self.indexes().all(|run| !run.is_empty()), "the index map has an empty run");
        assert!(self.indexes().is_sorted_by(|a, b| a.end() < b.start()), "runs of the index map overlap");
    }
}

/// The union of ranges: ascending, and neither overlapping nor adjacent.
pub(super) fn merge(ranges: impl IntoIterator<Item = RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
    let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by_key(|range| *range.start());
    ranges.dedup_by(|next, last| {
        let touches = *next.start() <= last.end() + 1;
        if touches {
            *last = *last.start()..=*last.end().max(next.end());
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_dead_run_that_has_grown_meanwhile_is_kept() {
        let at = |index| Location { index, skew_ms: 0 };
        let mut map = IndexMap::default();
        map.insert(1, at(11));
        map.insert(5, at(12));
        let dead = map.clone().retain(&[]);

        map.insert(6, at(13));
        map.forget(&dead);
        assert_eq!([1, 6].map(|index| map.get(index)), [None, Some(at(13))]);
    }

    proptest! {
        #[test]
        fn runs_agree_with_a_map(
            shifts in prop::collection::btree_map(1..60_u64, 0..2_u64, 0..50),
            from in 0..60_u64,
            count in 0..30_u64,
            last in 0..70_u64,
        ) {
            let location = |index: u64| Some(Location { index: index + 100 * shifts.get(&index)?, skew_ms: 7 });
            let mut map = IndexMap::default();
            shifts.keys().for_each(|index| map.insert(*index, location(*index).unwrap()));
            map.truncate(last);
            map.check_invariants();
            prop_assert!(map.ends_by(last));

            let kept = |index: u64| location(index).filter(|_| index <= last);
            let live = merge(map.translate(from..=from + count));
            prop_assert_eq!(&live, &merge((from..=from + count).filter_map(kept).map(|at| at.index..=at.index)));

            map.retain(&live);
            prop_assert!((from..=from + count).all(|index| map.get(index) == kept(index)));
        }
    }
}
