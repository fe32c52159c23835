//! Handles entries of which only some commands are still needed: measures how much of a segment those commands take,
//! and reads only them.
//!
//! Nothing here is stored. The driver [lists](crate::log_store::LogStore::retain) a group's live commands after each
//! snapshot and at each start, and without a list all entries stay whole.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::index::{Index, Run};
use super::keys::{ENTRY_KEY, EntryKey};
use super::pages::{self, Layout, PageReader};
use super::{RocksStore, ranges, shared, split};
use crate::live_commands::{LiveCommands, prune};
use crate::log_store::{Entry, EntryKind, StoreError};

/// Bytes that one round of upkeep reads to measure segments. It finishes a segment that it has begun.
const MEASURE_ROUND: u64 = 64 << 20;
/// A segment is measured again once the bytes listed for it have changed by this fraction ...
const REMEASURE_FRACTION: u64 = 8;
/// ... or have changed at all, after this time: a command can be far larger than listed.
const REMEASURE_AFTER: Duration = Duration::from_secs(600);
/// No less than an entry takes in a table file beside its records, so that a fresh copy never looks sparse.
const ENTRY_OVERHEAD: usize = 3 * ENTRY_KEY;

/// What is known of live commands.
#[derive(Default)]
pub(super) struct Liveness {
    /// Shards take this lock, so it is never held for long.
    lists: Mutex<FxHashMap<GroupId, Arc<List>>>,
    /// By segment.
    estimates: Mutex<FxHashMap<u32, Estimate>>,
}

struct List {
    commands: LiveCommands,
    spread: Mutex<Spread>,
}

/// The listed bytes of a group in each segment. Kept until its index changes, so that idle groups cost little.
#[derive(Default)]
struct Spread {
    index: Weak<Index>,
    bytes: Vec<(u32, u64)>,
}

/// What a copy of a segment would take.
#[derive(Clone, Copy, Default)]
struct Estimate {
    /// The segment's alive entries and listed bytes when `whole_bytes` was computed.
    alive: u64,
    listed: u64,
    /// The bytes of the entries that no list of live commands covers, which are copied whole.
    whole_bytes: u64,
    /// The measured size of the other entries without their dead commands.
    pruned: Option<Measurement>,
}

#[derive(Clone, Copy)]
struct Measurement {
    bytes: u64,
    listed: u64,
    at: Instant,
}

impl Measurement {
    fn holds_for(&self, listed: u64) -> bool {
        let change = self.listed.abs_diff(listed);
        change == 0 || change * REMEASURE_FRACTION < self.listed && self.at.elapsed() < REMEASURE_AFTER
    }
}

impl Liveness {
    pub fn set(&self, group: GroupId, commands: LiveCommands) {
        if commands.is_empty() {
            return self.forget(group);
        }
        self.lists.lock().insert(group, Arc::new(List { commands, spread: Mutex::default() }));
    }

    pub fn forget(&self, group: GroupId) {
        self.lists.lock().remove(&group);
    }

    pub fn memory_bytes(&self) -> u64 {
        self.lists.lock().values().map(|list| list.commands.memory_bytes() as u64).sum()
    }
}

/// The groups' lists of live commands, as one round of upkeep sees them. They may be out of date, because they serve
/// only to choose which segments to copy.
pub(super) struct Survey<'a> {
    store: &'a RocksStore,
    lists: FxHashMap<GroupId, Arc<List>>,
    /// By segment.
    listed: FxHashMap<u32, u64>,
    /// Bytes that may still be read.
    budget: u64,
}

impl<'a> Survey<'a> {
    pub fn new(store: &'a RocksStore) -> Self {
        let lists =
            if store.config.holds_messages { store.liveness.lists.lock().clone() } else { FxHashMap::default() };
        let mut listed = FxHashMap::default();
        for (group, list) in &lists {
            let Some(index) = store.index(*group) else { continue };
            let mut spread = list.spread.lock();
            if spread.index.as_ptr() != Arc::as_ptr(&index) {
                let bytes = index.runs.iter().map(|run| (run.segment, list.commands.bytes_within(run.first, run.last)));
                *spread = Spread { index: Arc::downgrade(&index), bytes: bytes.collect() };
            }
            for (segment, bytes) in &spread.bytes {
                *listed.entry(*segment).or_default() += bytes;
            }
        }

        store.liveness.estimates.lock().retain(|segment, _| listed.contains_key(segment));
        Survey { store, lists, listed, budget: MEASURE_ROUND }
    }

    /// A lower bound of a segment's live bytes.
    pub fn listed_bytes(&self, segment: u32) -> u64 {
        self.listed.get(&segment).copied().unwrap_or(0)
    }

    /// What a copy of a closed segment with so many alive entries would take. `None` if that is `limit` or more, or
    /// unknown.
    ///
    /// A machine need not know all of a command's size: a queue knows bodies and not headers. So where the lists
    /// suggest that a copy is worth it, the live commands are read to make sure.
    pub fn live_bytes(&mut self, segment: u32, alive: u64, limit: u64) -> Result<Option<u64>, StoreError> {
        let listed = self.listed_bytes(segment);
        let mut estimate = self.store.liveness.estimates.lock().get(&segment).copied().unwrap_or_default();
        if (estimate.alive, estimate.listed) != (alive, listed) {
            let is_listed = |group| self.lists.contains_key(&group);
            let whole_bytes =
                self.store.entry_bytes(segment, |group, index| if is_listed(group) { index.floor } else { 0 })?;
            estimate = Estimate { alive, listed, whole_bytes, ..estimate };
        }

        estimate.pruned.take_if(|measured| !measured.holds_for(listed));
        if estimate.pruned.is_none() && estimate.whole_bytes + listed < limit && self.budget > 0 {
            estimate.pruned = Some(Measurement { bytes: self.measure(segment), listed, at: Instant::now() });
        }

        self.store.liveness.estimates.lock().insert(segment, estimate);
        Ok(estimate.pruned.map(|pruned| estimate.whole_bytes + pruned.bytes).filter(|bytes| *bytes < limit))
    }

    fn measure(&mut self, segment: u32) -> u64 {
        let mut bytes = 0;
        for &group in self.lists.keys() {
            let Some(index) = self.store.index(group) else { continue };
            for run in index.runs.iter().filter(|run| run.segment == segment) {
                for range in ranges::within(&index.live, run.first, run.last) {
                    let part = Run { first: *range.start(), last: *range.end(), ..*run };
                    // Count unreadable entries as zero bytes. If the segment is copied as a result, the copy reports
                    // the damage.
                    let _ = self.store.scan_pruned(group, &index, &part, |entry, read| {
                        self.budget = self.budget.saturating_sub(read);
                        bytes += stored_size(&entry);
                        true
                    });
                }
            }
        }
        bytes
    }
}

fn stored_size(entry: &Entry) -> u64 {
    (ENTRY_OVERHEAD + Layout::of(entry).map_or(entry.data.len(), |layout| layout.bytes())) as u64
}

impl RocksStore {
    /// Gives the entries of a run without their dead commands, each with the bytes read for it, while `take` says so.
    /// Whoever writes them back must hold the writer's lock, so that the list and the index are those of the same
    /// member.
    pub(super) fn scan_pruned(
        &self,
        group: GroupId,
        index: &Index,
        run: &Run,
        mut take: impl FnMut(Entry, u64) -> bool,
    ) -> Result<(), StoreError> {
        let list = self.liveness.lists.lock().get(&group).cloned();
        let list = list.filter(|_| self.config.holds_messages);
        self.scan_values(group, run, run.first, run.last, |key, value| {
            // Prune only entries at or below the floor. A later entry may still be replayed, or sent to a follower that
            // applies it.
            let list = list.as_ref().filter(|_| key.index <= index.floor);
            let positions = list.map(|list| list.commands.positions(key.index)).unwrap_or_default();
            Ok(self.load_pruned(key, value, &positions)?.is_none_or(|(entry, read)| take(entry, read as u64)))
        })
    }

    /// An entry with only these commands, or with all if none is named, and the bytes read for it.
    fn load_pruned(
        &self,
        key: &EntryKey,
        value: &[u8],
        positions: &[u16],
    ) -> Result<Option<(Entry, usize)>, StoreError> {
        let pruned = |data| Entry { index: key.index, term: key.term, kind: EntryKind::Commands, data };

        // A record whose commands are all alive is read in one piece, below.
        if let Some(pointer) = shared::Pointer::parse(value)
            && (1..=usize::from(pointer.last_position)).contains(&positions.len())
        {
            let Some(mut reader) = shared::Reader::open(&self.path, key, pointer)? else { return Ok(None) };
            return Ok(Some((pruned(reader.batch_of(positions)?), reader.bytes_read)));
        }

        if positions.is_empty() || !pages::is_head(value) {
            let Some(entry) = self.load_entry(key, value)? else { return Ok(None) };
            let read = entry.data.len();
            let data = prune(&entry.data, positions).unwrap_or(entry.data);
            return Ok(Some((Entry { data, ..entry }, read)));
        }

        let options = split::uncached();
        let mut read = value.len();
        let mut fetch = |number| Ok(self.read_page(key, number, &options)?.inspect(|page| read += page.len()));
        let data = PageReader::new(value, &mut fetch)?.batch_of(positions.iter().copied())?;
        Ok(data.map(|data| (pruned(data), read)))
    }
}
