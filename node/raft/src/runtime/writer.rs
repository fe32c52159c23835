//! The log's writer. It does group commit: all writes that the shards submit during one sync are made durable together
//! by the next sync.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use warren_env::time::Instant;

use super::mailbox::Waker;
use super::sharing::Sharing;
use super::watch::Progress;
use super::{Fatal, clock};
use crate::disk::DiskHealth;
use crate::driver::WriteBatch;
use crate::histogram::Histogram;
use crate::log_store::{LogStore, Write};
use crate::meter::Charge;

/// One write takes no further batches once it has this many bytes or changes.
const MAX_BYTES: usize = 4 << 20;
const MAX_WRITES: usize = 4096;

/// A shard's writes on their way to the disk.
pub(super) struct PendingWrite {
    pub shard: usize,
    pub batch: WriteBatch,
    /// The size of the batch.
    pub charge: Charge,
}

/// How the writer tells a shard the number of its last durable batch.
pub(super) struct ShardNotifier {
    pub persisted: Arc<AtomicU64>,
    pub waker: Arc<dyn Waker>,
}

/// Counters of the writer.
#[derive(Default)]
pub(super) struct WriterStats {
    pub syncs: AtomicU64,
    pub batches: AtomicU64,
    pub bytes: AtomicU64,
    pub entries: AtomicU64,
    pub sync_us: Mutex<Histogram>,
    pub sync_bytes: Mutex<Histogram>,
    /// Batches that waited when the last write began.
    pub waiting: AtomicU64,
}

impl WriterStats {
    fn synced(&self, writes: &[Write], bytes: u64, began: Instant) {
        let entries = |write: &Write| if let Write::Append(_, entries) = write { entries.len() as u64 } else { 0 };
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.entries.fetch_add(writes.iter().map(entries).sum(), Ordering::Relaxed);
        self.sync_us.lock().record(began.elapsed().as_micros() as u64);
        self.sync_bytes.lock().record(bytes);
    }
}

/// A shard never waits for the writer, since it must go on replying and replicating while its disk stands still. The
/// bytes in the queue are bounded where they come in: by the [backlog](super::backlog) for followers, and for leaders by
/// their clients' windows and by what may be applied before it is synced.
///
/// The channel is tokio's, whose receiver parks without spinning and is woken with no lock held. Crossbeam's sender
/// holds a lock meanwhile, on which a writer that preempts it has to sleep a second time.
pub(super) fn channel() -> (UnboundedSender<PendingWrite>, UnboundedReceiver<PendingWrite>) {
    unbounded_channel()
}

/// Makes the shards' batches durable. After a failed write it calls `fatal` and never reports anything durable again.
pub(super) struct Writer {
    store: Arc<dyn LogStore>,
    shards: Vec<ShardNotifier>,
    stats: Arc<WriterStats>,
    sharing: Arc<Sharing>,
    pub disk: Arc<DiskHealth>,
    pub progress: Arc<Progress>,
    pub fatal: Fatal,
    failed: bool,
    /// Emptied after each write; their buffers are kept.
    writes: Vec<Write>,
    charges: Vec<Charge>,
    /// For each shard, the number of its last batch in this write.
    newest: Vec<Option<u64>>,
}

impl Writer {
    pub fn new(
        store: Arc<dyn LogStore>,
        shards: Vec<ShardNotifier>,
        stats: Arc<WriterStats>,
        sharing: Arc<Sharing>,
        disk: Arc<DiskHealth>,
        fatal: Fatal,
    ) -> Self {
        Writer {
            store,
            newest: vec![None; shards.len()],
            shards,
            stats,
            sharing,
            disk,
            progress: Arc::default(),
            fatal,
            failed: false,
            writes: Vec::new(),
            charges: Vec::new(),
        }
    }

    /// Runs the writer's thread, until every sender is gone.
    pub fn run(mut self, mut queue: UnboundedReceiver<PendingWrite>) {
        while let Some(first) = queue.blocking_recv() {
            self.sharing.await_writers_turn();
            self.step(first, &mut queue);
        }
    }

    /// Writes `first` and what waits behind it with one sync, and tells the shards.
    pub fn step(&mut self, first: PendingWrite, queue: &mut UnboundedReceiver<PendingWrite>) {
        if self.failed {
            // The batch is dropped, so that the queue does not grow.
            return;
        }

        let Writer { store, shards, stats, disk, progress, writes, charges, newest, .. } = self;
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(write) = next.take() {
            newest[write.shard] = Some(write.batch.number);
            bytes += write.charge.bytes();
            charges.push(write.charge);
            stats.batches.fetch_add(1, Ordering::Relaxed);
            writes.extend(write.batch.writes);
            if bytes >= MAX_BYTES || writes.len() >= MAX_WRITES {
                break;
            }
            next = queue.try_recv().ok();
        }

        stats.waiting.store(queue.len() as u64, Ordering::Relaxed);
        progress.step();
        let timed = disk.begin_write(bytes, clock::local_ms());
        let began = Instant::now();
        let written = store.write(writes);
        progress.step();
        if let Err(error) = written {
            tracing::error!(%error, "log write failed; no further writes are acknowledged");
            self.failed = true;
            (self.fatal)(error);
            return;
        }
        crate::failpoint!("raft.after_persist");

        stats.synced(writes, bytes as u64, began);
        writes.clear();
        charges.clear();
        for (shard, number) in shards.iter().zip(newest) {
            if let Some(number) = number.take() {
                shard.persisted.store(number, Ordering::Release);
                shard.waker.wake();
            }
        }

        // Preallocation comes after the shards were notified, so that it does not delay this write's confirms.
        progress.step();
        store.make_room();
        progress.step();
        disk.end_write(timed, clock::local_ms());
        disk.set_sync_latency(store.sync_latency());
    }
}

pub(super) fn size(write: &Write) -> usize {
    match write {
        Write::Append(_, entries) => entries.iter().map(|e| e.data.len() + 64).sum(),
        Write::Snapshot(_, _, state) | Write::Install(_, _, state, _) => state.len(),
        // Do not count the blocks: they share their memory with the state machine, and most are on disk already.
        Write::SplitSnapshot(_, _, state) => state.rest().len(),
        Write::Create(_) | Write::HardState(..) | Write::Membership(..) | Write::Delete(_) => 64,
    }
}
