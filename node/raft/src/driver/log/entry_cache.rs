//! Recent committed batches in memory, from which message bodies are read. All groups of a node share one bounded
//! cache.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use warren_proto::batch::{Batch, BodyKey};
use warren_proto::ids::{GroupId, Reference};

use crate::log_store::{BlobLocation, CommandsRead, Entry, EntryKind, LogStore};
use crate::machine::{EntryReader, ReadError, detached_command};

/// Bytes that a cached entry costs beside its data.
const OVERHEAD: usize = 96;
/// While nothing is consumed, a partition keeps an eighth of its limit, or this much.
const BACKLOG_BYTES: usize = 8 << 20;
/// Batches read from disk that a partition keeps, and the most bytes of each. A consumer with a small prefetch asks for
/// the same batch once per message, and an entry without pages can only be read whole.
const LOADED_BATCHES: usize = 4;
const LOADED_BYTES: usize = 1 << 20;

/// The newest committed batches, oldest out first. Readers on other threads take a read lock for one lookup; the shard
/// that applies takes the write lock once per entry.
#[derive(warren_env::SendSync)]
pub struct EntryCache {
    store: Arc<dyn LogStore>,
    parts: Box<[RwLock<Part>]>,
    part_limit: usize,
}

/// The cached entries of a group, and what they cost.
#[derive(Default)]
struct Cached {
    /// Index, batch, cost.
    entries: VecDeque<(u64, Batch, usize)>,
    bytes: usize,
    first_live: u64,
}

#[derive(Default)]
struct Part {
    groups: FxHashMap<GroupId, Cached>,
    /// Group, index and cost of each insertion, oldest first. A released entry stays here until it reaches the front.
    order: VecDeque<(GroupId, u64, usize)>,
    /// The cost of all that is in `order`.
    bytes: usize,
    /// The cost of the entries that are still cached.
    alive: usize,
    /// Bytes inserted since a group last released entries.
    unreleased: usize,
    /// The batches that were last read from disk, with their cost. They take at most half of the limit.
    loaded: VecDeque<(GroupId, u64, Batch, usize)>,
    /// Batches that the store does not have yet, by group and index, with the number of the write that ends the pin.
    /// The [driver](crate::driver::log::unsynced) bounds them.
    pinned: FxHashMap<(GroupId, u64), (u64, Batch)>,
}

impl Part {
    fn loaded_bytes(&self) -> usize {
        self.loaded.iter().map(|(.., cost)| cost).sum()
    }

    /// Drops the oldest inserted entries until they fit `limit`.
    fn evict(&mut self, limit: usize) {
        while self.bytes > limit {
            let Some((group, index, cost)) = self.order.pop_front() else { break };
            self.bytes -= cost;
            if let Some(Cached { entries, bytes, .. }) = self.groups.get_mut(&group) {
                // This may remove nothing: the entry may have been released, or have belonged to a deleted member.
                while let Some((_, _, cost)) = entries.pop_front_if(|(i, ..)| *i <= index) {
                    *bytes -= cost;
                    self.alive -= cost;
                }
                if entries.is_empty() {
                    self.groups.remove(&group);
                }
            }
        }
    }
}

impl EntryCache {
    /// A cache of at most `bytes` in `parts` partitions, over `store`. A group belongs to the partition that
    /// [`shard_of`] says, so that two shards never wait for each other.
    pub fn new(store: Arc<dyn LogStore>, bytes: usize, parts: usize) -> Self {
        let parts = parts.max(1);
        EntryCache { store, parts: (0..parts).map(|_| RwLock::default()).collect(), part_limit: bytes / parts }
    }

    /// Bytes in the cache, and at most.
    pub fn bytes(&self) -> (usize, usize) {
        let used = self.parts.iter().map(|part| part.read()).map(|part| part.alive + part.loaded_bytes()).sum();
        (used, self.part_limit * self.parts.len())
    }

    fn part(&self, group: GroupId) -> &RwLock<Part> {
        &self.parts[shard_of(group, self.parts.len())]
    }

    /// Remembers a committed batch of `size` bytes. Indexes of a group ascend.
    pub(crate) fn insert(&self, group: GroupId, index: u64, batch: Batch, size: usize) {
        let cost = size + OVERHEAD;
        if cost > self.part_limit {
            return;
        }
        let mut part = self.part(group).write();
        let part = &mut *part;
        let cached = part.groups.entry(group).or_default();
        if cached.entries.back().is_some_and(|(last, ..)| *last >= index) {
            return;
        }

        cached.entries.push_back((index, batch, cost));
        cached.bytes += cost;
        part.order.push_back((group, index, cost));
        part.bytes += cost;
        part.alive += cost;
        part.unreleased += cost;

        // Use a smaller limit while a backlog builds up. The cache holds the newest entries, which the consumers of a
        // backlog need last.
        let backlog_limit = (self.part_limit / 8).max(BACKLOG_BYTES).min(self.part_limit);
        let limit = if part.unreleased > 2 * backlog_limit { backlog_limit } else { self.part_limit };
        part.evict(limit.min(self.part_limit - part.loaded_bytes()));
    }

    /// Keeps a committed batch readable, whatever is evicted, until it is unpinned with the same `write`.
    pub(crate) fn pin(&self, group: GroupId, index: u64, batch: Batch, write: u64) {
        self.part(group).write().pinned.insert((group, index), (write, batch));
    }

    /// Ends a pin, unless a later member of the group has pinned its own entry at that index.
    pub(crate) fn unpin(&self, group: GroupId, index: u64, write: u64) {
        let pinned = &mut self.part(group).write().pinned;
        if pinned.get(&(group, index)).is_some_and(|(until, _)| *until == write) {
            pinned.remove(&(group, index));
        }
    }

    /// Forgets a group's entries below `first_live`, which nobody will read.
    pub(crate) fn release(&self, group: GroupId, first_live: u64) {
        let part = &mut *self.part(group).write();
        part.loaded.retain(|(of, index, ..)| *of != group || *index >= first_live);
        let Some(cached) = part.groups.get_mut(&group) else { return };
        while let Some((_, _, cost)) = cached.entries.pop_front_if(|(index, ..)| *index < first_live) {
            cached.bytes -= cost;
            part.alive -= cost;
        }
        if std::mem::replace(&mut cached.first_live, first_live) < first_live {
            part.unreleased = 0;
        }
        while let Some((_, _, cost)) = part.order.pop_front_if(|(of, index, _)| *of == group && *index < first_live) {
            part.bytes -= cost;
        }
    }

    fn loaded(&self, group: GroupId, index: u64) -> Option<Batch> {
        let part = self.part(group).read();
        part.loaded.iter().find(|(of, at, ..)| (*of, *at) == (group, index)).map(|(_, _, batch, _)| batch.clone())
    }

    /// Parses an entry from disk, and keeps it if it holds several commands.
    fn load(&self, group: GroupId, entry: Entry) -> Option<Batch> {
        let cost = entry.data.len() + OVERHEAD;
        let room = self.part_limit / 2;
        let batch = Batch::parse(entry.data).ok()?;
        if cost <= LOADED_BYTES.min(room) && batch.len() > 1 {
            let part = &mut *self.part(group).write();
            part.loaded.push_front((group, entry.index, batch.clone(), cost));
            while part.loaded.len() > LOADED_BATCHES || part.loaded_bytes() > room {
                part.loaded.pop_back();
            }
            part.evict(self.part_limit - part.loaded_bytes());
        }
        Some(batch)
    }

    /// The commands of one entry at strictly ascending positions.
    fn commands_of(&self, group: GroupId, index: u64, positions: &[u16]) -> Result<Vec<Option<Bytes>>, ReadError> {
        let mut batch = self.cached(group, index).or_else(|| self.loaded(group, index));
        if batch.is_none() {
            match self.store.read_commands(group, index, positions)? {
                Some(CommandsRead::Selected(commands)) => {
                    return Ok(commands.into_iter().map(|command| (!command.is_empty()).then_some(command)).collect());
                }
                Some(CommandsRead::Whole(entry)) if entry.kind == EntryKind::Commands => {
                    batch = self.load(group, entry)
                }
                Some(CommandsRead::Whole(_)) | None => {}
            }
        }
        Ok(positions.iter().map(|position| detached_command(batch.as_ref()?, *position)).collect())
    }

    /// Forgets a deleted group. Its items in the eviction order stay until they reach the front.
    pub(crate) fn remove(&self, group: GroupId) {
        let mut part = self.part(group).write();
        part.loaded.retain(|(of, ..)| *of != group);
        if let Some(cached) = part.groups.remove(&group) {
            part.alive -= cached.bytes;
        }
    }
}

impl EntryReader for EntryCache {
    fn cached(&self, group: GroupId, index: u64) -> Option<Batch> {
        let part = self.part(group).read();
        if let Some((_, batch)) = part.pinned.get(&(group, index)) {
            return Some(batch.clone());
        }

        let entries = &part.groups.get(&group)?.entries;
        let at = entries.partition_point(|(i, ..)| *i < index);
        entries.get(at).filter(|(i, ..)| *i == index).map(|(_, batch, _)| batch.clone())
    }

    fn has_body(&self, key: BodyKey) -> bool {
        self.store.has_body(key)
    }

    fn want_blobs(&self, group: GroupId, wanted: bool) {
        self.store.want_blobs(group, wanted);
    }

    fn take_blob(&self, group: GroupId, index: u64, term: u64) -> Option<BlobLocation> {
        self.store.take_blob(group, index, term)
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Batch>>, ReadError> {
        let mut out: Vec<Option<Batch>> =
            indexes.iter().map(|i| self.cached(group, *i).or_else(|| self.loaded(group, *i))).collect();
        let missing: Vec<u64> = indexes.iter().zip(&out).filter(|(_, b)| b.is_none()).map(|(i, _)| *i).collect();
        if missing.is_empty() {
            return Ok(out);
        }

        let entries = self.store.read(group, &missing)?;
        let mut entries = entries.into_iter();
        for slot in out.iter_mut().filter(|b| b.is_none()) {
            *slot =
                entries.next().flatten().filter(|e| e.kind == EntryKind::Commands).and_then(|e| self.load(group, e));
        }
        Ok(out)
    }

    fn read_commands(&self, group: GroupId, references: &[Reference]) -> Result<Vec<Option<Bytes>>, ReadError> {
        // Read in log order, so that nothing is read twice, and only one entry is in memory at a time.
        let mut sorted = references.to_vec();
        sorted.sort_unstable();
        sorted.dedup();

        let mut commands = Vec::with_capacity(sorted.len());
        for of_entry in sorted.chunk_by(|a, b| a.index() == b.index()) {
            let positions: Vec<u16> = of_entry.iter().map(|reference| reference.position()).collect();
            commands.extend(self.commands_of(group, of_entry[0].index(), &positions)?);
        }

        if sorted == references {
            return Ok(commands);
        }
        Ok(references.iter().map(|reference| commands[sorted.binary_search(reference).ok()?].clone()).collect())
    }
}

/// Which of `shards` a group belongs to.
pub fn shard_of(group: GroupId, shards: usize) -> usize {
    (crate::driver::config::mix(&[group.0]) % shards.max(1) as u64) as usize
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::BatchBuilder;
    use warren_proto::ids::MachineVersion;

    use super::*;
    use crate::driver::mem_store::MemStore;

    fn batch() -> Batch {
        Batch::parse(BatchBuilder::new(MachineVersion(1)).finish(1)).unwrap()
    }

    #[test]
    fn only_a_backlog_that_is_being_consumed_fills_the_cache() {
        let kept_mib = |lag: Option<u64>| {
            let cache = EntryCache::new(Arc::new(MemStore::default()), 64 << 20, 1);
            for index in 1..=300 {
                cache.insert(GroupId(1), index, batch(), (1 << 20) - OVERHEAD);
                cache.release(GroupId(1), lag.map_or(1, |lag| (index + 1).saturating_sub(lag)));
            }
            cache.bytes().0 >> 20
        };
        assert_eq!([Some(2), Some(40), Some(100), None].map(kept_mib), [2, 40, 64, 8]);
    }

    /// Loads entries 1 to 5 of group 1. Returns the cost of each.
    fn load_five(cache: &EntryCache) -> usize {
        let mut builder = BatchBuilder::new(MachineVersion(1));
        for _ in 0..2 {
            builder.push(MachineVersion(1), |bytes| bytes.extend_from_slice(&[1; 1000])).unwrap();
        }
        let data = builder.finish(1);
        for index in 1..=5 {
            cache.load(GroupId(1), Entry { index, term: 1, kind: EntryKind::Commands, data: data.clone() });
        }
        data.len() + OVERHEAD
    }

    #[test]
    fn batches_from_disk_count_against_the_limit_until_they_are_released() {
        let cache = EntryCache::new(Arc::new(MemStore::default()), 10_000, 1);
        let insert = |index| cache.insert(GroupId(2), index, batch(), 1000 - OVERHEAD);
        (1..=10).for_each(insert);
        let cost = load_five(&cache);
        assert_eq!(cache.bytes().0, 5000 + 2 * cost);
        (11..=20).for_each(insert);
        assert_eq!(cache.bytes().0, 5000 + 2 * cost);
        cache.release(GroupId(1), 6);
        assert_eq!(cache.bytes().0, 5000);
    }

    #[test]
    fn the_batches_last_read_are_not_read_again() {
        let cache = EntryCache::new(Arc::new(MemStore::default()), 1 << 20, 1);
        load_five(&cache);
        assert!(cache.read(GroupId(1), &[2, 5]).unwrap().iter().all(Option::is_some));
        assert!(cache.loaded(GroupId(1), 1).is_none() && cache.loaded(GroupId(2), 5).is_none());
    }

    #[test]
    fn a_deleted_group_takes_nothing_and_its_places_go_as_they_come_up() {
        let cache = EntryCache::new(Arc::new(MemStore::default()), 10 * (100 + OVERHEAD), 1);
        for index in 1..=5 {
            cache.insert(GroupId(1), index, batch(), 100);
        }
        assert_eq!(cache.bytes(), (5 * (100 + OVERHEAD), 10 * (100 + OVERHEAD)));
        cache.remove(GroupId(1));
        assert_eq!(cache.bytes().0, 0);
        // Another member of the same group comes, with lower indexes.
        cache.insert(GroupId(1), 2, batch(), 100);
        assert_eq!(cache.bytes().0, 100 + OVERHEAD);
        for index in 1..=20 {
            cache.insert(GroupId(2), index, batch(), 100);
        }
        assert_eq!(cache.bytes().0, 10 * (100 + OVERHEAD));
        assert!(cache.cached(GroupId(2), 10).is_none() && cache.cached(GroupId(2), 11).is_some());
    }
}
