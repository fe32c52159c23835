//! Writes the pages of a backup into its store, in either format.

use std::fs::File;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::at;
use crate::format::manifest::{DEFINITIONS, FORMAT_FILES, FORMAT_OBJECTS, PageFile, RUN, Run};
use crate::format::page::PAGE_BYTES;
use crate::format::pages::Summary;
use crate::store::{Store, check_room, create_private};
use crate::{Error, Result, stored};

/// A file is synced in steps of this size. One long sync at its end would stall a node that shares the disk.
const SYNC_BYTES: u64 = 16 << 20;
/// The pages that are kept in memory while uploads are deferred. The last one may exceed it.
const DEFERRED_BYTES: usize = 16 << 20;

pub struct Writer<'a> {
    pub store: &'a dyn Store,
    pub format: u64,
    deferred: Mutex<Option<Deferred>>,
}

#[derive(Default)]
struct Deferred {
    objects: Vec<(String, Vec<u8>)>,
    bytes: usize,
}

/// The slow part of an append. It needs no lock on the file, so several pages of one queue can be under way.
#[must_use]
pub enum Pending {
    Nothing,
    Sync(File),
    Upload { name: String, content: Vec<u8> },
}

impl<'a> Writer<'a> {
    /// Takes an empty store for one backup. That also tests the store before the cluster is asked for anything.
    pub fn reserve(store: &'a dyn Store, format: Option<u64>, run: &Run) -> Result<Self> {
        let is_directory = store.directory().is_some();
        let format = match format {
            None | Some(FORMAT_FILES) if is_directory => FORMAT_FILES,
            None | Some(FORMAT_OBJECTS) => FORMAT_OBJECTS,
            Some(_) => return Err(Error::InvalidFormat),
        };

        // If two backups race for one store, the loser fails here, and deletes none of the winner's files. A directory
        // is taken with a file that all formats have.
        let has_run = format == FORMAT_OBJECTS || run.schedule.is_some();
        let is_reserved = store.prepare()?
            && (!is_directory || store.put_new(DEFINITIONS, &[])?)
            && (!has_run || store.put_new(RUN, &stored::to_json(run)?)?);
        if !is_reserved {
            return Err(Error::NotEmpty { path: store.address() });
        }
        Ok(Writer { store, format, deferred: Mutex::default() })
    }

    /// Uploads the pages of `work` only after it, so that a slow store does not prolong it.
    pub fn deferring(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        *self.deferred.lock() = Some(Deferred::default());
        let outcome = work();
        let deferred = self.deferred.lock().take().unwrap_or_default();
        outcome?;
        stored::in_parallel(&deferred.objects, |(name, content)| self.upload(name, content))
    }

    /// Whether it can defer another page.
    pub fn has_room(&self) -> bool {
        self.deferred.lock().as_ref().is_none_or(Deferred::has_room)
    }

    /// Gives a page its place in `file`. The caller must [`complete`](Self::complete) the result.
    pub fn append(&self, file: &mut PageFile, page: Bytes) -> Result<Pending> {
        if page.is_empty() {
            return Ok(Pending::Nothing);
        }
        if self.format == FORMAT_OBJECTS {
            let name = file.object_name(file.summary.pages);
            return Ok(Pending::Upload { name, content: file.summary.frame(&page) });
        }

        let path = self.store.address().join(&file.name);
        let mut out = self.open(file)?;
        check_room(&path, page.len())?;
        let steps = file.summary.bytes / SYNC_BYTES;
        file.summary.write(&mut out, &page).map_err(at(&path))?;
        Ok(if file.summary.bytes / SYNC_BYTES > steps { Pending::Sync(out) } else { Pending::Nothing })
    }

    pub fn complete(&self, pending: Pending) -> Result<()> {
        match pending {
            Pending::Nothing => Ok(()),
            Pending::Sync(file) => file.sync_data().map_err(at(&self.store.address())),
            Pending::Upload { name, content } => {
                // Only a node of an older release sends a page for which there is no room.
                if let Some(deferred) = self.deferred.lock().as_mut().filter(|deferred| deferred.has_room()) {
                    deferred.bytes += content.len();
                    deferred.objects.push((name, content));
                    return Ok(());
                }
                self.upload(&name, &content)
            }
        }
    }

    /// Makes a file durable.
    pub fn finish(&self, file: &PageFile) -> Result<()> {
        if self.format == FORMAT_FILES && file.summary.pages > 0 {
            self.open(file)?.sync_all().map_err(at(&self.store.address().join(&file.name)))?;
        }
        Ok(())
    }

    /// Empties a file for another attempt. Objects get new names instead, since a bucket may forbid replacing them.
    pub fn discard(&self, file: &mut PageFile) {
        if self.format == FORMAT_FILES {
            let _ = self.store.delete(&file.name);
        } else if file.summary.pages > 0 {
            file.attempt += 1;
        }
        file.summary = Summary::default();
    }

    fn upload(&self, name: &str, content: &[u8]) -> Result<()> {
        if let Some(directory) = self.store.directory() {
            check_room(directory, content.len())?;
        }
        self.store.put(name, content)
    }

    /// A file is created with its first page. It is closed between pages, since there may be more queues than
    /// descriptors.
    fn open(&self, file: &PageFile) -> Result<File> {
        let path = self.store.address().join(&file.name);
        match file.summary.pages {
            0 => create_private(&path),
            _ => File::options().append(true).open(&path).map_err(at(&path)),
        }
    }
}

impl Deferred {
    fn has_room(&self) -> bool {
        self.bytes + PAGE_BYTES <= DEFERRED_BYTES
    }
}
