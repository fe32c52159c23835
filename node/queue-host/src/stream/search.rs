//! Searches a stream for a time that its last chunk has not reached.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_proto::ids::GroupId;
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_stream_store::Chunks;

use super::Streams;
use super::loss::Miss;

/// How long this node's replica may take to catch up before the other replicas are asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);

impl Streams {
    /// The offset of the first chunk in `extent` that is not earlier than `timestamp_ms`. Unlike a reader, the search
    /// does not wait for such a chunk.
    pub(crate) async fn first_at(
        self: &Arc<Self>,
        group: GroupId,
        extent: &StreamSegment,
        timestamp_ms: u64,
    ) -> Option<u64> {
        if extent.chunks < 2 {
            return None;
        }

        let cursor = StreamCursor { offset: extent.first_offset, timestamp_ms, position: None };
        // Only a replica that has all chunks can tell that there is no such chunk.
        let read = match self.replica(group) {
            Some(replica) => {
                let is_current = timeout(CATCH_UP_TIMEOUT, replica.reaches(extent.last_chunk)).await.is_ok();
                let here = self.read(&replica, cursor, 0).await;
                if is_current && !self.is_incomplete(group) {
                    here
                } else {
                    self.search_elsewhere(group, cursor, 0).await.or(here)
                }
            }
            None => self.search_elsewhere(group, cursor, 0).await,
        };

        let read = read.ok()?;
        let offset = read.chunks.first().map_or(read.next.offset, |chunk| chunk.first_offset());
        (offset < extent.next_offset).then_some(offset)
    }

    /// Reads from another replica, without waiting for new chunks.
    pub(super) async fn search_elsewhere(
        &self,
        group: GroupId,
        cursor: StreamCursor,
        max_bytes: u64,
    ) -> Result<Chunks, Miss> {
        let _turn = self.fetches.acquire().await;
        self.fetch(group, cursor, max_bytes, false).await
    }
}
