//! The store's interface for queues: appending, removing, and waiting for writes.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_proto::batch::BodyKey;
use warren_proto::ids::GroupId;
use warren_proto::message::annotations::body_id;
use warren_queues::MsgIds;

use crate::checkpoint::{self, CleanShutdown};
use crate::corruption::Corruption;
use crate::directory::{Directory, MANIFEST};
use crate::driver::{Driver, Signal};
use crate::error::{Result, StoreError, at};
use crate::index::{Block, Index};
use crate::reader::Reader;
use crate::record::{self, BLOCK_SPAN, BlockHeader, BodyId, Key, NewMessage, Prepared, Record};
use crate::recovery::{self, Recovered};
use crate::segment::Location;
use crate::traffic::DiskTraffic;

/// The queue in which the host records dead letters. No real queue has this id, and its records are neither counted nor
/// salvaged as messages.
pub const JOURNAL: GroupId = GroupId(0);

/// Content bytes of a block, unless one message has more. Reading a message reads its whole block.
const BLOCK_BYTES: usize = 32 << 10;
/// A body of this size is a record of its own, which queues share.
const SHARED_BODY_BYTES: usize = 4096;

/// The settings of a store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// Whether durable messages are synced. Otherwise the operating system decides when they reach the disk.
    pub fsync: bool,
    /// Bytes of messages kept in memory, for all queues together.
    pub cache_bytes: usize,
    /// Size at which a segment is closed.
    pub segment_bytes: u32,
    /// How long a segment stays less than half live before it is compacted. The delay avoids copying a segment that
    /// consumers are about to empty.
    pub compaction_delay: Duration,
}

impl Default for StoreConfig {
    fn default() -> Self {
        StoreConfig {
            fsync: true,
            cache_bytes: 32 << 20,
            segment_bytes: 32 << 20,
            compaction_delay: Duration::from_secs(10),
        }
    }
}

/// The disk space and memory that a store uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Bytes of segments.
    pub disk_bytes: u64,
    /// The part of `disk_bytes` that holds messages of queues.
    pub live_bytes: u64,
    /// Bytes of messages in memory.
    pub memory_bytes: u64,
}

pub(crate) type Callback = Box<dyn FnOnce() + Send>;

/// What callers and the writer thread share.
pub(crate) struct Shared {
    pub config: StoreConfig,
    pub directory: Directory,
    /// All queues share this lock, so it is never held during I/O, encoding or checksums.
    pub state: Mutex<State>,
    pub work: Signal,
}

#[derive(Default)]
pub(crate) struct State {
    pub index: Index,
    /// See [`Store::after_writes`] and [`Store::after_buffered_writes`].
    pub callbacks: Vec<Callback>,
    /// Whether one of `callbacks` waits for a sync.
    pub is_sync_awaited: bool,
    /// See [`Store::after_removals`].
    pub after_removals: Vec<Callback>,
    pub closing: bool,
    /// When the writer's thread began the round that it is in.
    pub round_began: Option<Instant>,
}

/// The messages of all classic queues of a node. Appends to one queue must not overlap in time.
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    last_body: AtomicU64,
    corruption: Corruption,
    writer: Mutex<Option<Driver>>,
}

impl Store {
    /// Opens or creates the store at `path`, and hands each stored queue to `restore`.
    ///
    /// After a failed write `on_failure` is called, and no callback runs any more.
    pub fn open(
        path: &Path,
        config: StoreConfig,
        restore: impl FnMut(Recovered<'_>),
        on_failure: impl FnOnce(StoreError) + Send + 'static,
    ) -> Result<Store> {
        let directory = Directory::create(path)?;
        let (index, last_body, corruption) = recovery::recover(&directory, restore)?;
        let state = Mutex::new(State { index, ..State::default() });
        let shared = Arc::new(Shared { config, directory, state, work: Signal::default() });
        let writer = Driver::start(Arc::clone(&shared), on_failure).map_err(at(path))?;
        Ok(Store { shared, last_body: last_body.into(), corruption, writer: Mutex::new(Some(writer)) })
    }

    /// Whether `path` has the list of segments that [`open`](Self::open) leaves there.
    pub fn has_manifest(path: &Path) -> bool {
        warren_files::exists(path.join(MANIFEST))
    }

    /// What was missing when the store was opened.
    pub fn corruption(&self) -> &Corruption {
        &self.corruption
    }

    /// Adds messages, in ascending order of position. They can be read at once.
    ///
    /// Returns whether their publisher has to wait, because a message is durable or the disk is behind. It then calls
    /// [`after_writes`](Self::after_writes) or [`after_buffered_writes`](Self::after_buffered_writes), which start the
    /// write.
    #[must_use]
    pub fn append(&self, queue: GroupId, mut messages: &[NewMessage<'_>]) -> bool {
        let mut blocks = Vec::new();
        while let Some(leading) = messages.first() {
            let (block, rest) = messages.split_at(block_len(messages));
            let first = leading.entry.position;
            let present = block.iter().fold(0, |bits, message| bits | record::bit(first, message.entry.position));
            let body = has_shared_body(leading).then(|| self.add_body(leading));
            let header = BlockHeader { queue, first, present, body, durable: leading.entry.durable };
            let record = Record::Encoded(record::encode_block(&header, block));
            blocks.push((header, Prepared::new(record, header.durable)));
            messages = rest;
        }

        let durable = blocks.iter().any(|(header, _)| header.durable);
        let index = &mut self.shared.state.lock().index;
        for (header, record) in blocks {
            let key = Key::Block { queue, first: header.first };
            index.add_block(queue, Block::new(&header, Location::default()));
            index.cache.insert(key, record, None);
            if header.durable {
                // The body goes first, so that a torn write leaves no block without it.
                header.body.map(Key::Body).into_iter().chain([key]).for_each(|key| index.cache.write(key));
            }
        }

        // A caller that has to wait wakes the writer itself, in `after_writes`.
        let limit = self.shared.config.cache_bytes;
        index.cache.evict(limit);
        let wait = durable || index.cache.spilling_bytes > limit / 4;
        if !wait && index.cache.has_writes() {
            self.shared.work.notify_one();
        }
        wait
    }

    /// Adds a body, or shares an equal one from the cache. Bodies are compared by content, because each queue gets its
    /// own buffer for a message that comes from another node. A body that has left the cache is found by its key.
    fn add_body(&self, message: &NewMessage<'_>) -> BodyId {
        let body = message.body;
        let digest = (body.len() as u32, crc32c::crc32c(body));
        let known = self.shared.state.lock().index.cache.find_body(digest);
        if let Some((id, record)) = known
            && record.rest() == *body
            && self.shared.state.lock().index.share_body(id)
        {
            return id;
        }

        let key = body_id(message.head).map(|id| BodyKey::of(id, body));
        let id = BodyId::MIN.saturating_add(self.last_body.fetch_add(1, Ordering::Relaxed));
        let record = Prepared::new(Record::body(id, message), message.entry.durable);
        let index = &mut self.shared.state.lock().index;
        // Look the key up under the lock that adds it, so that two queues do not both add the body.
        if let Some(stored) = key.and_then(|key| index.body_keys.id_of(key))
            && index.share_body(stored)
        {
            return stored;
        }

        index.add_body(id, Location::default());
        index.cache.insert(Key::Body(id), record, Some(digest));
        if let Some(key) = key {
            index.body_keys.insert(id, key);
        }
        id
    }

    /// Whether a message with this body would add no copy of it to the store.
    pub fn has_body(&self, key: BodyKey) -> bool {
        self.shared.state.lock().index.body_keys.id_of(key).is_some()
    }

    /// Whether a message shares its stored body with another message.
    pub fn is_body_shared(&self, queue: GroupId, position: u64) -> bool {
        self.shared.state.lock().index.is_body_shared(queue, position)
    }

    /// Calls `done` on the writer thread once the durable messages appended so far are written and, with
    /// [`fsync`](StoreConfig::fsync), synced. Callbacks run in order.
    pub fn after_writes(&self, done: impl FnOnce() + Send + 'static) {
        self.push_callback(Box::new(done), true);
    }

    /// Like [`after_writes`](Self::after_writes), and in order with its callbacks, but does not wait for the sync. Use
    /// it where nobody lets go of another copy when `done` is called.
    pub fn after_buffered_writes(&self, done: impl FnOnce() + Send + 'static) {
        self.push_callback(Box::new(done), false);
    }

    fn push_callback(&self, done: Callback, awaits_sync: bool) {
        let mut state = self.shared.state.lock();
        state.callbacks.push(done);
        state.is_sync_awaited |= awaits_sync;
        drop(state);
        self.shared.work.notify_one();
    }

    /// Like [`after_writes`](Self::after_writes), for the appends and the removals so far.
    pub fn after_removals(&self, done: impl FnOnce() + Send + 'static) {
        self.shared.state.lock().after_removals.push(Box::new(done));
        self.shared.work.notify_one();
    }

    /// A reader of a queue's messages.
    pub fn reader(&self, queue: GroupId) -> Reader<'_> {
        Reader::new(&self.shared, queue)
    }

    /// Removes messages. That is written a moment later, and never before what was appended earlier.
    pub fn remove(&self, queue: GroupId, positions: &MsgIds) {
        self.remove_ranges(queue, ranges(positions));
    }

    /// The position of the oldest message that a queue has, written or not.
    pub fn first_position(&self, queue: GroupId) -> Option<u64> {
        self.shared.state.lock().index.first_position(queue)
    }

    /// Removes all messages of a queue.
    pub fn delete_queue(&self, queue: GroupId) {
        self.remove_ranges(queue, std::iter::once(0..u64::MAX));
        self.shared.state.lock().index.traffic.by_queue.remove(&queue);
    }

    /// Keeps the segments of a queue that is about to be deleted in the directory `quarantine`, for seven days. Returns
    /// their number, or `None` if they cannot be kept.
    pub fn quarantine_queue(&self, queue: GroupId) -> Option<usize> {
        let segments = self.shared.state.lock().index.segments_of(queue);
        segments.iter().all(|segment| self.shared.directory.quarantine(*segment)).then_some(segments.len())
    }

    /// Where quarantined segments are. It exists only once there has been one.
    pub fn quarantine_path(&self) -> PathBuf {
        self.shared.directory.quarantine_path()
    }

    fn remove_ranges(&self, queue: GroupId, ranges: impl Iterator<Item = Range<u64>>) {
        let index = &mut self.shared.state.lock().index;
        let known = index.has_garbage;
        index.remove(queue, ranges);
        if index.has_garbage && !known {
            self.shared.work.notify_one();
        }
    }

    /// How many of a queue's messages are in memory, and the bytes of their records.
    pub fn in_memory(&self, queue: GroupId) -> (u64, u64) {
        self.shared.state.lock().index.in_memory(queue)
    }

    /// The disk reads and writes of one queue, or of all queues for `None`.
    pub fn traffic(&self, queue: Option<GroupId>) -> DiskTraffic {
        let traffic = &self.shared.state.lock().index.traffic;
        queue.map_or(traffic.total, |queue| traffic.by_queue.get(&queue).copied().unwrap_or_default())
    }

    /// For how long the writer has been in its current round. It never waits, so `None` may also mean a busy lock.
    pub fn writing_for(&self) -> Option<Duration> {
        Some(self.shared.state.try_lock()?.round_began?.elapsed())
    }

    /// Disk and memory in use.
    pub fn stats(&self) -> StoreStats {
        let index = &self.shared.state.lock().index;
        StoreStats {
            disk_bytes: index.segments.values().map(|usage| usage.total).sum(),
            live_bytes: index.segments.values().map(|usage| usage.live).sum(),
            memory_bytes: (index.cache.bytes + index.cache.spilling_bytes) as u64,
        }
    }

    /// Writes and syncs everything. At the next start only the `delivered` positions count as redelivered.
    pub fn close(&self, delivered: impl IntoIterator<Item = (GroupId, MsgIds)>) -> Result<()> {
        self.shared.state.lock().index.release_all();
        if !self.stop_writer() {
            return Ok(());
        }

        let mut clean = CleanShutdown::default();
        for (queue, positions) in delivered.into_iter().filter(|(_, positions)| !positions.is_empty()) {
            let mut ranges: Vec<_> = ranges(&positions).collect();
            ranges.sort_unstable_by_key(|range| range.start);
            clean.delivered.insert(queue.0, ranges);
        }
        let counts = self.shared.state.lock().index.message_counts();
        checkpoint::save(&self.shared.directory.clean_shutdown(), &(clean, counts))
    }

    /// Stops the writer. Returns whether it was running and wrote everything.
    fn stop_writer(&self) -> bool {
        self.shared.state.lock().closing = true;
        self.shared.work.notify_one();
        let writer = self.writer.lock().take();
        writer.is_some_and(Driver::finish)
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.stop_writer();
    }
}

fn ranges(positions: &MsgIds) -> impl Iterator<Item = Range<u64>> {
    positions.runs().iter().map(|run| run.start..run.start.saturating_add(run.count))
}

fn has_shared_body(message: &NewMessage<'_>) -> bool {
    message.body.len() >= SHARED_BODY_BYTES
}

/// How many of `messages` go into the block of the first.
fn block_len(messages: &[NewMessage<'_>]) -> usize {
    let first = &messages[0];
    let mut bytes = 0;
    let fits = |message: &&NewMessage<'_>| {
        bytes += message.entry.size() as usize;
        bytes <= BLOCK_BYTES
            && !has_shared_body(message)
            && message.entry.durable == first.entry.durable
            && message.entry.position - first.entry.position < BLOCK_SPAN
    };
    messages.iter().take_while(fits).count().max(1)
}
