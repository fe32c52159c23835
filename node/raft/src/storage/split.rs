//! Stores a huge entry as many small values.
//!
//! RocksDB copies a value once into the write batch, twice more to flush it and once to read it, each time as a whole.
//! Parts are written first, and count for nothing until the entry's own key follows. They go with their segment.

use bytes::{BufMut, Bytes};
use rocksdb::{ReadOptions, WriteBatch};

use super::blobs::{IN_BLOB, Pointer};
use super::keys::{self, ENTRY_KEY, EntryKey};
use super::values::{self, corrupt};
use super::{RocksStore, Writer, read_error};
use crate::log_store::{Entry, StoreError};

/// Larger entries are split. Smaller ones often die in the memtable, which parts do not.
pub(super) const THRESHOLD: usize = 20 << 20;
pub(super) const PART_BYTES: usize = 1 << 20;
/// Parts in one synced write.
const PARTS_PER_WRITE: usize = 4;
/// Set in the kind of an entry whose value holds only the length of its data.
pub(super) const SPLIT: u8 = 0x80;

pub(super) fn part_key(entry: &EntryKey, number: u32) -> Vec<u8> {
    [entry.encode(&mut [0; ENTRY_KEY + 8]), &number.to_be_bytes()[..]].concat()
}

/// Whether a key of `log` is that of a part.
pub(super) fn is_part(key: &[u8]) -> bool {
    key.split_last_chunk::<4>().is_some_and(|(entry, _)| EntryKey::parse(entry).is_some())
}

/// The value under a split entry's own key.
pub(super) fn head(entry: &Entry) -> Vec<u8> {
    let mut value = Vec::new();
    values::put_entry(entry.kind, &[], &mut value);
    value[1] |= SPLIT;
    value.put_u32_le(entry.data.len() as u32);
    value
}

impl RocksStore {
    /// Splits huge entries whenever `allowed` says so: Warren 0.1 cannot read them. Set once.
    pub fn split_entries_if(&self, allowed: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.may_split.set(Box::new(allowed));
    }

    pub(super) fn splits(&self, entry: &Entry) -> bool {
        entry.data.len() > THRESHOLD && self.may_split.get().is_some_and(|allowed| allowed())
    }

    pub(super) fn write_parts(&self, writer: &mut Writer, key: &EntryKey, data: &[u8]) -> Result<(), StoreError> {
        let (log, mut numbers) = (self.family(keys::LOG)?, 0..);
        for parts in data.chunks(PARTS_PER_WRITE * PART_BYTES) {
            let mut batch = WriteBatch::with_capacity_bytes(parts.len() + PARTS_PER_WRITE * 4 * ENTRY_KEY);
            for (part, number) in parts.chunks(PART_BYTES).zip(&mut numbers) {
                batch.put_cf(log, part_key(key, number), part);
            }
            self.commit(writer, batch)?;
        }
        Ok(())
    }

    /// The entry that has this key and value, wherever its data is. `None` if a part or a blob file is missing.
    pub(super) fn load_entry(&self, key: &EntryKey, value: &[u8]) -> Result<Option<Entry>, StoreError> {
        let (kind, data) = match (value, Pointer::parse(value)) {
            (&[version, kind, ..], Some(pointer)) => {
                let (kind, _) = values::entry(vec![version, kind & !IN_BLOB].into())?;
                (kind, self.blobs.read(key, pointer)?)
            }
            (&[version, kind, a, b, c, d], _) if kind & SPLIT != 0 => {
                let (kind, _) = values::entry(vec![version, kind & !SPLIT].into())?;
                (kind, self.read_parts(key, u32::from_le_bytes([a, b, c, d]) as usize)?)
            }
            _ => values::entry(Bytes::copy_from_slice(value)).map(|(kind, data)| (kind, Some(data)))?,
        };
        Ok(data.map(|data| Entry { index: key.index, term: key.term, kind, data }))
    }

    fn read_parts(&self, key: &EntryKey, length: usize) -> Result<Option<Bytes>, StoreError> {
        let (log, mut options) = (self.family(keys::LOG)?, ReadOptions::default());
        options.fill_cache(false);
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
