//! Quarantines a group: copies all of its readable rows, unchanged, into a file of their own. The file is described in
//! `docs/internals/storage-format.md`.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rocksdb::ReadOptions;
use warren_files::{self as fs, File};
use warren_proto::ids::{GroupId, MemberUid};

use super::blobs::{IN_BLOB, Pointer};
use super::bodies::Head;
use super::keys::{self, ENTRY_KEY, EntryKey, GroupKey};
use super::{RocksStore, read_error, shared, split, values};
use crate::log_store::{Entry, StoreError};

/// First bytes of the file.
pub(super) const MAGIC: &[u8; 8] = b"WARRENQ1";
/// The extension of such files.
pub const EXTENSION: &str = "rows";
/// The rest of a run is given up after this many unreadable entries in a row.
const MAX_SKIPPED: u64 = 10_000;

/// A group's data, set aside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quarantined {
    /// The file.
    pub file: PathBuf,
    /// Rows in it.
    pub rows: u64,
    /// A lower bound of the rows that could not be read and are missing from it.
    pub unreadable: u64,
}

impl RocksStore {
    /// Copies all readable data of a group into a new, synced file in `directory`. The store does not change. Fails as
    /// soon as `has_room` returns false, which is asked every 16 MiB.
    pub fn set_aside(
        &self,
        group: GroupId,
        directory: &Path,
        has_room: &dyn Fn() -> bool,
    ) -> Result<Quarantined, StoreError> {
        // Block the upkeep during the copy, which would miss entries that move to another segment.
        let _no_upkeep = self.upkeep.lock();

        let now = warren_env::time::wall().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let file = directory.join(format!("group-{:016x}-{now}.{EXTENSION}", group.0));
        // All attempts use the same temporary name, so that a partial file left by a crash is overwritten.
        let part = directory.join(format!("group-{:016x}.part", group.0));

        let written = self.write_rows(group, directory, &part, has_room).and_then(|counts| {
            fs::rename(&part, &file)?;
            fs::sync_dir(directory)?;
            Ok(counts)
        });
        match written {
            Ok((rows, unreadable)) => Ok(Quarantined { file, rows, unreadable }),
            Err(error) => {
                // Delete the partial file, because the disk may be full.
                let _ = fs::remove_file(&part);
                Err(StoreError::Write(format!("{}: {error}", file.display())))
            }
        }
    }

    /// Returns how many rows were written, and how many could not be read.
    fn write_rows(
        &self,
        group: GroupId,
        directory: &Path,
        file: &Path,
        has_room: &dyn Fn() -> bool,
    ) -> io::Result<(u64, u64)> {
        fs::create_dir_all(directory)?;
        let out = BufWriter::new(File::create(file)?);
        let mut out = Rows { out, rows: 0, unreadable: 0, bytes: 0, has_room };
        out.out.write_all(MAGIC)?;

        self.rows_of_meta(group, &mut out)?;
        let chunks = (group.0.to_be_bytes().to_vec(), group.0.saturating_add(1).to_be_bytes().to_vec());
        self.rows_between(keys::SNAP, chunks, &mut out)?;
        self.rows_of_log(group, &mut out)?;
        self.rows_of_shared_blobs(group, &mut out)?;

        let rows = out.rows;
        let unreadable = out.unreadable;
        out.out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
        Ok((rows, unreadable))
    }

    /// The member of a group here; `None` where there is none or its record cannot be read.
    pub fn member(&self, group: GroupId) -> Option<MemberUid> {
        let meta = self.family(keys::META).ok()?;
        let value = self.db.get_cf(meta, keys::group(GroupKey::Member, group)).ok()??;
        values::parse_founding(&value).ok().map(|founding| founding.me)
    }

    fn rows_of_meta(&self, group: GroupId, out: &mut Rows<'_>) -> io::Result<()> {
        for kind in [GroupKey::Member, GroupKey::HardState, GroupKey::Membership, GroupKey::Snapshot, GroupKey::Blocks]
        {
            let key = keys::group(kind, group);
            match self.family(keys::META).and_then(|meta| self.db.get_cf(meta, key).map_err(read_error)) {
                Ok(Some(value)) => out.add(keys::META, &key, &value)?,
                Ok(None) => {}
                Err(_) => out.unreadable += 1,
            }
        }
        Ok(())
    }

    fn rows_of_log(&self, group: GroupId, out: &mut Rows<'_>) -> io::Result<()> {
        let runs = self.index(group).map(|index| index.runs.clone()).unwrap_or_default();
        for run in runs {
            let mut next = run.first;
            let mut skipped = 0;
            // Continue after an unreadable block, because later blocks may be intact.
            while next <= run.last && skipped < MAX_SKIPPED {
                let range = |from| keys::entries_from(run.segment, group, from);
                match self.rows_between(keys::LOG, (range(next), range(run.last + 1)), out)? {
                    Read::All => break,
                    Read::UpTo(key) => {
                        // Resume after the last entry that was read, or one further if this attempt read none.
                        let entry = key.and_then(|key| EntryKey::parse(&key).or_else(|| split::entry_of_part(&key)));
                        let read = entry.map_or(next, |key| key.index + 1);
                        skipped = if read > next { 1 } else { skipped + 1 };
                        next = read.max(next) + u64::from(read <= next);
                    }
                }
            }
        }
        Ok(())
    }

    /// Goes by the catalog, because one corrupt block of a table file can hold the pointers of a whole segment.
    fn rows_of_shared_blobs(&self, group: GroupId, out: &mut Rows<'_>) -> io::Result<()> {
        let Some(index) = self.index(group) else { return Ok(()) };
        for segment in index.segments() {
            let blobs = self.shared.catalog.lock().alive_of(segment, group).to_vec();
            for blob in blobs.iter().filter(|blob| index.holds(&blob.key)) {
                match shared::read_entry(&self.path, &blob.key, blob.pointer) {
                    Ok(Some(entry)) => out.add_split(&blob.key, &entry)?,
                    Err(error @ StoreError::Read(_)) => return Err(io::Error::other(error)),
                    Ok(None) | Err(_) => out.unreadable += 1,
                }
            }
        }
        Ok(())
    }

    /// Adds a stripped entry with its bodies, unless it is dead and they were freed.
    fn add_restored(&self, key: &EntryKey, value: &[u8], out: &mut Rows<'_>) -> io::Result<()> {
        match self.load_entry(key, value) {
            Ok(Some(entry)) => out.add_split(key, &entry)?,
            Err(error @ StoreError::Read(_)) => return Err(io::Error::other(error)),
            Ok(None) if !self.index(key.group).is_some_and(|index| index.holds(key)) => {}
            Ok(None) | Err(_) => out.unreadable += 1,
        }
        Ok(())
    }

    /// Adds the rows of a family between two keys, up to the first that cannot be read.
    fn rows_between(&self, family: &'static str, range: (Vec<u8>, Vec<u8>), out: &mut Rows<'_>) -> io::Result<Read> {
        let Ok(handle) = self.family(family) else { return Ok(Read::All) };
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(range.1);
        options.fill_cache(false);
        let mut iterator = self.db.raw_iterator_cf_opt(handle, options);
        iterator.seek(range.0);

        let mut last = None;
        let mut restored = None;
        while let Some((key, value)) = iterator.item() {
            let entry_key = EntryKey::parse(key).filter(|_| family == keys::LOG);
            match entry_key.zip(Pointer::parse(value)) {
                // The blob file is deleted with the group, so the row must hold the data instead of the pointer.
                Some((entry, pointer)) => match self.blobs.read(&entry, pointer) {
                    Ok(Some(data)) => out.add(family, key, &[&[value[0], value[1] & !IN_BLOB], &data[..]].concat())?,
                    Err(error @ StoreError::Read(_)) => return Err(io::Error::other(error)),
                    Ok(None) | Err(_) => out.unreadable += 1,
                },
                // Skip pointers into shared blob files. `rows_of_shared_blobs` copies those entries.
                None if entry_key.is_some() && shared::Pointer::parse(value).is_some() => {}
                // A stripped entry gets parts with its bodies, in place of its pages.
                None if restored.is_some() && split::entry_of_part(key) == restored => {}
                None => match entry_key.filter(|_| !matches!(Head::parse(value), Ok(None))) {
                    Some(stripped) => {
                        restored = Some(stripped);
                        self.add_restored(&stripped, value, out)?;
                    }
                    None => out.add(family, key, value)?,
                },
            }
            last = Some(key.to_vec());
            iterator.next();
        }

        if iterator.status().is_ok() {
            return Ok(Read::All);
        }
        out.unreadable += 1;
        Ok(Read::UpTo(last))
    }
}

/// How far a range was read.
enum Read {
    All,
    /// An error came after this key, or before any if it is `None`.
    UpTo(Option<Vec<u8>>),
}

/// Bytes written between two checks of the free disk space.
const SPACE_CHECK_BYTES: u64 = 16 << 20;

/// Writes the rows of a quarantine file.
struct Rows<'a> {
    out: BufWriter<File>,
    rows: u64,
    unreadable: u64,
    /// Bytes written since the last check of the free space.
    bytes: u64,
    has_room: &'a dyn Fn() -> bool,
}

impl Rows<'_> {
    /// Adds an entry in parts, so that a huge one is not copied as a whole.
    fn add_split(&mut self, key: &EntryKey, entry: &Entry) -> io::Result<()> {
        self.add(keys::LOG, key.encode(&mut [0; ENTRY_KEY + 8]), &split::head(entry))?;
        for (part, number) in entry.data.chunks(split::PART_BYTES).zip(0..) {
            self.add(keys::LOG, &split::part_key(key, number), part)?;
        }
        Ok(())
    }

    fn add(&mut self, family: &'static str, key: &[u8], value: &[u8]) -> io::Result<()> {
        let family = match family {
            keys::META => 0,
            keys::SNAP => 1,
            _ => 2,
        };

        let mut row = Vec::with_capacity(13 + key.len() + value.len());
        row.push(family);
        // Both lengths fit into 32 bits: keys are short, and no value is longer than a batch.
        row.extend_from_slice(&(key.len() as u32).to_le_bytes());
        row.extend_from_slice(&(value.len() as u32).to_le_bytes());
        row.extend_from_slice(key);
        row.extend_from_slice(value);
        row.extend_from_slice(&crc32c::crc32c(&row).to_le_bytes());

        self.rows += 1;
        if self.bytes == 0 && !(self.has_room)() {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "too little disk space is free"));
        }
        self.bytes = if self.bytes >= SPACE_CHECK_BYTES { 0 } else { self.bytes + row.len() as u64 };
        self.out.write_all(&row)
    }
}
