//! Makes filled batches durable, one at a time and in the order in which they were filled.
//!
//! A write has two halves. The first holds the writer's lock: it fills the batch, and copies large data into blob files.
//! The second syncs those files, and then writes and syncs the batch. It needs only the lock of [`Unsynced`], so the log
//! writer can fill the next batch meanwhile. That batch starts from the indexes that its predecessor will publish.
//!
//! Upkeep, repairs and the staging of snapshots first finish the unsynced batch, so their indexes match the disk.

use std::sync::Arc;

use parking_lot::MutexGuard;
use rocksdb::{WriteBatch, WriteOptions};
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_files::stats::{SYNCS, WRITES};
use warren_proto::ids::GroupId;

use super::index::Index;
use super::shared::{Retired, WrittenFiles};
use super::{RocksStore, Writer, fail};
use crate::log_store::StoreError;

/// The indexes that a batch has changed. `None` stands for a deleted group.
pub(super) type Changed = FxHashMap<GroupId, Option<Arc<Index>>>;

/// A batch after the first half of its write.
pub(super) struct Filled {
    pub files: WrittenFiles,
    pub batch: WriteBatch,
    pub changed: Changed,
    /// The blob files that earlier batches have freed. They go only once this batch is durable, because recovery cuts
    /// off a corrupt last batch, and then needs the files which that batch had freed.
    pub retired: Retired,
}

/// The state behind the lock that is held while a batch is synced. Whoever needs both takes the writer's lock first.
#[derive(Default)]
pub(super) struct Unsynced {
    filled: Option<Filled>,
    /// Why a batch did not become durable. Later ones build on it, so none of them may be written.
    failed: Option<String>,
}

impl RocksStore {
    /// Takes the writer's lock, with all earlier batches durable and published. Fails after any failed write.
    pub(super) fn lock_writer(&self) -> Result<MutexGuard<'_, Writer>, StoreError> {
        let mut writer = self.writer.lock();
        self.settle(&mut writer)?;
        self.check_failed(&mut writer)?;
        Ok(writer)
    }

    /// Waits until the batches that are being filled or synced have been published, or have failed.
    pub(super) fn await_writes(&self) {
        // The next write reports a failure.
        let _ = self.settle(&mut self.writer.lock());
    }

    /// Finishes the unsynced batch, if there is one.
    pub(super) fn settle(&self, writer: &mut Writer) -> Result<(), StoreError> {
        self.sync_filled().map_err(|why| fail(writer, why))?;
        writer.unpublished.clear();
        Ok(())
    }

    /// Makes `filled` the unsynced batch, once its predecessor is durable.
    pub(super) fn enqueue(&self, writer: &mut Writer, filled: Filled) -> Result<(), StoreError> {
        self.settle(writer)?;
        self.count_batch(writer, &filled.batch);
        writer.unpublished.extend(filled.changed.iter().map(|(group, index)| (*group, index.clone())));
        self.unsynced.lock().filled = Some(filled);
        Ok(())
    }

    /// Does the second half of a write, unless another thread has done it.
    pub(super) fn sync_filled(&self) -> Result<(), String> {
        let mut unsynced = self.unsynced.lock();
        if let Some(filled) = unsynced.filled.take() {
            unsynced.failed = self.make_durable(filled).err();
        }
        unsynced.failed.clone().map_or(Ok(()), Err)
    }

    fn make_durable(&self, Filled { files, batch, changed, retired }: Filled) -> Result<(), String> {
        // The blob files come first, so that their records are durable before the batch that points to them.
        self.shared.sync(files).map_err(|error| format!("{}: blob file: {error}", self.path.display()))?;
        self.write_batch(batch)?;

        let mut groups = self.groups.write();
        for (group, index) in changed {
            match index {
                Some(index) => groups.insert(group, index),
                None => groups.remove(&group),
            };
        }
        drop(groups);

        self.shared.recycle(retired, || self.spare_budget());
        Ok(())
    }

    /// Writes and syncs a batch that changes no index. After a failure the store takes nothing more.
    pub(super) fn commit(&self, writer: &mut Writer, batch: WriteBatch) -> Result<(), StoreError> {
        self.settle(writer)?;
        self.count_batch(writer, &batch);
        self.write_batch(batch).map_err(|why| fail(writer, why))
    }

    fn count_batch(&self, writer: &mut Writer, batch: &WriteBatch) {
        let bytes = batch.size_in_bytes();
        writer.unflushed += bytes;
        writer.room.wrote(bytes);
        self.space.wrote(bytes);
    }

    /// Every batch is synced, even one that nobody waits for. A power cut can then tear only the last record, which
    /// lets recovery tell it from corruption.
    fn write_batch(&self, batch: WriteBatch) -> Result<(), String> {
        crate::failpoint!("wal.append", Err("failpoint wal.append".to_owned()));

        let mut options = WriteOptions::default();
        options.set_sync(self.config.sync);
        let bytes = batch.size_in_bytes();

        // RocksDB writes and syncs in one call, so its time counts for both.
        let write = || WRITES.transfer(bytes, || self.db.write_opt(batch, &options));
        let began = Instant::now();
        let written = if self.config.sync { SYNCS.time(write) } else { write() };
        written.map_err(|error| error.to_string())?;

        self.sync_latency.record(bytes, began.elapsed());
        crate::failpoint!("wal.fsync", Err("failpoint wal.fsync".to_owned()));
        Ok(())
    }
}
