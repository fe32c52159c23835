//! The disk space and memory that a store takes, for metrics.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::{Range, properties};
use warren_proto::ids::GroupId;

use super::RocksStore;
use super::keys::{self, LOG, META, SNAP};
use crate::log_store::LogStoreStats;

/// How long a figure waits for a write that is under way. Metrics matter most while the disk stands still.
const SEGMENTS_WAIT: Duration = Duration::from_millis(50);
const STORED_BYTES_WAIT: Duration = Duration::from_secs(1);

impl RocksStore {
    /// Looks at the directory's files and asks the database.
    pub(super) fn read_stats(&self) -> LogStoreStats {
        let files: Vec<_> = std::fs::read_dir(&self.path).into_iter().flatten().flatten().collect();
        let wal_files =
            files.iter().filter(|file| file.path().extension().is_some_and(|end| end == "log")).count() as u64;
        let disk_bytes =
            files.iter().filter_map(|file| file.metadata().ok()).filter(|m| m.is_file()).map(|m| m.len()).sum();

        let of = |name: &properties::PropName| self.sum_of(name, &[LOG, META, SNAP]);
        let tables = of(properties::CUR_SIZE_ALL_MEM_TABLES) + of(properties::ESTIMATE_TABLE_READERS_MEM);
        // All families share one cache, so only one is asked.
        let cache = self.sum_of(properties::BLOCK_CACHE_USAGE, &[LOG]);
        let mem_tables = 1 + self.sum_of(properties::NUM_IMMUTABLE_MEM_TABLE, &[LOG]);

        if let Some(writer) = self.writer.try_lock_for(SEGMENTS_WAIT) {
            let used = writer.segments.values().filter(|s| s.entries > 0).count();
            self.counted_segments.store(used as u64, Ordering::Relaxed);
        }
        let segments = self.counted_segments.load(Ordering::Relaxed);
        let catalog = self.shared.catalog.lock().memory_bytes();
        let memory_bytes = tables + cache + self.liveness.memory_bytes() + catalog + self.bodies.lock().memory_bytes();
        LogStoreStats { disk_bytes, memory_bytes, segments, wal_files, mem_tables }
    }

    /// What a group has written to the open segment, what the table files with its alive entries hold of it, its
    /// alive records in the shared blob files of closed segments, and its part of the shared bodies.
    pub(super) fn read_stored_bytes(&self, groups: &[GroupId]) -> Vec<u64> {
        // If a stalled write holds the lock, give up and leave out the bytes that are only in the write-ahead log.
        let (open, open_bytes) = match self.writer.try_lock_for(STORED_BYTES_WAIT) {
            Some(writer) => (writer.open, writer.open_bytes.clone()),
            None => (u32::MAX, Default::default()),
        };

        let stored_fraction = self.bodies.lock().stored_fraction();
        let in_files = |group: GroupId| {
            let segments = self.index(group)?.segments();
            let closed = segments.range(..open);
            let in_blobs: u64 = closed.map(|segment| self.shared.catalog.lock().bytes_of(*segment, group, 0)).sum();
            let referenced = segments.iter().map(|segment| self.bodies.lock().referenced_bytes(*segment, group));
            let in_bodies = (referenced.sum::<u64>() as f64 * stored_fraction) as u64;

            let bounds = |segment| [0, u64::MAX].map(|index| keys::entries_from(segment, group, index));
            let bounds: Vec<_> = segments.into_iter().map(bounds).collect();
            let ranges: Vec<_> = bounds.iter().map(|[from, to]| Range::new(from, to)).collect();
            let in_tables = self.db.get_approximate_sizes_cf(self.family(keys::LOG).ok()?, &ranges);
            Some(in_blobs + in_bodies + in_tables.iter().sum::<u64>())
        };
        groups.iter().map(|group| open_bytes.get(group).unwrap_or(&0) + in_files(*group).unwrap_or(0)).collect()
    }
}
