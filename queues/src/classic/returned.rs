//! The requeued messages of a classic queue, in the order of their positions.
//!
//! Messages are requeued in any order, and a consumer without a prefetch limit can return millions. So the latest few
//! are in a map, which is packed into a sorted run whenever it is full, and the runs are merged as they are read.

use std::collections::BTreeMap;
use std::ops::Range;

use super::entry::{Entry, Packed};
use crate::selection::{Page, Selection, count_steps};

/// Entries that are packed into one run.
const RUN: usize = 1024;
/// A page searches each run, so a deletion merges them if there are more than this.
const MAX_SEARCHED_RUNS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Returned {
    loose: BTreeMap<u64, Entry>,
    /// By the position of their first entry. None is empty.
    runs: BTreeMap<u64, Box<Packed>>,
    len: usize,
}

impl Returned {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn insert(&mut self, entry: Entry) {
        self.len += 1;
        self.loose.insert(entry.position, entry);
        if self.loose.len() == RUN {
            let mut run = Box::<Packed>::default();
            std::mem::take(&mut self.loose).into_values().for_each(|entry| run.push(entry));
            self.keep(run);
        }
    }

    fn keep(&mut self, run: Box<Packed>) {
        if let Some(first) = run.front() {
            self.runs.insert(first.position, run);
        }
    }

    #[inline]
    pub fn front(&self) -> Option<&Entry> {
        if self.len == 0 {
            return None;
        }
        let packed = self.runs.first_key_value().and_then(|(_, run)| run.front());
        packed.into_iter().chain(self.loose.values().next()).min_by_key(|entry| entry.position)
    }

    #[inline]
    pub fn pop(&mut self) -> Option<Entry> {
        let position = self.front()?.position;
        self.len -= 1;
        self.loose.remove(&position).or_else(|| {
            let mut run = self.runs.remove(&position)?;
            let entry = run.pop();
            self.keep(run);
            entry
        })
    }

    pub fn fill(&self, page: &mut Page<Entry>) {
        self.runs.values().for_each(|run| run.fill(page));
        page.offer_ascending(self.loose.range(page.ids.start..).map(|(_, entry)| *entry), |entry| entry.position);
    }

    /// The entries with these positions, in no order.
    pub fn range(&self, positions: Range<u64>) -> impl Iterator<Item = Entry> {
        let loose = self.loose.range(positions.clone()).map(|(_, entry)| *entry);
        self.runs.range(..positions.end).flat_map(move |(_, run)| run.range(positions.clone())).chain(loose)
    }

    /// Moves the selected entries to `deleted`.
    pub fn delete(&mut self, selection: &Selection, deleted: &mut Vec<Entry>) {
        if self.runs.len() > MAX_SEARCHED_RUNS {
            self.merge();
        }

        let before = deleted.len();
        deleted.extend(selection.ids().iter().filter_map(|position| self.loose.remove(position)));
        // Take all runs out of the map and insert them again, because a run is keyed by its first entry, which may be
        // deleted.
        for mut run in std::mem::take(&mut self.runs).into_values() {
            run.delete(selection, deleted);
            self.keep(run);
        }
        self.len -= deleted.len() - before;
    }

    fn merge(&mut self) {
        count_steps(self.len);
        let mut run = Box::<Packed>::default();
        self.iter().for_each(|entry| run.push(entry));
        self.loose.clear();
        self.runs.clear();
        self.keep(run);
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        let mut loose = self.loose.values().copied().peekable();
        let mut runs: BTreeMap<_, _> = self.runs.iter().map(|(first, run)| (*first, run.iter().peekable())).collect();
        std::iter::from_fn(move || {
            let packed = runs.keys().next().copied();
            loose.next_if(|entry| packed.is_none_or(|packed| entry.position < packed)).or_else(|| {
                let (_, mut run) = runs.pop_first()?;
                let entry = run.next();
                if let Some(next) = run.peek() {
                    runs.insert(next.position, run);
                }
                entry
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selection::STEPS;

    #[test]
    fn paging_through_shuffled_messages_looks_at_each_a_few_times() {
        const COUNT: u64 = 50_000;
        let mut returned = Returned::default();
        (0..COUNT).for_each(|i| returned.insert(Entry { position: i * 7919 % COUNT, ..Entry::default() }));

        STEPS.set(0);
        for start in (0..COUNT).step_by(1000) {
            let mut page = Page::new(start..COUNT, 1000);
            returned.fill(&mut page);
            returned.delete(&page.into_messages().map(|entry| entry.position).step_by(2).collect(), &mut Vec::new());
        }
        assert!(STEPS.get() < 12 * COUNT as usize, "{} steps", STEPS.get());
        assert!(returned.iter().map(|entry| entry.position).eq((1..COUNT).step_by(2)));
    }

    #[test]
    fn messages_that_return_in_any_order_leave_in_the_order_of_their_positions() {
        let mut returned = Returned::default();
        let mut model = BTreeMap::new();
        for i in 0..5000u64 {
            let entry = Entry { position: i * 7919 % 5003, body_size: i as u32, ..Entry::default() };
            returned.insert(entry);
            model.insert(entry.position, entry);
            if i % 7 == 0 {
                assert_eq!(returned.pop(), model.pop_first().map(|(_, entry)| entry));
            }
        }
        assert!(returned.runs.len() > 2 && returned.loose.len() < RUN);
        assert_eq!(returned.len(), model.len());
        assert!(returned.iter().eq(model.values().copied()));
        assert!(std::iter::from_fn(|| returned.pop()).eq(model.into_values()));
        assert!(returned.runs.is_empty());
    }
}
