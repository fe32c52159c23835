//! The records that are in memory: recent ones, and those that have yet to be written.

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;

use crate::record::{BodyId, Key, Prepared, Record};
use crate::segment::Location;

/// Bytes of bookkeeping per record, about.
const OVERHEAD: usize = 192;

/// Length and checksum of a body.
pub(crate) type Digest = (u32, u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unwritten,
    Queued,
    Written,
}

struct Cached {
    prepared: Prepared,
    stage: Stage,
    /// Its place in `by_age`; `None` if it is evicted and only waits to be written.
    age: Option<u64>,
    digest: Option<Digest>,
}

impl Cached {
    fn cost(&self) -> usize {
        self.prepared.record.len() + OVERHEAD
    }
}

#[derive(Default)]
pub(crate) struct Cache {
    records: FxHashMap<Key, Cached>,
    by_age: BTreeMap<u64, Key>,
    by_digest: FxHashMap<Digest, BodyId>,
    next_age: u64,
    write_queue: Vec<Key>,
    /// The cost of the records that are not evicted.
    pub bytes: usize,
    /// The cost of the records that are evicted, and wait to be written.
    pub spilling_bytes: usize,
}

impl Cache {
    pub fn insert(&mut self, key: Key, prepared: Prepared, digest: Option<Digest>) {
        self.next_age += 1;
        let cached = Cached { prepared, stage: Stage::Unwritten, age: Some(self.next_age), digest };
        self.bytes += cached.cost();
        self.by_age.insert(self.next_age, key);
        self.records.insert(key, cached);
        if let (Some(digest), Key::Body(id)) = (digest, key) {
            self.by_digest.insert(digest, id);
        }
    }

    pub fn get(&self, key: Key) -> Option<Record> {
        self.records.get(&key).map(|cached| cached.prepared.record.clone())
    }

    /// A body record with that digest. It counts as new again, since further queues may ask for it.
    pub fn find_body(&mut self, digest: Digest) -> Option<(BodyId, Record)> {
        let id = *self.by_digest.get(&digest)?;
        let cached = self.records.get_mut(&Key::Body(id))?;
        if let Some(age) = &mut cached.age {
            self.next_age += 1;
            self.by_age.remove(&std::mem::replace(age, self.next_age));
            self.by_age.insert(*age, Key::Body(id));
        }
        Some((id, cached.prepared.record.clone()))
    }

    pub fn remove(&mut self, key: Key) {
        let Some(cached) = self.records.remove(&key) else { return };
        match cached.age {
            Some(age) => {
                self.by_age.remove(&age);
                self.bytes -= cached.cost();
            }
            None => self.spilling_bytes -= cached.cost(),
        }

        // Remove the digest only if it still points to this body, and not to a newer body with the same digest.
        if let Some(digest) = cached.digest
            && self.by_digest.get(&digest).is_some_and(|id| Key::Body(*id) == key)
        {
            self.by_digest.remove(&digest);
        }
    }

    /// Queues a record for the writer, unless it is queued or written already.
    pub fn write(&mut self, key: Key) {
        if let Some(cached) = self.records.get_mut(&key).filter(|cached| cached.stage == Stage::Unwritten) {
            cached.stage = Stage::Queued;
            self.write_queue.push(key);
        }
    }

    /// Evicts the oldest records beyond `limit` bytes. Those that are not on disk go once they are.
    pub fn evict(&mut self, limit: usize) {
        while self.bytes > limit
            && let Some((_, key)) = self.by_age.pop_first()
            && let Some(cached) = self.records.get_mut(&key)
        {
            cached.age = None;
            self.bytes -= cached.cost();
            self.spilling_bytes += cached.cost();
            if cached.stage == Stage::Written { self.remove(key) } else { self.write(key) }
        }
    }

    pub fn has_writes(&self) -> bool {
        !self.write_queue.is_empty()
    }

    /// The records to write, in order. What was removed meanwhile is never written.
    pub fn take_writes(&mut self) -> Vec<Prepared> {
        let keys = std::mem::take(&mut self.write_queue);
        keys.iter().filter_map(|key| Some(self.records.get(key)?.prepared.clone())).collect()
    }

    /// Marks a record as written, and drops it if it was evicted meanwhile.
    pub fn written(&mut self, key: Key) {
        match self.records.get_mut(&key) {
            Some(cached) if cached.age.is_some() => cached.stage = Stage::Written,
            _ => self.remove(key),
        }
    }

    /// Panics unless the accounts and orders agree with the records, and those with the index's `live` records.
    pub fn check_invariants(&self, live: &FxHashMap<Key, Location>) {
        let mut bytes = 0;
        let mut spilling_bytes = 0;
        let mut resident = 0;
        for (key, cached) in &self.records {
            let is_on_disk = live.get(key).map(|location| location.is_on_disk());
            assert_eq!(is_on_disk, Some(cached.stage == Stage::Written), "index and cache disagree on {key:?}");

            if let Some(age) = cached.age {
                assert_eq!(self.by_age.get(&age), Some(key), "a record is missing from the order of eviction");
                bytes += cached.cost();
                resident += 1;
            } else {
                assert_eq!(cached.stage, Stage::Queued, "{key:?} is evicted and waits for no write");
                spilling_bytes += cached.cost();
            }
        }
        assert_eq!((self.bytes, self.spilling_bytes), (bytes, spilling_bytes), "the cache's accounts have drifted");
        assert_eq!(self.by_age.len(), resident, "the order of eviction has records that are gone");

        for (key, location) in live {
            assert!(location.is_on_disk() || self.records.contains_key(key), "{key:?} was dropped before its write");
        }
        for (digest, id) in &self.by_digest {
            let found = self.records.get(&Key::Body(*id)).and_then(|cached| cached.digest);
            assert_eq!(found, Some(*digest), "a digest has outlived body {id}");
        }
    }
}
