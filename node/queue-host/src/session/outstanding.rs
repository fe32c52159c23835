//! A table of numbered items that wait for a reply, such as publishes or deliveries.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// Empty slots that the ring may always have.
const MIN_HOLES: usize = 64;
/// Beyond [`MIN_HOLES`], the ring has at most this many empty slots for each item.
const MAX_SPARSENESS: usize = 3;

/// A ring up to this size does not shrink: it would grow again with the next batch.
const KEPT_CAPACITY: usize = 1024;

/// Numbers items from 1, and keeps each until it is taken. Most are taken roughly in order, so they are kept in a ring.
/// Items that stay much longer move to a map, so that memory depends on the number of items and not on the age of the
/// oldest.
#[derive(Debug)]
pub struct Outstanding<T> {
    /// Number of the first slot.
    base: u64,
    /// The first slot, if there is one, is not empty.
    ring: VecDeque<Option<T>>,
    /// Empty slots.
    holes: usize,
    /// The items whose numbers are below `base`.
    old: BTreeMap<u64, T>,
}

impl<T> Default for Outstanding<T> {
    fn default() -> Self {
        Outstanding { base: 1, ring: VecDeque::new(), holes: 0, old: BTreeMap::new() }
    }
}

impl<T> Outstanding<T> {
    /// The number of items.
    pub fn len(&self) -> usize {
        self.ring.len() - self.holes + self.old.len()
    }

    /// Whether the table has no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The next number.
    pub fn next_number(&self) -> u64 {
        self.base + self.ring.len() as u64
    }

    /// The lowest number of any item, or the next number if the table is empty.
    pub fn lowest(&self) -> u64 {
        self.old.first_key_value().map_or(self.base, |(number, _)| *number)
    }

    /// Adds an item, and returns its number.
    pub fn push(&mut self, item: T) -> u64 {
        let number = self.next_number();
        self.ring.push_back(Some(item));
        number
    }

    /// Uses up a number without adding an item, and returns the number.
    pub fn skip(&mut self) -> u64 {
        let number = self.next_number();
        if self.ring.is_empty() {
            self.base += 1;
        } else {
            self.ring.push_back(None);
            self.add_hole();
        }
        number
    }

    /// The item with this number, unless it was taken.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        match number.checked_sub(self.base) {
            Some(at) => self.ring.get_mut(usize::try_from(at).ok()?)?.as_mut(),
            None => self.old.get_mut(&number),
        }
    }

    /// Removes and returns the item with this number.
    pub fn take(&mut self, number: u64) -> Option<T> {
        match number.checked_sub(self.base) {
            Some(0) => {
                let first = self.ring.pop_front()?;
                self.base += 1;
                self.trim();
                first
            }
            Some(at) => {
                let taken = self.ring.get_mut(usize::try_from(at).ok()?)?.take()?;
                self.add_hole();
                Some(taken)
            }
            None => self.old.remove(&number),
        }
    }

    /// Removes all items up to the number `last`, and passes them to `each` in ascending order.
    pub fn take_up_to(&mut self, last: u64, mut each: impl FnMut(u64, T)) {
        while let Some(first) = self.old.first_entry().filter(|first| *first.key() <= last) {
            each(*first.key(), first.remove());
        }
        while self.base <= last {
            let Some(slot) = self.ring.pop_front() else { break };
            self.base += 1;
            match slot {
                Some(taken) => each(self.base - 1, taken),
                None => self.holes -= 1,
            }
        }
        self.trim();
    }

    /// Visits the items in a range of numbers in ascending order, and removes those for which `keep` returns false.
    pub fn retain(&mut self, numbers: RangeInclusive<u64>, mut keep: impl FnMut(u64, &mut T) -> bool) {
        if numbers.is_empty() {
            return;
        }
        if !self.old.is_empty() {
            self.old.extract_if(numbers.clone(), |number, item| !keep(*number, item)).for_each(drop);
        }
        for number in self.base.max(*numbers.start())..self.next_number().min(numbers.end().saturating_add(1)) {
            if self.get_mut(number).is_some_and(|item| !keep(number, item)) {
                self.take(number);
            }
        }
    }

    /// Puts back something that was taken.
    pub fn restore(&mut self, number: u64, taken: T) {
        debug_assert!(self.get_mut(number).is_none(), "a number is in use twice");
        let Some(at) = number.checked_sub(self.base) else {
            self.old.insert(number, taken);
            return;
        };
        if let Some(slot @ None) = self.ring.get_mut(at as usize) {
            *slot = Some(taken);
            self.holes -= 1;
        }
    }

    /// Counts a new empty slot, and moves the oldest items to the map while the ring is too sparse.
    fn add_hole(&mut self) {
        self.holes += 1;
        while self.holes > MIN_HOLES.max(MAX_SPARSENESS * self.len()) {
            if let Some(oldest) = self.ring.pop_front().flatten() {
                let earlier = self.old.insert(self.base, oldest);
                debug_assert!(earlier.is_none(), "a number is in both the ring and the map");
            }
            self.base += 1;
            self.trim();
        }
    }

    /// Drops the empty slots at the front.
    fn trim(&mut self) {
        while let Some(None) = self.ring.front() {
            self.ring.pop_front();
            self.base += 1;
            self.holes -= 1;
        }
        debug_assert!(self.holes < self.ring.len().max(1), "more slots are counted as empty than can be");
        if self.ring.capacity() > KEPT_CAPACITY {
            warren_memory::budget::shrink(&mut self.ring);
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.ring.front().is_none_or(Option::is_some), "the ring begins with an empty slot");
        assert!(self.old.last_key_value().is_none_or(|(last, _)| *last < self.base), "the map overlaps the ring");
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_that_waits_for_ever_does_not_hold_those_behind_it() {
        let mut waiting = Outstanding::default();
        assert_eq!(waiting.push(0u64), 1);
        for n in 0..100_000 {
            let number = waiting.push(n);
            assert_eq!(waiting.take(number), Some(n));
            waiting.skip();
        }
        assert!(waiting.ring.capacity() <= 4 * MIN_HOLES, "{}", waiting.ring.capacity());
        assert_eq!((waiting.len(), waiting.lowest(), waiting.next_number()), (1, 1, 200_002));
        assert_eq!(waiting.take(1), Some(0));
        assert_eq!((waiting.len(), waiting.lowest()), (0, 200_002));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Push,
        Skip,
        Take(u64),
        TakeUpTo(u64),
        Restore(u64),
    }

    /// Steps that name numbers a little below the next one, and now and then any.
    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let back = prop_oneof![8 => 0..20u64, 1 => 0..2_000u64];
        let step = prop_oneof![
            20 => Just(Step::Push),
            5 => Just(Step::Skip),
            20 => back.clone().prop_map(Step::Take),
            3 => back.clone().prop_map(Step::Restore),
            1 => back.prop_map(Step::TakeUpTo),
        ];
        prop::collection::vec(step, 0..2_000)
    }

    proptest! {
        #[test]
        fn it_holds_what_a_map_would(steps in steps()) {
            let mut waiting = Outstanding::default();
            let mut map = BTreeMap::new();
            let mut next = 1;
            for step in steps {
                match step {
                    Step::Push => {
                        prop_assert_eq!(waiting.push(next), next);
                        map.insert(next, next);
                        next += 1;
                    }
                    Step::Skip => {
                        prop_assert_eq!(waiting.skip(), next);
                        next += 1;
                    }
                    Step::Take(back) => {
                        let number = next.saturating_sub(back);
                        prop_assert_eq!(waiting.get_mut(number).copied(), map.get(&number).copied());
                        prop_assert_eq!(waiting.take(number), map.remove(&number));
                    }
                    Step::Restore(back) => {
                        let number = next.saturating_sub(back + 1);
                        if number > 0 && map.insert(number, number).is_none() {
                            waiting.restore(number, number);
                        }
                    }
                    Step::TakeUpTo(back) => {
                        let last = next.saturating_sub(back);
                        let later = map.split_off(&(last + 1));
                        let mut taken = Vec::new();
                        waiting.take_up_to(last, |number, one| taken.push((number, one)));
                        prop_assert!(taken.iter().copied().eq(map), "{:?}", taken);
                        map = later;
                    }
                }
                waiting.check_invariants();
                prop_assert_eq!((waiting.len(), waiting.next_number()), (map.len(), next));
                prop_assert_eq!(waiting.lowest(), map.keys().next().copied().unwrap_or(next));
                prop_assert!(waiting.holes <= MIN_HOLES.max(MAX_SPARSENESS * map.len()));
            }
        }
    }
}
