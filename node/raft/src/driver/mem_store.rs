//! A log store in memory, for tests and the simulation: it can lose what was not synced.

mod bodies;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;

use crate::live_commands::{LiveCommands, prune};
use crate::log_store::{Entry, GroupRecord, LogStore, SnapshotMeta, StoreError, Write};
use crate::split_state::{SplitState, saved_bytes};
pub use bodies::WriteCost;
use bodies::{Bodies, StoredEntry};

/// Keeps logs in memory. Writes become durable when [`write`](LogStore::write) is used, or, with
/// [`submit`](Self::submit), only at the next [`sync`](Self::sync): a [`crash`](Self::crash) in between loses them.
#[derive(Default)]
pub struct MemStore {
    inner: Mutex<Inner>,
    /// The disk stands still.
    stalled: AtomicBool,
    room: Mutex<Option<usize>>,
    at_limit: AtomicBool,
}

#[derive(Default)]
struct Inner {
    durable: Disk,
    /// Handed over and not synced, in order, each with its number.
    pending: Vec<(u64, Vec<Write>)>,
    /// The next write fails.
    broken: bool,
    writes: u64,
}

/// What a store had durable at some time.
#[derive(Clone)]
pub struct Memory(Disk);

#[derive(Default, Clone)]
struct Disk {
    groups: BTreeMap<GroupId, Stored>,
    deleted: Vec<GroupId>,
    bodies: Arc<Bodies>,
}

#[derive(Clone)]
struct Stored {
    record: GroupRecord,
    entries: BTreeMap<u64, StoredEntry>,
    state: SplitState,
    staged: BTreeMap<u64, BTreeMap<u64, StoredEntry>>,
    /// The indexes and terms of the entries that cannot be read.
    damaged: BTreeSet<(u64, u64)>,
}

impl MemStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the store report only `room` free bytes. Writes still succeed.
    pub fn set_room(&self, room: Option<usize>) {
        *self.room.lock() = room;
    }

    /// Sets whether the free space is down to the limit of the disk alarm.
    pub fn set_at_limit(&self, at_limit: bool) {
        self.at_limit.store(at_limit, Ordering::Relaxed);
    }

    /// Lets the entries that are written share their bodies whenever `is_sharing` says so.
    pub fn share_if(&self, is_sharing: Box<dyn Fn() -> bool + Send + Sync>) {
        self.inner.lock().durable.bodies.share_if(is_sharing);
    }

    /// What writing `entries` would take. `counted` collects the bodies that the same write has paid for.
    pub fn cost(&self, entries: &[Entry], counted: &mut BTreeSet<BodyKey>) -> WriteCost {
        self.inner.lock().durable.bodies.cost(entries, counted)
    }

    /// How many entries are staged for each snapshot.
    pub fn staged_counts(&self) -> Vec<usize> {
        self.inner.lock().durable.groups.values().flat_map(|group| group.staged.values().map(BTreeMap::len)).collect()
    }

    /// Hands over a write without waiting for it.
    pub fn submit(&self, number: u64, writes: Vec<Write>) {
        self.inner.lock().pending.push((number, writes));
    }

    /// Makes up to `count` submitted writes durable; returns the highest number.
    pub fn sync(&self, count: usize) -> Result<Option<u64>, StoreError> {
        let mut inner = self.inner.lock();
        if inner.broken {
            return Err(StoreError::Write("broken on purpose".into()));
        }
        let count = count.min(inner.pending.len());
        let ready: Vec<_> = inner.pending.drain(..count).collect();
        let mut last = None;
        for (number, writes) in ready {
            inner.apply(&writes)?;
            last = Some(number);
        }
        Ok(last)
    }

    /// How many submitted writes wait for a sync.
    pub fn pending(&self) -> usize {
        self.inner.lock().pending.len()
    }

    /// The machine goes down: whatever was not synced is lost, except that the first `survive` pending writes made it.
    pub fn crash(&self, survive: usize) {
        let mut inner = self.inner.lock();
        let count = survive.min(inner.pending.len());
        let kept: Vec<_> = inner.pending.drain(..count).collect();
        for (_, writes) in kept {
            // Ignore a write that cannot be applied. `sync` reports such a bug in runs without a crash.
            let _ = inner.apply(&writes);
        }
        inner.pending.clear();
        for stored in inner.durable.groups.values_mut() {
            stored.staged.clear();
        }
    }

    /// What is durable now, for [`forget`](Self::forget).
    pub fn remember(&self) -> Memory {
        Memory(self.inner.lock().durable.clone())
    }

    /// Goes back to an earlier state, like a disk that loses synced writes.
    pub fn forget(&self, then: &Memory) {
        self.inner.lock().durable = then.0.clone();
    }

    /// Makes an entry unreadable until it is replaced.
    pub fn damage(&self, group: GroupId, index: u64) {
        if let Ok(stored) = self.inner.lock().durable.stored(group) {
            stored.damaged.extend(stored.entries.get(&index).map(|held| (index, held.entry.term)));
        }
    }

    /// Damages the shared bodies that `select` chooses, and returns how many are damaged then. The entries that refer
    /// to such a body are unreadable until any entry with that body is written or replaced.
    pub fn damage_bodies(&self, select: impl Fn(BodyKey) -> bool) -> usize {
        self.inner.lock().durable.bodies.damage(select)
    }

    /// The indexes and terms of a group's entries that cannot be read.
    pub fn damaged(&self, group: GroupId) -> Vec<(u64, u64)> {
        let inner = self.inner.lock();
        let Some(stored) = inner.durable.groups.get(&group) else { return Vec::new() };
        let damaged = stored.entries.values().filter(|held| stored.is_damaged(held));
        damaged.map(|held| (held.entry.index, held.entry.term)).collect()
    }

    /// Puts a copy in the place of the entry with its index and term. Returns whether there is one.
    pub fn replace(&self, group: GroupId, copy: &Entry) -> bool {
        let mut inner = self.inner.lock();
        let Disk { groups, bodies, .. } = &mut inner.durable;
        let Some(stored) = groups.get_mut(&group) else { return false };
        let Some(held) = stored.entries.get_mut(&copy.index).filter(|held| held.entry.term == copy.term) else {
            return false;
        };
        *held = bodies.store(copy);
        stored.damaged.remove(&(copy.index, copy.term));
        true
    }

    /// From now on every write fails.
    pub fn break_writes(&self) {
        self.inner.lock().broken = true;
    }

    /// Sets whether writes block.
    pub fn set_stalled(&self, stalled: bool) {
        self.stalled.store(stalled, Ordering::Release);
    }

    /// How many batches were written.
    pub fn writes(&self) -> u64 {
        self.inner.lock().writes
    }

    /// All durable entries of a group, above its floor and live below, for checks.
    pub fn durable_entries(&self, group: GroupId) -> Vec<Entry> {
        let inner = self.inner.lock();
        let all = inner.durable.groups.get(&group).into_iter().flat_map(|stored| stored.entries.values());
        all.map(|held| held.entry.clone()).collect()
    }

    /// The bytes of a group's durable entries, without their shared bodies.
    pub fn entry_bytes(&self, group: GroupId) -> u64 {
        let inner = self.inner.lock();
        inner.durable.groups.get(&group).map_or(0, |stored| stored.entries.values().map(StoredEntry::own_bytes).sum())
    }

    /// The bytes of the shared bodies of all groups.
    pub fn body_bytes(&self) -> u64 {
        self.inner.lock().durable.bodies.bytes()
    }

    /// The shared bodies of all groups.
    pub fn body_keys(&self) -> Vec<BodyKey> {
        self.inner.lock().durable.bodies.keys()
    }

    /// The sizes of the shared bodies that each group's durable entries refer to.
    pub fn referenced_bytes(&self) -> BTreeMap<GroupId, u64> {
        let sum = |stored: &Stored| stored.entries.values().map(StoredEntry::referenced_bytes).sum();
        self.inner.lock().durable.groups.iter().map(|(group, stored)| (*group, sum(stored))).collect()
    }

    /// The other groups that refer to a damaged body of `group`, each with the index of one such entry.
    pub fn sharers_of_damage(&self, group: GroupId) -> BTreeMap<GroupId, u64> {
        let groups = &self.inner.lock().durable.groups;
        let own = groups.get(&group).into_iter().flat_map(|stored| stored.entries.values());
        let damaged: BTreeSet<BodyKey> = own.flat_map(StoredEntry::damaged_bodies).collect();

        let shares = |held: &&StoredEntry| held.damaged_bodies().any(|key| damaged.contains(&key));
        let others = groups.iter().filter(|(other, _)| **other != group);
        others.filter_map(|(other, stored)| Some((*other, stored.entries.values().find(shares)?.entry.index))).collect()
    }

    /// The bytes of a group's durable and staged entries without their shared bodies, and of its snapshot.
    pub fn stored_bytes(&self, group: GroupId) -> u64 {
        let inner = self.inner.lock();
        let Some(Stored { entries, staged, state, .. }) = inner.durable.groups.get(&group) else { return 0 };
        let entries = entries.values().chain(staged.values().flat_map(BTreeMap::values));
        entries.map(StoredEntry::own_bytes).sum::<u64>() + state.rest().len() as u64 + state.block_bytes()
    }

    /// The state of a group's durable snapshot, for checks.
    pub fn durable_state(&self, group: GroupId) -> SplitState {
        self.inner.lock().durable.groups.get(&group).map(|s| s.state.clone()).unwrap_or_default()
    }

    /// A group's durable record, for checks.
    pub fn durable_record(&self, group: GroupId) -> Option<GroupRecord> {
        self.inner.lock().durable.groups.get(&group).map(|s| s.record.clone())
    }

    /// Whether a group was deleted here.
    pub fn was_deleted(&self, group: GroupId) -> bool {
        self.inner.lock().durable.deleted.contains(&group)
    }
}

impl Inner {
    fn apply(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        self.writes += 1;
        for write in writes {
            self.durable.apply(write)?;
        }
        Ok(())
    }
}

impl Disk {
    fn stored(&mut self, group: GroupId) -> Result<&mut Stored, StoreError> {
        self.groups.get_mut(&group).ok_or_else(|| StoreError::Write(format!("no group {group}")))
    }

    fn apply(&mut self, write: &Write) -> Result<(), StoreError> {
        match write {
            Write::Create(record) => {
                if self.groups.contains_key(&record.group) {
                    return Err(StoreError::Write(format!("group {} exists", record.group)));
                }
                let stored = Stored {
                    record: record.clone(),
                    entries: BTreeMap::new(),
                    state: SplitState::default(),
                    staged: BTreeMap::new(),
                    damaged: BTreeSet::new(),
                };
                self.groups.insert(record.group, stored);
            }
            Write::Append(group, entries) => {
                let appended: Vec<_> = entries.iter().map(|entry| (entry.index, self.bodies.store(entry))).collect();
                let stored = self.stored(*group)?;
                let Some(first) = entries.first() else { return Ok(()) };
                let floor = stored.floor();
                if first.index <= floor || first.index > stored.record.last_index + 1 {
                    return Err(StoreError::Write(format!("append at {} leaves a gap", first.index)));
                }
                stored.entries.split_off(&first.index);
                stored.entries.extend(appended);
                stored.record.last_index = entries.last().map_or(0, |e| e.index);
            }
            Write::HardState(group, hard) => self.stored(*group)?.record.hard_state = *hard,
            Write::Membership(group, membership) => {
                self.stored(*group)?.record.membership = membership.clone();
            }
            Write::Snapshot(group, meta, state) => self.stored(*group)?.take_snapshot(meta, state.clone().into())?,
            Write::SplitSnapshot(group, meta, state) => self.stored(*group)?.take_snapshot(meta, state.clone())?,
            Write::Install(group, meta, state, held) => {
                let stored = self.stored(*group)?;
                let mut staged = stored.staged.remove(&meta.index).unwrap_or_default();
                stored.entries.retain(|index, _| index <= held);
                stored.entries.extend(staged.split_off(&(held + 1)));
                stored.keep_live(meta);
                let wanted: u64 = meta.live.iter().map(|r| r.end() - r.start() + 1).sum();
                if stored.entries.len() as u64 != wanted {
                    return Err(StoreError::Write(format!("snapshot {} lacks live entries", meta.index)));
                }
                stored.staged.clear();
                stored.state = state.clone().into();
                stored.record.snapshot = Some(meta.clone());
                stored.record.last_index = meta.index;
            }
            Write::Delete(group) => {
                self.groups.remove(group);
                self.deleted.push(*group);
            }
        }
        Ok(())
    }
}

impl Stored {
    fn floor(&self) -> u64 {
        self.record.snapshot.as_ref().map_or(0, |s| s.index)
    }

    fn take_snapshot(&mut self, meta: &SnapshotMeta, state: SplitState) -> Result<(), StoreError> {
        if meta.index > self.record.last_index {
            return Err(StoreError::Write(format!("snapshot at {} beyond the log", meta.index)));
        }
        self.keep_live(meta);
        self.state = state;
        self.record.snapshot = Some(meta.clone());
        Ok(())
    }

    fn is_damaged(&self, held: &StoredEntry) -> bool {
        self.damaged.contains(&(held.entry.index, held.entry.term)) || held.damaged_bodies().next().is_some()
    }

    fn read(&self, held: &StoredEntry) -> Result<Entry, StoreError> {
        if self.is_damaged(held) {
            return Err(StoreError::Corrupt(format!("entry {} is damaged", held.entry.index)));
        }
        Ok(held.entry.clone())
    }

    fn keep_live(&mut self, meta: &SnapshotMeta) {
        self.entries.retain(|i, _| *i > meta.index || meta.live.iter().any(|r| r.contains(i)));
    }
}

impl LogStore for MemStore {
    fn groups(&self) -> Result<Vec<GroupRecord>, StoreError> {
        Ok(self.inner.lock().durable.groups.values().map(|s| s.record.clone()).collect())
    }

    fn has_body(&self, key: BodyKey) -> bool {
        self.inner.lock().durable.bodies.is_intact(key)
    }

    fn has_room_for(&self, bytes: usize, waiting: usize) -> bool {
        bytes == 0 || self.room.lock().is_none_or(|room| bytes + waiting <= room)
    }

    fn has_room_above_limit(&self, bytes: usize, waiting: usize) -> bool {
        self.has_room_for(bytes, waiting) && (bytes == 0 || !self.at_limit.load(Ordering::Relaxed))
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        while self.stalled.load(Ordering::Acquire) {
            warren_env::blocking::sleep(Duration::from_millis(1));
        }
        let mut inner = self.inner.lock();
        if inner.broken {
            return Err(StoreError::Write("broken on purpose".into()));
        }
        inner.apply(writes)
    }

    fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let inner = self.inner.lock();
        let Some(stored) = inner.durable.groups.get(&group) else { return Ok(Vec::new()) };
        let from = from.max(stored.floor() + 1);
        let mut out = Vec::new();
        let mut bytes = 0;
        for (_, held) in stored.entries.range(from..to.max(from)) {
            bytes += held.entry.data.len() as u64;
            if bytes > max_bytes && !out.is_empty() {
                break;
            }
            out.push(stored.read(held)?);
        }
        Ok(out)
    }

    fn term(&self, group: GroupId, index: u64) -> Result<Option<u64>, StoreError> {
        let inner = self.inner.lock();
        let Some(stored) = inner.durable.groups.get(&group) else { return Ok(None) };
        match &stored.record.snapshot {
            Some(snapshot) if snapshot.index == index => Ok(Some(snapshot.term)),
            Some(snapshot) if index < snapshot.index => Ok(None),
            _ => Ok(stored.entries.get(&index).map(|held| held.entry.term)),
        }
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Entry>>, StoreError> {
        let inner = self.inner.lock();
        let stored = inner.durable.groups.get(&group);
        indexes.iter().map(|i| stored.and_then(|s| Some(s.read(s.entries.get(i)?))).transpose()).collect()
    }

    /// Prunes at once, so that a test notices any read of a command that is not listed.
    fn retain(&self, group: GroupId, live: LiveCommands) {
        let mut inner = self.inner.lock();
        let Some(stored) = inner.durable.groups.get_mut(&group).filter(|_| !live.is_empty()) else { return };
        let floor = stored.floor();
        for (index, held) in stored.entries.range_mut(..=floor) {
            if let Some(pruned) = prune(&held.entry.data, &live.positions(*index)) {
                held.prune_to(pruned);
            }
        }
    }

    fn snapshot(&self, group: GroupId) -> Result<Option<(SnapshotMeta, Bytes)>, StoreError> {
        let inner = self.inner.lock();
        let stored = inner.durable.groups.get(&group);
        Ok(stored.and_then(|s| Some((s.record.snapshot.clone()?, s.state.to_bytes()))))
    }

    fn reused_state_bytes(&self, group: GroupId) -> u64 {
        let inner = self.inner.lock();
        inner.durable.groups.get(&group).map_or(0, |s| saved_bytes(s.state.blocks().len(), s.state.block_bytes()))
    }

    fn stage(&self, group: GroupId, snapshot_index: u64, entries: &[Entry]) -> Result<(), StoreError> {
        let mut inner = self.inner.lock();
        let Disk { groups, bodies, .. } = &mut inner.durable;
        let Some(stored) = groups.get_mut(&group) else { return Ok(()) };
        let staged = stored.staged.entry(snapshot_index).or_default();
        staged.extend(entries.iter().map(|entry| (entry.index, bodies.store(entry))));
        Ok(())
    }
}
