//! Keeps the log entries of messages that have left their queue, while a scan or a dead letter still has to read them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The log entries that this member's snapshots must keep although the queue may no longer need them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pins(Arc<Mutex<Kept>>);

#[derive(Debug, Default)]
struct Kept {
    /// How often each entry is pinned.
    entries: BTreeMap<u64, u32>,
    ranges: Vec<Weak<PinnedRanges>>,
}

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

/// Protects the log entries at `indexes` from compaction, until this is dropped.
#[derive(Debug)]
pub(super) struct Pinned {
    pins: Pins,
    indexes: Vec<u64>,
}

impl Pins {
    pub(super) fn pin(&self, mut indexes: Vec<u64>) -> Pinned {
        indexes.dedup();
        let mut all = self.0.lock();
        indexes.iter().for_each(|index| *all.entries.entry(*index).or_default() += 1);
        drop(all);
        Pinned { pins: self.clone(), indexes }
    }

    pub fn pin_ranges(&self, ranges: Vec<RangeInclusive<u64>>) -> Arc<PinnedRanges> {
        let pinned = Arc::new(PinnedRanges { ranges, in_snapshot: AtomicBool::new(false) });
        let all = &mut self.0.lock().ranges;
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&pinned));
        pinned
    }

    pub fn is_empty(&self) -> bool {
        let pinned = self.0.lock();
        pinned.entries.is_empty() && pinned.ranges.iter().all(|scanned| scanned.strong_count() == 0)
    }

    /// Adds what is pinned to ascending ranges of live entries.
    pub fn add_to(&self, live: Vec<RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
        let pinned = self.0.lock();
        if pinned.entries.is_empty() && pinned.ranges.is_empty() {
            return live;
        }

        let mut all: Vec<_> = pinned.entries.keys().map(|index| *index..=*index).collect();
        for scanned in pinned.ranges.iter().filter_map(Weak::upgrade) {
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

impl Drop for Pinned {
    fn drop(&mut self) {
        let all = &mut self.pins.0.lock().entries;
        for index in &self.indexes {
            if let Some(count) = all.get_mut(index) {
                *count -= 1;
                if *count == 0 {
                    all.remove(index);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_stays_until_the_last_that_needs_it_is_done() {
        let pins = Pins::default();
        let a = pins.pin(vec![5, 5, 9]);
        let b = pins.pin(vec![5]);
        assert_eq!(pins.add_to(vec![1..=3, 8..=8]), [1..=3, 5..=5, 8..=9]);
        drop(a);
        assert_eq!(pins.add_to(vec![4..=4]), [4..=5]);
        drop(b);
        assert_eq!(pins.add_to(vec![4..=4]), [4..=4]);
    }
}
