//! A set of deduplication keys that changes its table in batches.
//!
//! The table outgrows the processor's caches, so each change waits for memory. In a tight loop those waits overlap.

#![allow(clippy::disallowed_types, reason = "the set is never listed, and clients choose its keys, so it needs a seed")]

use std::collections::HashSet;

use crate::quorum::handling::Key;

/// Keys that are added or removed together. They fit into the first-level cache.
const BATCH: usize = 200;

type Table = HashSet<Key, foldhash::fast::RandomState>;

/// Each key is in one of the two tables.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    recent: Table,
    older: Table,
}

impl KeySet {
    pub fn len(&self) -> usize {
        self.recent.len() + self.older.len()
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.recent.contains(key) || self.older.contains(key)
    }

    /// Returns whether the key is new.
    pub fn insert(&mut self, key: Key) -> bool {
        if self.recent.len() >= BATCH {
            self.older.extend(self.recent.drain());
        }
        !self.older.contains(&key) && self.recent.insert(key)
    }

    pub fn remove(&mut self, keys: &[Key]) {
        for key in keys {
            if !self.older.remove(key) {
                self.recent.remove(key);
            }
        }
        if super::is_sparse(self.older.len(), self.older.capacity()) {
            self.older.shrink_to(2 * self.older.len());
        }
    }

    /// Keeps room for a quarter more keys.
    pub fn shrink(&mut self) {
        self.older.shrink_to(self.older.len() / 4 * 5);
    }

    pub fn remove_all(&mut self, keys: impl Iterator<Item = Key>) {
        let mut keys = keys.peekable();
        while keys.peek().is_some() {
            self.remove(&Vec::from_iter(keys.by_ref().take(BATCH)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_known_until_it_is_removed_whichever_table_has_it() {
        let keys: Vec<Key> = (0..3 * BATCH as u128 + 7).map(u128::to_le_bytes).collect();
        let mut set = KeySet::default();
        assert!(keys.iter().all(|key| set.insert(*key) && !set.insert(*key)));
        assert!(keys.iter().all(|key| !set.insert(*key)));
        assert_eq!(set.len(), keys.len());

        set.remove_all(keys.iter().copied().step_by(2));
        assert_eq!(set.len(), keys.len() / 2);
        for (at, key) in keys.iter().enumerate() {
            let is_kept = at % 2 == 1;
            assert_eq!((set.contains(key), set.insert(*key)), (is_kept, !is_kept), "key {at}");
        }
    }
}
