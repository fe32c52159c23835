//! Histories within a bound on their bytes. Batches of entries are what nodes send each other, and what they save.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

/// The estimated memory overhead of an entry and of a history, assuming half-full B-tree nodes.
const ENTRY_OVERHEAD: usize = 192;
const HISTORY_OVERHEAD: usize = 1024;

/// A batch ends with the entry that exceeds this.
const BATCH_BYTES: usize = 64 << 10;

/// Identifies an exchange's history. An exchange that is deleted and declared again gets a new key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Key {
    /// The metadata revision that created it.
    #[prost(uint64, tag = "1")]
    pub created: u64,
    #[prost(string, tag = "2")]
    pub vhost: String,
    #[prost(string, tag = "3")]
    pub name: String,
    /// How many messages it keeps.
    #[prost(uint64, tag = "4")]
    pub length: u64,
}

/// When and where a message was recorded. It orders a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct EntryId {
    #[prost(uint64, tag = "1")]
    pub time_us: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entry {
    #[prost(message, required, tag = "1")]
    pub id: EntryId,
    /// See [`Passed::routed_at`](super::Passed::routed_at).
    #[prost(uint64, tag = "2")]
    pub routed_at: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub container: Bytes,
}

/// Entries of one history.
#[derive(prost::Message)]
pub(super) struct Batch {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<Entry>,
}

impl Key {
    fn bytes(&self) -> usize {
        HISTORY_OVERHEAD + self.vhost.len() + self.name.len()
    }
}

impl Entry {
    pub fn bytes(&self) -> usize {
        ENTRY_OVERHEAD + self.container.len()
    }
}

/// What the histories of a node take.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// Bytes in use.
    pub bytes: usize,
    /// Their limit.
    pub limit: usize,
    /// Messages that were dropped for lack of room.
    pub evicted: u64,
}

#[derive(Default)]
struct History {
    entries: BTreeMap<EntryId, Entry>,
    /// The entries that the node's file lacks.
    unsaved: BTreeSet<EntryId>,
    bytes: usize,
}

impl History {
    fn drop_oldest(&mut self) {
        if let Some((id, entry)) = self.entries.pop_first() {
            self.bytes -= entry.bytes();
            self.unsaved.remove(&id);
        }
    }
}

#[derive(Default)]
pub(super) struct Store {
    /// A history is removed when its last entry is.
    histories: BTreeMap<Arc<Key>, History>,
    by_size: BTreeSet<(usize, Arc<Key>)>,
    usage: Usage,
    newest_us: u64,
}

impl Store {
    pub fn new(limit: usize) -> Self {
        Store { usage: Usage { limit, ..Usage::default() }, ..Store::default() }
    }

    pub fn usage(&self) -> Usage {
        self.usage
    }

    /// The time of a new entry: later than all that were seen, whatever the clock does.
    pub fn next_time(&self, now_us: u64) -> u64 {
        now_us.max(self.newest_us.saturating_add(1))
    }

    /// Adds an entry, or replaces one with the same id. Beyond the limit, entries are evicted from the largest history,
    /// so that a busy exchange cannot empty a quiet one.
    pub fn insert(&mut self, key: &Key, entry: Entry) {
        self.newest_us = self.newest_us.max(entry.id.time_us);
        if key.bytes() + entry.bytes() > self.usage.limit {
            self.usage.evicted += 1;
            return;
        }

        self.change(key, |history| {
            let id = entry.id;
            history.bytes += entry.bytes();
            if let Some(same) = history.entries.insert(id, entry) {
                history.bytes -= same.bytes();
            } else {
                history.unsaved.insert(id);
            }
            if history.entries.len() as u64 > key.length {
                history.drop_oldest();
            }
        });

        while self.usage.bytes > self.usage.limit
            && let Some((_, largest)) = self.by_size.last().cloned()
        {
            self.change(&largest, History::drop_oldest);
            self.usage.evicted += 1;
        }
    }

    pub fn retain(&mut self, keep: impl Fn(&Key) -> bool) {
        for key in self.keys().into_iter().filter(|key| !keep(key)) {
            self.change(&key, |history| history.entries.clear());
        }
    }

    pub fn keys(&self) -> Vec<Arc<Key>> {
        self.histories.keys().cloned().collect()
    }

    /// Oldest first.
    pub fn entries(&self, key: &Key) -> impl Iterator<Item = &Entry> {
        self.entries_from(key, EntryId::default())
    }

    /// Returns a batch of wanted entries from `next` on, and advances `next`. With small batches, a slow reader keeps
    /// few entries alive that have already left the history.
    pub fn batch(&self, key: &Key, next: &mut EntryId, wanted: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.entries_from(key, *next) {
            let (node, carry) = entry.id.node.overflowing_add(1);
            *next = EntryId { time_us: entry.id.time_us.saturating_add(carry.into()), node };
            if wanted(entry) {
                entries.push(entry.clone());
                bytes += entry.bytes();
            }
            if bytes > BATCH_BYTES {
                break;
            }
        }
        entries
    }

    /// The histories with unsaved entries, and how many each has.
    pub fn unsaved(&self) -> Vec<(Arc<Key>, usize)> {
        let changed = self.histories.iter().filter(|(_, history)| !history.unsaved.is_empty());
        changed.map(|(key, history)| (Arc::clone(key), history.unsaved.len())).collect()
    }

    /// Returns a batch of a history's oldest unsaved entries, which then count as saved.
    pub fn take_unsaved(&mut self, key: &Key) -> Vec<Entry> {
        let Some(history) = self.histories.get_mut(key) else { return Vec::new() };
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes <= BATCH_BYTES
            && let Some(entry) = history.unsaved.pop_first().and_then(|id| history.entries.get(&id))
        {
            bytes += entry.bytes();
            entries.push(entry.clone());
        }
        entries
    }

    pub fn mark_all_unsaved(&mut self) {
        for history in self.histories.values_mut() {
            history.unsaved = history.entries.keys().copied().collect();
        }
    }

    fn entries_from(&self, key: &Key, first: EntryId) -> impl Iterator<Item = &Entry> {
        self.histories
            .get(key)
            .into_iter()
            .flat_map(move |history| history.entries.range(first..))
            .map(|(_, entry)| entry)
    }

    /// Applies `change` to one history, and updates `usage` and `by_size`.
    fn change(&mut self, key: &Key, change: impl FnOnce(&mut History)) {
        let (key, mut history) =
            self.histories.remove_entry(key).unwrap_or_else(|| (Arc::new(key.clone()), History::default()));
        if self.by_size.remove(&(history.bytes, Arc::clone(&key))) {
            self.usage.bytes -= key.bytes() + history.bytes;
        }

        change(&mut history);

        if !history.entries.is_empty() {
            self.usage.bytes += key.bytes() + history.bytes;
            self.by_size.insert((history.bytes, Arc::clone(&key)));
            self.histories.insert(key, history);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(created: u64, length: u64) -> Key {
        Key { created, length, ..Key::default() }
    }

    fn entry(time_us: u64, bytes: usize) -> Entry {
        Entry { id: EntryId { time_us, node: 1 }, routed_at: 0, container: vec![0; bytes].into() }
    }

    fn times(store: &Store, key: &Key) -> Vec<u64> {
        store.entries(key).map(|entry| entry.id.time_us).collect()
    }

    #[test]
    fn copies_merge_to_the_newest_entries_in_any_order() {
        for order in [[1, 2, 3, 4, 4, 1], [4, 3, 3, 2, 1, 2]] {
            let mut store = Store::new(1 << 20);
            let key = key(1, 3);
            order.into_iter().for_each(|time| store.insert(&key, entry(time, 0)));
            assert_eq!(times(&store, &key), [2, 3, 4]);
            assert_eq!(store.usage().bytes, HISTORY_OVERHEAD + 3 * ENTRY_OVERHEAD);
            assert_eq!([0, 9].map(|now| store.next_time(now)), [5, 9]);
        }
    }

    #[test]
    fn the_largest_history_makes_room() {
        let mut store = Store::new(100_000);
        let quiet = key(1, 20);
        let busy = key(2, 20);
        store.insert(&quiet, entry(1, 10));
        (2..10).for_each(|time| store.insert(&busy, entry(time, 40_000)));
        store.insert(&busy, entry(10, 100_000));
        assert_eq!((times(&store, &quiet), times(&store, &busy), store.usage().evicted), (vec![1], vec![8, 9], 7));
        store.retain(|_| false);
        assert_eq!((store.usage().bytes, store.by_size.len()), (0, 0));
    }
}
