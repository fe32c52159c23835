//! Reads logs out of a quarantine file or a database without a store. It changes no file, and passes over what is
//! corrupt.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::{Buf, Bytes};
use rocksdb::{DB, DBRecoveryMode};
use rustc_hash::FxHashMap;
use warren_files::File;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, MachineVersion};
use warren_proto::peer::StoredSnapshot;

use super::bodies::{self, Head, Place};
use super::keys::{self, Chunk, ENTRY_KEY, EntryKey, GroupKey};
use super::pages::{self, PageReader};
use super::state_blocks::BlockList;
use super::{StoreConfig, options, quarantine, read_error, recovery, shared, split, values};
use crate::log_store::{Entry, EntryKind, StoreError};

/// In the order of their numbers in a quarantine file.
const FAMILIES: [&str; 3] = [keys::META, keys::SNAP, keys::LOG];
/// Bytes of a row before its key.
const ROW_HEADER: usize = 9;
/// The length of the longest key, which is that of a part of a staged entry.
const MAX_KEY: usize = ENTRY_KEY + 12;

enum Rows {
    /// A database, the pointers from the segments' blob lists, and the newest place of each shared body.
    Database(DB, FxHashMap<EntryKey, shared::Pointer>, FxHashMap<BodyKey, Place>),
    /// With the offset and length of each value, by family and key.
    File(File, BTreeMap<(&'static str, Vec<u8>), (u64, usize)>),
}

/// The logs that a file or database has.
pub struct Salvage {
    rows: Rows,
    logs: BTreeMap<GroupId, BTreeMap<u64, EntryKey>>,
    /// The number of unreadable stretches that were skipped.
    pub corrupt: u64,
}

/// Where the replay of a log begins.
pub struct Start {
    /// What the machine was created with.
    pub init: Bytes,
    /// The state of its snapshot, if it has one.
    pub state: Option<Bytes>,
    /// The machine version of the first entry.
    pub version: MachineVersion,
    /// The entries that follow, committed or not.
    pub indexes: Vec<u64>,
    /// The term of the last of them, or else of the snapshot.
    pub last_term: u64,
    /// The index of that entry or snapshot.
    pub last_index: u64,
}

impl Salvage {
    /// Reads the keys of a database.
    pub fn of_database(path: &Path) -> Result<Self, StoreError> {
        let config = StoreConfig::queues();
        let mut options = options::database(&config)?;
        options.create_if_missing(false);
        options.set_paranoid_checks(false);
        let open = |options: &_| {
            DB::open_cf_descriptors_read_only(options, path, options::families(&config)?, false).map_err(read_error)
        };

        // A strict open comes first, because only its failure reveals that the lenient one skips something.
        let mut strict = options.clone();
        strict.set_paranoid_checks(true);
        options.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        let opened = open(&strict).map(|db| (db, 0)).or_else(|_| open(&options).map(|db| (db, 1)));
        let (db, mut corrupt) = opened?;

        // An iterator ends at a corrupt block. Seek ever further beyond the last key until one can be read again.
        let mut logs = BTreeMap::new();
        let mut places = Vec::new();
        let family = super::family(&db, keys::LOG)?;
        let mut last = EntryKey { segment: 0, group: GroupId(0), index: 0, term: 0, staged: 0 };
        let mut starts = vec![Vec::new()];
        while let Some(start) = starts.pop() {
            let mut rows = db.raw_iterator_cf(family);
            let before = last;
            rows.seek(&start);
            while let Some((key, value)) = rows.item() {
                last = index_key(&mut logs, key).unwrap_or(last);
                if let Some((segment, body)) = keys::parse_body(key) {
                    places.extend(bodies::parse_value(segment, value).ok().map(|place| (body, place)));
                }
                rows.next();
            }
            if rows.status().is_ok() {
                break;
            }
            if last != before || start.is_empty() {
                starts = places_after(last);
                corrupt += 1;
            }
        }

        // Also read the blob lists, which repeat pointers that may have been lost in corrupt blocks.
        let mut pointers = FxHashMap::default();
        let listed = recovery::for_each_blob(&db, |shared::Blob { key, pointer }| {
            let known = logs.entry(key.group).or_default().entry(key.index).or_insert(key);
            if known.segment < key.segment {
                *known = key;
            }
            pointers.insert(key, pointer);
        });
        corrupt += u64::from(listed.is_err());

        corrupt += u64::from(recovery::for_each_body_list(&db, |list| places.extend(list.places)).is_err());
        places.sort_by_key(|(_, place)| place.segment);
        Ok(Salvage { rows: Rows::Database(db, pointers, places.into_iter().collect()), logs, corrupt })
    }

    /// Reads the keys of a quarantine file.
    pub fn of_file(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let end = warren_files::metadata(path)?.len;
        let mut places = BTreeMap::new();
        let mut logs = BTreeMap::new();
        let mut corrupt = 0;

        let mut offset = quarantine::MAGIC.len() as u64;
        let mut after_intact_row = true;
        while offset < end {
            let Some((family, key, len)) = read_row(&file, offset, end) else {
                // Search byte by byte for the next intact row, and count the whole stretch once.
                corrupt += u64::from(std::mem::take(&mut after_intact_row));
                offset += 1;
                continue;
            };

            let value_at = offset + (ROW_HEADER + key.len()) as u64;
            if family == keys::LOG {
                index_key(&mut logs, &key);
            }
            places.insert((family, key), (value_at, len));
            offset = value_at + len as u64 + 4;
            after_intact_row = true;
        }
        Ok(Salvage { rows: Rows::File(file, places), logs, corrupt })
    }

    /// The groups that have entries.
    pub fn groups(&self) -> Vec<GroupId> {
        self.logs.keys().copied().collect()
    }

    /// Whether the group's member was deleted, so that its entries are only leftovers.
    pub fn is_deleted(&self, group: GroupId) -> bool {
        let Rows::Database(db, ..) = &self.rows else { return false };
        let member = db.cf_handle(keys::META).map(|meta| db.get_cf(meta, keys::group(GroupKey::Member, group)));
        matches!(member, Some(Ok(None)))
    }

    /// What a group's machine was created with.
    pub fn init(&self, group: GroupId) -> Option<Bytes> {
        Some(self.founding(group)?.init)
    }

    /// All entries of a group that are still there, dead ones included.
    pub fn indexes(&self, group: GroupId) -> Vec<u64> {
        self.logs.get(&group).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// `None` if the group's state cannot be rebuilt: its snapshot is unreadable, or its log has a gap.
    pub fn start(&self, group: GroupId) -> Option<Start> {
        let values::Founding { init, mut version, .. } = self.founding(group)?;
        let mut snapshot = StoredSnapshot::default();
        let mut state = None;
        if let Some(value) = self.get(keys::META, &keys::group(GroupKey::Snapshot, group)) {
            snapshot = values::parse_message("snapshot", &value).ok()?;
            let mut whole = Vec::new();
            for number in 0..snapshot.state_chunks {
                let chunk = self.get(keys::SNAP, &keys::chunk(group, snapshot.index, Chunk::State, number))?;
                whole.extend_from_slice(chunk.get(1..)?);
            }
            if let Some(list) = self.get(keys::META, &keys::group(GroupKey::Blocks, group)) {
                whole = BlockList::parse(&list).ok()?.join(group, &whole, |key| Ok(self.get(keys::SNAP, key))).ok()?;
            }
            state = Some((crc32c::crc32c(&whole) == snapshot.state_crc).then_some(whole)?.into());
            version = MachineVersion(snapshot.version.try_into().ok()?);
        }

        // The entries above the snapshot must be contiguous.
        let mut indexes = Vec::new();
        let mut term = snapshot.term;
        let keys = self.logs.get(&group).into_iter().flat_map(BTreeMap::values);
        for key in keys.filter(|key| key.index > snapshot.index && key.staged == 0) {
            // The log ends where the term falls. The remaining keys are entries that a later leader truncated, which a
            // closed segment still holds.
            if key.term < term {
                break;
            }
            if key.index - snapshot.index != indexes.len() as u64 + 1 {
                return None;
            }
            indexes.push(key.index);
            term = key.term;
        }
        let last_index = snapshot.index + indexes.len() as u64;
        Some(Start { init, state, version, indexes, last_term: term, last_index })
    }

    /// An entry, if it can be read.
    pub fn entry(&self, group: GroupId, index: u64) -> Option<Entry> {
        let key = self.logs.get(&group)?.get(&index)?;
        let value = self.get(keys::LOG, key.encode(&mut [0; ENTRY_KEY + 8]));
        if let Rows::Database(db, listed, _) = &self.rows
            && let Some(pointer) = value.as_deref().map_or(listed.get(key).copied(), shared::Pointer::parse)
        {
            return shared::read_entry(db.path(), key, pointer).ok()?;
        }

        let mut value = value?;
        let mut fetch = |number| Ok(self.get(keys::LOG, &split::part_key(key, number)));
        if let Rows::Database(db, _, places) = &self.rows
            && let Some(head) = Head::parse(&value).ok()?
        {
            let batch = PageReader::new(head.pages, &mut fetch).ok()?.batch().ok()??;
            let read = |body| places.get(&body).map(|place| bodies::read_at(db, body, *place)).transpose();
            return head.restore(key, batch, read).ok()?;
        }
        if pages::is_head(&value) {
            let data = PageReader::new(&value, &mut fetch).ok()?.batch().ok()??;
            return Some(Entry { index, term: key.term, kind: EntryKind::Commands, data });
        }

        if let [version, kind, a, b, c, d] = value[..]
            && kind & split::SPLIT != 0
        {
            value = vec![version, kind & !split::SPLIT];
            for number in 0..u32::from_le_bytes([a, b, c, d]).div_ceil(split::PART_BYTES as u32) {
                value.extend(self.get(keys::LOG, &split::part_key(key, number))?);
            }
        }
        let (kind, data) = values::entry(value.into()).ok()?;
        Some(Entry { index, term: key.term, kind, data })
    }

    fn founding(&self, group: GroupId) -> Option<values::Founding> {
        values::parse_founding(&self.get(keys::META, &keys::group(GroupKey::Member, group))?).ok()
    }

    fn get(&self, family: &'static str, key: &[u8]) -> Option<Vec<u8>> {
        match &self.rows {
            Rows::Database(db, ..) => db.get_cf(db.cf_handle(family)?, key).ok()?,
            Rows::File(file, places) => {
                let (offset, len) = *places.get(&(family, key.to_vec()))?;
                let mut value = vec![0; len];
                file.read_exact_at(&mut value, offset).ok().map(|()| value)
            }
        }
    }
}

/// Keys come in the order of their segments, so of two entries with one index the one that was written later stays.
fn index_key(logs: &mut BTreeMap<GroupId, BTreeMap<u64, EntryKey>>, key: &[u8]) -> Option<EntryKey> {
    let key = EntryKey::parse(key).filter(|key| key.index < super::index::MAX_INDEX)?;
    logs.entry(key.group).or_default().insert(key.index, key);
    Some(key)
}

/// Keys at which reading may go on behind an unreadable block, the nearest last.
fn places_after(EntryKey { segment, group, index, .. }: EntryKey) -> Vec<Vec<u8>> {
    let entries = (1..256).chain((8..40).map(|bits| 1 << bits)).map(|step| (segment, group.0, index + step));
    let groups = (0..64).filter_map(|bits| Some((segment, group.0.checked_add(1 << bits)?, 0)));
    let segments = (0..32).filter_map(|bits| Some((segment.checked_add(1 << bits)?, 0, 0)));
    let places = entries.chain(groups).chain(segments);
    places.map(|(segment, group, index)| keys::entries_from(segment, GroupId(group), index)).rev().collect()
}

/// The family, the key and the value's length of the row at `offset`, if an intact one begins there.
fn read_row(file: &File, offset: u64, end: u64) -> Option<(&'static str, Vec<u8>, usize)> {
    let mut header = [0; ROW_HEADER];
    file.read_exact_at(&mut header, offset).ok()?;
    let mut fields = &header[..];
    let family = FAMILIES.get(usize::from(fields.get_u8()))?;
    let key = fields.get_u32_le() as usize;
    let value = fields.get_u32_le() as usize;

    let len = ROW_HEADER + key + value + 4;
    let mut row = ((1..=MAX_KEY).contains(&key) && len as u64 <= end - offset).then(|| vec![0; len])?;
    file.read_exact_at(&mut row, offset).ok()?;
    let (row, checksum) = row.split_last_chunk()?;
    (crc32c::crc32c(row) == u32::from_le_bytes(*checksum)).then(|| (*family, row[ROW_HEADER..][..key].to_vec(), value))
}
