//! The replicated state, and how commands change it.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use bytes::Bytes;
use prost::Message as _;
use warren_proto::batch::Batch;
use warren_proto::ids::{MachineVersion, SessionRef};
use warren_proto::peer::{
    StreamCommand, StreamConfig, StreamConsumer, StreamEnqueuer, StreamReply, StreamSegment, StreamSnapshot,
};
use warren_proto::stream::{Chunk, ChunkBuilder};

use super::Operation;
use super::append::Round;
use super::command::{APPEND, CONTROL, WALL_OFFSET};
use super::consumers::Consumers;
use super::segments::Segments;
use super::tracking::{Crowding, Outcome, Tracking};
use crate::DecodeError;
use crate::outbox::Receipts;
use crate::wire::Reader;

const SNAPSHOT_FORMAT: u8 = 1;
/// The same layout, for a stream that waits for its first message at an offset other than 0. Warren 0.8 would skip that
/// offset and number the messages differently, so it must fail to read such a snapshot.
const INITIAL_OFFSET_FORMAT: u8 = 2;
/// Bytes or chunks in a snapshot's segments, at most. No stream reaches it, and counting on from it cannot overflow.
const MAX_TOTAL: u128 = 1 << 63;
/// The highest offset at which a stream can begin. Clients take offsets as signed 64-bit numbers, and half of that
/// range is left for the messages.
pub const MAX_INITIAL_OFFSET: u64 = (1 << 62) - 1;

/// Follows a [`StreamSnapshot`] as further fields of the same message.
#[derive(prost::Message)]
struct SnapshotExtension {
    /// When each segment was last written, in the log's time. Empty if the segments' timestamps say the same.
    #[prost(uint64, repeated, tag = "7")]
    written_ms: Vec<u64>,
    /// What it has taken from the outboxes of queues. Empty if nothing.
    #[prost(bytes = "vec", tag = "8")]
    receipts: Vec<u8>,
    /// The offset of the first message, while there is no segment to tell it.
    #[prost(uint64, tag = "9")]
    initial_offset: u64,
}

/// What follows from a log entry. Every member changes its files; the leader tells the sessions.
#[derive(Debug)]
pub enum Effect {
    /// Append a chunk.
    Write {
        /// The chunk's segment as it was before the chunk was added.
        after: StreamSegment,
        /// The chunk.
        chunk: Chunk,
    },
    /// Delete the segments below this offset.
    Trim(u64),
    /// Delete the segment that begins at this offset.
    Discard(u64),
    /// The outcome of publishes.
    Enqueued {
        /// The publisher.
        session: SessionRef,
        /// The first sequence number.
        first_seq: u64,
        /// The last one.
        last_seq: u64,
        /// Whether the publishes followed the session's earlier ones without a gap. If not, none was appended.
        in_sequence: bool,
    },
    /// The reply to a command.
    Reply {
        /// Its sender.
        session: SessionRef,
        /// The sender's number for it.
        correlation: u64,
        /// The reply.
        reply: Box<StreamReply>,
    },
    /// A consumer became active or has to step down.
    ActivityChanged {
        /// Its session.
        session: SessionRef,
        /// Its tag.
        tag: Bytes,
    },
    /// The offset that was stored under this name is forgotten, because the stream has too many names.
    OffsetForgotten(String),
    /// The sequence number of the publisher with this name is forgotten, because the stream has too many names.
    SequenceForgotten(String),
    /// No offset was stored under this new name, because the table is full.
    NoRoomForOffset(String),
    /// The sequence number of the publisher with this new name is not remembered, because the table is full.
    NoRoomForSequence(String),
}

/// A stream without its messages.
#[derive(Debug, Default, PartialEq)]
pub struct Stream {
    pub(super) config: StreamConfig,
    pub(super) segments: Segments,
    /// The next sequence number of each publishing session.
    pub(super) enqueuers: BTreeMap<SessionRef, u64>,
    pub(super) sequences: Tracking,
    pub(super) offsets: Tracking,
    pub(super) receipts: Receipts,
    consumers: Consumers,
}

impl Stream {
    /// An empty stream.
    pub fn new(config: StreamConfig) -> Self {
        Stream { config, ..Stream::default() }
    }

    /// An empty stream whose first message gets `offset`, or [`MAX_INITIAL_OFFSET`] if that is lower.
    pub fn starting_at(config: StreamConfig, offset: u64) -> Self {
        let mut stream = Stream::new(config);
        stream.segments.extent = StreamSegment::starting_at(offset.min(MAX_INITIAL_OFFSET));
        stream
    }

    /// Applies a log entry of `term`. Changes to files come first in the result. Undecodable commands change nothing.
    pub fn apply(&mut self, batch: &Batch, term: u64, version: MachineVersion) -> Vec<Effect> {
        let commands: Vec<Bytes> = batch.iter().collect();
        let mut round = Round {
            chunk: ChunkBuilder::default(),
            timestamp_ms: batch.ts_ms(),
            wall_offset_ms: 0,
            term,
            version,
            writes: Vec::new(),
            replies: Vec::new(),
        };

        // Unused names go first, so that the entry's new names find their room.
        let now_ms = round.timestamp_ms;
        round.replies.extend(iter::from_fn(|| self.offsets.forget_unused(now_ms)).map(Effect::OffsetForgotten));
        round.replies.extend(iter::from_fn(|| self.sequences.forget_unused(now_ms)).map(Effect::SequenceForgotten));

        for command in &commands {
            match &command[..] {
                [APPEND, append @ ..] => self.append(append, &mut round),
                [CONTROL, control @ ..] => self.control(StreamCommand::decode(control).unwrap_or_default(), &mut round),
                [WALL_OFFSET, offset @ ..] => round.wall_offset_ms = offset.try_into().map_or(0, i64::from_le_bytes),
                _ => {}
            }
        }

        self.close_chunk(&mut round);
        if self.segments.trim(&self.config, round.timestamp_ms) {
            round.writes.push(Effect::Trim(self.extent().first_offset));
        }

        // Put the replies after the writes, so that no publish is confirmed before its chunk is written.
        round.writes.append(&mut round.replies);
        round.writes
    }

    fn control(&mut self, command: StreamCommand, round: &mut Round<'_>) {
        let StreamCommand { session, correlation, operation: Some(operation) } = command else { return };
        let session = SessionRef::from(session);
        let effects = &mut round.replies;

        match &operation {
            Operation::Configure(config) => self.config = *config,
            Operation::DiscardSegment(first) => {
                round.writes.extend(self.segments.discard(*first).then_some(Effect::Discard(*first)))
            }
            Operation::StoreOffset(offset) => {
                match self.offsets.set(&offset.reference, offset.value, round.timestamp_ms, round.version) {
                    Outcome::Stored => {}
                    Outcome::Replaced(oldest) => effects.push(Effect::OffsetForgotten(oldest)),
                    Outcome::NoRoom => effects.push(Effect::NoRoomForOffset(offset.reference.clone())),
                }
            }
            Operation::QueryOffset(reference) => self.offsets.touch(reference, round.timestamp_ms, round.version),
            Operation::QuerySequence(reference) => self.sequences.touch(reference, round.timestamp_ms, round.version),
            Operation::Subscribe(consumer) => self.consumers.add(session, consumer, effects),
            Operation::Unsubscribe(tag) => self.consumers.remove(|of, c| of == session && c.tag == *tag, effects),
            Operation::StepDown(tag) => self.consumers.step_down(session, tag, effects),
            Operation::SessionGone(gone) => self.forget(|session| *gone == session.into(), effects),
            Operation::NodeLeft(node) => self.forget(|session| session.node.0 == *node, effects),
            Operation::NodeLost(node) => {
                self.consumers.remove(|of, c| of.node.0 == *node && !c.group.is_empty(), effects)
            }
            Operation::QueryStatus(_) | Operation::QueryActivity(_) => {}
        }

        if correlation != 0 {
            effects.push(Effect::Reply { session, correlation, reply: Box::new(self.reply(session, &operation)) });
        }
    }

    pub(super) fn forget(&mut self, gone: impl Fn(SessionRef) -> bool, effects: &mut Vec<Effect>) {
        self.enqueuers.retain(|session, _| !gone(*session));
        self.consumers.remove(|session, _| gone(session), effects);
    }

    /// The reply to a query, or to an operation that was just applied.
    pub fn reply(&self, session: SessionRef, operation: &Operation) -> StreamReply {
        let mut reply = StreamReply { extent: Some(self.extent()), ..StreamReply::default() };
        match operation {
            Operation::QueryOffset(reference) => reply.value = self.offsets.get(reference),
            Operation::QuerySequence(reference) => reply.value = self.sequences.get(reference),
            Operation::QueryStatus(true) => {
                reply.offsets = self.offsets.rows();
                reply.sequences = self.sequences.rows();
                reply.consumers = self.consumers().to_vec();
            }
            Operation::QueryActivity(tag)
            | Operation::StepDown(tag)
            | Operation::Subscribe(StreamConsumer { tag, .. }) => {
                reply.set_activity(self.consumers.activity(session, tag));
            }
            _ => {}
        }
        reply
    }

    /// The configuration in force.
    pub fn config(&self) -> StreamConfig {
        self.config
    }

    /// All segments as one.
    pub fn extent(&self) -> StreamSegment {
        self.segments.extent
    }

    /// The [extent](Self::extent) as the stream's files show it, which is 0 to 0 until the first message arrives.
    pub fn stored_extent(&self) -> StreamSegment {
        if self.segments.list.is_empty() { StreamSegment::default() } else { self.extent() }
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> Vec<StreamSegment> {
        self.segments.list.iter().copied().collect()
    }

    /// The log time from which the oldest segment or name is too old. The next entry after that time deletes it.
    pub fn expires_at(&self) -> Option<u64> {
        let names = [self.offsets.expires_at(), self.sequences.expires_at()];
        names.into_iter().flatten().chain(self.segments.expires_at(&self.config)).min()
    }

    /// How full the fuller of its two tables of names is.
    pub fn crowding(&self) -> Crowding {
        self.offsets.crowding().max(self.sequences.crowding())
    }

    /// The consumers, in order of registration.
    pub fn consumers(&self) -> &[StreamConsumer] {
        &self.consumers.0
    }

    /// The number of sessions that publish.
    pub fn publishers(&self) -> usize {
        self.enqueuers.len()
    }

    /// The sessions that publish.
    pub fn publisher_sessions(&self) -> impl Iterator<Item = SessionRef> {
        self.enqueuers.keys().copied()
    }

    /// The sessions that publish or consume.
    pub fn sessions(&self) -> BTreeSet<SessionRef> {
        self.enqueuers.keys().copied().chain(self.consumers().iter().map(|consumer| consumer.session.into())).collect()
    }

    /// The snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let enqueuers = self.enqueuers.iter();
        let snapshot = StreamSnapshot {
            config: Some(self.config),
            segments: self.segments(),
            enqueuers: enqueuers
                .map(|(&id, &next_seq)| StreamEnqueuer { session: Some(id.into()), next_seq })
                .collect(),
            offsets: self.offsets.rows(),
            sequences: self.sequences.rows(),
            consumers: self.consumers().to_vec(),
        };

        let mut extension = SnapshotExtension {
            written_ms: self.segments.written_ms.iter().copied().collect(),
            receipts: Vec::new(),
            initial_offset: if snapshot.segments.is_empty() { self.extent().next_offset } else { 0 },
        };
        if !self.receipts.is_empty() {
            self.receipts.encode(&mut extension.receipts);
        }
        if extension.written_ms.iter().eq(snapshot.segments.iter().map(|segment| &segment.last_timestamp_ms)) {
            extension.written_ms.clear();
        }

        let format = if extension.initial_offset == 0 { SNAPSHOT_FORMAT } else { INITIAL_OFFSET_FORMAT };
        [vec![format], snapshot.encode_to_vec(), extension.encode_to_vec()].concat()
    }

    /// Reads a snapshot.
    pub fn decode(state: &[u8]) -> Result<Self, DecodeError> {
        let [SNAPSHOT_FORMAT | INITIAL_OFFSET_FORMAT, state @ ..] = state else {
            return Err(DecodeError::Value("snapshot format"));
        };
        let snapshot = StreamSnapshot::decode(state).map_err(|_| DecodeError::Value("stream snapshot"))?;
        let total: u128 = snapshot.segments.iter().map(|segment| u128::from(segment.bytes.max(segment.chunks))).sum();
        if total > MAX_TOTAL {
            return Err(DecodeError::Value("segment sizes"));
        }

        let extension = SnapshotExtension::decode(state).map_err(|_| DecodeError::Value("stream snapshot"))?;
        let written_ms = match extension.written_ms.len() {
            0 => snapshot.segments.iter().map(|segment| segment.last_timestamp_ms).collect(),
            count if count == snapshot.segments.len() => extension.written_ms.into(),
            _ => return Err(DecodeError::Value("segment times")),
        };
        let extent = match extension.initial_offset {
            0 => StreamSegment::spanning(&snapshot.segments),
            offset @ 1..=MAX_INITIAL_OFFSET if snapshot.segments.is_empty() => StreamSegment::starting_at(offset),
            _ => return Err(DecodeError::Value("initial offset")),
        };

        Ok(Stream {
            config: snapshot.config.ok_or(DecodeError::Truncated)?,
            segments: Segments { extent, list: snapshot.segments.into(), written_ms },
            enqueuers: snapshot.enqueuers.iter().map(|enqueuer| (enqueuer.session.into(), enqueuer.next_seq)).collect(),
            sequences: Tracking::from_rows(&snapshot.sequences),
            offsets: Tracking::from_rows(&snapshot.offsets),
            receipts: match &extension.receipts[..] {
                [] => Receipts::default(),
                encoded => Receipts::decode(&mut Reader::new(encoded))?,
            },
            consumers: Consumers(snapshot.consumers),
        })
    }
}
