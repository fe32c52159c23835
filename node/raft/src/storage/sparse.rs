//! Handles entries of which only some commands are still needed: measures how much of a segment those commands take,
//! and reads only them.
//!
//! Nothing here is stored. The driver [lists](crate::log_store::LogStore::retain) a group's live commands after each
//! snapshot and at each start, and without a list all entries stay whole.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use warren_env::time::Instant;
use warren_proto::batch::{BodyKey, SharedBody};
use warren_proto::ids::{GroupId, Reference};

use super::bodies::{Head, Stripped};
use super::index::{Index, Run};
use super::keys::{ENTRY_KEY, EntryKey};
use super::pages::{self, Layout, PageReader};
use super::{RocksStore, ranges, shared, split};
use crate::live_commands::{LiveCommands, prune};
use crate::log_store::{Entry, EntryKind, LogStore as _, StoreError};

/// Bytes that one round of upkeep reads to measure segments. It finishes a segment that it has begun.
const MEASURE_ROUND: u64 = 64 << 20;
/// A segment is measured again once the bytes listed for it have changed by this fraction ...
const REMEASURE_FRACTION: u64 = 8;
/// ... or have changed at all, after this time: a command can be far larger than listed.
const REMEASURE_AFTER: Duration = Duration::from_secs(600);
/// No less than an entry takes in a table file beside its records, so that a fresh copy never looks sparse.
const ENTRY_OVERHEAD: usize = 3 * ENTRY_KEY;
/// An entry is written again if the shared bodies of its dead commands are this many times as large as the copy.
const UNPIN_FACTOR: u64 = 8;
/// An allowance for the part of a command that its machine does not list, such as a message's head.
const COMMAND_OVERHEAD: u64 = 128;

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
    /// The segments in which this list has been searched for entries that pin bodies.
    searched: Mutex<FxHashSet<u32>>,
}

/// The listed bytes of a group in each segment. Kept until its index changes, so that idle groups cost little.
#[derive(Default)]
struct Spread {
    index: Weak<Index>,
    bytes: Vec<(u32, Listed)>,
}

/// The sizes of live commands, and of the shared bodies that their segment's entries refer to.
#[derive(Clone, Copy)]
struct Listed {
    commands: u64,
    referenced: u64,
}

impl List {
    fn spread(&self, store: &RocksStore, group: GroupId, index: &Arc<Index>) -> Vec<(u32, Listed)> {
        let mut spread = self.spread.lock();
        if spread.index.as_ptr() != Arc::as_ptr(index) {
            let mut commands: BTreeMap<u32, u64> = BTreeMap::new();
            for run in &index.runs {
                *commands.entry(run.segment).or_default() += self.commands.bytes_within(run.first, run.last);
            }
            let referenced = |segment| store.bodies.lock().referenced_bytes(segment, group);
            let bytes =
                commands.into_iter().map(|(at, commands)| (at, Listed { commands, referenced: referenced(at) }));
            *spread = Spread { index: Arc::downgrade(index), bytes: bytes.collect() };
        }
        spread.bytes.clone()
    }

    /// The bytes that a pruned copy of the entry with these references would take, if it is worth writing.
    fn cost_of_unpinning(&self, references: &[(Reference, BodyKey)]) -> Option<u64> {
        let at = references.first()?.0.index();
        let positions = Some(self.commands.positions(at)).filter(|positions| !positions.is_empty())?;
        let bytes = |is_live: bool| -> u64 {
            let found = |command: &Reference| positions.binary_search(&command.position()).is_ok();
            references
                .iter()
                .filter(|(command, _)| found(command) == is_live)
                .map(|(_, key)| u64::from(key.length))
                .sum()
        };
        let own = self.commands.bytes_within(at, at).saturating_sub(bytes(true));
        Some(own + COMMAND_OVERHEAD * positions.len() as u64).filter(|cost| bytes(false) > UNPIN_FACTOR * cost)
    }
}

/// What a copy of a segment would take.
#[derive(Clone, Copy, Default)]
struct Estimate {
    /// The segment's alive entries and listed bytes when `whole_bytes` was computed.
    alive: u64,
    listed: u64,
    /// The bytes of its bodies, and of the entries that no list of live commands covers. Both are copied whole.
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
        let list = List { commands, spread: Mutex::default(), searched: Mutex::default() };
        self.lists.lock().insert(group, Arc::new(list));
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
    /// The sizes of the live commands, by segment.
    listed: FxHashMap<u32, u64>,
    /// The same without the bytes that may be shared bodies, which take no room in those commands' entries.
    unshared: FxHashMap<u32, u64>,
    /// Bytes that may still be read.
    budget: u64,
}

impl<'a> Survey<'a> {
    pub fn new(store: &'a RocksStore) -> Self {
        let lists =
            if store.config.holds_messages { store.liveness.lists.lock().clone() } else { FxHashMap::default() };
        let mut listed = FxHashMap::default();
        let mut unshared = FxHashMap::default();
        for (group, list) in &lists {
            let Some(index) = store.index(*group) else { continue };
            for (segment, Listed { commands, referenced }) in list.spread(store, *group, &index) {
                *listed.entry(segment).or_default() += commands;
                *unshared.entry(segment).or_default() += commands.saturating_sub(referenced);
            }
        }

        store.liveness.estimates.lock().retain(|segment, _| listed.contains_key(segment));
        Survey { store, lists, listed, unshared, budget: MEASURE_ROUND }
    }

    /// The sizes of a segment's live commands, as far as they are listed.
    pub fn listed_bytes(&self, segment: u32) -> u64 {
        self.listed.get(&segment).copied().unwrap_or(0)
    }

    /// A lower bound of the bytes that those commands take in the segment.
    pub fn least_bytes(&self, segment: u32) -> u64 {
        self.unshared.get(&segment).copied().unwrap_or(0)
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
        if estimate.pruned.is_none() && estimate.whole_bytes + self.least_bytes(segment) < limit && self.budget > 0 {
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

fn stored_size(Stripped { entry, bodies }: &Stripped) -> u64 {
    let layout = if bodies.is_empty() { Layout::of(entry) } else { Some(Layout::of_stripped(entry)) };
    (ENTRY_OVERHEAD + bodies.len() * SharedBody::BYTES + layout.map_or(entry.data.len(), |layout| layout.bytes()))
        as u64
}

impl RocksStore {
    /// The entries of the segments below `open` that *pin* bodies: they refer to them only by dead commands. Such an
    /// entry is too small to make its segment sparse. Each is found once for each list of live commands.
    pub(super) fn pinning_entries(&self, open: u32) -> Vec<(GroupId, u64)> {
        let lists = self.liveness.lists.lock().clone();
        let mut found = Vec::new();
        for (group, list) in lists {
            let Some(index) = self.index(group) else { continue };
            for (segment, Listed { commands, referenced }) in list.spread(self, group, &index) {
                // Where the live commands outweigh all references, they also outweigh the dead ones.
                if segment >= open || commands >= referenced || !list.searched.lock().insert(segment) {
                    continue;
                }

                let references = self.bodies.lock().references_of(segment, group);
                for entry in references.chunk_by(|(a, _), (b, _)| a.index() == b.index()) {
                    let at = entry[0].0.index();
                    match (at <= index.floor).then(|| list.cost_of_unpinning(entry)).flatten() {
                        Some(cost) if self.has_room_for(cost as usize, 0) => found.push((group, at)),
                        Some(_) => drop(list.searched.lock().remove(&segment)),
                        None => {}
                    }
                }
            }
        }
        found
    }

    /// Gives the entries of a run without their dead commands and their shared bodies, each with the bytes read for it,
    /// while `take` says so. Whoever writes them back must hold the writer's lock, so that the list and the index are
    /// those of the same member.
    pub(super) fn scan_pruned(
        &self,
        group: GroupId,
        index: &Index,
        run: &Run,
        mut take: impl FnMut(Stripped, u64) -> bool,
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
    ) -> Result<Option<(Stripped, usize)>, StoreError> {
        let pruned = |data, bodies| Stripped {
            entry: Entry { index: key.index, term: key.term, kind: EntryKind::Commands, data },
            bodies,
        };

        // A record whose commands are all alive is read in one piece, below.
        if let Some(pointer) = shared::Pointer::parse(value)
            && (1..=usize::from(pointer.last_position)).contains(&positions.len())
        {
            return shared::Reader::with(&self.path, key, pointer, |reader| {
                Ok((pruned(reader.batch_of(positions)?, Vec::new()), reader.bytes_read))
            });
        }

        let Head { mut bodies, pages } = match Head::parse(value)? {
            Some(head) => head,
            None if pages::is_head(value) => Head { bodies: Vec::new(), pages: value },
            None => {
                let Some(entry) = self.load_entry(key, value)? else { return Ok(None) };
                let read = entry.data.len();
                let data = prune(&entry.data, positions).unwrap_or(entry.data);
                return Ok(Some((Stripped { entry: Entry { data, ..entry }, bodies: Vec::new() }, read)));
            }
        };

        let options = split::uncached();
        let mut read = value.len();
        let mut fetch = |number| Ok(self.read_page(key, number, &options)?.inspect(|page| read += page.len()));
        let reader = PageReader::new(pages, &mut fetch)?;
        let data = if positions.is_empty() {
            reader.batch()?
        } else {
            bodies.retain(|body| positions.binary_search(&body.position).is_ok());
            reader.batch_of(positions.iter().copied())?
        };
        Ok(data.map(|data| (pruned(data, bodies), read)))
    }
}
