//! What takes RocksDB's place on a simulated host: logs in memory, whose entries can be damaged on purpose.
//!
//! The logs take space on the host's disk, keep a shared body once, and judge their room by the real store's rules.
//! Unlike that store, they write an entry only once, and free its space with the snapshot that drops it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use warren_files as fs;
use warren_files::simulation::Disk;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, MemberUid};

use super::quarantine::EXTENSION;
use super::space::Space;
use super::{Damage, Database, OnCorruption, Quarantined, Verified};
use crate::driver::mem_store::{MemStore, WriteCost};
use crate::live_commands::LiveCommands;
use crate::log_store::{Entry, GroupRecord, LogStore, LogStoreStats, SnapshotMeta, StoreError, Write};
use crate::split_state::SplitState;

/// The file by which a node tells that a database is there.
const MARKER: &str = "CURRENT";

/// The databases of a simulated machine. Like its disk, they outlive its processes.
#[derive(Default)]
pub struct Databases(Mutex<BTreeMap<PathBuf, Simulated>>);

/// What a database holds and has done, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// The entries that it holds. A shared body counts once.
    pub entries: u64,
    /// The part of `entries` that is shared bodies.
    pub bodies: u64,
    /// The states of the snapshots that it holds.
    pub states: u64,
    /// Not bytes: the number of blocks in those states.
    pub state_blocks: u64,
    /// All entries and states that were written. A shared body counts only if no intact copy was there.
    pub written: u64,
    /// All entries that were read.
    pub read: u64,
}

#[derive(Default)]
struct Traffic {
    written: u64,
    read: u64,
    /// The bytes that each group takes on the disk, beside the shared bodies.
    stored: BTreeMap<GroupId, u64>,
    /// The bytes that the shared bodies take.
    bodies: u64,
}

impl Traffic {
    fn disk_bytes(&self) -> u64 {
        self.stored.values().sum::<u64>() + self.bodies
    }
}

fn size<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> u64 {
    entries.into_iter().map(|entry| entry.data.len() as u64).sum()
}

impl Databases {
    /// Damages the entries of a group whose indexes `select` chooses, and returns how many are damaged then.
    pub fn damage(&self, path: &Path, group: GroupId, select: impl Fn(u64) -> bool) -> usize {
        let Some(Simulated { log, .. }) = self.0.lock().get(path).cloned() else { return 0 };
        let indexes = log.durable_entries(group).into_iter().map(|entry| entry.index);
        indexes.filter(|index| select(*index)).for_each(|index| log.damage(group, index));
        log.damaged(group).len()
    }

    /// Damages the shared bodies that `select` chooses, and returns how many are damaged then.
    pub fn damage_bodies(&self, path: &Path, select: impl Fn(BodyKey) -> bool) -> usize {
        self.0.lock().get(path).map_or(0, |database| database.log.damage_bodies(select))
    }

    /// All zero if there is no database at `path`.
    pub fn usage(&self, path: &Path) -> Usage {
        let Some(Simulated { log, traffic, .. }) = self.0.lock().get(path).cloned() else { return Usage::default() };
        let Traffic { written, read, .. } = *traffic.lock();

        let bodies = log.body_bytes();
        let mut usage = Usage { entries: bodies, bodies, written, read, ..Usage::default() };
        for record in log.groups().unwrap_or_default() {
            usage.entries += log.entry_bytes(record.group);
            usage.state_blocks += log.durable_state(record.group).blocks().len() as u64;
            usage.states += log.snapshot(record.group).ok().flatten().map_or(0, |(_, state)| state.len() as u64);
        }
        usage
    }

    /// A database whose directory was deleted begins empty.
    pub(super) fn open(&self, path: &Path) -> Result<Simulated, StoreError> {
        let mut all = self.0.lock();
        if !fs::exists(path.join(MARKER)) {
            all.remove(path);
            create_durably(path, MARKER, &[]).map_err(|error| StoreError::Write(error.to_string()))?;
        }
        let disk = Disk::current().expect("a simulated host opens the database");
        let create = || Simulated { path: path.to_owned(), disk, ..Simulated::default() };
        let database = all.entry(path.to_owned()).or_insert_with(create);
        // Recovery discards the entries of snapshots that were half received.
        database.log.crash(0);
        // Each process has to allow new formats anew.
        database.log.share_if(Box::new(|| false));
        database.recount(database.log.groups()?.into_iter().map(|record| record.group));
        Ok(Simulated { on_corruption: Arc::default(), disk_limit: Arc::default(), ..database.clone() })
    }
}

fn create_durably(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::replace(&directory.join(name), content)?;
    directory.parent().map_or(Ok(()), fs::sync_dir)
}

type DiskLimit = Box<dyn Fn() -> u64 + Send + Sync>;

#[derive(Clone, Default)]
pub(super) struct Simulated {
    path: PathBuf,
    log: Arc<MemStore>,
    disk: Arc<Disk>,
    traffic: Arc<Mutex<Traffic>>,
    /// Each process sets its own hook and limit.
    on_corruption: Arc<OnceLock<OnCorruption>>,
    disk_limit: Arc<OnceLock<DiskLimit>>,
}

impl Simulated {
    /// The bytes of a state that are not stored yet.
    fn new_bytes(&self, group: GroupId, state: &SplitState) -> u64 {
        let stored = self.log.durable_state(group);
        let stored: BTreeSet<_> = stored.blocks().iter().map(|(_, block)| block.digest()).collect();
        let new = state.blocks().iter().filter(|(_, block)| !stored.contains(block.digest()));
        (state.rest().len() + new.map(|(_, block)| block.bytes().len()).sum::<usize>()) as u64
    }

    fn report(&self, group: GroupId, near: &[u64], error: &StoreError) {
        if let Some(hook) = self.on_corruption.get() {
            hook(group, Damage::Entries { near: near.to_vec(), cause: error.to_string() }, error);
        }
    }

    /// Takes the space for a write to a group, before the write has freed any.
    fn count_write(&self, group: GroupId, cost: WriteCost) -> Result<(), StoreError> {
        let bytes = cost.own + cost.bodies;
        if !self.disk.has_space(|free| bytes <= free) {
            return Err(StoreError::Write("no space left on device".into()));
        }
        let mut traffic = self.traffic.lock();
        traffic.written += bytes;
        traffic.bodies += cost.bodies;
        *traffic.stored.entry(group).or_default() += cost.own;
        self.disk.charge(&self.path, traffic.disk_bytes());
        Ok(())
    }

    fn count_state(&self, group: GroupId, bytes: u64) -> Result<(), StoreError> {
        self.count_write(group, WriteCost { own: bytes, bodies: 0 })
    }

    /// Frees the space of what these groups have dropped, and of the bodies that have lost their last reference.
    fn recount(&self, groups: impl IntoIterator<Item = GroupId>) {
        let mut traffic = self.traffic.lock();
        traffic.stored.extend(groups.into_iter().map(|group| (group, self.log.stored_bytes(group))));
        traffic.stored.retain(|_, bytes| *bytes > 0);
        traffic.bodies = self.log.body_bytes();
        self.disk.charge(&self.path, traffic.disk_bytes());
    }
}

impl Database for Simulated {
    fn path(&self) -> &Path {
        &self.path
    }

    fn has_lost_writes(&self) -> bool {
        false
    }

    fn allow_new_formats(&self, is_allowed: Box<dyn Fn() -> bool + Send + Sync>) {
        self.log.share_if(is_allowed);
    }

    fn follow_disk_limit(&self, limit: DiskLimit) {
        let _ = self.disk_limit.set(limit);
    }

    fn on_corruption(&self, hook: OnCorruption) {
        let _ = self.on_corruption.set(hook);
    }

    fn floor(&self, group: GroupId) -> u64 {
        self.log.durable_record(group).and_then(|record| record.snapshot).map_or(0, |snapshot| snapshot.index)
    }

    fn verify(&self, group: GroupId, from: u64, max_bytes: u64) -> Result<Verified, StoreError> {
        let mut verified = Verified::default();
        for entry in self.log.durable_entries(group).into_iter().filter(|entry| entry.index >= from) {
            if verified.bytes >= max_bytes {
                verified.next = Some(entry.index);
                break;
            }
            verified.bytes += entry.data.len() as u64;
            if let Err(error) = self.log.read(group, &[entry.index]) {
                verified.damaged.push((entry.index, entry.term));
                verified.cause = error.to_string();
            }
        }
        Ok(verified)
    }

    fn replace(&self, group: GroupId, member: MemberUid, entries: &[Entry]) -> Result<u64, StoreError> {
        if self.member(group) != Some(member) {
            return Ok(0);
        }
        self.count_write(group, self.log.cost(entries, &mut BTreeSet::new()))?;
        let replaced = entries.iter().filter(|entry| self.log.replace(group, entry)).count();
        self.recount([group]);
        Ok(replaced as u64)
    }

    fn sharers_of_damage(&self, group: GroupId) -> BTreeMap<GroupId, u64> {
        self.log.sharers_of_damage(group)
    }

    fn for_each_body(&self, visit: &mut dyn FnMut(BodyKey)) {
        self.log.body_keys().into_iter().for_each(visit);
    }

    fn referenced_bytes(&self) -> BTreeMap<GroupId, u64> {
        self.log.referenced_bytes()
    }

    fn member(&self, group: GroupId) -> Option<MemberUid> {
        self.log.durable_record(group).map(|record| record.me)
    }

    fn set_aside(&self, group: GroupId, directory: &Path, _: &dyn Fn() -> bool) -> Result<Quarantined, StoreError> {
        let entries = self.log.durable_entries(group);
        let name = format!("group-{:016x}-{}.{EXTENSION}", group.0, warren_env::time::wall_ms());
        let content: Vec<u8> = entries.iter().flat_map(|entry| entry.data.iter().copied()).collect();
        create_durably(directory, &name, &content).map_err(|error| StoreError::Write(error.to_string()))?;
        Ok(Quarantined { file: directory.join(name), rows: entries.len() as u64, unreadable: 0 })
    }
}

impl LogStore for Simulated {
    fn groups(&self) -> Result<Vec<GroupRecord>, StoreError> {
        self.log.groups()
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        let mut counted = BTreeSet::new();
        for write in writes {
            match write {
                Write::Append(group, entries) => self.count_write(*group, self.log.cost(entries, &mut counted))?,
                Write::Snapshot(group, _, state) | Write::Install(group, _, state, _) => {
                    self.count_state(*group, state.len() as u64)?;
                }
                Write::SplitSnapshot(group, _, state) => self.count_state(*group, self.new_bytes(*group, state))?,
                Write::Create(_) | Write::HardState(..) | Write::Membership(..) | Write::Delete(_) => {}
            }
        }
        self.log.write(writes)?;

        self.recount(writes.iter().filter_map(|write| match write {
            Write::Snapshot(group, ..) | Write::SplitSnapshot(group, ..) => Some(*group),
            Write::Install(group, ..) | Write::Delete(group) => Some(*group),
            Write::Create(_) | Write::Append(..) | Write::HardState(..) | Write::Membership(..) => None,
        }));
        Ok(())
    }

    fn has_body(&self, key: BodyKey) -> bool {
        self.log.has_body(key)
    }

    fn has_room_for(&self, bytes: usize, waiting: usize) -> bool {
        self.disk.has_space(|free| Space::of(free).has_room_for(bytes, waiting))
    }

    fn has_room_above_limit(&self, bytes: usize, waiting: usize) -> bool {
        let limit = self.disk_limit.get().map_or(0, |limit| limit());
        self.disk.has_space(|free| Space::of(free).has_room_above(limit, bytes, waiting))
    }

    fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let read = self.log.entries(group, from, to, max_bytes).inspect_err(|error| self.report(group, &[from], error));
        read.inspect(|entries| self.traffic.lock().read += size(entries))
    }

    fn term(&self, group: GroupId, index: u64) -> Result<Option<u64>, StoreError> {
        self.log.term(group, index)
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Entry>>, StoreError> {
        let read = self.log.read(group, indexes).inspect_err(|error| self.report(group, indexes, error));
        read.inspect(|entries| self.traffic.lock().read += size(entries.iter().flatten()))
    }

    fn retain(&self, group: GroupId, live: LiveCommands) {
        self.log.retain(group, live);
        self.recount([group]);
    }

    fn snapshot(&self, group: GroupId) -> Result<Option<(SnapshotMeta, Bytes)>, StoreError> {
        self.log.snapshot(group)
    }

    fn stats(&self) -> LogStoreStats {
        LogStoreStats { disk_bytes: self.traffic.lock().disk_bytes(), ..LogStoreStats::default() }
    }

    fn reused_state_bytes(&self, group: GroupId) -> u64 {
        self.log.reused_state_bytes(group)
    }

    fn stage(&self, group: GroupId, snapshot_index: u64, entries: &[Entry]) -> Result<(), StoreError> {
        self.count_write(group, self.log.cost(entries, &mut BTreeSet::new()))?;
        self.log.stage(group, snapshot_index, entries)
    }
}
