//! Stores an entry as many small values, its *parts*: the [pages](super::pages) of a batch, or else slices of a huge
//! entry.
//!
//! RocksDB copies a value once into the write batch, twice more to flush it and once to read it, each time as a whole.
//! So the parts of a huge entry are written first, and are ignored until the entry's own key is written. They are
//! deleted with their segment.

use bytes::{BufMut, Bytes};
use rocksdb::{ReadOptions, WriteBatch};

use super::blobs::{IN_BLOB, Pointer};
use super::bodies::Head;
use super::keys::{self, ENTRY_KEY, EntryKey};
use super::pages::{self, Layout, PageReader};
use super::values::{self, corrupt};
use super::{RocksStore, Writer, read_error, shared};
use crate::log_store::{Entry, EntryKind, StoreError};

/// Entries above this size are split. Smaller ones stay whole, because they often die in the memtable and are then
/// never flushed, while the parts of a split entry always are.
pub(super) const THRESHOLD: usize = 20 << 20;
pub(super) const PART_BYTES: usize = 1 << 20;
/// Bytes of parts after which a synced write ends.
const WRITE_BYTES: usize = 4 * PART_BYTES;
/// Set in the kind of an entry whose value holds only the length of its data.
pub(super) const SPLIT: u8 = 0x80;

pub(super) fn part_key(entry: &EntryKey, number: u32) -> Vec<u8> {
    [entry.encode(&mut [0; ENTRY_KEY + 8]), &number.to_be_bytes()[..]].concat()
}

/// Whether a key of `log` is that of a part.
pub(super) fn is_part(key: &[u8]) -> bool {
    entry_of_part(key).is_some()
}

pub(super) fn entry_of_part(key: &[u8]) -> Option<EntryKey> {
    EntryKey::parse(key.split_last_chunk::<4>()?.0)
}

/// The parts of a huge entry.
pub(super) enum Parts {
    Slices(Bytes),
    Pages(Layout),
}

/// The value under a split entry's own key.
pub(super) fn head(entry: &Entry) -> Vec<u8> {
    let mut value = Vec::new();
    values::put_entry(entry.kind, &[], &mut value);
    value[1] |= SPLIT;
    value.put_u32_le(entry.data.len() as u32);
    value
}

/// For what is read once, and must not displace the blocks that deliveries use.
pub(super) fn uncached() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

impl RocksStore {
    pub(super) fn splits(&self, entry: &Entry) -> bool {
        entry.data.len() > THRESHOLD && self.config.holds_messages
    }

    pub(super) fn write_parts(&self, writer: &mut Writer, key: &EntryKey, parts: &Parts) -> Result<(), StoreError> {
        match parts {
            Parts::Slices(data) => self.write_values(writer, key, data.chunks(PART_BYTES)),
            Parts::Pages(layout) => {
                let encode = |number| {
                    let mut page = Vec::new();
                    layout.put_page(number, &mut page);
                    page
                };
                self.write_values(writer, key, (0..layout.pages()).map(encode))
            }
        }
    }

    fn write_values(
        &self,
        writer: &mut Writer,
        key: &EntryKey,
        parts: impl Iterator<Item: AsRef<[u8]>>,
    ) -> Result<(), StoreError> {
        let log = self.family(keys::LOG)?;
        let mut parts = parts.zip(0..).peekable();
        while parts.peek().is_some() {
            let mut batch = WriteBatch::with_capacity_bytes(WRITE_BYTES + PART_BYTES);
            while let Some((part, number)) = parts.next_if(|_| batch.size_in_bytes() < WRITE_BYTES) {
                batch.put_cf(log, part_key(key, number), part);
            }
            self.commit(writer, batch)?;
        }
        Ok(())
    }

    /// The entry that has this key and value, wherever its data is. `None` if a part or a blob file is missing,
    /// or a body was freed.
    pub(super) fn load_entry(&self, key: &EntryKey, value: &[u8]) -> Result<Option<Entry>, StoreError> {
        if let Some(pointer) = shared::Pointer::parse(value) {
            return shared::read_entry(&self.path, key, pointer);
        }
        if let Some(head) = Head::parse(value)? {
            return self.load_stripped(key, &head);
        }

        let (kind, data) = match (value, Pointer::parse(value)) {
            (&[version, kind, ..], Some(pointer)) => {
                let (kind, _) = values::entry(vec![version, kind & !IN_BLOB].into())?;
                (kind, self.blobs.read(key, pointer)?)
            }
            (&[version, kind, a, b, c, d], _) if kind & SPLIT != 0 => {
                let (kind, _) = values::entry(vec![version, kind & !SPLIT].into())?;
                (kind, self.read_parts(key, u32::from_le_bytes([a, b, c, d]) as usize)?)
            }
            _ if pages::is_head(value) => {
                let options = uncached();
                let mut fetch = |number| self.read_page(key, number, &options);
                (EntryKind::Commands, PageReader::new(value, &mut fetch)?.batch()?)
            }
            _ => values::entry(Bytes::copy_from_slice(value)).map(|(kind, data)| (kind, Some(data)))?,
        };
        Ok(data.map(|data| Entry { index: key.index, term: key.term, kind, data }))
    }

    pub(super) fn read_page(
        &self,
        key: &EntryKey,
        number: u32,
        options: &ReadOptions,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let page = self.db.get_pinned_cf_opt(self.family(keys::LOG)?, part_key(key, number), options);
        Ok(page.map_err(read_error)?.map(|page| page.to_vec()))
    }

    fn read_parts(&self, key: &EntryKey, length: usize) -> Result<Option<Bytes>, StoreError> {
        let log = self.family(keys::LOG)?;
        let options = uncached();
        let mut data = Vec::with_capacity(length);
        for number in 0..length.div_ceil(PART_BYTES) as u32 {
            match self.db.get_pinned_cf_opt(log, part_key(key, number), &options).map_err(read_error)? {
                Some(part) => data.extend_from_slice(&part),
                None => return Ok(None),
            }
        }
        if data.len() != length {
            return Err(corrupt(format_args!("group {}: entry {} has the wrong length", key.group, key.index)));
        }
        Ok(Some(data.into()))
    }
}
