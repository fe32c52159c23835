//! Deduplicates publishes and packs them into chunks.

use warren_proto::ids::MachineVersion;
use warren_proto::stream::{ChunkBuilder, Entry, PublishedEntries};

use super::command::{Publish, decode_append};
use super::state::{Effect, Stream};
use super::tracking::Outcome;
use crate::enqueuer::FIRST_SEQ;

/// One log entry while it is applied.
pub(super) struct Round<'a> {
    pub chunk: ChunkBuilder<'a>,
    /// The entry's time, by which everything ages.
    pub timestamp_ms: u64,
    /// How far a chunk's timestamp is ahead of `timestamp_ms`.
    pub wall_offset_ms: i64,
    pub term: u64,
    pub version: MachineVersion,
    pub writes: Vec<Effect>,
    pub replies: Vec<Effect>,
}

impl Stream {
    pub(super) fn append<'a>(&mut self, command: &'a [u8], round: &mut Round<'a>) {
        let Some((session, first_seq, publishes)) = decode_append(command) else { return };
        let expected = self.enqueuers.get(&session).copied().unwrap_or(FIRST_SEQ);
        let in_sequence = first_seq <= expected;

        let mut seq = first_seq;
        for publish in publishes {
            match publish {
                // Skip all publishes after a gap in the sequence numbers, and resent publishes that were already
                // appended.
                _ if !in_sequence || seq < expected => {}
                Publish::Message { stamp: Some(stamp), .. } if self.receipts.contains(stamp) => {}
                Publish::Message { stamp, filter_value, entry } => {
                    if let Some(stamp) = stamp {
                        self.receipts.insert(stamp, round.timestamp_ms);
                    }
                    self.push(entry, filter_value, round);
                }
                Publish::Restored { kind, reference, body } => self.restore(kind, reference, body, round),
                Publish::Frame { reference, entries } => self.push_frame(reference, entries, round),
            }
            seq = seq.saturating_add(1);
        }

        if in_sequence {
            self.enqueuers.insert(session, seq.max(expected));
        }
        if seq > first_seq {
            round.replies.push(Effect::Enqueued { session, first_seq, last_seq: seq - 1, in_sequence });
        }
    }

    fn push_frame<'a>(&mut self, reference: &str, entries: PublishedEntries<'a>, round: &mut Round<'a>) {
        let mut highest = self.sequences.get(reference);
        for published in entries {
            // A named publisher's ids have to rise. Anything else is a duplicate.
            if reference.is_empty() || Some(published.id) > highest {
                highest = Some(published.id);
                self.push(published.entry, published.filter_value, round);
            }
        }
        if let Some(highest) = highest.filter(|_| !reference.is_empty()) {
            match self.sequences.set(reference, highest, round.timestamp_ms, round.version) {
                Outcome::Stored => {}
                Outcome::Replaced(oldest) => round.replies.push(Effect::SequenceForgotten(oldest)),
                Outcome::NoRoom => round.replies.push(Effect::NoRoomForSequence(reference.to_owned())),
            }
        }
    }

    #[inline]
    fn push<'a>(&mut self, entry: Entry<'a>, filter_value: &[u8], round: &mut Round<'a>) {
        if !round.chunk.has_room(entry) {
            self.close_chunk(round);
        }
        round.chunk.push(entry, filter_value, self.config.filter_bytes as u8);
    }

    pub(super) fn close_chunk(&mut self, round: &mut Round<'_>) {
        let wall_ms = round.timestamp_ms.saturating_add_signed(round.wall_offset_ms);
        if let Some(chunk) = round.chunk.finish(self.extent().next_offset, wall_ms, round.term) {
            let after = self.segments.push(&chunk, self.config.segment_bytes, round.timestamp_ms);
            round.writes.push(Effect::Write { after, chunk });
        }
    }
}
