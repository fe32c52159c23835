//! Follows a stream from a cursor.

use std::sync::Arc;
use std::time::Duration;

use warren_proto::ids::GroupId;
use warren_proto::peer::StreamCursor;
use warren_proto::stream::Chunk;
use warren_stream_store::Chunks;

use super::Streams;

/// Pause after no replica had anything.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Reads committed chunks in order. It needs no leader, and outlives any replica.
pub struct Reader {
    streams: Arc<Streams>,
    group: GroupId,
    cursor: StreamCursor,
}

impl Reader {
    /// A reader whose first chunk holds the cursor's offset.
    pub fn new(streams: &Arc<Streams>, group: GroupId, cursor: StreamCursor) -> Self {
        *streams.readers.lock().entry(group).or_default() += 1;
        Reader { streams: Arc::clone(streams), group, cursor }
    }

    /// The next offset to be read.
    pub fn offset(&self) -> u64 {
        self.cursor.offset
    }

    /// Waits for the next chunks, about 1 MiB at most. `None` once the stream is deleted. Cancel safe.
    pub async fn next(&mut self) -> Option<Vec<Chunk>> {
        while self.streams.metadata.has_queue(self.group) {
            if let Some(Chunks { chunks, next }) = self.attempt().await {
                self.cursor = next;
                return Some(chunks);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
        None
    }

    async fn attempt(&self) -> Option<Chunks> {
        if let Some(replica) = self.streams.replica(self.group)
            && replica.reaches(self.cursor.offset).await
            && let Some(read) = self.streams.read(&replica, self.cursor).await
            && !read.chunks.is_empty()
        {
            return Some(read);
        }
        let long_poll = self.streams.long_polls.try_acquire();
        self.streams.fetch(self.group, self.cursor, long_poll.is_ok()).await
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
