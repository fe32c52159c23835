//! Distinguishes chunks that are lost from chunks that are only unreadable for now.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_stream_store::Chunks;

use super::Streams;

/// Why a replica gave no chunks. If replicas give different reasons, the one that is declared last here applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Miss {
    /// The replica's files lack the chunks.
    Lost,
    /// The replica is not running, or did not reply.
    Unreachable,
    /// The replica may have the chunks soon.
    Pending,
}

/// A segment whose repair has come to a missing or corrupt chunk.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Hole {
    /// The segment's first offset.
    pub first_offset: u64,
    /// Its last offset.
    pub last_offset: u64,
    /// The chunk's first offset.
    pub lost_offset: u64,
    position: Option<u64>,
}

impl Streams {
    pub(super) fn local_holes(&self, group: GroupId) -> Vec<Hole> {
        let hole = |(segment, cursor): (StreamSegment, StreamCursor)| Hole {
            first_offset: segment.first_offset,
            last_offset: segment.next_offset - 1,
            lost_offset: cursor.offset,
            position: cursor.position,
        };
        self.replica(group).into_iter().flat_map(|replica| replica.store.holes()).map(hole).collect()
    }

    /// Reads from this node's replica, or else from another.
    pub(super) async fn read_any(
        self: &Arc<Self>,
        group: GroupId,
        cursor: StreamCursor,
        max_bytes: u64,
    ) -> Result<Chunks, Miss> {
        // A replica does not know the timestamps in its holes, so a search by time tries the others first.
        if cursor.timestamp_ms > 0
            && self.is_incomplete(group)
            && let Ok(read) = self.search_elsewhere(group, cursor, max_bytes).await
        {
            return Ok(read);
        }

        let here = match self.replica(group) {
            Some(replica) => match self.read(&replica, cursor, max_bytes).await {
                Ok(read) => return Ok(read),
                Err(miss) => miss,
            },
            None if self.is_member(group) => Miss::Unreachable,
            None => Miss::Lost,
        };

        // Peers serve few calls at once, so only some readers may wait there for new chunks.
        let long_poll = self.long_polls.try_acquire();
        let _turn = if long_poll.is_ok() { None } else { Some(self.fetches.acquire().await) };
        self.fetch(group, cursor, max_bytes, long_poll.is_ok()).await.map_err(|elsewhere| here.max(elsewhere))
    }

    /// Like `read_any`, but drops the error, for a caller that retries whatever the reason.
    pub(crate) async fn read_chunks(
        self: &Arc<Self>,
        group: GroupId,
        cursor: StreamCursor,
        max_bytes: u64,
    ) -> Option<Chunks> {
        self.read_any(group, cursor, max_bytes).await.ok()
    }

    fn is_member(&self, group: GroupId) -> bool {
        self.metadata
            .queue_of_group(group)
            .is_some_and(|queue| queue.members.iter().any(|m| m.node == self.transport.me()))
    }

    /// The holes that no running replica can fill, one for each segment, and whether all replicas replied, so that the
    /// loss is certain.
    pub async fn lost_segments(self: &Arc<Self>, stream: &QueueTarget) -> (Vec<Hole>, bool) {
        let mut lost = BTreeMap::new();
        let mut certain = true;
        for member in &stream.record().members {
            for hole in self.holes(member.node, stream.group).await.unwrap_or_default() {
                let cursor = StreamCursor { offset: hole.lost_offset, timestamp_ms: 0, position: hole.position };
                if let Err(miss @ (Miss::Lost | Miss::Unreachable)) = self.read_any(stream.group, cursor, 0).await {
                    certain &= miss == Miss::Lost;
                    lost.insert(hole.first_offset, hole);
                }
            }
        }
        (lost.into_values().collect(), certain)
    }
}
