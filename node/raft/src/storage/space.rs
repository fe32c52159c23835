//! Keeps a store's own work within the free space of its disk.
//!
//! An entry takes space twice for a while: in the write-ahead log, and in the table file that its segment's flush
//! writes.

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::properties::{self, PropName};

use super::RocksStore;
use super::batch::CHUNK;
use super::keys::{LOG, META, SNAP};
use crate::log_store::DiskDemand;

/// Smaller segments would cost more in files than they save.
const MIN_SEGMENT: usize = 1 << 20;
/// Kept for settlements and snapshots, without which no space is ever freed.
const MARGIN: u64 = 2 << 20;
/// Writes up to this size may use the margin.
const SMALL_WRITE: usize = 16 << 10;
/// Kept above the limit of the disk alarm, since the alarm also counts the growth of the reserve and the other stores.
const HEADROOM: u64 = 16 << 20;

/// The free bytes that are left once the store has written all that it must.
pub(super) struct Space(AtomicU64);

impl Space {
    /// Sets no bounds until it is measured.
    pub fn unknown() -> Self {
        Space(AtomicU64::new(u64::MAX))
    }

    /// For a simulated database, which has nothing left to flush.
    #[cfg(feature = "simulation")]
    pub fn of(free: u64) -> Self {
        Space(AtomicU64::new(free))
    }

    fn spare(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts a write to RocksDB, and the flush that will repeat it.
    pub fn wrote(&self, bytes: usize) {
        self.take(2 * bytes as u64);
    }

    /// Counts bytes as used until the next measurement does.
    pub fn take(&self, bytes: u64) {
        self.0.store(self.spare().saturating_sub(bytes), Ordering::Relaxed);
    }

    /// Segments shrink as the disk fills. Otherwise the entries that have died in the open one could hold the disk
    /// alarm.
    pub fn max_segment(&self) -> usize {
        usize::try_from(self.spare() / 8).unwrap_or(usize::MAX).max(MIN_SEGMENT)
    }

    /// Bytes that a round of upkeep may copy. It frees their old place only afterwards.
    pub fn max_copy(&self) -> u64 {
        self.spare().saturating_sub(MARGIN) / 4
    }

    /// The most live bytes of a segment that is to be copied. A round exceeds [`max_copy`](Self::max_copy) by up to one
    /// entry, which may be all that is alive there, and which is written twice unless it goes to a blob file.
    pub fn max_live_to_copy(&self, has_blob_files: bool) -> u64 {
        let after_round = 3 * self.max_copy();
        if has_blob_files { after_round } else { after_round / 2 }
    }

    /// Assumes that the bytes are written twice, although those that go to a blob file are not.
    pub fn has_room_for(&self, bytes: usize, waiting: usize) -> bool {
        bytes <= SMALL_WRITE || bytes.saturating_add(waiting) as u64 <= self.spare().saturating_sub(MARGIN) / 2
    }

    /// Whether `limit` bytes stay free afterwards.
    pub fn has_room_above(&self, limit: u64, bytes: usize, waiting: usize) -> bool {
        let kept = limit.saturating_add(HEADROOM.min(limit));
        self.has_room_for(bytes, waiting.saturating_add(usize::try_from(kept / 2).unwrap_or(usize::MAX)))
    }
}

impl RocksStore {
    /// Measures the [`Space`] anew, and returns what the store has yet to write.
    pub(super) fn measure_space(&self) -> u64 {
        // Reserve space for flushing the memtables, and for a second copy of the small families, which RocksDB may
        // compact at any time.
        let unwritten = self.sum_of(properties::CUR_SIZE_ALL_MEM_TABLES, &[LOG, META, SNAP])
            + self.sum_of(properties::TOTAL_SST_FILES_SIZE, &[META, SNAP]);
        if let Ok(free) = warren_files::free_space(&self.path) {
            self.space.0.store(free.saturating_sub(unwritten), Ordering::Relaxed);
        }
        unwritten
    }

    pub(super) fn read_demand(&self) -> DiskDemand {
        let in_tables = self.sum_of(properties::LIVE_SST_FILES_SIZE, &[LOG]);
        let in_blobs = self.shared.catalog.lock().file_bytes(0..=u32::MAX);
        DiskDemand { unwritten: self.measure_space() + self.next_snapshots_bytes(), stored: in_tables + in_blobs }
    }

    /// What the next snapshots of the long backlogs will write. Draining frees nothing before one of them is on disk.
    ///
    /// The table files say nothing of that: they are compressed, and the write-ahead log is not. A backlog can also
    /// double between two snapshots, and a job that deletes messages all over it replaces each of its blocks.
    fn next_snapshots_bytes(&self) -> u64 {
        let groups = self.groups.read();
        let states = groups.values().map(|index| {
            u64::from(index.chunks.0) * CHUNK as u64 + index.blocks.as_ref().map_or(0, |blocks| blocks.bytes)
        });
        2 * states.filter(|bytes| *bytes > CHUNK as u64).sum::<u64>()
    }

    /// Adds up a numeric property of some column families.
    pub(super) fn sum_of(&self, property: &PropName, families: &[&str]) -> u64 {
        let families = families.iter().filter_map(|family| self.db.cf_handle(family));
        families.filter_map(|family| self.db.property_int_value_cf(family, property).ok().flatten()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filling_disk_gets_short_segments_and_in_the_end_only_small_writes() {
        let space = Space(AtomicU64::new(80 << 20));
        assert_eq!(space.max_segment(), 10 << 20);
        assert!(space.has_room_for(39 << 20, 0) && !space.has_room_for(39 << 20, 1));

        space.wrote(39 << 20);
        assert_eq!((space.max_segment(), space.max_copy()), (MIN_SEGMENT, 0));
        assert!(space.has_room_for(SMALL_WRITE, 1) && !space.has_room_for(SMALL_WRITE + 1, 0));
    }

    #[test]
    fn a_write_that_can_wait_leaves_the_limit_free() {
        let space = Space(AtomicU64::new(80 << 20));
        assert!(space.has_room_above(50 << 20, 6 << 20, 0) && !space.has_room_above(50 << 20, 6 << 20, 1));
        assert!(space.has_room_above(0, 39 << 20, 0) && !space.has_room_above(u64::MAX, 1 << 20, 0));
    }
}
