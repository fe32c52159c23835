//! The paged form of a batch, from which one command can be read without the others.
//!
//! RocksDB reads a value as a whole. So the entry's own key gets only a *head*, which lists the first position of each
//! page, and the pages are the entry's [parts](super::split). A page is a list of records: position, length, bytes. An
//! empty command has no record. If there is only one page, it follows the head in the same value.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::MachineVersion;

use super::split::PART_BYTES;
use super::values::{VERSION, corrupt};
use crate::log_store::{Entry, EntryKind, StoreError};

/// The kind of an entry whose value is a head.
const PAGED: u8 = 0x20;
/// The most bytes of a page with several records. With the head's block and two blocks of the table's index, a read
/// costs at most 16 KiB beside the message.
const PAGE_BYTES: usize = 8 << 10;
/// The most bytes that a record has before its data.
const RECORD_HEADER: usize = 5;

/// Whether the value under an entry's key is a head.
pub(super) fn is_head(value: &[u8]) -> bool {
    value.starts_with(&[VERSION, PAGED])
}

/// A batch divided into pages. It shares the entry's buffer.
pub(super) struct Layout {
    data: Bytes,
    ts_ms: u64,
    last_position: u16,
    /// A command of more than [`PART_BYTES`] has several records, each at the start of a page.
    records: Vec<(u16, Range<usize>)>,
    /// The first record of each page. Empty if all fit into the head.
    starts: Vec<usize>,
}

impl Layout {
    /// `None` if the entry is no batch, or as cheap to read and keep in the plain form.
    pub fn of(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Commands {
            return None;
        }
        let batch = Batch::parse(entry.data.clone()).ok().filter(|batch| batch.len() > 1)?;
        if entry.data.len() <= PAGE_BYTES && batch.ranges().all(|command| !command.is_empty()) {
            return None;
        }
        Some(Layout::of_batch(&entry.data, &batch))
    }

    /// The layout of a stripped entry, which has pages whatever its size.
    pub fn of_stripped(entry: &Entry) -> Self {
        Layout::of_batch(&entry.data, &Batch::parse(entry.data.clone()).expect("this process has built the batch"))
    }

    fn of_batch(data: &Bytes, batch: &Batch) -> Self {
        let mut records = Vec::with_capacity(batch.len());
        let mut starts = Vec::new();
        let mut room = 0;
        for (mut command, position) in batch.ranges().zip(0..=u16::MAX) {
            while !command.is_empty() {
                let piece = command.start..command.end.min(command.start + PART_BYTES);
                command.start = piece.end;
                let size = RECORD_HEADER + piece.len();
                if size > room {
                    starts.push(records.len());
                    room = PAGE_BYTES;
                }
                room = room.saturating_sub(size);
                records.push((position, piece));
            }
        }

        if starts.len() == 1 {
            starts.clear();
        }
        Layout { data: data.clone(), ts_ms: batch.ts_ms(), last_position: (batch.len() - 1) as u16, records, starts }
    }

    /// The number of pages with keys of their own.
    pub fn pages(&self) -> u32 {
        self.starts.len() as u32
    }

    /// The most bytes that its records take.
    pub fn bytes(&self) -> usize {
        self.records.iter().map(|(_, range)| RECORD_HEADER + range.len()).sum()
    }

    /// Appends the value of the entry's own key.
    pub fn put_head(&self, out: &mut Vec<u8>) {
        out.put_slice(&[VERSION, PAGED]);
        out.put_u64_le(self.ts_ms);
        out.put_u16_le(self.last_position);
        out.put_u32_le(self.pages());
        for start in &self.starts {
            out.put_u16_le(self.records[*start].0);
        }
        if self.starts.is_empty() {
            put_records(&self.data, &self.records, out);
        }
    }

    /// Appends the value of a page's key.
    pub fn put_page(&self, number: u32, out: &mut Vec<u8>) {
        let start = self.starts[number as usize];
        let end = self.starts.get(number as usize + 1).copied().unwrap_or(self.records.len());
        put_records(&self.data, &self.records[start..end], out);
    }
}

fn put_records(data: &[u8], records: &[(u16, Range<usize>)], out: &mut Vec<u8>) {
    for (position, range) in records {
        out.put_u16_le(*position);
        encode_varint(range.len() as u64, out);
        out.extend_from_slice(&data[range.clone()]);
    }
}

/// Takes the first record off a page.
fn take_record<'a>(page: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let position = page.try_get_u16_le().ok()?;
    let length = usize::try_from(decode_varint(page).ok()?).ok()?;
    let (data, rest) = page.split_at_checked(length)?;
    *page = rest;
    Some((position, data))
}

/// Gets a page by its number. `None` if it is missing, as it may be once the entry has died or moved.
type Fetch<'a> = &'a mut dyn FnMut(u32) -> Result<Option<Vec<u8>>, StoreError>;

/// Reads commands in ascending order, and fetches only the pages that hold them.
pub(super) struct PageReader<'a> {
    ts_ms: u64,
    last_position: u16,
    /// The first position of each page.
    firsts: Vec<u16>,
    fetch: Fetch<'a>,
    /// The records of the current page that have not been passed.
    rest: Bytes,
    next_page: usize,
}

impl<'a> PageReader<'a> {
    pub fn new(head: &[u8], fetch: Fetch<'a>) -> Result<Self, StoreError> {
        Self::parse(head, fetch).ok_or_else(|| corrupt("the head of a paged entry cannot be decoded"))
    }

    fn parse(head: &[u8], fetch: Fetch<'a>) -> Option<Self> {
        let mut rest = head.strip_prefix(&[VERSION, PAGED])?;
        let ts_ms = rest.try_get_u64_le().ok()?;
        let last_position = rest.try_get_u16_le().ok()?;
        let pages = rest.try_get_u32_le().ok()?;
        let firsts: Vec<u16> = (0..pages).map(|_| rest.try_get_u16_le().ok()).collect::<Option<_>>()?;
        let rest = Bytes::copy_from_slice(rest);
        firsts.is_sorted().then_some(PageReader { ts_ms, last_position, firsts, fetch, rest, next_page: 0 })
    }

    /// The commands at strictly ascending positions, each in a buffer of its own. `None` if a page is missing.
    pub fn commands(mut self, positions: &[u16]) -> Result<Option<Vec<Bytes>>, StoreError> {
        debug_assert!(positions.is_sorted_by(|a, b| a < b));
        let mut commands = Vec::with_capacity(positions.len());
        for position in positions {
            let mut command = BytesMut::new();
            if !self.append(*position, &mut command)? {
                return Ok(None);
            }
            commands.push(command.freeze());
        }
        Ok(Some(commands))
    }

    /// The entry's data. `None` if a page is missing.
    pub fn batch(self) -> Result<Option<Bytes>, StoreError> {
        let all = 0..=self.last_position;
        self.batch_of(all)
    }

    /// Reads the batch, [pruned](crate::live_commands::prune) to the commands at strictly ascending positions.
    pub fn batch_of(mut self, positions: impl Iterator<Item = u16>) -> Result<Option<Bytes>, StoreError> {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        for position in positions {
            while builder.len() < usize::from(position) {
                builder.push(MachineVersion(0), |_| {}).map_err(corrupt)?;
            }
            let mut found = Ok(true);
            builder.push(MachineVersion(0), |out| found = self.append(position, out)).map_err(corrupt)?;
            if !found? {
                return Ok(None);
            }
        }
        Ok(Some(builder.finish(self.ts_ms)))
    }

    /// Appends a command to `out`. False if a page of it is missing.
    fn append(&mut self, position: u16, out: &mut BytesMut) -> Result<bool, StoreError> {
        if self.firsts.get(self.next_page).is_none_or(|first| *first > position) {
            return self.append_from_page(position, out).map(|()| true);
        }

        // Find the pages that begin with this command. If there are none, the command is in the last page that begins
        // before it.
        let end = self.firsts.partition_point(|first| *first <= position);
        let start = self.firsts.partition_point(|first| *first < position).min(end - 1);
        for number in start..end {
            let Some(page) = (self.fetch)(number as u32)? else { return Ok(false) };
            if number == start && end - start > 1 {
                // Reserve the whole size at once, because growing the buffer would briefly hold a huge command twice.
                out.reserve((end - start) * page.len());
            }
            self.rest = page.into();
            self.append_from_page(position, out)?;
        }
        self.next_page = end;
        Ok(true)
    }

    fn append_from_page(&mut self, position: u16, out: &mut BytesMut) -> Result<(), StoreError> {
        while !self.rest.is_empty() {
            let mut behind = &self.rest[..];
            let (found, data) = take_record(&mut behind).ok_or_else(|| corrupt("a page of an entry is truncated"))?;
            if found > position {
                break;
            }
            if found == position {
                out.extend_from_slice(data);
            }
            let passed = self.rest.len() - behind.len();
            self.rest.advance(passed);
        }
        Ok(())
    }
}
