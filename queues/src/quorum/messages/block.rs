//! Ready messages as a snapshot encodes them, which is also how they are kept in memory.
//!
//! A message is two to four varints: the distance of its reference from the one before; its size, above two flags; the
//! failed deliveries that it carries over, if any; and the distance of its expiry from the last one before it, if any.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use warren_proto::ids::Reference;

use super::message::{Message, When};
use crate::wire::{DecodeError, Reader, put_varint, put_zigzag};

const WITH_CARRIED: u64 = 1;
const WITH_EXPIRY: u64 = 2;

/// All that is known of a message that was never handed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::quorum) struct Record {
    pub reference: Reference,
    /// Bytes of body.
    pub size: u32,
    /// Failed deliveries in the queues that it came from.
    pub carried: u32,
    pub expiry: When,
}

impl Record {
    #[inline]
    pub fn message(self) -> Message {
        Message::fresh(self.reference, self.size, self.carried, self.expiry)
    }
}

/// The values from which the next record's distances count. A band begins with zeroes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::quorum) struct Cursor {
    pub reference: Reference,
    expiry_ms: i64,
}

impl Cursor {
    /// The cursor behind the first record of a band.
    #[inline]
    pub fn behind(first: Record) -> Self {
        Cursor { reference: first.reference, expiry_ms: first.expiry.get().unwrap_or(0) as i64 }
    }

    #[inline]
    pub fn write(&mut self, out: &mut Vec<u8>, record: Record) {
        let expiry = record.expiry.get();
        let flags = if record.carried > 0 { WITH_CARRIED } else { 0 } | expiry.map_or(0, |_| WITH_EXPIRY);
        put_varint(out, record.reference.0.wrapping_sub(self.reference.0));
        put_varint(out, u64::from(record.size) << 2 | flags);
        self.reference = record.reference;

        if record.carried > 0 {
            put_varint(out, u64::from(record.carried));
        }
        if let Some(expiry) = expiry {
            put_zigzag(out, expiry as i64 - self.expiry_ms);
            self.expiry_ms = expiry as i64;
        }
    }

    /// Reads a record. The caller checks that the references ascend.
    #[inline]
    pub fn read(&mut self, r: &mut Reader<'_>) -> Result<Record, DecodeError> {
        self.reference = Reference(self.reference.0.wrapping_add(r.varint()?));
        let size = r.varint()?;
        let carried = if size & WITH_CARRIED == 0 { 0 } else { r.u32("carried delivery count")? };

        let mut expiry = When::NEVER;
        if size & WITH_EXPIRY != 0 {
            self.expiry_ms = self.expiry_ms.wrapping_add(r.zigzag()?);
            expiry = When::at(r.rebase(u64::try_from(self.expiry_ms).map_err(|_| DecodeError::Value("expiry"))?));
        }

        let size = u32::try_from(size >> 2).map_err(|_| DecodeError::Value("size"))?;
        Ok(Record { reference: self.reference, size, carried, expiry })
    }

    /// Moves on as if it had written a run that [follows](Run::follows) it.
    pub fn skip(&mut self, run: &Run) {
        debug_assert!(run.follows(*self));
        self.reference = run.after.reference;
        if run.totals.expiring > 0 {
            self.expiry_ms = run.after.expiry_ms;
        }
    }
}

/// Sums over some records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::quorum) struct RecordTotals {
    pub body_bytes: u64,
    /// How many have an expiry time.
    pub expiring: u64,
}

impl RecordTotals {
    #[inline]
    pub fn count(&mut self, size: u32, expiry: When) {
        self.body_bytes += u64::from(size);
        self.expiring += u64::from(expiry != When::NEVER);
    }

    pub fn add(&mut self, other: RecordTotals) {
        self.body_bytes += other.body_bytes;
        self.expiring += other.expiring;
    }
}

/// A place between two records of a run.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::quorum) struct Position {
    pub offset: usize,
    pub cursor: Cursor,
}

/// Consecutive records of a band, encoded.
#[derive(Debug, Clone, Default)]
pub(in crate::quorum) struct Run {
    bytes: Vec<u8>,
    before: Cursor,
    after: Cursor,
    /// These two count all that was pushed, also what [`drop_before`](Self::drop_before) has removed.
    len: usize,
    totals: RecordTotals,
}

impl Run {
    /// An empty run that continues from `cursor`.
    pub fn after(cursor: Cursor) -> Self {
        Run { before: cursor, after: cursor, ..Run::default() }
    }

    /// Empties the run, and keeps an allocation of up to `max_capacity` bytes.
    #[inline]
    pub fn reset(&mut self, cursor: Cursor, max_capacity: usize) {
        if self.bytes.capacity() > max_capacity {
            self.bytes = Vec::new();
        }
        self.bytes.clear();
        self.before = cursor;
        self.after = cursor;
        self.len = 0;
        self.totals = RecordTotals::default();
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn totals(&self) -> RecordTotals {
        self.totals
    }

    pub fn memory(&self) -> usize {
        self.bytes.capacity()
    }

    #[inline]
    pub fn start(&self) -> Position {
        Position { offset: 0, cursor: self.before }
    }

    #[inline]
    pub fn end(&self) -> Position {
        Position { offset: self.bytes.len(), cursor: self.after }
    }

    /// Whether its bytes are what `cursor` would write for its records.
    pub fn follows(&self, cursor: Cursor) -> bool {
        self.before.reference == cursor.reference
            && (self.totals.expiring == 0 || self.before.expiry_ms == cursor.expiry_ms)
    }

    #[inline]
    pub fn push(&mut self, record: Record) {
        self.after.write(&mut self.bytes, record);
        self.len += 1;
        self.totals.count(record.size, record.expiry);
    }

    /// Reads the record at `position`, and moves that behind it.
    #[inline]
    pub fn read(&self, position: &mut Position) -> Option<Record> {
        if position.offset == self.bytes.len() {
            return None;
        }
        let mut r = Reader::new(&self.bytes[position.offset..]);
        let record = position.cursor.read(&mut r).expect("the run encoded it");
        position.offset += r.position();
        Some(record)
    }

    pub fn records_from(&self, mut position: Position) -> impl Iterator<Item = Record> + '_ {
        std::iter::from_fn(move || self.read(&mut position))
    }

    /// Frees the records before `position`, which becomes the start.
    pub fn drop_before(&mut self, position: Position) {
        self.bytes.drain(..position.offset);
        self.before = position.cursor;
    }
}

/// Some thousand ready messages from the middle of a backlog. A block never changes, and [`as_ref`](Self::as_ref) gives
/// a stretch of its queue's encoded state.
///
/// Clones share their bytes. Two blocks are equal only if one is a clone of the other, so a block can be the key of
/// what has been computed from it.
#[derive(Debug, Clone)]
pub struct Block(Arc<Run>);

impl Block {
    pub(in crate::quorum) fn seal(mut run: Run) -> Self {
        run.bytes.shrink_to_fit();
        Block(Arc::new(run))
    }

    #[inline]
    pub(in crate::quorum) fn run(&self) -> &Run {
        &self.0
    }

    /// The reference and body size of each message, in the order of the log.
    pub fn messages(&self) -> impl Iterator<Item = (Reference, u32)> + '_ {
        self.0.records_from(self.0.start()).map(|record| (record.reference, record.size))
    }
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl PartialEq for Block {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Block {}

impl Hash for Block {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).hash(state);
    }
}
