//! Keeps large entries of all groups in *shared blob files*, which spares them the write-ahead log, the memtable and
//! the flush. RocksDB gets a [`Pointer`].
//!
//! A segment has one file, or *stripe*, for each thread that writes: file systems serialise the writes to one file.
//! The number of syncs thus depends on the cores, not on the groups. Three rules make a crash harmless:
//!
//! 1. A record and its file's name are durable before the batch with the pointer is written.
//! 2. A file is only appended to, and only by the process that created it.
//! 3. A file is deleted only after the batch that ends its segment's last record is durable.

mod catalog;
mod record;
mod worker;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use warren_files::stats::SYNCS;
use warren_proto::batch::Batch;
use warren_proto::ids::GroupId;

use super::StoreConfig;
use super::keys::EntryKey;
use crate::log_store::{Entry, EntryKind, StoreError};
use catalog::Catalog;
pub(super) use catalog::{Blob, encode_list, parse_list};
pub(super) use record::{Pointer, Reader};
use worker::Worker;

/// Each file adds a sync to a write, so a write opens one per this many times [`StoreConfig::min_blob_bytes`].
const ENTRIES_PER_SYNC: usize = 4;
/// The least average size of a batch's commands. Below it the offset table would be a large part of the record, above
/// all in a pruned batch, whose dead commands take no space in pages.
const MIN_COMMAND_BYTES: usize = 128;

pub(super) fn path(directory: &Path, segment: u32, stripe: u8) -> PathBuf {
    directory.join(format!("blob-{segment:010}.{stripe}"))
}

fn parse_name(name: &str) -> Option<(u32, u8)> {
    let (segment, stripe) = name.strip_prefix("blob-")?.split_once('.')?;
    Some((segment.parse().ok()?, stripe.parse().ok()?))
}

/// Reads a whole entry. `None` if its file is gone.
pub(super) fn read_entry(directory: &Path, key: &EntryKey, pointer: Pointer) -> Result<Option<Entry>, StoreError> {
    let Some(reader) = Reader::open(directory, key, pointer)? else { return Ok(None) };
    Ok(Some(Entry { index: key.index, term: key.term, kind: EntryKind::Commands, data: reader.batch()? }))
}

/// What one batch appends to one file.
pub(super) struct Append {
    stripe: u8,
    file: File,
    /// The file's length before and after.
    start: u64,
    end: u64,
    records: Vec<(Blob, Bytes)>,
    sync: bool,
}

impl Append {
    pub fn bytes(&self) -> u64 {
        self.end - self.start
    }

    fn run(self) -> io::Result<()> {
        for (blob, data) in &self.records {
            record::write(&self.file, &blob.key, blob.pointer, data)?;
        }
        if self.sync { SYNCS.time(|| self.file.sync_data()) } else { Ok(()) }
    }
}

/// The shared blob files of a database. Every change needs the lock of the store's writer.
pub(super) struct SharedBlobs {
    directory: PathBuf,
    open_directory: File,
    min_entry_bytes: usize,
    sync: bool,
    /// Never held during I/O, so that the disk alarm and metrics do not wait for a write.
    pub catalog: Mutex<Catalog>,
    /// The alive entries whose file was missing or too short at the start.
    pub incomplete: BTreeMap<GroupId, Vec<u64>>,
    /// One for each stripe of a write but the first, which the caller writes itself.
    writers: Vec<Worker<Append>>,
    /// Deleting a file frees its cached pages, which takes too long for the log writer.
    deleter: Worker<Vec<PathBuf>>,
}

impl SharedBlobs {
    /// Takes the alive records that recovery found, and deletes the files of all other segments. One of those may be
    /// the segment that opens now, if a crash lost the batch that was to open it.
    pub fn open(directory: &Path, config: &StoreConfig, alive: Vec<Blob>) -> io::Result<Self> {
        let mut catalog = Catalog::default();
        alive.iter().for_each(|blob| catalog.insert(*blob));

        let mut lengths = BTreeMap::new();
        for file in fs::read_dir(directory)? {
            let file = file?;
            let Some((segment, stripe)) = file.file_name().to_str().and_then(parse_name) else { continue };
            if catalog.close(segment).is_empty() {
                fs::remove_file(file.path())?;
            } else {
                let length = file.metadata()?.len();
                catalog.add_file(segment, stripe, length);
                lengths.insert((segment, stripe), length);
            }
        }

        let is_whole = |Blob { key, pointer }: &Blob| {
            let end = pointer.offset.saturating_add(pointer.record_bytes());
            lengths.get(&(key.segment, pointer.stripe)).is_some_and(|length| end <= *length)
        };
        let mut incomplete: BTreeMap<GroupId, Vec<u64>> = BTreeMap::new();
        for Blob { key, .. } in alive.iter().filter(|blob| !is_whole(blob)) {
            incomplete.entry(key.group).or_default().push(key.index);
        }

        let writers =
            (1..config.blob_writers).map(|number| Worker::start(format!("blob-writer-{number}"), Append::run));
        Ok(SharedBlobs {
            directory: directory.to_owned(),
            open_directory: File::open(directory)?,
            min_entry_bytes: config.min_blob_bytes,
            sync: config.sync,
            catalog: Mutex::new(catalog),
            incomplete,
            writers: writers.collect::<io::Result<_>>()?,
            deleter: Worker::start("blob-deleter".to_owned(), delete)?,
        })
    }

    /// The position of an entry's last command, or `None` if the entry does not belong in a blob file.
    fn last_position(&self, entry: &Entry) -> Option<u16> {
        if entry.data.len() < self.min_entry_bytes || entry.kind != EntryKind::Commands {
            return None;
        }
        let commands = Batch::parse(entry.data.clone()).ok()?.len();
        u16::try_from(commands.checked_sub(1)?).ok().filter(|_| entry.data.len() >= commands * MIN_COMMAND_BYTES)
    }

    /// Whether an entry goes to a blob file, provided that its batch has opened one.
    pub fn accepts(&self, entry: &Entry) -> bool {
        self.last_position(entry).is_some()
    }

    /// Opens as many of a segment's files as these entries are worth, which may be none.
    pub fn begin<'a>(&self, segment: u32, entries: impl Iterator<Item = &'a Entry>) -> Vec<Append> {
        let sizes: Vec<usize> = entries.filter(|entry| self.accepts(entry)).map(|entry| entry.data.len()).collect();
        let worth = sizes.iter().sum::<usize>() / ENTRIES_PER_SYNC / self.min_entry_bytes;
        let stripes = worth.min(sizes.len()).min(self.writers.len() + 1) as u8;

        // If no file can be opened, as when descriptors run out, the entries go to RocksDB. If the disk is at fault,
        // that write fails too.
        let open = |stripe| {
            let path = path(&self.directory, segment, stripe);
            let file = File::options().write(true).create(true).truncate(false).open(path).ok()?;
            let start = self.catalog.lock().add_file(segment, stripe, 0);
            Some(Append { stripe, file, start, end: start, records: Vec::new(), sync: self.sync })
        };
        (0..stripes).filter_map(open).collect()
    }

    /// Adds an entry to the shortest of the appends. `None` if there is none, or the entry is not accepted.
    pub fn place(&self, appends: &mut [Append], key: EntryKey, entry: &Entry) -> Option<Pointer> {
        let append = appends.iter_mut().min_by_key(|append| append.bytes())?;
        let pointer = Pointer {
            stripe: append.stripe,
            offset: append.end,
            length: u32::try_from(entry.data.len()).ok()?,
            last_position: self.last_position(entry)?,
        };

        let blob = Blob { key, pointer };
        append.end += pointer.record_bytes();
        append.records.push((blob, entry.data.clone()));
        self.catalog.lock().insert(blob);
        Some(pointer)
    }

    /// Checksums, writes and syncs the appends in parallel, and returns once all are durable.
    pub fn write(&self, mut appends: Vec<Append>) -> io::Result<()> {
        appends.retain(|append| append.bytes() > 0);
        let has_new_file = appends.iter().any(|append| append.start == 0);
        let Some(own) = appends.pop() else { return Ok(()) };

        assert!(appends.len() <= self.writers.len(), "`begin` opens one file per thread at most");
        let others: Vec<_> = self.writers.iter().zip(appends).map(|(writer, append)| writer.submit(append)).collect();
        own.run()?;
        others.into_iter().try_for_each(|other| other.wait())?;

        if has_new_file && self.sync {
            SYNCS.time(|| self.open_directory.sync_all())?;
        }
        Ok(())
    }

    /// Starts deleting the files that [`Catalog::take_dead`] returned. They must have been taken between two batches,
    /// because the catalog is ahead of the disk while a batch is being filled.
    pub fn delete(&self, dead: Vec<(u32, u8)>) {
        if !dead.is_empty() {
            self.deleter
                .submit(dead.into_iter().map(|(segment, stripe)| path(&self.directory, segment, stripe)).collect());
        }
    }

    /// Waits for the deletions that have been started.
    pub fn await_deletions(&self) -> io::Result<()> {
        self.deleter.submit(Vec::new()).wait()
    }
}

/// A file that cannot be deleted only wastes space, and the next start tries again.
fn delete(files: Vec<PathBuf>) -> io::Result<()> {
    for file in files {
        if let Err(error) = fs::remove_file(&file)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %file.display(), %error, "failed to delete a blob file");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::BatchBuilder;
    use warren_proto::ids::{GroupId, MachineVersion};

    use super::*;

    #[test]
    fn a_write_fails_if_any_of_its_stripes_does() {
        let directory = tempfile::TempDir::new().unwrap();
        let config = StoreConfig { min_blob_bytes: 1, blob_writers: 3, ..StoreConfig::queues() };
        let blobs = SharedBlobs::open(directory.path(), &config, Vec::new()).unwrap();
        let mut builder = BatchBuilder::new(MachineVersion(0));
        builder.push(MachineVersion(0), |out| out.resize(1000, 7)).unwrap();
        let entry = Entry { index: 1, term: 1, kind: EntryKind::Commands, data: builder.finish(0) };

        for read_only in 0..3_u8 {
            let segment = u32::from(read_only);
            let mut appends = blobs.begin(segment, [&entry; 3].into_iter());
            for group in (1..=3).map(GroupId) {
                blobs.place(&mut appends, EntryKey { segment, group, index: 1, term: 1, staged: 0 }, &entry).unwrap();
            }
            appends[usize::from(read_only)].file = File::open(path(directory.path(), segment, read_only)).unwrap();
            assert!(blobs.write(appends).is_err());
        }
    }
}
