//! Logs of many groups in one RocksDB.
//!
//! Every entry is written once, into the **segment** that is open when it is appended, and the segment's number leads
//! its key. A segment is flushed as a whole when it closes, so its files overlap no other's; when nothing in it is
//! alive they are dropped as files. What dies before its segment closes never reaches a table file. No entry is ever
//! compacted level by level. The layout is described in `docs/internals/storage-format.md`.
//!
//! A group's *floor* is the index of its newest snapshot. An entry is *alive* if it is above the floor or the snapshot
//! still needs it, and *dead* otherwise. A *row* in `meta` lists what one closed segment holds of one group.
//!
//! - `index`: where each entry of a group is, in memory.
//! - `batch`: one write of the driver as one RocksDB batch.
//! - `commit`: making batches durable, while the next one is filled.
//! - `split`: an entry as many values.
//! - `pages`: the form of a batch from which one command can be read.
//! - `blobs`: large entries of one stream in a plain file, which the stream links to.
//! - `shared`: large entries of all other groups in plain files.
//! - `bodies`: the bodies that the entries of several groups have in common.
//! - `state_blocks`: the parts of a state that successive snapshots share.
//! - `recovery`: from the disk to the index.
//! - `upkeep`: closing segments and dropping dead ones.
//! - `copy_forward`: emptying segments that are mostly dead.
//! - `space`: staying within the free space of the disk.
//! - `sparse`: what a copy can leave out of an entry.
//! - `damage`: finding and replacing entries that cannot be read.
//! - `quarantine`: setting a group's data aside.

mod batch;
mod blobs;
mod bodies;
mod commit;
mod config;
mod copy_forward;
mod damage;
mod database;
mod directory;
#[doc(hidden)]
pub mod fuzzing;
mod index;
mod keys;
mod options;
mod pages;
mod quarantine;
mod read;
mod recovery;
pub mod salvage;
mod shared;
#[cfg(feature = "simulation")]
pub mod simulation;
mod space;
mod sparse;
mod split;
mod state_blocks;
mod stats;
mod sync_latency;
mod upkeep;
mod values;
mod wal_loss;
mod wal_room;
mod wal_tail;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::{ColumnFamily, DB, FlushOptions, properties};
use rustc_hash::{FxHashMap, FxHashSet};
use warren_env::time::Instant;
use warren_files::stats::READS;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;

use crate::live_commands::LiveCommands;
use crate::log_store::{
    BlobLocation, CommandsRead, DiskDemand, Entry, GroupRecord, LogStore, LogStoreStats, SnapshotMeta, StoreError,
    Write,
};
use crate::ranges;
use blobs::Blobs;
use bodies::BodyTable;
pub use config::StoreConfig;
pub use damage::{Damage, Verified};
pub use database::{Database, open};
use directory::{CORRUPTED, lock, open_database};
use index::Index;
pub use quarantine::Quarantined;
use shared::SharedBlobs;
use space::Space;
use sync_latency::SyncLatency;
pub use wal_loss::lacks_wal;
use wal_room::WalRoom;

/// A segment's counters, by which upkeep decides when to copy or drop it. A shared body counts as an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Segment {
    /// Entries and bytes appended to it.
    entries: u64,
    bytes: u64,
    /// Entries that must stay readable.
    alive: u64,
    /// Whether its table files have been moved to level 1, where they can be deleted.
    settled: bool,
    /// The value of `alive` when those entries were last measured, and their bytes on disk.
    measured: (u64, u64),
}

/// The state behind the writer's lock, which is held while a batch is filled.
struct Writer {
    /// Number of the segment that takes entries.
    open: u32,
    /// All segments, the open one included.
    segments: BTreeMap<u32, Segment>,
    /// Groups with entries in the open segment.
    open_groups: FxHashSet<GroupId>,
    /// Bytes of entries that each group has written to the open segment.
    open_bytes: FxHashMap<GroupId, u64>,
    /// The number of pages of each alive entry in the open segment that has any: they are deleted with it.
    open_pages: FxHashMap<keys::EntryKey, u32>,
    /// The shared bodies that were written to the open segment. Some may have died.
    open_bodies: Vec<BodyKey>,
    /// The indexes of the batch that may still be unsynced, on which the next batch builds.
    unpublished: commit::Changed,
    /// Not part of the indexes, which each write copies: a scattered backlog has a run for nearly every entry.
    staging: FxHashMap<GroupId, index::Staging>,
    /// Bytes written since the last flush, to all column families and blob files.
    unflushed: usize,
    /// Entries of any segment that died since this one was opened.
    died: u64,
    /// When the last idle check was, and what was unflushed then.
    idle_mark: (Instant, usize),
    /// Why a write failed. From then on the counters may be ahead of the disk, so nothing is written or deleted.
    failed: Option<String>,
    /// Table files may hold segments that are not in `segments` any more.
    sweep: bool,
    /// When RocksDB was last asked for background errors.
    errors_checked: Instant,
    room: WalRoom,
}

impl Writer {
    /// A group's index after all batches that have been filled.
    fn index(&self, store: &RocksStore, group: GroupId) -> Option<Arc<Index>> {
        self.unpublished.get(&group).map_or_else(|| store.index(group), Clone::clone)
    }

    /// The size at which the open segment closes. It is longer while consumers keep pace but lag: their backlog would
    /// be written a second time just before it dies.
    fn segment_limit(&self, config: &StoreConfig, space: &Space) -> usize {
        let open = self.segments.get(&self.open).copied().unwrap_or_default();
        let lagging = open.alive * 8 > open.entries && self.died * 2 > open.entries;
        let longest = config.segment_bytes.min(space.max_segment());
        if lagging { longest } else { longest.min(config.short_segment_bytes) }
    }
}

/// A [`LogStore`] in one RocksDB. Reads use immutable indexes, and so do not normally wait for the writer.
pub struct RocksStore {
    path: PathBuf,
    config: StoreConfig,
    writer: Mutex<Writer>,
    unsynced: Mutex<commit::Unsynced>,
    groups: RwLock<FxHashMap<GroupId, Arc<Index>>>,
    /// Held while [`LogStore::maintain`] runs.
    upkeep: Mutex<()>,
    on_corruption: OnceLock<OnCorruption>,
    disk_limit: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    allows_new_formats: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    liveness: sparse::Liveness,
    lost_writes: bool,
    /// The alive entries whose blob file, or that of a body, was missing or too short at the start.
    incomplete: BTreeMap<GroupId, Vec<u64>>,
    /// The segments with entries when the stats could last count them.
    counted_segments: AtomicU64,
    blobs: Blobs,
    shared: SharedBlobs,
    /// Never held during I/O. Every change but a mark of damage needs the writer's lock too.
    bodies: Mutex<BodyTable>,
    space: Space,
    sync_latency: SyncLatency,
    db: DB,
    /// Declared last, so that the directory stays locked until the database is closed.
    _lock: File,
}

/// Called with a group whose data cannot be read, with what is damaged, and with the error that the reader gets.
pub type OnCorruption = Box<dyn Fn(GroupId, Damage, &StoreError) + Send + Sync>;

/// Errors of RocksDB while writing.
fn write_error(error: rocksdb::Error) -> StoreError {
    StoreError::Write(error.to_string())
}

/// Errors of RocksDB while reading.
fn read_error(error: rocksdb::Error) -> StoreError {
    // The C library's text for EIO, as from a bad sector. RocksDB gives no code for it. Other I/O errors may be
    // transient.
    const UNREADABLE: &str = "Input/output error";
    match error.kind() {
        rocksdb::ErrorKind::Corruption => values::corrupt(error),
        rocksdb::ErrorKind::IOError if error.as_ref().contains(UNREADABLE) => values::corrupt(error),
        _ => StoreError::Read(error.to_string()),
    }
}

impl RocksStore {
    /// Opens or creates a store and recovers its indexes. Fails if another process has it open.
    pub fn open(path: impl AsRef<Path>, config: StoreConfig) -> Result<RocksStore, StoreError> {
        let path = path.as_ref();
        let lock = lock(path)?;

        // Check for a missing write-ahead log before opening RocksDB, which creates a new one.
        let mut lost_writes = lacks_wal(path);
        let opened = open_database(path, &config).inspect(|db| {
            lost_writes |= wal_loss::take_stop(path).is_some_and(|stopped| db.latest_sequence_number() < stopped);
            if lost_writes {
                tracing::error!(database = %path.display(), "the write-ahead log is missing or too short; synced writes are lost");
            }
        });

        let opened = opened.and_then(|db| recovery::recover(&db).map(|recovered| (db, recovered)));
        let (db, mut recovered) = opened.map_err(|error| with_repair(path, &config, error))?;
        let (shared, lengths) = SharedBlobs::open(path, &config, recovered.catalog())
            .map_err(|error| StoreError::Read(format!("{}: {error}", path.display())))?;
        let incomplete = recovered.find_incomplete(&lengths);

        let now = Instant::now();
        let store = RocksStore {
            path: path.to_owned(),
            config,
            writer: Mutex::new(Writer {
                open: recovered.open,
                segments: recovered.segments,
                open_groups: FxHashSet::default(),
                open_bytes: FxHashMap::default(),
                open_pages: FxHashMap::default(),
                open_bodies: Vec::new(),
                unpublished: FxHashMap::default(),
                staging: FxHashMap::default(),
                unflushed: 0,
                died: 0,
                idle_mark: (now, 0),
                failed: None,
                sweep: true,
                errors_checked: now,
                room: WalRoom::default(),
            }),
            unsynced: Mutex::default(),
            groups: RwLock::new(recovered.groups),
            upkeep: Mutex::new(()),
            on_corruption: OnceLock::new(),
            disk_limit: OnceLock::new(),
            allows_new_formats: OnceLock::new(),
            liveness: sparse::Liveness::default(),
            lost_writes,
            incomplete,
            counted_segments: AtomicU64::new(0),
            blobs: Blobs::open(path)?,
            shared,
            bodies: Mutex::new(recovered.bodies),
            space: Space::unknown(),
            sync_latency: SyncLatency::default(),
            db,
            _lock: lock,
        };
        store.measure_space();
        Ok(store)
    }

    /// Whether the end of the write-ahead log was found missing when the store was opened.
    pub fn has_lost_writes(&self) -> bool {
        self.lost_writes
    }

    /// Calls `hook` whenever a read meets corrupt data. It runs on the reading thread and must not block. Set once.
    pub fn on_corruption(&self, hook: impl Fn(GroupId, Damage, &StoreError) + Send + Sync + 'static) {
        let _ = self.on_corruption.set(Box::new(hook));
    }

    /// Passes a read's result on. Corruption is reported to the hook, and its error gains the directory and the repair.
    /// `near` has the indexes at which entries were read, and is `None` for a snapshot.
    fn report_corruption<T>(
        &self,
        group: GroupId,
        near: Option<&[u64]>,
        read: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let Err(StoreError::Corrupt(cause)) = read else { return read };
        let error = with_repair(&self.path, &self.config, StoreError::Corrupt(cause.clone()));
        if let Some(hook) = self.on_corruption.get() {
            hook(group, near.map_or(Damage::Snapshot, |near| Damage::Entries { near: near.to_vec(), cause }), &error);
        }
        Err(error)
    }

    /// The database's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Number of segments and of entries in them that must stay readable, for metrics.
    pub fn usage(&self) -> StoreUsage {
        let writer = self.writer.lock();
        StoreUsage {
            segments: writer.segments.len() as u64,
            entries: writer.segments.values().map(|s| s.entries).sum(),
            alive: writer.segments.values().map(|s| s.alive).sum(),
            bytes: writer.segments.values().map(|s| s.bytes).sum(),
        }
    }

    fn family(&self, name: &'static str) -> Result<&ColumnFamily, StoreError> {
        family(&self.db, name)
    }

    fn index(&self, group: GroupId) -> Option<Arc<Index>> {
        self.groups.read().get(&group).cloned()
    }

    /// Refuses everything after the first failure, the failures of background work included.
    fn check_failed(&self, writer: &mut Writer) -> Result<(), StoreError> {
        const ERRORS_CHECKED_EVERY: Duration = Duration::from_millis(100);
        if let Some(why) = &writer.failed {
            return Err(StoreError::Write(format!("an earlier write failed: {why}")));
        }

        if writer.errors_checked.elapsed() >= ERRORS_CHECKED_EVERY {
            writer.errors_checked = Instant::now();
            self.measure_space();
            let errors = self.db.property_int_value(properties::BACKGROUND_ERRORS).map_err(write_error)?;
            if errors.unwrap_or(0) > 0 {
                let mut why = "a background flush or compaction failed".to_owned();
                if let Some(corruption) = self.corruption_of_small_families() {
                    // Record the corruption in a marker file. Without the marker, the node would start and then fail in
                    // the same compaction, again and again.
                    let marked = fs::write(self.path.join(CORRUPTED), &corruption);
                    why = format!("{why}: {corruption}");
                    if let Err(error) = marked {
                        tracing::error!(%error, "failed to record corruption for the next start");
                    }
                }
                return Err(fail(writer, why));
            }
        }
        Ok(())
    }

    /// Scans the families that RocksDB compacts by itself, and describes the first corruption.
    fn corruption_of_small_families(&self) -> Option<String> {
        let all = || ([0u8; 0], vec![0xff; 32]);
        let read = |name| recovery::for_each(&self.db, name, all(), |_, _| Ok(()));
        [keys::META, keys::SNAP].into_iter().find_map(|name| match read(name) {
            Err(StoreError::Corrupt(why)) => Some(why),
            _ => None,
        })
    }

    /// Whether bodies may be shared and blob files reused. The previous release can read neither.
    fn has_new_formats(&self) -> bool {
        self.config.holds_messages && self.allows_new_formats.get().is_some_and(|is_allowed| is_allowed())
    }

    /// The bytes that dead blob files may take as spares: two segments, and none on a disk that is nearly full.
    fn spare_budget(&self) -> u64 {
        let budget = self.config.segment_bytes.min(self.space.max_segment()).saturating_mul(2);
        if self.has_new_formats() && self.has_room_above_limit(budget, 0) { budget as u64 } else { 0 }
    }

    /// Seals the memtables of all column families and starts their flush. They then have all batches that were filled,
    /// so a flush at a segment's end gives a table file of exactly that segment.
    fn flush(&self, writer: &mut Writer, wait: bool) -> Result<(), StoreError> {
        self.settle(writer)?;
        let mut options = FlushOptions::default();
        options.set_wait(wait);
        let families = [self.family(keys::LOG)?, self.family(keys::META)?, self.family(keys::SNAP)?];
        self.db.flush_cfs_opt(&families, &options).map_err(|e| fail(writer, e.to_string()))?;

        writer.unflushed = 0;
        writer.room.moved();
        Ok(())
    }
}

/// Stats of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreUsage {
    /// Segments, the open one included.
    pub segments: u64,
    /// Entries appended to them.
    pub entries: u64,
    /// Entries that must stay readable.
    pub alive: u64,
    /// Bytes appended to them.
    pub bytes: u64,
}

/// Makes the store refuse all further writes.
fn fail(writer: &mut Writer, why: String) -> StoreError {
    writer.failed = Some(why.clone());
    StoreError::Write(why)
}

fn family<'a>(db: &'a DB, name: &'static str) -> Result<&'a ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or_else(|| StoreError::Read(format!("column family {name} is missing")))
}

/// Says which database is corrupted, and what to do about it.
fn with_repair(path: &Path, config: &StoreConfig, error: StoreError) -> StoreError {
    match error {
        StoreError::Corrupt(why) => {
            StoreError::Corrupt(format!("{}: {why}; repair: {}", path.display(), config.repair))
        }
        other => other,
    }
}

impl LogStore for RocksStore {
    fn groups(&self) -> Result<Vec<GroupRecord>, StoreError> {
        self.read_groups().map_err(|error| with_repair(&self.path, &self.config, error))
    }

    fn write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.write_all(writes)
    }

    fn begin_write(&self, writes: &[Write]) -> Result<(), StoreError> {
        self.begin_all(writes)
    }

    fn finish_write(&self) -> Result<(), StoreError> {
        self.sync_filled().map_err(StoreError::Write)
    }

    fn disk_demand(&self) -> DiskDemand {
        self.read_demand()
    }

    fn has_body(&self, key: BodyKey) -> bool {
        self.bodies.lock().is_intact(key)
    }

    fn has_room_for(&self, bytes: usize, waiting: usize) -> bool {
        self.space.has_room_for(bytes, waiting)
    }

    fn has_room_above_limit(&self, bytes: usize, waiting: usize) -> bool {
        self.space.has_room_above(self.disk_limit.get().map_or(0, |limit| limit()), bytes, waiting)
    }

    fn sync_latency(&self) -> Duration {
        self.sync_latency.estimate()
    }

    fn make_room(&self) {
        let mut writer = self.writer.lock();
        if writer.failed.is_none()
            && writer.room.is_short()
            && let Err(error) = writer.room.make(&self.path)
        {
            // Preallocation is optional. If the disk is at fault, the next write reports it.
            tracing::debug!(%error, "failed to preallocate the write-ahead log");
        }
    }

    fn entries(&self, group: GroupId, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, StoreError> {
        let read = READS.time(|| self.read_entries(group, from, to, max_bytes));
        let entries = self.report_corruption(group, Some(&[from]), read)?;
        READS.add_bytes(entries.iter().map(|entry| entry.data.len()).sum());
        Ok(entries)
    }

    fn term(&self, group: GroupId, index: u64) -> Result<Option<u64>, StoreError> {
        Ok(self.index(group).and_then(|i| {
            if index == i.floor {
                Some(i.floor_term)
            } else {
                i.run_of(index).filter(|_| index > i.floor).map(|r| r.term)
            }
        }))
    }

    fn read(&self, group: GroupId, indexes: &[u64]) -> Result<Vec<Option<Entry>>, StoreError> {
        let entries = self.report_corruption(group, Some(indexes), READS.time(|| self.read_indexes(group, indexes)))?;
        READS.add_bytes(entries.iter().flatten().map(|entry| entry.data.len()).sum());
        Ok(entries)
    }

    fn read_commands(&self, group: GroupId, index: u64, positions: &[u16]) -> Result<Option<CommandsRead>, StoreError> {
        self.report_corruption(group, Some(&[index]), READS.time(|| self.read_positions(group, index, positions)))
    }

    fn snapshot(&self, group: GroupId) -> Result<Option<(SnapshotMeta, Bytes)>, StoreError> {
        let snapshot = self.report_corruption(group, None, READS.time(|| self.read_snapshot(group)))?;
        READS.add_bytes(snapshot.as_ref().map_or(0, |(_, state)| state.len()));
        Ok(snapshot)
    }

    fn reused_state_bytes(&self, group: GroupId) -> u64 {
        self.index(group).and_then(|index| Some(index.blocks.as_ref()?.reused_bytes)).unwrap_or(0)
    }

    fn stage(&self, group: GroupId, snapshot_index: u64, entries: &[Entry]) -> Result<(), StoreError> {
        self.stage_entries(group, snapshot_index, entries)
    }

    fn keepable_up_to(&self, group: GroupId) -> u64 {
        self.index(group).map_or(0, |index| index.keepable_up_to())
    }

    fn retain(&self, group: GroupId, live: LiveCommands) {
        self.liveness.set(group, live);
    }

    fn stored_bytes(&self, groups: &[GroupId]) -> Vec<u64> {
        self.read_stored_bytes(groups)
    }

    fn want_blobs(&self, group: GroupId, wanted: bool) {
        self.blobs.want(group, wanted);
    }

    fn take_blob(&self, group: GroupId, index: u64, term: u64) -> Option<BlobLocation> {
        self.blobs.take_location(group, index, term)
    }

    fn stats(&self) -> LogStoreStats {
        self.read_stats()
    }

    fn segments_of(&self, group: GroupId) -> u64 {
        self.index(group).map_or(0, |index| index.segments().len() as u64)
    }

    fn note_stop(&self) {
        if self.config.sync {
            wal_loss::note_stop(&self.path, self.db.latest_sequence_number());
        }
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.run_upkeep().map_err(|error| with_repair(&self.path, &self.config, error))
    }
}
