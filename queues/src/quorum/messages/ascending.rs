//! An ordered map for keys that mostly arrive and leave in ascending order, as references and times do.
//!
//! Such a key costs one push and one pop, whereas a B-tree would be descended several times for each message on every
//! replica.

use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
pub(super) struct AscendingMap<K, V> {
    /// Entries that were the highest when they came. One that is removed leaves a hole, though never at the front.
    run: VecDeque<(K, Option<V>)>,
    holes: usize,
    /// All others.
    rest: BTreeMap<K, V>,
}

impl<K, V> Default for AscendingMap<K, V> {
    fn default() -> Self {
        AscendingMap { run: VecDeque::new(), holes: 0, rest: BTreeMap::new() }
    }
}

impl<K: Ord + Copy, V> AscendingMap<K, V> {
    pub fn len(&self) -> usize {
        self.run.len() - self.holes + self.rest.len()
    }

    pub fn insert(&mut self, key: K, value: V) {
        let is_highest = self.run.back().is_none_or(|(last, _)| *last < key)
            && self.rest.last_key_value().is_none_or(|(last, _)| *last < key);
        if is_highest {
            self.run.push_back((key, Some(value)));
        } else {
            self.remove_from_run(&key);
            self.rest.insert(key, value);
        }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.position(key).and_then(|at| self.run[at].1.as_ref()).or_else(|| self.rest.get(key))
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_from_run(key).or_else(|| self.rest.remove(key))
    }

    pub fn first_key(&self) -> Option<K> {
        let first = self.run.front().map(|(key, _)| *key);
        first.into_iter().chain(self.rest.first_key_value().map(|(key, _)| *key)).min()
    }

    pub fn pop_first(&mut self) -> Option<V> {
        self.remove(&self.first_key()?)
    }

    /// Ascending by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let mut run = self.run.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))).peekable();
        let mut rest = self.rest.iter().peekable();
        std::iter::from_fn(move || {
            rest.next_if(|(key, _)| run.peek().is_none_or(|(other, _)| key < other)).or_else(|| run.next())
        })
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Keeps no more room than growing would have left.
    pub fn shrink(&mut self) {
        self.run.shrink_to(2 * self.run.len());
    }

    fn position(&self, key: &K) -> Option<usize> {
        match self.run.front()? {
            (first, _) if first >= key => (first == key).then_some(0),
            _ => self.run.binary_search_by_key(key, |(key, _)| *key).ok(),
        }
    }

    fn remove_from_run(&mut self, key: &K) -> Option<V> {
        let at = self.position(key)?;
        let value = self.run[at].1.take()?;
        self.holes += 1;
        while self.run.pop_front_if(|(_, value)| value.is_none()).is_some() {
            self.holes -= 1;
        }

        // Compact the run, or one long-lived entry at the front would keep all the holes behind it.
        if self.holes > self.run.len() / 2 {
            self.run.retain(|(_, value)| value.is_some());
            self.holes = 0;
        }
        if super::is_sparse(self.run.len(), self.run.capacity()) {
            self.run.shrink_to(2 * self.run.len());
        }
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_stays_keeps_no_memory_for_those_that_pass() {
        let mut map = AscendingMap::default();
        (0..100_000).for_each(|key| map.insert(key, ()));
        (1..100_000).for_each(|key| assert_eq!(map.remove(&key), Some(())));
        assert_eq!((map.len(), map.first_key()), (1, Some(0)));
        assert!(map.run.capacity() <= 4096, "{}", map.run.capacity());
    }

    proptest::proptest! {
        #[test]
        fn it_behaves_like_a_b_tree(ops in proptest::collection::vec((0u8..6, 0u32..12), 0..400)) {
            let mut map = AscendingMap::default();
            let mut model = BTreeMap::new();
            let mut top = 12;
            for (value, (op, distance)) in ops.into_iter().enumerate() {
                top += u32::from(op < 2);
                let key = if op < 2 { top } else { top - distance };
                match op {
                    0..=2 => {
                        map.insert(key, value);
                        model.insert(key, value);
                    }
                    3 | 4 => assert_eq!(map.remove(&key), model.remove(&key)),
                    _ => assert_eq!(map.pop_first(), model.pop_first().map(|(_, value)| value)),
                }
                assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
                assert!(map.iter().eq(&model));
            }
        }
    }
}
