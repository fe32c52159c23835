//! Keeps the large entries and bodies of all groups in *shared blob files*, which spares them the write-ahead log, the
//! memtable and the flush. RocksDB gets a [`Pointer`] or a [`Position`].
//!
//! A segment has one file, or *stripe*, for each thread that writes: file systems serialise the writes to one file.
//! The number of syncs thus depends on the cores, not on the groups. Three rules make a crash harmless:
//!
//! 1. A record and its file's name are durable before the batch with the pointer is written.
//! 2. Records are only added behind a file's last one, and only by the process that gave the file its name.
//! 3. A file is deleted or reused only once the batch that ends its segment's last record is durable, and the next.

mod append;
mod catalog;
mod record;
mod recycler;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_files::stats::SYNCS;
use warren_proto::batch::Batch;

use super::StoreConfig;
use super::keys::EntryKey;
use crate::log_store::{Entry, EntryKind, StoreError};
use crate::worker::Worker;
pub(super) use append::Append;
pub(super) use catalog::{Blob, Catalog, encode_list, parse_list};
pub(super) use record::{Pointer, Position, Reader, read_body};
use recycler::Recycler;
pub(super) use recycler::Retired;

/// The least average size of a batch's commands. Below it the offset table would be a large part of the record, above
/// all in a pruned batch, whose dead commands take no space in pages.
const MIN_COMMAND_BYTES: usize = 128;
/// Each record of an entry takes memory in the catalog. With more than this many, entries need a quarter of
/// [`StoreConfig::blob_write_bytes`], so that a long backlog of small ones takes no more than about 20 MB.
const MAX_SMALL_RECORDS: usize = 1 << 18;
/// Bodies of this fraction of [`StoreConfig::blob_write_bytes`] already open a file. The many small entries that refer
/// to them keep the write-ahead log preallocated, and a body there would be written three times.
const BODY_WRITE_FRACTION: usize = 16;

pub(super) fn path(directory: &Path, segment: u32, stripe: u8) -> PathBuf {
    directory.join(format!("blob-{segment:010}.{stripe}"))
}

fn parse_name(name: &str) -> Option<(u32, u8)> {
    let (segment, stripe) = name.strip_prefix("blob-")?.split_once('.')?;
    Some((segment.parse().ok()?, stripe.parse().ok()?))
}

/// Reads a whole entry. `None` if its file is gone.
pub(super) fn read_entry(directory: &Path, key: &EntryKey, pointer: Pointer) -> Result<Option<Entry>, StoreError> {
    let data = Reader::with(directory, key, pointer, Reader::batch)?;
    Ok(data.map(|data| Entry { index: key.index, term: key.term, kind: EntryKind::Commands, data }))
}

/// The files that a batch has written to and that are not synced yet.
#[derive(Default)]
pub(super) struct WrittenFiles {
    files: Vec<Arc<File>>,
    has_new_name: bool,
    /// The bytes that were written.
    pub bytes: u64,
}

/// The lengths that the files had when the store was opened, by segment and stripe.
pub(super) struct Lengths(BTreeMap<(u32, u8), u64>);

impl Lengths {
    /// Whether a file is long enough for a record. If the file was reused, only its checksum proves the record whole.
    pub fn covers(&self, segment: u32, position: Position, bytes: u64) -> bool {
        self.0.get(&(segment, position.stripe)).is_some_and(|length| position.offset.saturating_add(bytes) <= *length)
    }
}

/// The shared blob files of a database. Every change to the catalog needs the lock of the store's writer.
pub(super) struct SharedBlobs {
    directory: PathBuf,
    open_directory: File,
    min_entry_bytes: usize,
    write_bytes: usize,
    sync: bool,
    /// Never held during I/O, so that the disk alarm and metrics do not wait for a write.
    pub catalog: Mutex<Catalog>,
    /// One of each for every stripe of a write but the first, which the caller does itself. They are separate so that
    /// one batch can be written while the last is synced.
    writers: Vec<Worker<Append>>,
    syncers: Vec<Worker<Arc<File>>>,
    pub recycler: Recycler,
}

impl SharedBlobs {
    /// Takes the alive records that recovery found, and deletes the files of all other segments. One of those may be
    /// the segment that opens now, if a crash lost the batch that was to open it.
    pub fn open(directory: &Path, config: &StoreConfig, mut catalog: Catalog) -> io::Result<(Self, Lengths)> {
        let mut lengths = BTreeMap::new();
        for file in fs::read_dir(directory)? {
            let file = file?;
            let name = file.file_name();
            let name = name.to_str().unwrap_or_default();
            match parse_name(name) {
                Some((segment, stripe)) if catalog.has_alive(segment) => {
                    let length = file.metadata()?.len();
                    catalog.add_file(segment, stripe, length);
                    lengths.insert((segment, stripe), length);
                }
                None if !recycler::is_spare(name) => {}
                _ => fs::remove_file(file.path())?,
            }
        }

        let others = 1..config.blob_writers;
        let writers = others.clone().map(|number| Worker::start(format!("blob-writer-{number}"), Append::write));
        let syncers = others.map(|number| Worker::start(format!("blob-syncer-{number}"), sync_file));
        let blobs = SharedBlobs {
            directory: directory.to_owned(),
            open_directory: File::open(directory)?,
            min_entry_bytes: config.min_blob_bytes,
            write_bytes: config.blob_write_bytes,
            sync: config.sync,
            catalog: Mutex::new(catalog),
            writers: writers.collect::<io::Result<_>>()?,
            syncers: syncers.collect::<io::Result<_>>()?,
            recycler: Recycler::start()?,
        };
        Ok((blobs, Lengths(lengths)))
    }

    /// The position of an entry's last command, or `None` if the entry does not belong in a blob file.
    fn last_position(&self, entry: &Entry) -> Option<u16> {
        let bytes = entry.data.len();
        if bytes < self.min_entry_bytes || entry.kind != EntryKind::Commands {
            return None;
        }
        if bytes < self.write_bytes / 4 && self.catalog.lock().entry_records() >= MAX_SMALL_RECORDS {
            return None;
        }
        let commands = Batch::parse(entry.data.clone()).ok()?.len();
        u16::try_from(commands.checked_sub(1)?).ok().filter(|_| bytes >= commands * MIN_COMMAND_BYTES)
    }

    /// Whether an entry goes to a blob file, provided that its batch has opened one.
    pub fn accepts(&self, entry: &Entry) -> bool {
        self.last_position(entry).is_some()
    }

    /// Opens as many of a segment's files as accepted entries and bodies of these sizes are worth, which may be none.
    /// Each file adds a sync to the write.
    pub fn begin(&self, segment: u32, entries: &[usize], bodies: &[usize]) -> Vec<Append> {
        let body_bytes: usize = bodies.iter().sum();
        let least = usize::from(body_bytes >= self.write_bytes / BODY_WRITE_FRACTION);
        let worth = least.max((entries.iter().sum::<usize>() + body_bytes) / self.write_bytes);
        let stripes = worth.min(entries.len() + bodies.len()).min(self.writers.len() + 1) as u8;

        // If no file can be opened, as when descriptors run out, the data goes to RocksDB. If the disk is at fault, that
        // write fails too.
        let open = |stripe| {
            let path = path(&self.directory, segment, stripe);
            let (start, is_new) = {
                let mut catalog = self.catalog.lock();
                let is_new = !catalog.has_file(segment, stripe);
                (catalog.add_file(segment, stripe, 0), is_new)
            };
            if is_new {
                self.recycler.reuse_as(&path);
            }
            let file = File::options().write(true).create(true).truncate(false).open(path).ok()?;
            Some(Append::new(stripe, file, start))
        };
        (0..stripes).filter_map(open).collect()
    }

    /// Adds an entry to the shortest of the appends. `None` if there is none, or the entry is not accepted.
    ///
    /// `reuses_files` says whether dead files may be reused, which the previous release cannot read.
    pub fn place(&self, appends: &mut [Append], key: EntryKey, entry: &Entry, reuses_files: bool) -> Option<Pointer> {
        let append = appends.iter_mut().min_by_key(|append| append.bytes())?;
        let pointer = Pointer {
            stripe: append.stripe,
            offset: append.end,
            length: u32::try_from(entry.data.len()).ok()?,
            last_position: self.last_position(entry)?,
            is_tied_to_segment: reuses_files,
        };

        append.push(Some(pointer.seed(&key)), entry.data.clone(), pointer.record_bytes());
        self.catalog.lock().insert(Blob { key, pointer });
        Some(pointer)
    }

    /// Adds a body to the shortest of the appends, if there is one.
    pub fn place_body(&self, appends: &mut [Append], segment: u32, body: &Bytes) -> Option<Position> {
        let append = appends.iter_mut().min_by_key(|append| append.bytes())?;
        let position = Position { stripe: append.stripe, offset: append.end };
        append.push(None, body.clone(), body.len() as u64);
        self.catalog.lock().insert_body(segment, position, body.len() as u64);
        Some(position)
    }

    /// Checksums and writes a segment's appends in parallel. Where files are reused, it writes whole blocks only.
    pub fn write(&self, segment: u32, mut appends: Vec<Append>, reuses_files: bool) -> io::Result<WrittenFiles> {
        appends.retain(|append| append.bytes() > 0);
        for append in appends.iter_mut().filter(|_| reuses_files) {
            append.pad();
            self.catalog.lock().add_file(segment, append.stripe, append.end);
        }

        let written = WrittenFiles {
            files: appends.iter().map(|append| append.file.clone()).collect(),
            has_new_name: appends.iter().any(|append| append.start == 0),
            bytes: appends.iter().map(Append::bytes).sum(),
        };
        in_parallel(&self.writers, appends, Append::write)?;
        Ok(written)
    }

    /// Syncs the files in parallel, and returns once their records and names are durable.
    pub fn sync(&self, written: WrittenFiles) -> io::Result<()> {
        if self.sync {
            in_parallel(&self.syncers, written.files, sync_file)?;
            if written.has_new_name {
                SYNCS.time(|| self.open_directory.sync_all())?;
            }
        }
        Ok(())
    }

    /// Takes the files of the segments below `open` that have closed or died since the last call. It must be called
    /// between two batches, because the catalog may already count on the one that is being filled.
    pub fn take_retired(&self, open: u32) -> Retired {
        let mut catalog = self.catalog.lock();
        let path = |segment, stripe| path(&self.directory, segment, stripe);
        Retired {
            closed: catalog.take_closed().map(|(segment, stripe, length)| (path(segment, stripe), length)).collect(),
            dead: catalog.take_dead(open).into_iter().map(|(segment, stripe)| path(segment, stripe)).collect(),
        }
    }

    /// Starts freeing retired files. `budget` gives the bytes that may be kept as spares.
    pub fn recycle(&self, retired: Retired, budget: impl FnOnce() -> u64) {
        let spare_bytes = self.recycler.spare_bytes();
        let has_files = !retired.dead.is_empty() || !retired.closed.is_empty();
        if has_files || spare_bytes > 0 {
            let budget = budget();
            if has_files || spare_bytes > budget {
                self.recycler.submit(retired, budget);
            }
        }
    }
}

fn sync_file(file: Arc<File>) -> io::Result<()> {
    SYNCS.time(|| file.sync_data())
}

/// Runs the last job on this thread, and each other one on a worker that runs the same function.
fn in_parallel<Job: Send + 'static>(
    workers: &[Worker<Job>],
    mut jobs: Vec<Job>,
    run: fn(Job) -> io::Result<()>,
) -> io::Result<()> {
    let Some(own) = jobs.pop() else { return Ok(()) };
    assert!(jobs.len() <= workers.len(), "`begin` opens one file per thread at most");
    let others: Vec<_> = workers.iter().zip(jobs).map(|(worker, job)| worker.submit(job)).collect();
    run(own)?;
    others.into_iter().try_for_each(|other| other.wait())
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::BatchBuilder;
    use warren_proto::ids::{GroupId, MachineVersion};

    use super::*;

    #[test]
    fn a_write_fails_if_any_of_its_stripes_does() {
        let directory = tempfile::TempDir::new().unwrap();
        let config = StoreConfig { min_blob_bytes: 1, blob_write_bytes: 1, blob_writers: 3, ..StoreConfig::queues() };
        let (blobs, _) = SharedBlobs::open(directory.path(), &config, Catalog::default()).unwrap();
        let mut builder = BatchBuilder::new(MachineVersion(0));
        builder.push(MachineVersion(0), |out| out.resize(1000, 7)).unwrap();
        let entry = Entry { index: 1, term: 1, kind: EntryKind::Commands, data: builder.finish(0) };

        for read_only in 0..3_u8 {
            let segment = u32::from(read_only);
            let mut appends = blobs.begin(segment, &[entry.data.len(); 3], &[]);
            for group in (1..=3).map(GroupId) {
                let key = EntryKey { segment, group, index: 1, term: 1, staged: 0 };
                blobs.place(&mut appends, key, &entry, true).unwrap();
            }
            let file = File::open(path(directory.path(), segment, read_only)).unwrap();
            appends[usize::from(read_only)].file = Arc::new(file);
            assert!(blobs.write(segment, appends, true).is_err());
        }
    }
}
