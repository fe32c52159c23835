//! A batch: the list of commands in one log entry.
//!
//! Layout, little-endian: format `u8` (1), leader's time stamp in ms `u64`, count `u32`, `count` end offsets `u32`
//! (relative to the first command's byte), then the commands' bytes. The offset table makes a command in the middle
//! readable without parsing those before it. A table of [shared bodies](shared_bodies) may follow the last command.

mod shared;

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use crate::ids::{MachineVersion, SessionRef};
pub use shared::{BodyKey, MIN_SHARED_BYTES, SharedBody, shared_bodies};

/// The only format this binary writes.
const FORMAT: u8 = 1;
const HEADER: usize = 1 + 8 + 4;

/// Commands in one batch, at most: what a [`Reference`](crate::ids::Reference) can number.
pub const MAX_COMMANDS: usize = 1 << 16;
/// Commands in one batch after which a builder reports itself full. One request may go beyond.
pub const FULL_COMMANDS: usize = 8192;
/// Bytes in one batch after which a builder reports itself full. One command may exceed it, alone in its batch.
pub const MAX_BYTES: usize = 4 << 20;
/// The largest buffer that a builder keeps between batches. Every group has a builder.
const KEPT_BYTES: usize = 1 << 10;
/// From this size on the builder's buffer becomes the entry, which saves a copy of the commands.
const IN_PLACE_BYTES: usize = 64 << 10;
/// From this size on it does so even if the commands have to move, so that they are never in memory twice.
const HUGE_BYTES: usize = 1 << 20;
/// Bytes left free before the commands, for the header and the offset table of a batch of few commands.
const HEADROOM: usize = 256;

/// A command was refused before it reached the log: the group's effective version is too old for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the group is at machine version {effective}, the command needs {needed}")]
pub struct UnsupportedVersion {
    /// The version in force at the end of the log.
    pub effective: MachineVersion,
    /// The lowest version that defines the command.
    pub needed: MachineVersion,
}

/// Collects commands for one log entry, and refuses any that the group's effective version does not define.
#[derive(Debug)]
pub struct BatchBuilder {
    effective: MachineVersion,
    ends: Vec<u32>,
    /// Empty, or [`HEADROOM`] followed by the commands.
    bytes: BytesMut,
    /// The encoded table of shared bodies.
    shared: Vec<u8>,
    /// Bytes to reserve for the next batch.
    expected: usize,
    /// The session of the last publish and the number of the one that follows.
    next_publish: Option<(SessionRef, u64)>,
}

impl BatchBuilder {
    /// A builder for a group whose version at the end of its log is `effective`.
    pub fn new(effective: MachineVersion) -> Self {
        BatchBuilder {
            effective,
            ends: Vec::new(),
            bytes: BytesMut::new(),
            shared: Vec::new(),
            expected: 0,
            next_publish: None,
        }
    }

    /// The version that commands must be encoded in.
    pub fn effective(&self) -> MachineVersion {
        self.effective
    }

    /// Appends one command that `encode` writes. Returns its position in the batch.
    pub fn push(
        &mut self,
        min_version: MachineVersion,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<u16, UnsupportedVersion> {
        if min_version > self.effective {
            return Err(UnsupportedVersion { effective: self.effective, needed: min_version });
        }
        Ok(self.append(encode))
    }

    /// Lists the last `length` bytes of the last command as the body with this id, unless that is too small to share.
    /// Call it at most once for each command.
    pub fn share_body(&mut self, id: u64, length: usize) {
        if length >= MIN_SHARED_BYTES {
            let key = BodyKey::of(id, &self.bytes[self.bytes.len() - length..]);
            SharedBody { position: (self.ends.len() - 1) as u16, key }.encode(&mut self.shared);
        }
    }

    /// Appends a command of another batch, whatever its version, and keeps its body shared. The command is empty if
    /// that batch has none at `position`.
    pub fn push_copy(&mut self, batch: &Batch, position: usize) {
        let copy = self.append(|out| out.put_slice(&batch.get(position).unwrap_or_default()));
        if let Some(key) = batch.shared_body(position) {
            SharedBody { position: copy, key }.encode(&mut self.shared);
        }
    }

    fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) -> u16 {
        let position = self.ends.len();
        debug_assert!(position < MAX_COMMANDS);
        if position == 0 {
            self.bytes.reserve(self.expected);
            self.bytes.resize(HEADROOM, 0);
        }
        encode(&mut self.bytes);
        self.ends.push(self.bytes_len() as u32);
        position as u16
    }

    /// Notes a session's publish `seq`, which is added next. Whether it follows the last one in this batch: then
    /// neither session nor number need be written.
    pub fn follows(&mut self, session: SessionRef, seq: u64) -> bool {
        let expected = self.next_publish.replace((session, seq.wrapping_add(1)));
        expected == Some((session, seq))
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there is nothing to propose.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Whether the batch should be proposed before more is added.
    pub fn is_full(&self) -> bool {
        self.ends.len() >= FULL_COMMANDS || self.bytes_len() >= MAX_BYTES
    }

    /// Bytes of commands so far.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len().saturating_sub(HEADROOM)
    }

    /// The entry's data, stamped with the leader's time; the builder is empty again.
    pub fn finish(&mut self, ts_ms: u64) -> Bytes {
        if !self.shared.is_empty() {
            // Grow the buffer by the table's size only. Doubling it could copy a huge command.
            let mut bytes = Vec::from(std::mem::take(&mut self.bytes));
            bytes.reserve_exact(self.shared.len());
            bytes.extend(std::mem::take(&mut self.shared));
            self.bytes = Bytes::from(bytes).into();
        }

        let head_len = HEADER + 4 * self.ends.len();
        let commands_len = self.bytes_len();
        let in_place = commands_len >= if head_len <= HEADROOM { IN_PLACE_BYTES } else { HUGE_BYTES };

        let mut out = Vec::with_capacity(head_len + if in_place { 0 } else { commands_len });
        out.put_u8(FORMAT);
        out.put_u64_le(ts_ms);
        out.put_u32_le(self.ends.len() as u32);
        for end in &self.ends {
            out.put_u32_le(*end);
        }

        // Guess the next batch's size from this one, unless this one is large. A single large command reserves exactly
        // what it needs, whereas a large buffer that proved too small would have to be copied.
        let is_large = commands_len >= if self.ends.len() == 1 { IN_PLACE_BYTES } else { HUGE_BYTES };
        self.expected = if is_large { KEPT_BYTES } else { self.bytes.len().next_power_of_two() };

        let entry = if in_place {
            prepend(out, std::mem::take(&mut self.bytes).into())
        } else {
            out.extend_from_slice(self.bytes.get(HEADROOM..).unwrap_or_default());
            out.into()
        };

        self.ends.clear();
        self.bytes.clear();
        if self.bytes.capacity() > KEPT_BYTES {
            (self.ends, self.bytes) = Default::default();
        }
        self.next_publish = None;
        entry
    }
}

/// Puts `head` before the commands in a builder's buffer. They move only if it exceeds the headroom.
fn prepend(head: Vec<u8>, mut buffer: Vec<u8>) -> Bytes {
    let start = HEADROOM.saturating_sub(head.len());
    buffer.reserve_exact(head.len().saturating_sub(HEADROOM));
    buffer.splice(start..HEADROOM, head);

    // Free the spare capacity, because caches account only for an entry's length.
    buffer.shrink_to_fit();
    Bytes::from(buffer).slice(start..)
}

/// Bytes that are not a batch of a format this binary knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Shorter than its own header or table says.
    #[error("batch is truncated")]
    Truncated,
    /// Written by a newer binary, or not a batch.
    #[error("unknown batch format {0}")]
    Format(u8),
    /// Offsets that run backwards or past the end.
    #[error("batch offset table is inconsistent")]
    Offsets,
}

/// A parsed batch. Cloning is cheap; commands are slices of the entry's one buffer.
#[derive(Debug, Clone)]
pub struct Batch {
    data: Bytes,
    count: u32,
    body: usize,
}

impl Batch {
    /// Checks the header and the offset table.
    pub fn parse(data: Bytes) -> Result<Self, BatchError> {
        if data.len() < HEADER {
            return Err(BatchError::Truncated);
        }
        if data[0] != FORMAT {
            return Err(BatchError::Format(data[0]));
        }
        let count = u32::from_le_bytes([data[9], data[10], data[11], data[12]]);
        let body = (count as usize).checked_mul(4).and_then(|n| n.checked_add(HEADER)).ok_or(BatchError::Truncated)?;
        if data.len() < body || count as usize > MAX_COMMANDS {
            return Err(BatchError::Truncated);
        }
        let batch = Batch { data, count, body };
        if batch.ranges().any(|range| range.end < range.start || range.end > batch.data.len()) {
            return Err(BatchError::Offsets);
        }
        Ok(batch)
    }

    fn end(&self, i: usize) -> usize {
        let at = HEADER + 4 * i;
        u32::from_le_bytes([self.data[at], self.data[at + 1], self.data[at + 2], self.data[at + 3]]) as usize
    }

    /// The leader's time stamp in ms; never goes backwards in a log.
    pub fn ts_ms(&self) -> u64 {
        let mut b = [0; 8];
        b.copy_from_slice(&self.data[1..9]);
        u64::from_le_bytes(b)
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether it holds no command.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Command `i`'s bytes, sharing the entry's buffer; `None` past the end.
    pub fn get(&self, i: usize) -> Option<Bytes> {
        if i >= self.len() {
            return None;
        }
        let start = if i == 0 { 0 } else { self.end(i - 1) };
        Some(self.data.slice(self.body + start..self.body + self.end(i)))
    }

    /// The key of the shared body with which command `i` ends, if it has one.
    pub fn shared_body(&self, i: usize) -> Option<BodyKey> {
        let table = &self.data[self.body + self.end(self.len().checked_sub(1)?)..];
        let (rows, _) = table.as_chunks::<{ SharedBody::BYTES }>();
        let found = rows.binary_search_by_key(&i, |row| u16::from_le_bytes([row[0], row[1]]).into()).ok()?;
        BodyKey::take(&mut &rows[found][size_of::<u16>()..])
    }

    /// The entry's data, of which the commands are slices.
    pub fn as_bytes(&self) -> &[u8] {
        &self.data
    }

    /// Where each command is in [`as_bytes`](Self::as_bytes). Unlike [`iter`](Self::iter), it counts no references.
    #[inline]
    pub fn ranges(&self) -> impl Iterator<Item = Range<usize>> + '_ {
        let (table, _) = self.data[HEADER..self.body].as_chunks::<4>();
        let mut start = self.body;
        table.iter().map(move |end| {
            let end = self.body.saturating_add(u32::from_le_bytes(*end) as usize);
            std::mem::replace(&mut start, end)..end
        })
    }

    /// The commands in order.
    pub fn iter(&self) -> impl Iterator<Item = Bytes> + '_ {
        self.ranges().map(|range| self.data.slice(range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_builder_keeps_no_memory_of_a_large_batch() {
        let mut builder = BatchBuilder::new(MachineVersion(1));
        for size in [100_000, IN_PLACE_BYTES, 10] {
            let commands = [vec![1; 3], vec![2; size]];
            for command in &commands {
                builder.push(MachineVersion(1), |out| out.put_slice(command)).unwrap();
            }
            let batch = Batch::parse(builder.finish(7)).unwrap();
            assert!(batch.get(0).unwrap() == commands[0] && batch.get(1).unwrap() == commands[1]);
            assert!(builder.bytes.capacity() <= KEPT_BYTES);
        }
    }

    #[test]
    fn a_large_batch_is_whole_whether_or_not_its_table_fits_the_headroom() {
        let fitting = (HEADROOM - HEADER) / 4;
        let mut builder = BatchBuilder::new(MachineVersion(1));
        for count in [0, 1, fitting, fitting + 1] {
            for total in [IN_PLACE_BYTES, HUGE_BYTES] {
                let commands: Vec<Vec<u8>> = (0..count).map(|n| vec![n as u8; total.div_ceil(count)]).collect();
                for command in &commands {
                    builder.push(MachineVersion(1), |out| out.put_slice(command)).unwrap();
                }
                let expected_len = HEADER + 4 * count + builder.bytes_len();
                let batch = Batch::parse(builder.finish(7)).unwrap();
                assert_eq!(batch.as_bytes().len(), expected_len);
                assert!(batch.iter().eq(commands));
            }
        }
    }

    #[test]
    fn a_batch_gives_back_its_commands_and_stamp() {
        let mut b = BatchBuilder::new(MachineVersion(2));
        for c in [&b"one"[..], b"", b"three"] {
            b.push(MachineVersion(1), |out| out.extend_from_slice(c)).unwrap();
        }
        let batch = Batch::parse(b.finish(77)).unwrap();
        assert_eq!(batch.ts_ms(), 77);
        assert_eq!(batch.iter().collect::<Vec<_>>(), ["one", "", "three"]);
        assert_eq!(batch.get(3), None);
        assert!(b.is_empty());
    }

    #[test]
    fn a_command_newer_than_the_group_is_refused_and_leaves_no_trace() {
        let mut b = BatchBuilder::new(MachineVersion(1));
        let err = b.push(MachineVersion(2), |out| out.extend_from_slice(b"x")).unwrap_err();
        assert_eq!(err, UnsupportedVersion { effective: MachineVersion(1), needed: MachineVersion(2) });
        assert!(b.is_empty());
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(data: Vec<u8>) {
            if let Ok(batch) = Batch::parse(Bytes::from(data)) {
                batch.iter().for_each(drop);
            }
        }

        #[test]
        fn a_corrupted_batch_is_refused_or_read(
            commands: Vec<Vec<u8>>,
            corruption in proptest::collection::vec((proptest::prelude::any::<proptest::sample::Index>(), 0u8..8), 0..3),
            cut: proptest::sample::Index,
        ) {
            let mut b = BatchBuilder::new(MachineVersion(1));
            for command in &commands {
                b.push(MachineVersion(1), |out| out.extend_from_slice(command)).unwrap();
            }
            let mut data = b.finish(7).to_vec();
            for (at, byte) in corruption {
                let at = at.index(data.len());
                data[at] = byte;
            }
            data.truncate(cut.index(2 * data.len()));
            if let Ok(batch) = Batch::parse(Bytes::from(data)) {
                batch.iter().for_each(drop);
                proptest::prop_assert_eq!(batch.iter().count(), batch.len());
            }
        }
    }
}
