//! Periodic work off the hot path. It takes a segment through its stages: open, closed, flushed, settled in level 1,
//! [copied forward](super::copy_forward) if it is sparse, and dropped once nothing in it is alive.

use std::sync::Arc;
use std::time::Duration;

use rocksdb::{CompactOptions, LiveFile, WriteBatch, properties};
use warren_env::time::Instant;

use super::index::Index;
use super::keys::{self, GroupKey};
use super::recovery::for_each;
use super::{RocksStore, Segment, Writer, read_error, values, write_error};
use crate::log_store::StoreError;

/// An open segment smaller than this is left open however idle it is.
const MIN_IDLE_CLOSE_BYTES: usize = 1 << 20;
/// A segment that grew by less than this in the idle time is idle.
const IDLE_GROWTH: usize = 256 << 10;
/// An open segment that is this much beyond its size is closed, idle or not.
const OVERFULL: usize = 8 << 20;
/// How long upkeep waits for a flush that it started.
const FLUSH_WAIT: Duration = Duration::from_secs(10);
/// The most tombstones that one write deletes.
const TOMBSTONES_PER_WRITE: usize = 4096;
/// Column families smaller than this are not compacted when idle.
const MIN_COMPACT_BYTES: usize = 1 << 20;

impl RocksStore {
    /// Runs one round, unless another thread is doing so.
    pub(super) fn run_upkeep(&self) -> Result<(), StoreError> {
        let Some(_guard) = self.upkeep.try_lock() else {
            return Ok(());
        };

        let idle = self.close_if_idle()?;
        if idle {
            self.await_flush()?;
        }

        let compacted = self.settle_segments()?;
        self.unpin_bodies()?;
        let mut dropped = self.drop_dead()?;
        if self.copy_sparse()? {
            dropped |= self.drop_dead()?;
        }
        if dropped || compacted {
            self.forget_tombstones()?;
        }

        self.sweep()?;
        self.sweep_blobs()?;
        self.bodies.lock().shrink();
        if idle {
            self.compact_small()?;
        }
        Ok(())
    }

    /// Closes the open segment if it is overfull, or holds something and hardly grew since the last look.
    fn close_if_idle(&self) -> Result<bool, StoreError> {
        let mut writer = self.lock_writer()?;
        let (since, then) = writer.idle_mark;
        // Close an overfull segment at once. Otherwise a huge entry would stay in memory until the next write.
        let overfull = writer.unflushed >= writer.segment_limit(&self.config, &self.space).saturating_add(OVERFULL);
        if !overfull && since.elapsed() < self.config.idle_close {
            return Ok(false);
        }

        let grown = writer.unflushed.saturating_sub(then);
        // The store is also busy if the unflushed bytes have fallen, because a segment has then filled up since the
        // last check.
        let busy = writer.unflushed < then || grown > IDLE_GROWTH;
        writer.idle_mark = (Instant::now(), writer.unflushed);
        // A blob file that was a spare can be far longer than its records, and is shortened only when it closes.
        let has_blob_file = self.has_new_formats() && self.shared.catalog.lock().has_file(writer.open, 0);
        if !overfull && (busy || writer.unflushed < MIN_IDLE_CLOSE_BYTES && !has_blob_file) {
            return Ok(false);
        }

        self.flush(&mut writer, false)?;
        let mut batch = self.batch(&mut writer)?;
        batch.close_segment(self);
        batch.finish(self)?;
        let batch = batch.batch;
        self.commit(&mut writer, batch)?;
        writer.idle_mark = (Instant::now(), writer.unflushed);
        Ok(true)
    }

    /// Memtables of closed segments that are not in files yet.
    fn unflushed_memtables(&self) -> Result<u64, StoreError> {
        let log = self.family(keys::LOG)?;
        let count = self.db.property_int_value_cf(log, properties::NUM_IMMUTABLE_MEM_TABLE).map_err(read_error)?;
        Ok(count.unwrap_or(0))
    }

    /// Waits until closed segments are in table files, or [`FLUSH_WAIT`] has passed.
    pub(super) fn await_flush(&self) -> Result<(), StoreError> {
        let began = Instant::now();
        while self.unflushed_memtables()? > 0 && began.elapsed() < FLUSH_WAIT {
            warren_env::blocking::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Moves the table files of the segments `first..=last` to level 1.
    pub(super) fn compact(&self, first: u32, last: u32) -> Result<(), StoreError> {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let from = keys::segment_start(first);
        let to = keys::segment_start(last.saturating_add(1));
        self.db.compact_range_cf_opt(self.family(keys::LOG)?, Some(from), Some(to), &options);
        Ok(())
    }

    /// Moves the files of closed segments out of level 0. A segment is one file there, which overlaps no other, so this
    /// only renames it in the manifest.
    fn settle_segments(&self) -> Result<bool, StoreError> {
        let unsettled: Vec<u32> = {
            let writer = self.writer.lock();
            let closed = writer.segments.range(..writer.open);
            closed.filter(|(_, s)| !s.settled).map(|(n, _)| *n).collect()
        };

        // Count the unflushed memtables after listing the segments. If a segment closes in between, another one is
        // settled a round late, but an unflushed segment is never mistaken for a flushed one.
        let waiting = usize::try_from(self.unflushed_memtables()?).unwrap_or(usize::MAX);
        let flushed = unsettled.len().saturating_sub(waiting);

        for number in &unsettled[..flushed] {
            self.compact(*number, *number)?;
            if let Some(segment) = self.writer.lock().segments.get_mut(number) {
                segment.settled = true;
            }
        }
        Ok(flushed > 0)
    }

    /// Forgets closed segments in which nothing is alive; their files go in [`sweep`](Self::sweep).
    fn drop_dead(&self) -> Result<bool, StoreError> {
        let mut writer = self.lock_writer()?;
        let dead: Vec<u32> = closed(&writer).filter(|(_, s)| s.settled && s.alive == 0).map(|(n, _)| n).collect();
        if dead.is_empty() {
            return Ok(false);
        }

        crate::failpoint!("seg.delete", Ok(false));
        let meta = self.family(keys::META)?;
        let mut batch = WriteBatch::default();
        for number in &dead {
            batch.delete_cf(meta, keys::segment(*number));
            batch.delete_cf(meta, keys::blob_list(*number));
            batch.delete_cf(meta, keys::body_list(*number));
            for_each(&self.db, keys::META, keys::runs_of_segment(*number), |key, _| {
                batch.delete_cf(meta, key);
                Ok(())
            })?;
        }

        // Delete the records before the files, so a crash can leave a file without records but never the reverse.
        self.commit(&mut writer, batch)?;
        for number in &dead {
            writer.segments.remove(number);
        }
        writer.sweep = true;
        tracing::debug!(segments = dead.len(), "dead log segments dropped");
        Ok(true)
    }

    /// Deletes table files that hold no segment which is still known.
    fn sweep(&self) -> Result<(), StoreError> {
        let (known, open) = {
            let mut writer = self.writer.lock();
            if !std::mem::take(&mut writer.sweep) {
                return Ok(());
            }
            (writer.segments.keys().copied().collect::<Vec<u32>>(), writer.open)
        };

        let unknown = |file: &LiveFile| -> Option<(u32, u32)> {
            let (first, last) = segments_of(file)?;
            let at = known.partition_point(|n| *n < first);
            (last < open && known.get(at).is_none_or(|n| *n > last)).then_some((first, last))
        };

        let log = self.family(keys::LOG)?;
        for level in 0..2 {
            for file in self.log_files()?.iter().filter(|f| f.level == level) {
                let Some((first, last)) = unknown(file) else {
                    continue;
                };
                if level == 0 {
                    // Compact the file into level 1 first, because RocksDB does not drop files from level 0.
                    self.compact(first, last)?;
                }
                let from = keys::segment_start(first);
                let to = keys::segment_start(last + 1);
                self.db.delete_file_in_range_cf(log, from, to).map_err(write_error)?;
            }
        }
        Ok(())
    }

    /// Deletes the blob files of closed segments that hold no alive entry, whatever the table files hold.
    pub(super) fn sweep_blobs(&self) -> Result<(), StoreError> {
        // Under the writer's lock, the indexes list every entry of the closed segments.
        let mut writer = self.lock_writer()?;
        let retired = self.shared.take_retired(writer.open);
        let of_streams = self.blobs.select_files(|segment, group| {
            let holds = |index: Arc<Index>| index.runs.iter().any(|run| run.segment == segment);
            segment < writer.open && !self.index(group).is_some_and(holds)
        });

        // Recovery cuts off a corrupt last batch, and then needs the files which that batch had freed. So another batch
        // must be durable first. This one changes nothing.
        if !retired.dead.is_empty() || !of_streams.is_empty() {
            let mut batch = WriteBatch::default();
            batch.put_cf(self.family(keys::META)?, keys::OPEN_SEGMENT, values::open_segment(writer.open));
            self.commit(&mut writer, batch)?;
        }
        drop(writer);

        self.shared.recycler.submit(retired, self.spare_budget());
        self.shared.recycler.await_idle().map_err(|error| StoreError::Write(error.to_string()))?;
        self.blobs.delete(of_streams)
    }

    pub(super) fn log_files(&self) -> Result<Vec<LiveFile>, StoreError> {
        let mut files = self.db.live_files().map_err(read_error)?;
        files.retain(|f| f.column_family_name == keys::LOG);
        Ok(files)
    }

    /// Deletes the tombstones of releases before 0.6. No release depends on them, so the scan needs no lock.
    pub(super) fn forget_tombstones(&self) -> Result<(), StoreError> {
        let meta = self.family(keys::META)?;
        let commit = |batch: WriteBatch| self.commit(&mut *self.lock_writer()?, batch);

        let mut batch = WriteBatch::default();
        let range = ([GroupKey::Tombstone as u8], [GroupKey::Tombstone as u8 + 1]);
        for_each(&self.db, keys::META, range, |key, _| {
            batch.delete_cf(meta, key);
            if batch.len() < TOMBSTONES_PER_WRITE { Ok(()) } else { commit(std::mem::take(&mut batch)) }
        })?;
        if batch.is_empty() { Ok(()) } else { commit(batch) }
    }

    /// Frees what replaced snapshots and records left behind.
    fn compact_small(&self) -> Result<(), StoreError> {
        let files = self.db.live_files().map_err(read_error)?;
        for name in [keys::SNAP, keys::META] {
            let sizes = files.iter().filter(|f| f.column_family_name == name).map(|f| f.size);
            if sizes.sum::<usize>() > MIN_COMPACT_BYTES {
                self.db.compact_range_cf(self.family(name)?, None::<&[u8]>, None::<&[u8]>);
                // A manual compaction flushes first, which starts a new write-ahead log file.
                self.writer.lock().room.moved();
            }
        }
        Ok(())
    }
}

/// Closed segments.
pub(super) fn closed(writer: &Writer) -> impl Iterator<Item = (u32, Segment)> + '_ {
    writer.segments.range(..writer.open).map(|(n, s)| (*n, *s))
}

/// First and last segment in a table file.
pub(super) fn segments_of(file: &LiveFile) -> Option<(u32, u32)> {
    let number = |key: &Option<Vec<u8>>| Some(u32::from_be_bytes(key.as_ref()?.get(..4)?.try_into().ok()?));
    Some((number(&file.start_key)?, number(&file.end_key)?))
}
