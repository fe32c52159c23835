//! Finds the first chunk whose timestamp is at or after a time.
//!
//! Timestamps come from the leaders' wall clocks, so they may go back, and a binary search could skip chunks. Each
//! segment therefore has a [`Summary`] of its timestamps. Appends keep it up to date, and a full segment's summary is
//! cached in a file. A summary that is missing is rebuilt from the index by the first search that needs it.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut};
use warren_files::{self as fs, File};
use warren_proto::peer::{StreamCursor, StreamSegment};

use crate::Store;
use crate::files::{INDEX, IndexRecord, TIMES, is_transient};

/// Index records in one read, which then has 112 KiB.
const RECORDS_PER_READ: u64 = 4096;

/// The timestamps of the first chunks of a segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Summary {
    chunks: u64,
    latest_ms: u64,
    /// How many chunks come before the first one whose timestamp goes back.
    sorted: u64,
}

impl Summary {
    fn push(&mut self, timestamp_ms: u64) {
        self.sorted += u64::from(self.sorted == self.chunks && timestamp_ms >= self.latest_ms);
        self.chunks += 1;
        self.latest_ms = self.latest_ms.max(timestamp_ms);
    }

    /// The file names its segment's end, so it is void if the segment has changed.
    fn encode(self, segment: &StreamSegment) -> Vec<u8> {
        let fields = [self.latest_ms, self.sorted, self.chunks, segment.bytes, segment.last_timestamp_ms];
        let mut bytes: Vec<u8> = fields.into_iter().flat_map(u64::to_be_bytes).collect();
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes
    }

    fn decode(bytes: &[u8], segment: &StreamSegment) -> Option<Self> {
        let mut fields = bytes;
        let latest_ms = fields.try_get_u64().ok()?;
        let sorted = fields.try_get_u64().ok()?.min(segment.chunks);
        Some(Summary { chunks: segment.chunks, latest_ms, sorted }).filter(|summary| summary.encode(segment) == bytes)
    }
}

impl Store {
    /// Counts the last chunk of `segment`, which is being appended.
    pub(crate) fn note_time(&self, segment: &StreamSegment) {
        let mut state = self.state.lock();
        let summary = state.times.entry(segment.first_offset).or_default();
        if summary.chunks + 1 == segment.chunks {
            summary.push(segment.last_timestamp_ms);
        }

        // The first chunk of a segment closes the one before.
        let Some(full) = state.segments.last().copied().filter(|_| segment.chunks == 1) else { return };
        let summary = state.times.get(&full.first_offset).copied().filter(|summary| summary.chunks == full.chunks);
        drop(state);
        if let Some(summary) = summary {
            self.save_summary(&full, summary);
        }
    }

    /// The file is a cache, so it is not synced, and a failure only costs a later scan.
    fn save_summary(&self, segment: &StreamSegment, summary: Summary) {
        let _ = fs::write(self.files.path(segment.first_offset, TIMES), summary.encode(segment));
    }

    /// Turns a cursor's time into an offset. `None` if all chunks are earlier. A failure marks the segment.
    pub(crate) fn seek(&self, cursor: &StreamCursor) -> io::Result<Option<StreamCursor>> {
        if cursor.timestamp_ms == 0 {
            return Ok(Some(*cursor));
        }

        let mut from = StreamCursor { offset: cursor.offset, ..StreamCursor::default() };
        while let Some(segment) = self.segment_at(&from) {
            // The index of a segment under repair may have holes behind its verified prefix.
            let verified = self.state.lock().marked.get(&segment.first_offset).copied();
            let indexed = verified.unwrap_or(segment);
            let found = match self.search(&indexed, cursor.timestamp_ms) {
                Ok(found) => found,
                Err(error) if is_transient(&error) => return Err(error),
                Err(_) if !self.retains(segment.first_offset) => None,
                Err(error) => return self.mark(segment.first_offset, verified.is_some(), &error).and(Err(error)),
            };

            if let Some(offset) = found {
                return Ok(Some(StreamCursor { offset: offset.max(from.offset), ..from }));
            }
            // The time stays in the cursor, for a search of the part that is not verified.
            if segment.last_timestamp_ms >= cursor.timestamp_ms {
                return Ok(Some(StreamCursor { timestamp_ms: cursor.timestamp_ms, ..from }));
            }
            from.offset = segment.next_offset;
        }
        Ok(None)
    }

    /// An offset in the segment's first chunk that is not earlier than `time_ms`.
    fn search(&self, segment: &StreamSegment, time_ms: u64) -> io::Result<Option<u64>> {
        if segment.chunks == 0 {
            return Ok(None);
        }
        let summary = self.summary(segment)?;
        if summary.latest_ms < time_ms {
            return Ok(None);
        }

        let index = File::open(self.files.path(segment.first_offset, INDEX))?;
        let sorted = summary.sorted.min(segment.chunks);
        let mut low = 0;
        let mut high = sorted;
        while low < high {
            let middle = u64::midpoint(low, high);
            if IndexRecord::read(&index, middle)?.timestamp_ms < time_ms {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let candidates = if low < sorted { low..low + 1 } else { sorted..segment.chunks };
        for records in batches(&index, candidates) {
            if let Some(record) = records?.iter().find(|record| record.timestamp_ms >= time_ms) {
                return Ok(Some(record.next_offset.saturating_sub(1)));
            }
        }
        Ok(None)
    }

    /// A summary of at least the chunks in `segment`.
    fn summary(&self, segment: &StreamSegment) -> io::Result<Summary> {
        let first = segment.first_offset;
        let mut summary = self.state.lock().times.get(&first).copied().unwrap_or_default();
        if summary.chunks >= segment.chunks {
            return Ok(summary);
        }

        let saved = fs::read(self.files.path(first, TIMES)).ok().and_then(|bytes| Summary::decode(&bytes, segment));
        if let Some(saved) = saved {
            summary = saved;
        } else {
            let index = File::open(self.files.path(first, INDEX))?;
            for records in batches(&index, summary.chunks..segment.chunks) {
                records?.iter().for_each(|record| summary.push(record.timestamp_ms));
            }
        }

        let mut state = self.state.lock();
        state.times.insert(first, summary);
        let is_full = state.segment(first) == Some(*segment) && state.segments.last() != Some(segment);
        drop(state);
        if is_full && saved.is_none() {
            self.if_open(|| {
                self.save_summary(segment, summary);
                Ok(())
            })?;
        }
        Ok(summary)
    }
}

fn batches(index: &File, numbers: Range<u64>) -> impl Iterator<Item = io::Result<Vec<IndexRecord>>> {
    let end = numbers.end;
    let starts = numbers.step_by(RECORDS_PER_READ as usize);
    starts.map(move |start| IndexRecord::read_many(index, start, RECORDS_PER_READ.min(end - start)))
}
