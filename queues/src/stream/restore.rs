//! Fills a stream from a backup, with the offsets and timestamps that it had.

use bytes::Bytes;
use warren_proto::stream::Chunk;

use super::append::Round;
use super::state::{Effect, Stream};

/// A publish that only a restore makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Restored {
    /// The body is a stored chunk. The reference names the restore, and its sequence number becomes the offset after
    /// the chunk. The chunk is dropped if the stream has it, or has any message from elsewhere.
    Chunk = 0xf3,
    /// The body is a consumer's offset, a big-endian u64. An offset that the stream already has is kept.
    Offset = 0xf4,
    /// Like `Offset`, for a named publisher's sequence number.
    Sequence = 0xf5,
}

impl Restored {
    /// The head under which a session publishes it.
    pub fn head(self, reference: &str) -> Bytes {
        [&[self as u8], reference.as_bytes()].concat().into()
    }

    pub(super) fn of(kind: u8) -> Option<Self> {
        [Self::Chunk, Self::Offset, Self::Sequence].into_iter().find(|known| *known as u8 == kind)
    }
}

impl Stream {
    pub(super) fn restore(&mut self, kind: Restored, reference: &str, body: &[u8], round: &mut Round<'_>) {
        let tracking = match kind {
            Restored::Chunk => return self.restore_chunk(reference, body, round),
            Restored::Offset => &mut self.offsets,
            Restored::Sequence => &mut self.sequences,
        };
        if let (None, Ok(value)) = (tracking.get(reference), body.try_into()) {
            tracking.restore(reference, u64::from_be_bytes(value), round.timestamp_ms, round.version);
        }
    }

    fn restore_chunk(&mut self, reference: &str, stored: &[u8], round: &mut Round<'_>) {
        self.close_chunk(round);
        let Ok(chunk) = Chunk::split_from(&mut Bytes::copy_from_slice(stored)) else { return };
        // The backup's offsets outrank the initial offset. A stream of Warren 0.8 can have that argument and begin at 0.
        let end = self.stored_extent().next_offset;
        let follows = (end..chunk.next_offset()).contains(&chunk.first_offset());
        if !follows || self.sequences.get(reference).unwrap_or(0) != end {
            return;
        }

        self.sequences.restore(reference, chunk.next_offset(), round.timestamp_ms, round.version);
        self.segments.skip_to(chunk.first_offset(), round.timestamp_ms);
        let after = self.segments.push(&chunk, self.config.segment_bytes, round.timestamp_ms);
        round.writes.push(Effect::Write { after, chunk });
    }
}
