//! Repairs a segment front to back, one read at a time, and rebuilds its index on the way.
//!
//! A corrupt or incomplete segment is *marked* by a file beside it, so that its repair is taken up after a restart.

use std::io;

use warren_files as fs;
use warren_proto::peer::{StreamCursor, StreamSegment};
use warren_proto::stream::Chunk;

use crate::Store;
use crate::files::{REPAIR_MARK, SEGMENT, if_exists, is_transient};
use crate::read::READ_BYTES;

/// The outcome of a step of repair.
#[derive(Debug, PartialEq, Eq)]
pub enum Repair {
    /// The segment is no longer marked.
    Done,
    /// There is more to verify.
    Progressed,
    /// The chunks from here on have to come from another replica.
    Missing(StreamCursor),
}

/// The outcome of a step of scrubbing.
#[derive(Debug, PartialEq)]
pub struct Scrubbed {
    /// The bytes that were found intact.
    pub bytes: u64,
    /// Whether it has marked a segment.
    pub found_damage: bool,
    /// Where the next step begins.
    pub next: StreamCursor,
}

impl Store {
    /// Verifies one read's worth of chunks. It skips marked segments, which their repair verifies. `None` at the end.
    pub fn scrub(&self, cursor: &StreamCursor) -> io::Result<Option<Scrubbed>> {
        let Some(segment) = self.segment_at(cursor) else { return Ok(None) };
        let skip =
            |found_damage| Scrubbed { bytes: 0, found_damage, next: StreamCursor { position: None, ..segment.end() } };
        if self.state.lock().marked.contains_key(&segment.first_offset) {
            return Ok(Some(skip(false)));
        }

        Ok(Some(match self.read(cursor, READ_BYTES) {
            Ok(read) => {
                let bytes = read.chunks.iter().map(|chunk| chunk.stored().len() as u64).sum();
                Scrubbed { bytes, found_damage: false, next: read.next }
            }
            Err(error) if is_transient(&error) => return Err(error),
            Err(_) => skip(true),
        }))
    }

    /// The first offsets of the marked segments.
    pub fn marked(&self) -> Vec<u64> {
        self.state.lock().marked.keys().copied().collect()
    }

    /// Whether the segment with this first offset belongs to the stream: it was neither trimmed nor discarded.
    pub fn retains(&self, first: u64) -> bool {
        self.state.lock().segment(first).is_some()
    }

    /// The segments whose repair waits for another replica, and where.
    pub fn holes(&self) -> Vec<(StreamSegment, StreamCursor)> {
        let state = self.state.lock();
        state
            .stalled
            .iter()
            .filter_map(|first| Some((state.segment(*first)?, state.marked.get(first)?.end())))
            .collect()
    }

    /// Marks a segment for repair. A repair under way starts over if it `had_verified` the place of the error.
    pub(crate) fn mark(&self, first: u64, had_verified: bool, error: &io::Error) -> io::Result<()> {
        self.if_open(|| {
            let mut state = self.state.lock();
            if state.segment(first).is_none() || (state.marked.contains_key(&first) && !had_verified) {
                return Ok(());
            }

            tracing::error!(file = %self.files.path(first, SEGMENT).display(), %error, "stream segment is corrupt");
            state.marked.insert(first, StreamSegment::starting_at(first));
            state.stalled.remove(&first);
            state.generation += 1;
            self.files.open_to_write(first, REPAIR_MARK).map(drop)
        })
    }

    /// The verified prefix of a marked segment, the whole of it, and the generation.
    fn progress(&self, first: u64) -> Option<(StreamSegment, StreamSegment, u64)> {
        let state = self.state.lock();
        Some((*state.marked.get(&first)?, state.segment(first)?, state.generation))
    }

    /// Verifies the next part of a marked segment, and removes the mark at its end.
    pub fn verify(&self, first: u64) -> io::Result<Repair> {
        let Some((verified, segment, generation)) = self.progress(first) else { return Ok(Repair::Done) };
        if verified.next_offset < segment.next_offset {
            let read = match self.files.read(&segment, &verified.end(), READ_BYTES) {
                Ok(read) => read,
                Err(error) if is_transient(&error) => return Err(error),
                Err(_) => {
                    self.state.lock().stalled.insert(first);
                    return Ok(Repair::Missing(verified.end()));
                }
            };
            self.if_open(|| self.advance(&verified, &read.chunks))?;
            if read.next.offset < segment.next_offset {
                return Ok(Repair::Progressed);
            }
        }

        // The repair must be durable before its marker file is deleted.
        self.files.sync(first)?;
        self.files.sync_directory()?;

        // A restore or a failed read may have added a hole during the sync.
        let mut state = self.state.lock();
        if state.generation != generation {
            return Ok(Repair::Progressed);
        }
        state.marked.remove(&first);
        if_exists(fs::remove_file(self.files.path(first, REPAIR_MARK))).map(|_| Repair::Done)
    }

    /// Writes chunks from another replica. Returns whether they were those that are [missing](Repair::Missing).
    pub fn fill(&self, first: u64, mut chunks: Vec<Chunk>) -> io::Result<bool> {
        let Some((verified, segment, _)) = self.progress(first) else { return Ok(false) };
        chunks.retain(|chunk| chunk.next_offset() <= segment.next_offset);
        if chunks.first().map(Chunk::first_offset) != Some(verified.next_offset) {
            return Ok(false);
        }
        self.if_open(|| self.files.write_chunks(&verified, &chunks).and_then(|()| self.advance(&verified, &chunks)))?;
        Ok(true)
    }

    /// Indexes intact chunks and extends the verified prefix by them, unless the repair has started over meanwhile.
    fn advance(&self, verified: &StreamSegment, chunks: &[Chunk]) -> io::Result<()> {
        let longer = self.files.write_index(verified, chunks)?;
        let mut state = self.state.lock();
        state.stalled.remove(&verified.first_offset);
        if let Some(prefix) = state.marked.get_mut(&verified.first_offset).filter(|prefix| **prefix == *verified) {
            *prefix = longer;
        }
        Ok(())
    }
}
