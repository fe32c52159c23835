//! The list of segments, and retention.

use std::collections::VecDeque;

use warren_proto::peer::{StreamConfig, StreamSegment};
use warren_proto::stream::Chunk;

/// Bounds a segment's index.
const MAX_CHUNKS: u64 = 256_000;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Segments {
    /// The segments, oldest first. Each spans at least one offset, and retention never deletes the last one.
    pub list: VecDeque<StreamSegment>,
    /// For each of them, the time of the log entry that wrote its last chunk. That chunk's timestamp is by the wall
    /// clock.
    pub written_ms: VecDeque<u64>,
    /// The offsets and totals of all segments together. Without a segment, it begins and ends at the initial offset.
    pub extent: StreamSegment,
}

impl Segments {
    /// Places a chunk. Returns its segment as it was before.
    pub fn push(&mut self, chunk: &Chunk, segment_bytes: u64, now_ms: u64) -> StreamSegment {
        let open = self.list.pop_back_if(|last| last.bytes < segment_bytes && (1..MAX_CHUNKS).contains(&last.chunks));
        let before = open.unwrap_or_else(|| StreamSegment::starting_at(chunk.first_offset()));
        let mut segment = before;
        segment.push(chunk);

        self.written_ms.truncate(self.list.len());
        self.written_ms.push_back(now_ms);
        self.list.push_back(segment);
        self.extent.push(chunk);
        before
    }

    /// Leaves the offsets up to this one unused. A chunk that begins there must follow.
    pub fn skip_to(&mut self, offset: u64, now_ms: u64) {
        let end = self.extent.next_offset;
        if self.list.is_empty() {
            self.extent = StreamSegment::starting_at(offset);
        } else if offset > end {
            self.list.push_back(StreamSegment {
                first_offset: end,
                next_offset: offset,
                bytes: 0,
                chunks: 0,
                ..self.extent
            });
            self.written_ms.push_back(now_ms);
        }
    }

    /// Turns a segment into a gap in the offsets. Returns whether there is such a segment.
    pub fn discard(&mut self, first_offset: u64) -> bool {
        let Some(segment) = self.list.iter_mut().find(|segment| segment.first_offset == first_offset) else {
            return false;
        };
        self.extent.bytes -= std::mem::take(&mut segment.bytes);
        self.extent.chunks -= std::mem::take(&mut segment.chunks);
        true
    }

    pub fn expires_at(&self, config: &StreamConfig) -> Option<u64> {
        let oldest = self.written_ms.front().filter(|_| self.list.len() > 1)?;
        Some(oldest.saturating_add(config.max_age_ms?))
    }

    /// Drops the segments that retention no longer keeps. Returns whether there were any.
    pub fn trim(&mut self, config: &StreamConfig, now_ms: u64) -> bool {
        let count = self.list.len();
        while self.list.len() > 1 {
            let oldest = self.list[0];
            // A gap is dropped at once. A segment is dropped if the remaining ones still reach the size limit.
            let surplus =
                oldest.chunks == 0 || config.max_bytes.is_some_and(|max| self.extent.bytes - oldest.bytes >= max);
            if !surplus && self.expires_at(config).is_none_or(|at| at > now_ms) {
                break;
            }

            self.list.pop_front();
            self.written_ms.pop_front();
            self.extent.first_offset = oldest.next_offset;
            self.extent.bytes -= oldest.bytes;
            self.extent.chunks -= oldest.chunks;
        }
        self.list.len() < count
    }
}
