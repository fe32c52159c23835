//! Finds and reads chunks.

use std::io::{self, Seek, SeekFrom};

use bytes::Bytes;
use warren_files::File;
use warren_files::stats::{READS, REOPENS, SEEKS};
use warren_proto::peer::{StreamChunks, StreamCursor, StreamSegment};
use warren_proto::stream::{Chunk, ChunkError};

use crate::Store;
use crate::files::{Files, INDEX, IndexRecord, SEGMENT, is_transient};
use crate::stub::{self, Stub};

/// The most bytes of one read, unless its only chunk is larger.
pub const READ_BYTES: u64 = 1 << 20;
/// The smallest read. It covers any chunk's header, which gives the chunk's length.
const MIN_READ_BYTES: u64 = 4096;

/// Verified, consecutive chunks of one segment.
#[derive(Debug)]
pub struct Chunks {
    /// Empty at the end of the stream, and for a discarded segment.
    pub chunks: Vec<Chunk>,
    /// The cursor for the next read.
    pub next: StreamCursor,
    /// The size of the allocation that the chunks share.
    pub buffer_bytes: usize,
}

impl Chunks {
    fn none(next: StreamCursor) -> Self {
        Chunks { chunks: Vec::new(), next, buffer_bytes: 0 }
    }

    /// The form for another node.
    pub fn encode(&self) -> StreamChunks {
        let stored: Vec<&[u8]> = self.chunks.iter().map(|chunk| &chunk.stored()[..]).collect();
        StreamChunks { stored: stored.concat().into(), next: Some(self.next), lost: false }
    }

    /// Verifies what another node sent.
    pub fn decode(StreamChunks { mut stored, next, .. }: StreamChunks) -> Option<Self> {
        let buffer_bytes = stored.len();
        let chunks = std::iter::from_fn(|| Chunk::split_from(&mut stored).ok()).collect();
        stored.is_empty().then_some(Chunks { chunks, next: next?, buffer_bytes })
    }
}

impl Store {
    /// Reads from the cursor, or from the oldest chunk if retention has passed it. A failure marks the segment.
    pub fn read(&self, cursor: &StreamCursor, max_bytes: u64) -> io::Result<Chunks> {
        let Some(cursor) = &self.seek(cursor)? else { return Ok(Chunks::none(*cursor)) };
        loop {
            let Some(segment) = self.segment_at(cursor) else { return Ok(Chunks::none(*cursor)) };
            if segment.chunks == 0 {
                return Ok(Chunks::none(StreamCursor { position: None, ..segment.end() }));
            }

            // In a segment under repair, search only the verified prefix if the cursor lies in it. The rest of the
            // index may have holes.
            let verified = self.state.lock().marked.get(&segment.first_offset).copied();
            let verified = verified.filter(|v| v.chunks > 0 && !precedes(v.next_offset, v.last_timestamp_ms, cursor));
            let error = match self.files.read(&verified.unwrap_or(segment), cursor, max_bytes.min(READ_BYTES)) {
                Err(error) if !is_transient(&error) => error,
                outcome => return outcome,
            };

            // If retention deleted the segment meanwhile, the error means nothing and the read goes on behind it.
            if self.state.lock().segment(segment.first_offset).is_some() {
                self.mark(segment.first_offset, verified.is_some(), &error)?;
                return Err(error);
            }
        }
    }

    /// Whether a failed read needs chunks from another replica. A corrupt index does not: it is rebuilt locally.
    pub fn lacks(&self, cursor: &StreamCursor, error: &io::Error) -> bool {
        !is_transient(error)
            && self.segment_at(cursor).is_some_and(|segment| self.state.lock().stalled.contains(&segment.first_offset))
    }

    pub(crate) fn segment_at(&self, cursor: &StreamCursor) -> Option<StreamSegment> {
        let segments = &self.state.lock().segments;
        let rest = &segments[segments.partition_point(|segment| segment.next_offset <= cursor.offset)..];
        rest.iter().find(|segment| segment.last_timestamp_ms >= cursor.timestamp_ms).copied()
    }
}

/// Whether a chunk or segment with this end and last time lies wholly before the cursor.
fn precedes(next_offset: u64, timestamp_ms: u64, cursor: &StreamCursor) -> bool {
    next_offset <= cursor.offset || timestamp_ms < cursor.timestamp_ms
}

impl Files {
    /// Reads at least one chunk, and stops before one that is corrupt.
    pub fn read(&self, segment: &StreamSegment, cursor: &StreamCursor, max_bytes: u64) -> io::Result<Chunks> {
        let (mut offset, mut position) = self.locate(segment, cursor)?;
        let mut stored = self.read_bytes(segment, position, max_bytes.max(MIN_READ_BYTES))?;
        let mut buffer_bytes = stored.len();
        let mut parsed = Chunk::split_from(&mut stored);

        // The first chunk is read whole, even beyond `max_bytes`.
        if let Err(ChunkError::Truncated(len)) = parsed {
            stored = self.read_bytes(segment, position, len as u64)?;
            buffer_bytes = stored.len();
            parsed = Chunk::split_from(&mut stored);
        }

        let mut chunks = Vec::new();
        while let Some(chunk) = parsed.ok().filter(|chunk| chunk.first_offset() == offset) {
            offset = chunk.next_offset();
            position += chunk.stored().len() as u64;
            chunks.push(chunk);
            parsed = Chunk::split_from(&mut stored);
        }
        if chunks.is_empty() {
            return Err(io::Error::other(format!("the chunk at byte {position} is missing or corrupt")));
        }
        Ok(Chunks { chunks, next: StreamCursor { offset, timestamp_ms: 0, position: Some(position) }, buffer_bytes })
    }

    /// Reads `len` bytes from a chunk's position, with chunks in place of stubs. Such a chunk is whole: the result is
    /// longer if the first one needs that, and ends before a later one that does not fit or cannot be read.
    fn read_bytes(&self, segment: &StreamSegment, position: u64, len: u64) -> io::Result<Bytes> {
        let rest = segment.bytes.saturating_sub(position) as usize;
        let len = rest.min(len as usize);
        let mut file = REOPENS.time(|| File::open(self.path(segment.first_offset, SEGMENT)))?;
        let mut fill = |bytes: &mut Vec<u8>, end: usize| {
            if bytes.len() < end {
                SEEKS.time(|| file.seek(SeekFrom::Start(position + bytes.len() as u64)))?;
                READS.add_bytes(READS.time(|| file.read_up_to((end - bytes.len()) as u64, bytes))?);
            }
            io::Result::Ok(())
        };

        let mut bytes = Vec::with_capacity(len);
        // Where the next chunk begins, and where the last stub's chunk ended.
        let mut at = 0;
        let mut plain_from = 0;
        while at < len {
            let header_end = at + MIN_READ_BYTES as usize;
            if bytes.len() < header_end {
                // Read further ahead the longer no stub has occurred. A stub is followed by a hole in the file, which
                // is not worth reading.
                fill(&mut bytes, len.min(header_end + 4 * (at - plain_from)))?;
            }
            let next = bytes.get(at..).unwrap_or_default();
            if let Some(chunk_len) = Chunk::claimed_len(next) {
                at += chunk_len;
                continue;
            }

            // Not a chunk, so either a stub, which is replaced by its chunk, or corruption.
            let Some(stub_len) = stub::stored_len(next) else { break };
            fill(&mut bytes, rest.min(at + stub_len))?;
            let stub =
                Stub::parse(&bytes[at..]).filter(|stub| at + stub.chunk_len() <= if at == 0 { rest } else { len });
            let Some(stub) = stub else { break };
            bytes.truncate(at);
            let blob = REOPENS.time(|| File::open(self.link_path(segment.first_offset, stub.link)));
            match blob.and_then(|mut blob| READS.transfer(stub.chunk_len(), || stub.expand(&mut blob, &mut bytes))) {
                Ok(()) => {
                    at = bytes.len();
                    plain_from = at;
                }
                Err(error) if at == 0 => return Err(error),
                Err(_) => break,
            }
        }

        fill(&mut bytes, at.min(len))?;
        bytes.truncate(at);
        // Free the spare capacity, because readers account only for the buffer's length.
        bytes.shrink_to_fit();
        Ok(bytes.into())
    }

    /// The first offset and the position of the cursor's chunk.
    fn locate(&self, segment: &StreamSegment, cursor: &StreamCursor) -> io::Result<(u64, u64)> {
        if cursor.offset <= segment.first_offset && cursor.timestamp_ms == 0 {
            return Ok((segment.first_offset, 0));
        }
        if let Some(position) = cursor.position {
            return Ok((cursor.offset, position));
        }

        // A binary search. A record has only its chunk's end, so the first offset comes from the record before.
        let index = File::open(self.path(segment.first_offset, INDEX))?;
        let mut low = 0;
        let mut high = segment.chunks;
        let mut first_offset = segment.first_offset;
        let mut position = 0;
        while low < high {
            let middle = u64::midpoint(low, high);
            let record = IndexRecord::read(&index, middle)?;
            if precedes(record.next_offset, record.timestamp_ms, cursor) {
                low = middle + 1;
                first_offset = record.next_offset;
            } else {
                high = middle;
                position = record.position;
            }
        }
        Ok((first_offset, position))
    }
}
