//! Chunks: the unit of storage and delivery.
//!
//! A stored chunk is a prefix (checksum, Bloom filter) followed by the exact bytes of a delivery: header and entries.
//! `docs/internals/storage-format.md` has the layout.

use bytes::{Buf, BufMut, Bytes};

use super::{Entry, bloom};

/// The checksum of prefix and header, and the size of the Bloom filter.
const PREFIX: usize = 5;
const HEADER: usize = 48;
const MAGIC_AND_VERSION: u8 = 0x50;
// Positions in the header.
const RECORDS: usize = 4;
const TIMESTAMP: usize = 8;
const FIRST_OFFSET: usize = 24;
const DATA_CRC: usize = 32;
const DATA_LEN: usize = 36;
/// Bytes of entries in a chunk, unless its only entry is larger: a delivery fits the default frame size of 1 MiB.
const MAX_DATA: usize = (1 << 20) - 128;

/// Bytes that are no stored chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// At least so many bytes are needed.
    #[error("chunk is truncated")]
    Truncated(usize),
    /// A checksum or the version is wrong.
    #[error("chunk is corrupt")]
    Corrupt,
}

/// A stored chunk with valid checksums. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk(Bytes);

impl Chunk {
    /// Verifies the chunk at the start of `stored` and takes it.
    pub fn split_from(stored: &mut Bytes) -> Result<Self, ChunkError> {
        let data_at = PREFIX + usize::from(stored.get(PREFIX - 1).copied().unwrap_or(0)) + HEADER;
        let mut head = stored.get(..data_at).ok_or(ChunkError::Truncated(data_at))?;
        let header = &head[data_at - HEADER..];
        if head.get_u32() != crc32fast::hash(head) || header[0] != MAGIC_AND_VERSION {
            return Err(ChunkError::Corrupt);
        }
        let end = data_at + (&header[DATA_LEN..]).get_u32() as usize;
        let data = stored.get(data_at..end).ok_or(ChunkError::Truncated(end))?;
        if (&header[DATA_CRC..]).get_u32() != crc32fast::hash(data) {
            return Err(ChunkError::Corrupt);
        }
        Ok(Chunk(stored.split_to(end)))
    }

    /// The length that the chunk at the start of `stored` claims, unverified. `None` if its header is incomplete or no
    /// chunk's.
    pub fn claimed_len(stored: &[u8]) -> Option<usize> {
        let data_at = PREFIX + usize::from(*stored.get(PREFIX - 1)?) + HEADER;
        let header = stored.get(data_at - HEADER..data_at).filter(|header| header[0] == MAGIC_AND_VERSION)?;
        Some(data_at + (&header[DATA_LEN..]).get_u32() as usize)
    }

    /// The stored form, split before its first entry.
    pub fn head_and_entries(&self) -> (&[u8], &[u8]) {
        self.0.split_at(PREFIX + self.bloom().len() + HEADER)
    }

    /// The stored form.
    pub fn stored(&self) -> &Bytes {
        &self.0
    }

    /// The form in a `Deliver` frame.
    pub fn delivered(&self) -> Bytes {
        self.0.slice_ref(self.at(0))
    }

    /// The Bloom filter.
    pub fn bloom(&self) -> &[u8] {
        &self.0[PREFIX..PREFIX + usize::from(self.0[PREFIX - 1])]
    }

    fn at(&self, position: usize) -> &[u8] {
        &self.0[PREFIX + self.bloom().len() + position..]
    }

    /// The offset of its first message.
    pub fn first_offset(&self) -> u64 {
        self.at(FIRST_OFFSET).get_u64()
    }

    /// The offset after its last message.
    pub fn next_offset(&self) -> u64 {
        self.first_offset().saturating_add(self.at(RECORDS).get_u32().into())
    }

    /// When the leader appended it, in ms since 1970.
    pub fn timestamp_ms(&self) -> u64 {
        self.at(TIMESTAMP).get_u64()
    }

    /// The entries, each with the offset of its first message.
    pub fn entries(&self) -> impl Iterator<Item = (u64, Entry<'_>)> {
        let mut rest = self.at(HEADER);
        let mut next = self.first_offset();
        std::iter::from_fn(move || Entry::read(&mut rest)).map(move |entry| {
            let first = next;
            next = next.saturating_add(entry.records().into());
            (first, entry)
        })
    }
}

/// Collects the entries of one chunk.
#[derive(Debug, Default)]
pub struct ChunkBuilder<'a> {
    entries: Vec<Entry<'a>>,
    bytes: usize,
    records: u32,
    bloom: Vec<u8>,
    has_unfiltered: bool,
}

impl<'a> ChunkBuilder<'a> {
    /// Whether the entry fits. The first always does.
    #[inline]
    pub fn has_room(&self, entry: Entry<'_>) -> bool {
        self.entries.is_empty()
            || (self.entries.len() < usize::from(u16::MAX) && self.bytes + entry.as_bytes().len() <= MAX_DATA)
    }

    /// Adds an entry that fits. The first filter value gives the chunk a Bloom filter of `bloom_bytes`.
    #[inline]
    pub fn push(&mut self, entry: Entry<'a>, filter_value: &[u8], bloom_bytes: u8) {
        self.entries.push(entry);
        self.bytes += entry.as_bytes().len();
        self.records += u32::from(entry.records());
        if filter_value.is_empty() {
            self.has_unfiltered = true;
            return;
        }
        if self.bloom.is_empty() {
            self.bloom = vec![0; bloom_bytes.max(1).into()];
        }
        bloom::insert(&mut self.bloom, filter_value);
    }

    /// The chunk, unless it has no message. The builder is empty afterwards.
    pub fn finish(&mut self, first_offset: u64, timestamp_ms: u64, epoch: u64) -> Option<Chunk> {
        let ChunkBuilder { entries, bytes, records, mut bloom, has_unfiltered } = std::mem::take(self);
        if records == 0 {
            return None;
        }
        if let Some(first) = bloom.first_mut() {
            *first |= u8::from(has_unfiltered);
        }
        let data_at = PREFIX + bloom.len() + HEADER;
        let mut out = Vec::with_capacity(data_at + bytes);
        out.resize(data_at, 0);
        entries.iter().for_each(|entry| out.extend_from_slice(entry.as_bytes()));
        let data_crc = crc32fast::hash(&out[data_at..]);
        let mut head = &mut out[4..data_at];
        head.put_u8(bloom.len() as u8);
        head.put_slice(&bloom);
        head.put_slice(&[MAGIC_AND_VERSION, 0]);
        head.put_u16(entries.len() as u16);
        head.put_u32(records);
        head.put_u64(timestamp_ms);
        head.put_u64(epoch);
        head.put_u64(first_offset);
        head.put_u32(data_crc);
        head.put_u32(bytes as u32);
        let head_crc = crc32fast::hash(&out[4..data_at]);
        out[..4].copy_from_slice(&head_crc.to_be_bytes());
        Some(Chunk(out.into()))
    }
}
