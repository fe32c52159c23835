//! Follows a stream from a cursor.
//!
//! A reader's buffer is a cache within the memory budget. A reader that waits for a slow consumer drops its buffer, and
//! reads the chunks again later. It drops the buffer at once if the budget had no room for it. No reader ever waits for
//! another's memory.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::timeout;
use warren_proto::ids::GroupId;
use warren_proto::peer::StreamCursor;
use warren_proto::stream::{Chunk, Entry, UnpackError};
use warren_raft::meter::Charge;
use warren_stream_store::{Chunks, READ_BYTES};

use super::Streams;
use super::loss::Miss;

/// Pause after no replica had anything.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The size of a read while the budget is spent. Any reader may keep this much.
const SMALL_READ: u64 = 64 << 10;
/// How long a buffer is kept for a consumer that takes nothing.
const KEEP_FOR: Duration = Duration::from_secs(1);
/// How long [`Reader::wait_for`] may delay its result to read a released buffer again.
const REFILL_TIMEOUT: Duration = Duration::from_secs(1);
/// The size in bytes above which a sub-batch is unpacked on the blocking pool.
const INLINE_UNPACK: usize = 256 << 10;
/// The larger sub-batches that a node unpacks at a time. The budget counts their memory only afterwards.
pub(super) const CONCURRENT_UNPACKS: usize = 4;

/// Why a reader cannot go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The stream is gone.
    #[error("the stream is deleted")]
    Deleted,
    /// Every replica has reported that it lacks the chunk at this offset.
    #[error(
        "offset {0} is missing or corrupt on every replica: subscribe at a later offset, or run discard_lost_segments"
    )]
    Lost(u64),
    /// A publisher has sent a sub-batch whose messages cannot be read.
    #[error("cannot read the sub-batch at offset {first}: {cause}; subscribe at offset {next} to skip it")]
    Unreadable {
        /// The offset of its first message.
        first: u64,
        /// The offset after its last message.
        next: u64,
        /// What is wrong with it.
        cause: UnpackError,
    },
}

/// The messages of a sub-batch, kept while a consumer takes them in several batches.
struct Unpacked {
    first_offset: u64,
    plain: Bytes,
    _charge: Charge,
}

/// What is left of one read; never empty.
struct Buffer {
    chunks: VecDeque<Chunk>,
    /// The sub-batch that was unpacked last.
    unpacked: Option<Unpacked>,
    /// Whether the buffer may be kept while the reader waits for its consumer.
    admitted: bool,
    _charge: Charge,
}

/// Reads committed chunks in order. It needs no leader, and outlives any replica. All calls are cancel safe.
pub struct Reader {
    streams: Arc<Streams>,
    group: GroupId,
    /// The position after the last buffered chunk.
    cursor: StreamCursor,
    buffer: Option<Buffer>,
}

impl Reader {
    /// A reader whose first chunk holds the cursor's offset.
    pub fn new(streams: &Arc<Streams>, group: GroupId, cursor: StreamCursor) -> Self {
        *streams.readers.lock().entry(group).or_default() += 1;
        Reader { streams: Arc::clone(streams), group, cursor, buffer: None }
    }

    /// The next offset to be read.
    pub fn offset(&self) -> u64 {
        self.front().map_or(self.cursor.offset, Chunk::first_offset)
    }

    /// The next chunk, if it is in the buffer.
    pub fn front(&self) -> Option<&Chunk> {
        self.buffer.as_ref()?.chunks.front()
    }

    /// Takes the next chunk from the buffer.
    pub fn pop(&mut self) -> Option<Chunk> {
        let chunk = self.buffer.as_mut()?.chunks.pop_front();
        self.buffer.take_if(|buffer| buffer.chunks.is_empty());
        chunk
    }

    /// The messages of an entry of `chunk` as a run of simple entries. `first` is the entry's offset.
    pub async fn unpack(&mut self, chunk: &Chunk, first: u64, entry: Entry<'_>) -> Result<Bytes, ReadError> {
        let encoded = chunk.stored().slice_ref(entry.as_bytes());
        if !entry.is_sub_batch() {
            return Ok(encoded);
        }
        let kept = self.buffer.as_ref().and_then(|buffer| buffer.unpacked.as_ref());
        if let Some(kept) = kept.filter(|kept| kept.first_offset == first) {
            return Ok(kept.plain.clone());
        }

        let plain =
            if entry.unpacked_len() <= INLINE_UNPACK { entry.unpack() } else { self.unpack_large(encoded).await };
        let plain = Bytes::from(plain.map_err(|cause| {
            let error = ReadError::Unreadable { first, next: first.saturating_add(entry.records().into()), cause };
            self.log_failure(&error);
            error
        })?);

        if let Some(buffer) = &mut self.buffer {
            let budget = &self.streams.budget;
            buffer.unpacked = None;
            buffer.admitted &= !budget.is_spent() || plain.len() as u64 <= SMALL_READ;
            let charge = budget.charge(entry.unpacked_len());
            buffer.unpacked = Some(Unpacked { first_offset: first, plain: plain.clone(), _charge: charge });
        }
        Ok(plain)
    }

    async fn unpack_large(&self, encoded: Bytes) -> Result<Vec<u8>, UnpackError> {
        // The thread holds the permit, because it goes on even if the consumer ends.
        let permit = Arc::clone(&self.streams.unpacks).acquire_owned().await;
        let unpacking = warren_env::blocking::spawn(move || {
            let _permit = permit;
            Entry::read(&mut &encoded[..]).map(Entry::unpack)
        });
        unpacking.await.ok().flatten().unwrap_or(Err(UnpackError::Corrupt("compressed")))
    }

    fn log_failure(&self, error: &ReadError) {
        let stream = self.streams.metadata.queue_of_group(self.group).map(|queue| queue.name.to_string());
        tracing::error!(stream, group = %self.group, %error, "stream reader failed");
    }

    /// Waits until the buffer has chunks, or the reader has skipped a discarded segment.
    pub async fn fill(&mut self) -> Result<(), ReadError> {
        if self.buffer.is_none() {
            let Chunks { chunks, next, buffer_bytes } = self.read().await?;
            let budget = &self.streams.budget;
            let admitted = !budget.is_spent() || buffer_bytes as u64 <= SMALL_READ;
            self.buffer = (!chunks.is_empty()).then(|| Buffer {
                chunks: chunks.into(),
                unpacked: None,
                admitted,
                _charge: budget.charge(buffer_bytes),
            });
            self.cursor = next;
        }
        Ok(())
    }

    async fn read(&self) -> Result<Chunks, ReadError> {
        let streams = &self.streams;
        let offset = self.cursor.offset;
        while streams.metadata.has_queue(self.group) {
            if let Some(replica) = streams.replica(self.group) {
                replica.reaches(offset).await;
            }

            let max_bytes = if streams.budget.is_spent() { SMALL_READ } else { READ_BYTES };
            match streams.read_any(self.group, self.cursor, max_bytes).await {
                Ok(read) => return Ok(read),
                Err(Miss::Lost) => {
                    self.log_failure(&ReadError::Lost(offset));
                    return Err(ReadError::Lost(offset));
                }
                Err(Miss::Unreachable | Miss::Pending) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
        Err(ReadError::Deleted)
    }

    /// Awaits a future that depends on the consumer, and frees the buffer if that takes long. Afterwards the buffer may
    /// be empty, or begin at a later chunk if retention has passed it.
    pub async fn wait_for<T>(&mut self, consumer: impl Future<Output = T>) -> T {
        let mut consumer = pin!(consumer);
        let early = match &self.buffer {
            None => return consumer.await,
            Some(buffer) if buffer.admitted => timeout(KEEP_FOR, &mut consumer).await.ok(),
            Some(_) => consumer.as_mut().now_or_never(),
        };
        if let Some(outcome) = early {
            return outcome;
        }

        // The consumer is slow, and must not keep memory from other readers.
        self.release();
        let outcome = consumer.await;
        // Ignore an error here. The caller's next `fill` runs into it again and returns it.
        let _ = timeout(REFILL_TIMEOUT, self.fill()).await;
        outcome
    }

    /// Drops the buffer and goes back to its beginning.
    fn release(&mut self) {
        self.cursor.offset = self.offset();
        let unread = self.buffer.take().into_iter().flat_map(|buffer| buffer.chunks);
        let bytes: u64 = unread.map(|chunk| chunk.stored().len() as u64).sum();
        self.cursor.position = self.cursor.position.and_then(|position| position.checked_sub(bytes));
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut readers = self.streams.readers.lock();
        if let Some(count @ 2..) = readers.remove(&self.group) {
            readers.insert(self.group, count - 1);
        }
    }
}
