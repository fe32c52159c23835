//! The log's writer. It does group commit: all writes that the shards submit during one sync are made durable together
//! by the next sync.
//!
//! A large write is synced by a second thread, the *syncer*, while the writer fills the next one. A small write stays on
//! the writer's thread, because waking another would cost more than the overlap gains.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxHashSet;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use warren_env::time::Instant;
use warren_proto::batch::{BodyKey, shared_bodies};

use super::mailbox::Waker;
use super::sharing::Sharing;
use super::watch::Progress;
use super::{Fatal, clock};
use crate::disk::{DiskHealth, TimedWrite};
use crate::driver::WriteBatch;
use crate::histogram::Histogram;
use crate::log_store::{LogStore, StoreError, Write};
use crate::meter::Charge;
use crate::worker::{Completion, Worker};

/// One write takes no further batches once it has this many bytes or changes.
const MAX_BYTES: usize = 4 << 20;
const MAX_WRITES: usize = 4096;
/// A write of this many bytes goes to the syncer.
const OVERLAP_BYTES: usize = 1 << 20;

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

/// The batches of one write.
#[derive(Default)]
struct Round {
    writes: Vec<Write>,
    charges: Vec<Charge>,
    /// For each shard, the number of its last batch.
    newest: Vec<Option<u64>>,
    /// The size of the batches, with each of `bodies` counted once.
    bytes: usize,
    bodies: FxHashSet<BodyKey>,
}

impl Round {
    fn add(&mut self, PendingWrite { shard, batch, charge }: PendingWrite) {
        self.newest.resize(self.newest.len().max(shard + 1), None);
        self.newest[shard] = Some(batch.number);

        let entries = batch.writes.iter().flat_map(|write| match write {
            Write::Append(_, entries) => &entries[..],
            _ => &[],
        });
        let bodies = entries.flat_map(|entry| shared_bodies(&entry.data));
        let repeated = bodies.filter(|(body, _)| !self.bodies.insert(body.key)).map(|(_, place)| place.len());
        self.bytes += charge.bytes().saturating_sub(repeated.sum());

        self.charges.push(charge);
        self.writes.extend(batch.writes);
    }

    fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES || self.writes.len() >= MAX_WRITES
    }

    /// Frees the entries, and keeps the buffers.
    fn clear(&mut self) {
        self.writes.clear();
        self.charges.clear();
        self.bodies.clear();
        self.bytes = 0;
    }
}

/// What the writer, the syncer and the watch have in common.
pub(super) struct DiskSide {
    store: Arc<dyn LogStore>,
    shards: Vec<ShardNotifier>,
    stats: Arc<WriterStats>,
    health: Arc<DiskHealth>,
    pub writing: Progress,
    pub syncing: Progress,
    pub fatal: Fatal,
    has_failed: AtomicBool,
}

impl DiskSide {
    /// Calls the store under the watch. Returns false if this write or any before it has failed.
    fn attempt(&self, thread: &Progress, call: impl FnOnce(&dyn LogStore) -> Result<(), StoreError>) -> bool {
        thread.step();
        let outcome = call(&*self.store);
        thread.step();
        if let Err(error) = outcome
            && !self.has_failed.swap(true, Ordering::AcqRel)
        {
            tracing::error!(%error, "log write failed; no further writes are acknowledged");
            (self.fatal)(error);
        }
        !self.has_failed.load(Ordering::Acquire)
    }

    /// Tells the shards that a round is durable, and empties it.
    fn acknowledge(&self, round: &mut Round, began: Instant) {
        crate::failpoint!("raft.after_persist");
        self.stats.synced(&round.writes, round.bytes as u64, began);
        round.clear();
        for (shard, number) in self.shards.iter().zip(&mut round.newest) {
            if let Some(number) = number.take() {
                shard.persisted.store(number, Ordering::Release);
                shard.waker.wake();
            }
        }
    }

    fn end_write(&self, timed: TimedWrite) {
        self.health.end_write(timed, clock::local_ms());
        self.health.set_sync_latency(self.store.sync_latency());
    }
}

/// A write that the store has begun.
struct Begun {
    disk: Arc<DiskSide>,
    round: Round,
    timed: TimedWrite,
    began: Instant,
}

impl Begun {
    /// A failure goes to `fatal`, so this returns none.
    fn finish(mut self) -> io::Result<()> {
        if self.disk.attempt(&self.disk.syncing, |store| store.finish_write()) {
            self.disk.acknowledge(&mut self.round, self.began);
            self.disk.end_write(self.timed);
        }
        Ok(())
    }
}

/// The thread that finishes large writes, one at a time. Dropping it waits for the last.
pub(super) struct Syncer {
    worker: Worker<Begun>,
    running: Option<Completion>,
}

impl Syncer {
    pub fn start(name: String) -> io::Result<Self> {
        Ok(Syncer { worker: Worker::start(name, Begun::finish)?, running: None })
    }

    /// Waits for the write under way. Shards must hear of their batches in order.
    fn await_idle(&mut self, disk: &DiskSide) {
        if let Some(Err(error)) = self.running.take().map(Completion::wait) {
            disk.attempt(&disk.writing, |_| Err(StoreError::Write(error.to_string())));
        }
    }
}

/// Makes the shards' batches durable. After a failed write it calls `fatal` and never reports anything durable again.
pub(super) struct Writer {
    disk: Arc<DiskSide>,
    sharing: Arc<Sharing>,
    round: Round,
}

impl Writer {
    pub fn new(
        store: Arc<dyn LogStore>,
        shards: Vec<ShardNotifier>,
        stats: Arc<WriterStats>,
        sharing: Arc<Sharing>,
        health: Arc<DiskHealth>,
        fatal: Fatal,
    ) -> Self {
        let disk = DiskSide {
            store,
            shards,
            stats,
            health,
            writing: Progress::default(),
            syncing: Progress::default(),
            fatal,
            has_failed: AtomicBool::new(false),
        };
        Writer { disk: Arc::new(disk), sharing, round: Round::default() }
    }

    pub fn disk_side(&self) -> Arc<DiskSide> {
        self.disk.clone()
    }

    #[cfg(feature = "simulation")]
    pub fn health(&self) -> &DiskHealth {
        &self.disk.health
    }

    /// Runs the writer's thread, until every sender is gone.
    pub fn run(mut self, mut queue: UnboundedReceiver<PendingWrite>, mut syncer: Syncer) {
        while let Some(first) = queue.blocking_recv() {
            self.sharing.await_writers_turn();
            self.gather(Some(first), &mut queue);
            if self.round.bytes < OVERLAP_BYTES && syncer.running.is_some() {
                // A small write gains nothing from an early start, so it takes what arrives during the last sync.
                syncer.await_idle(&self.disk);
                self.gather(None, &mut queue);
            }

            if self.round.bytes < OVERLAP_BYTES {
                self.write();
            } else if let Some(begun) = self.begin_write() {
                syncer.await_idle(&self.disk);
                syncer.running = Some(syncer.worker.submit(begun));
            }
        }
    }

    /// Writes `first` and what waits behind it with one sync, and tells the shards.
    #[cfg(feature = "simulation")]
    pub fn step(&mut self, first: PendingWrite, queue: &mut UnboundedReceiver<PendingWrite>) {
        self.gather(Some(first), queue);
        self.write();
    }

    /// Adds `first` and the batches that wait to the round, until it is full.
    fn gather(&mut self, mut first: Option<PendingWrite>, queue: &mut UnboundedReceiver<PendingWrite>) {
        while !self.round.is_full()
            && let Some(write) = first.take().or_else(|| queue.try_recv().ok())
        {
            self.round.add(write);
            self.disk.stats.batches.fetch_add(1, Ordering::Relaxed);
        }
        self.disk.stats.waiting.store(queue.len() as u64, Ordering::Relaxed);
    }

    /// Passes the round to `call`. `None` after any failure: the round is then dropped, so that the queue does not grow.
    fn start(
        &mut self,
        call: impl FnOnce(&dyn LogStore, &[Write]) -> Result<(), StoreError>,
    ) -> Option<(TimedWrite, Instant)> {
        let Writer { disk, round, .. } = self;
        if !disk.has_failed.load(Ordering::Acquire) {
            let started = (disk.health.begin_write(round.bytes, clock::local_ms()), Instant::now());
            if disk.attempt(&disk.writing, |store| call(store, &round.writes)) {
                return Some(started);
            }
        }
        round.clear();
        None
    }

    fn write(&mut self) {
        let Some((timed, began)) = self.start(|store, writes| store.write(writes)) else { return };
        self.disk.acknowledge(&mut self.round, began);

        // Preallocation comes after the shards were notified, so that it does not delay this write's confirms.
        self.disk.writing.step();
        self.disk.store.make_room();
        self.disk.writing.step();
        self.disk.end_write(timed);
    }

    fn begin_write(&mut self) -> Option<Begun> {
        let (timed, began) = self.start(|store, writes| store.begin_write(writes))?;
        Some(Begun { disk: self.disk.clone(), round: std::mem::take(&mut self.round), timed, began })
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
