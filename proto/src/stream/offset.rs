//! Places in a stream.

use super::Chunk;
use crate::ids::{NodeId, SessionRef};
use crate::peer::{StreamCursor, StreamSegment, StreamSession};

/// Where a consumer starts. Places outside the stream mean its nearest end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The oldest retained message.
    First,
    /// The first message of the last chunk.
    Last,
    /// The first message published from now on.
    #[default]
    Next,
    /// This offset.
    Offset(u64),
    /// The first chunk appended at or after this time, in ms since 1970.
    Timestamp(u64),
}

impl OffsetSpec {
    /// Parses `first`, `last`, `next` or an age.
    pub fn parse(text: &str, now_ms: u64) -> Option<Self> {
        match text {
            "first" => Some(Self::First),
            "last" => Some(Self::Last),
            "next" => Some(Self::Next),
            age => Some(Self::Timestamp(now_ms.saturating_sub(parse_age(age)?))),
        }
    }

    /// The place in a stream of this extent.
    pub fn resolve(self, extent: &StreamSegment) -> StreamCursor {
        let (offset, timestamp_ms) = match self {
            Self::First => (extent.first_offset, 0),
            Self::Last => (extent.last_chunk, 0),
            Self::Offset(offset) => (offset.min(extent.next_offset).max(extent.first_offset), 0),
            Self::Timestamp(ms) if ms <= extent.last_timestamp_ms => (extent.first_offset, ms),
            Self::Timestamp(_) | Self::Next => (extent.next_offset, 0),
        };
        StreamCursor { offset, timestamp_ms, position: None }
    }
}

/// The milliseconds of an age such as `7D`. The units are `Y`, `M`, `D`, `h`, `m` and `s`.
pub fn parse_age(text: &str) -> Option<u64> {
    const DAY: u64 = 86_400;
    let units = [('Y', 365 * DAY), ('M', 30 * DAY), ('D', DAY), ('h', 3600), ('m', 60), ('s', 1)];
    let (number, seconds) = units.into_iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, seconds)))?;
    Some(number.parse::<u64>().ok()?.saturating_mul(seconds * 1000))
}

impl StreamSegment {
    /// A segment without chunks.
    pub fn starting_at(offset: u64) -> Self {
        Self { first_offset: offset, next_offset: offset, last_chunk: offset, ..Self::default() }
    }

    /// Consecutive segments as one.
    pub fn spanning<'a>(segments: impl IntoIterator<Item = &'a Self>) -> Self {
        let join = |a: Self, b: Self| Self {
            first_offset: a.first_offset,
            bytes: a.bytes + b.bytes,
            chunks: a.chunks + b.chunks,
            ..b
        };
        segments.into_iter().copied().reduce(join).unwrap_or_default()
    }

    /// Counts a chunk that is appended.
    pub fn push(&mut self, chunk: &Chunk) {
        self.bytes += chunk.stored().len() as u64;
        self.chunks += 1;
        (self.last_chunk, self.next_offset) = (chunk.first_offset(), chunk.next_offset());
        self.last_timestamp_ms = chunk.timestamp_ms();
    }

    /// The place after its last chunk.
    pub fn end(&self) -> StreamCursor {
        StreamCursor { offset: self.next_offset, timestamp_ms: 0, position: Some(self.bytes) }
    }
}

impl From<SessionRef> for StreamSession {
    fn from(session: SessionRef) -> Self {
        Self { node: session.node.0, incarnation: session.incarnation, id: session.id }
    }
}

impl From<Option<StreamSession>> for SessionRef {
    fn from(session: Option<StreamSession>) -> Self {
        let StreamSession { node, incarnation, id } = session.unwrap_or_default();
        Self { node: NodeId(node), incarnation, id }
    }
}
