//! Writes the pages of a backup into its store, one object for each.

use parking_lot::Mutex;

use crate::format::manifest::{DEFINITIONS, PageFile, RUN, Run};
use crate::format::page::PAGE_BYTES;
use crate::store::{Store, check_room};
use crate::{Error, Result, stored};

/// The pages that are kept in memory while uploads are deferred. The last one may exceed it.
const DEFERRED_BYTES: usize = 16 << 20;

pub struct Writer<'a> {
    pub store: &'a dyn Store,
    deferred: Mutex<Option<Deferred>>,
}

#[derive(Default)]
struct Deferred {
    objects: Vec<Upload>,
    bytes: usize,
}

/// A page that has its place in a file. Storing it needs no lock on the file, so several pages of one queue can be
/// under way.
pub struct Upload {
    name: String,
    content: Vec<u8>,
}

impl Upload {
    /// Gives a page its place in `file`, unless it is empty. The caller must pass the result to [`Writer::upload`].
    #[must_use]
    pub fn append(file: &mut PageFile, page: &[u8]) -> Option<Self> {
        if page.is_empty() {
            return None;
        }
        let name = file.object_name(file.summary.pages);
        Some(Upload { name, content: file.summary.frame(page) })
    }
}

impl<'a> Writer<'a> {
    /// Takes an empty store for one backup. That also tests the store before the cluster is asked for anything.
    pub fn reserve(store: &'a dyn Store, run: &Run) -> Result<Self> {
        // If two backups race for one store, the loser fails here, and deletes none of the winner's files. The tool of
        // 0.10 takes a directory with its empty definitions first, so the order is the same here.
        let is_reserved = store.prepare()?
            && (store.directory().is_none() || store.put_new(DEFINITIONS, &[])?)
            && store.put_new(RUN, &stored::to_json(run)?)?;
        if !is_reserved {
            return Err(Error::NotEmpty { path: store.address() });
        }
        Ok(Writer { store, deferred: Mutex::default() })
    }

    /// Uploads the pages of `work` only after it, so that a slow store does not prolong it.
    pub fn deferring(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        *self.deferred.lock() = Some(Deferred::default());
        let outcome = work();
        let deferred = self.deferred.lock().take().unwrap_or_default();
        outcome?;
        stored::in_parallel(&deferred.objects, |upload| self.put(upload))
    }

    /// Whether it can defer another page.
    pub fn has_room(&self) -> bool {
        self.deferred.lock().as_ref().is_none_or(Deferred::has_room)
    }

    /// Stores a page, or keeps it in memory while uploads are deferred and there is room for it.
    pub fn upload(&self, upload: Option<Upload>) -> Result<()> {
        let Some(upload) = upload else { return Ok(()) };
        if let Some(deferred) = self.deferred.lock().as_mut().filter(|deferred| deferred.has_room()) {
            deferred.bytes += upload.content.len();
            deferred.objects.push(upload);
            return Ok(());
        }
        self.put(&upload)
    }

    fn put(&self, Upload { name, content }: &Upload) -> Result<()> {
        if let Some(directory) = self.store.directory() {
            check_room(directory, content.len())?;
        }
        self.store.put(name, content)
    }
}

impl Deferred {
    fn has_room(&self) -> bool {
        self.bytes + PAGE_BYTES <= DEFERRED_BYTES
    }
}
