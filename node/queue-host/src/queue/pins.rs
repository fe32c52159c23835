//! Keeps the log entries of messages that have left their queue, while a scan still has to read them.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The log entries that this member's snapshots must keep although the queue may no longer need them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pins(Arc<Mutex<Vec<Weak<PinnedRanges>>>>);

/// Protects the log entries that a scan will read from compaction, until this is dropped.
#[derive(Debug)]
pub(crate) struct PinnedRanges {
    ranges: Vec<RangeInclusive<u64>>,
    in_snapshot: AtomicBool,
}

impl PinnedRanges {
    /// Whether a snapshot was taken while these ranges were pinned.
    pub fn is_in_snapshot(&self) -> bool {
        self.in_snapshot.load(Ordering::Relaxed)
    }
}

impl Pins {
    pub fn pin_ranges(&self, ranges: Vec<RangeInclusive<u64>>) -> Arc<PinnedRanges> {
        let pinned = Arc::new(PinnedRanges { ranges, in_snapshot: AtomicBool::new(false) });
        let mut all = self.0.lock();
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&pinned));
        pinned
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().iter().all(|scanned| scanned.strong_count() == 0)
    }

    /// Adds what is pinned to ascending ranges of live entries.
    pub fn add_to(&self, live: Vec<RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
        let pinned = self.0.lock();
        if pinned.is_empty() {
            return live;
        }

        let mut all = Vec::new();
        for scanned in pinned.iter().filter_map(Weak::upgrade) {
            scanned.in_snapshot.store(true, Ordering::Relaxed);
            all.extend_from_slice(&scanned.ranges);
        }
        drop(pinned);
        union(live, &all)
    }
}

/// The union of ranges in any order, as a snapshot takes it: ascending ranges that neither overlap nor touch.
pub(super) fn union(mut all: Vec<RangeInclusive<u64>>, more: &[RangeInclusive<u64>]) -> Vec<RangeInclusive<u64>> {
    all.extend_from_slice(more);
    // Use the stable sort, which takes linear time on a few concatenated sorted lists.
    all.sort_by_key(|range| *range.start());

    let mut joined: Vec<RangeInclusive<u64>> = Vec::with_capacity(all.len());
    for range in all {
        match joined.last_mut() {
            Some(last) if *range.start() <= last.end().saturating_add(1) => {
                *last = *last.start()..=*range.end().max(last.end());
            }
            _ => joined.push(range),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_stays_until_the_last_that_needs_it_is_done() {
        let pins = Pins::default();
        let a = pins.pin_ranges(vec![5..=5, 9..=9]);
        let b = pins.pin_ranges(vec![5..=5]);
        assert_eq!(pins.add_to(vec![1..=3, 8..=8]), [1..=3, 5..=5, 8..=9]);
        drop(a);
        assert_eq!(pins.add_to(vec![4..=4]), [4..=5]);
        drop(b);
        assert_eq!(pins.add_to(vec![4..=4]), [4..=4]);
    }
}
