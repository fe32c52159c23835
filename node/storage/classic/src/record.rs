//! The two kinds of record: a block of messages, and a shared body.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use warren_proto::ids::GroupId;
use warren_queues::classic::Entry;

/// Positions that one block covers: one bit each.
pub(crate) const BLOCK_SPAN: u64 = u64::BITS as u64;
/// Bytes of a body record before the body.
pub(crate) const BODY_HEADER: usize = 1 + 8;
/// Bytes of a block before its table.
const BLOCK_HEADER: usize = 1 + 4 * 8 + 2;

const DURABLE_BLOCK: u8 = 1;
const TRANSIENT_BLOCK: u8 = 2;
const BODY: u8 = 3;

/// Names a shared body.
pub(crate) type BodyId = std::num::NonZeroU64;

/// A message to store.
#[derive(Debug, Clone, Copy)]
pub struct NewMessage<'a> {
    /// What its queue knows of it; the sizes are those of `head` and `body`.
    pub entry: Entry,
    /// Its encoded head.
    pub head: &'a [u8],
    /// Its body.
    pub body: &'a [u8],
}

/// Names a record wherever it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Block { queue: GroupId, first: u64 },
    Body(BodyId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    pub queue: GroupId,
    /// The position that bit 0 stands for.
    pub first: u64,
    /// The messages that the record holds.
    pub present: u64,
    /// The body of its only message, if the body is a record of its own.
    pub body: Option<BodyId>,
    pub durable: bool,
}

/// The beginning of a record: all but message content.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Summary<'a> {
    Block { header: BlockHeader, table: &'a [u8] },
    Body(BodyId),
}

impl<'a> Summary<'a> {
    pub fn parse(mut record: &'a [u8]) -> Option<Self> {
        let durable = match record.try_get_u8().ok()? {
            BODY => return BodyId::new(record.try_get_u64_le().ok()?).map(Summary::Body),
            DURABLE_BLOCK => true,
            TRANSIENT_BLOCK => false,
            _ => return None,
        };

        let mut word = || record.try_get_u64_le().ok();
        let queue = GroupId(word()?);
        let first = word()?;
        let present = word()?;
        let body = BodyId::new(word()?);
        first.checked_add(BLOCK_SPAN).filter(|_| present != 0)?;
        let table_len = record.try_get_u16_le().ok()?;
        let table = record.get(..table_len.into())?;
        Some(Summary::Block { header: BlockHeader { queue, first, present, body, durable }, table })
    }

    pub fn key(&self) -> Key {
        match self {
            Summary::Block { header, .. } => Key::Block { queue: header.queue, first: header.first },
            Summary::Body(id) => Key::Body(*id),
        }
    }

    /// Its bytes in the record; the content follows.
    pub fn encoded_len(&self) -> usize {
        match self {
            Summary::Block { table, .. } => BLOCK_HEADER + table.len(),
            Summary::Body(_) => BODY_HEADER,
        }
    }
}

/// A record in memory: its [`start`](Self::start), followed by its [`rest`](Self::rest).
#[derive(Clone)]
pub(crate) enum Record {
    /// As on disk.
    Encoded(Bytes),
    /// A body, kept behind the head of the message that brought it. That message is delivered without a copy.
    Body { header: [u8; BODY_HEADER], message: Bytes, head_size: u32 },
}

impl Record {
    pub fn body(id: BodyId, message: &NewMessage<'_>) -> Self {
        let mut header = [BODY; BODY_HEADER];
        header[1..].copy_from_slice(&id.get().to_le_bytes());
        let head_size = message.head.len() as u32;
        Record::Body { header, message: [message.head, message.body].concat().into(), head_size }
    }

    /// Its first bytes, which include its [`Summary`].
    pub fn start(&self) -> &[u8] {
        match self {
            Record::Encoded(record) => record,
            Record::Body { header, .. } => header,
        }
    }

    pub fn rest(&self) -> Bytes {
        match self {
            Record::Encoded(_) => Bytes::new(),
            Record::Body { message, head_size, .. } => message.slice(*head_size as usize..),
        }
    }

    /// The checksum of its bytes on disk.
    pub fn checksum(&self) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(self.start()), &self.rest())
    }

    /// The bytes that it keeps in memory.
    pub fn len(&self) -> usize {
        let (Record::Encoded(bytes) | Record::Body { message: bytes, .. }) = self;
        bytes.len()
    }

    pub fn into_block(self) -> Option<OpenBlock> {
        match self {
            Record::Encoded(record) => OpenBlock::parse(record),
            Record::Body { .. } => None,
        }
    }

    /// The message that consists of `head` and the body in this record.
    pub fn into_message(self, head: &[u8]) -> Bytes {
        match self {
            Record::Body { message, head_size, .. } if message[..head_size as usize] == *head => message,
            Record::Body { .. } => [head, &self.rest()].concat().into(),
            Record::Encoded(record) => [head, &record[BODY_HEADER..]].concat().into(),
        }
    }
}

/// A record that may have to be written.
#[derive(Clone)]
pub(crate) struct Prepared {
    pub record: Record,
    checksum: Option<u32>,
}

impl Prepared {
    /// A `durable` record gets its checksum now, on the caller's thread, which spares the one writer of all queues. A
    /// transient one is seldom written at all.
    pub fn new(record: Record, durable: bool) -> Self {
        Prepared { checksum: durable.then(|| record.checksum()), record }
    }

    pub fn checksum(&self) -> u32 {
        self.checksum.unwrap_or_else(|| self.record.checksum())
    }
}

impl From<Record> for Prepared {
    fn from(record: Record) -> Self {
        Prepared { record, checksum: None }
    }
}

/// Encodes `messages`, one for each bit of `header.present`.
pub(crate) fn encode_block(header: &BlockHeader, messages: &[NewMessage<'_>]) -> Bytes {
    debug_assert_eq!(header.present.count_ones() as usize, messages.len());
    let mut table = Vec::with_capacity(messages.len() * 12);
    let mut content = 0;
    for NewMessage { entry, .. } in messages {
        encode_varint(entry.head_size.into(), &mut table);
        encode_varint(entry.body_size.into(), &mut table);
        // The addition wraps "never" to 0, which takes one byte.
        encode_varint(entry.expires_at_ms.wrapping_add(1), &mut table);
        encode_varint(u64::from(entry.delivery_count) << 8 | u64::from(entry.priority), &mut table);
        content += header.inline_len(entry);
    }

    let mut out = Vec::with_capacity(BLOCK_HEADER + table.len() + content);
    out.put_u8(if header.durable { DURABLE_BLOCK } else { TRANSIENT_BLOCK });
    for word in [header.queue.0, header.first, header.present, header.body.map_or(0, BodyId::get)] {
        out.put_u64_le(word);
    }
    out.put_u16_le(table.len() as u16);
    out.extend_from_slice(&table);
    for message in messages {
        out.extend_from_slice(message.head);
        if header.body.is_none() {
            out.extend_from_slice(message.body);
        }
    }
    out.into()
}

/// The entries of a block's table, ascending.
pub(crate) fn entries(first: u64, mut present: u64, durable: bool, mut table: &[u8]) -> impl Iterator<Item = Entry> {
    std::iter::from_fn(move || {
        let position = first + u64::from(present.trailing_zeros());
        present &= present.checked_sub(1)?;
        let mut number = || decode_varint(&mut table).ok();
        let head_size = number()?;
        let body_size = number()?;
        let expiry = number()?;
        let state = number()?;
        Some(Entry {
            position,
            expires_at_ms: expiry.wrapping_sub(1),
            head_size: head_size.try_into().ok()?,
            body_size: body_size.try_into().ok()?,
            delivery_count: (state >> 8) as u32,
            priority: state as u8,
            durable,
            redelivered: false,
        })
    })
}

impl BlockHeader {
    /// Bytes of a message's content that are in the block.
    fn inline_len(&self, entry: &Entry) -> usize {
        (if self.body.is_some() { entry.head_size } else { entry.size() }) as usize
    }
}

/// A block whose messages have been located.
pub(crate) struct OpenBlock {
    pub header: BlockHeader,
    record: Bytes,
    /// With the offset of each one's content.
    messages: Vec<(Entry, usize)>,
}

impl OpenBlock {
    pub fn parse(record: Bytes) -> Option<Self> {
        let summary @ Summary::Block { header, table } = Summary::parse(&record)? else { return None };
        let mut offset = summary.encoded_len();
        let count = header.present.count_ones() as usize;
        let mut messages = Vec::with_capacity(count);
        for entry in entries(header.first, header.present, header.durable, table) {
            messages.push((entry, offset));
            offset += header.inline_len(&entry);
        }
        (messages.len() == count && offset == record.len()).then_some(OpenBlock { header, record, messages })
    }

    /// What the block holds of the message at `position`.
    pub fn content(&self, position: u64) -> Option<Bytes> {
        let bit = Some(bit(self.header.first, position)).filter(|bit| self.header.present & bit != 0)?;
        let (entry, offset) = &self.messages[(self.header.present & (bit - 1)).count_ones() as usize];
        Some(self.record.slice(*offset..offset + self.header.inline_len(entry)))
    }

    /// The record with the `live` messages only.
    pub fn retain(&self, live: u64) -> Bytes {
        let header = BlockHeader { present: self.header.present & live, ..self.header };
        let kept = self.messages.iter().filter(|(entry, _)| live & bit(header.first, entry.position) != 0);
        let messages = kept.map(|&(entry, offset)| {
            let (head, body) = self.record[offset..][..header.inline_len(&entry)].split_at(entry.head_size as usize);
            NewMessage { entry, head, body }
        });
        encode_block(&header, &messages.collect::<Vec<_>>())
    }
}

/// The bit of `position` in a block that begins at `first`; 0 if the block does not cover it.
pub(crate) fn bit(first: u64, position: u64) -> u64 {
    position.checked_sub(first).filter(|index| *index < BLOCK_SPAN).map_or(0, |index| 1 << index)
}

/// The bits of the positions below `end` in a block that begins at `first`.
pub(crate) fn bits_below(first: u64, end: u64) -> u64 {
    if end <= first { 0 } else { bit(first, end).wrapping_sub(1) }
}
