//! Reads and verifies a backup.

use std::fs::{self, File};
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use prost::Message as _;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::error::at;
use crate::format::manifest::{
    self, CHECKSUM, DEFINITIONS, FORMAT_FILES, FORMAT_OBJECTS, MANIFEST, Manifest, PageFile, QueueEntry,
};
use crate::format::page::{CONCURRENT_PAGES, PAGE_BYTES, Page};
use crate::format::pages::{Corruption, Reader, Summary};
use crate::store::Store;
use crate::window::{PageWindow, Slot};
use crate::{Error, Progress, QueueName, Result};

const READ_AHEAD_PAGES: usize = 2;
/// The largest object that is read ahead. A page exceeds it only if it has a message that is larger than a page.
const READ_AHEAD_BYTES: usize = 2 * PAGE_BYTES;

/// A backup whose manifest is intact.
pub struct Archive {
    store: Arc<dyn Store>,
    pub(crate) manifest: Manifest,
}

/// The one field that the manifests of all formats have.
#[derive(serde::Deserialize)]
struct Version {
    format: u64,
}

impl Archive {
    /// Reads the manifest. Fails for a backup that is incomplete or of a newer format.
    pub fn open(store: Arc<dyn Store>) -> Result<Self> {
        if let Some(directory) = store.directory() {
            fs::read_dir(directory).map_err(at(directory))?;
        }
        let checksum = store.get(CHECKSUM)?.ok_or_else(|| Error::Incomplete { path: store.address() })?;

        let archive = Archive { store, manifest: Manifest::default() };
        let text = archive.whole(MANIFEST)?;
        if checksum != manifest::checksum(&text).as_bytes() {
            return Err(archive.corrupt(MANIFEST, Corruption::Checksum));
        }
        let malformed = |error: serde_json::Error| archive.corrupt(MANIFEST, error.into());
        let manifest = match serde_json::from_slice(&text).map_err(malformed)? {
            Version { format: FORMAT_FILES | FORMAT_OBJECTS } => serde_json::from_slice(&text).map_err(malformed)?,
            Version { format } => return Err(Error::NewerFormat { format }),
        };
        Ok(Archive { manifest, ..archive })
    }

    /// Checks every checksum, and that this version can read every message.
    pub fn verify(&self, progress: &Progress) -> Result<()> {
        self.verify_queues(&self.manifest.queues, None, progress)
    }

    /// Like [`verify`](Self::verify), but checks only the metadata and the given queues.
    pub(crate) fn verify_queues(
        &self,
        queues: &[QueueEntry],
        rate: Option<NonZeroU32>,
        progress: &Progress,
    ) -> Result<()> {
        progress.begin("verifying", queues.len(), rate);
        self.parse_definitions::<IgnoredAny>()?;
        self.warn_of_gaps(queues, progress);
        let verify = |file: PageFile| {
            self.read(&file, &mut |_, page| {
                progress.add(0, page.len())?;
                self.decode(&file, page).map(drop)
            })
        };
        verify(self.manifest.record_pages())?;
        for entry in queues {
            let queue = QueueName::from(entry);
            verify(entry.pages()).map_err(|error| error.of(&queue))?;
            progress.add(entry.messages, 0)?;
            progress.update(|status| status.queues_done += 1);
        }
        Ok(())
    }

    /// Repeats the warnings and notices that were recorded when the backup was made, and warns of each of `queues`
    /// that it skipped.
    pub(crate) fn warn_of_gaps(&self, queues: &[QueueEntry], progress: &Progress) {
        self.manifest.warnings.iter().for_each(|warning| progress.warn(warning.clone()));
        for entry in queues {
            entry.notices.iter().for_each(|notice| progress.notify(format!("{}: {notice}", QueueName::from(entry))));
            if let Some(reason) = &entry.skipped {
                progress.warn(format!("the backup lacks the messages of {}: {reason}", QueueName::from(entry)));
            }
        }
    }

    pub(crate) fn definitions(&self) -> Result<serde_json::Map<String, serde_json::Value>> {
        self.parse_definitions()
    }

    fn parse_definitions<T: DeserializeOwned>(&self) -> Result<T> {
        let text = self.whole(DEFINITIONS)?;
        if crc32c::crc32c(&text) != self.manifest.definitions_crc32c {
            return Err(self.corrupt(DEFINITIONS, Corruption::Checksum));
        }
        serde_json::from_slice(&text).map_err(|error| self.corrupt(DEFINITIONS, error.into()))
    }

    /// Calls `each` with the number and the encoded bytes of every page of a file.
    pub(crate) fn read(&self, file: &PageFile, each: &mut dyn FnMut(u64, Bytes) -> Result<()>) -> Result<()> {
        match (self.manifest.format, self.store.directory()) {
            _ if file.summary.pages == 0 => Ok(()),
            (FORMAT_FILES, Some(directory)) => self.read_file(directory, file, each),
            (FORMAT_FILES, None) => Err(Error::FilesInBucket { path: self.store.address() }),
            _ => self.read_objects(file, each),
        }
    }

    fn read_objects(&self, file: &PageFile, each: &mut dyn FnMut(u64, Bytes) -> Result<()>) -> Result<()> {
        let count = file.summary.pages;
        std::thread::scope(|scope| {
            // The threads fetch the pages in rotation, and each holds one until it is taken. They stop when their
            // receivers are dropped.
            let mut lanes = Vec::new();
            for first in (0..count).take(CONCURRENT_PAGES) {
                let (sender, lane) = mpsc::sync_channel(0);
                lanes.push(lane);
                scope.spawn(move || {
                    for number in (first..count).step_by(CONCURRENT_PAGES) {
                        let object = self.store.get_up_to(&file.object_name(number), READ_AHEAD_BYTES);
                        let is_last = object.is_err();
                        if sender.send(object).is_err() || is_last {
                            break;
                        }
                    }
                });
            }

            let mut seen = Summary::default();
            for (number, object) in (0..count).zip(lanes.iter().cycle().map_while(|lane| lane.recv().ok())) {
                // A large page is fetched only now, so that no two are in memory.
                let name = file.object_name(number);
                let object = object?.map_or_else(|| self.whole(&name), Ok)?;
                let page = seen.unframe(&object.into()).map_err(|cause| self.corrupt(&name, cause))?;
                each(number, page)?;
            }
            if seen == file.summary { Ok(()) } else { Err(self.corrupt(&file.name, Corruption::Checksum)) }
        })
    }

    fn read_file(
        &self,
        directory: &Path,
        file: &PageFile,
        each: &mut dyn FnMut(u64, Bytes) -> Result<()>,
    ) -> Result<()> {
        let name = &file.name;
        let path = directory.join(name);
        let mut reader = Reader::new(File::open(&path).map_err(at(&path))?, file.summary);
        let window = &PageWindow::default();
        std::thread::scope(|scope| {
            // A second thread reads and checks the next pages while the caller works. It stops when the receiver is
            // dropped, which also frees the slots of the waiting pages.
            let (sender, pages) = mpsc::sync_channel::<(Result<Bytes, Corruption>, Slot<'_>)>(READ_AHEAD_PAGES);
            scope.spawn(move || {
                loop {
                    let mut slot = window.reserve();
                    let Some(page) = reader.read().transpose() else { break };
                    slot.resize(page.as_ref().map_or(0, Bytes::len));
                    let is_last = page.is_err();
                    if sender.send((page, slot)).is_err() || is_last {
                        break;
                    }
                }
            });
            (0..)
                .zip(pages)
                .try_for_each(|(number, (page, _slot))| each(number, page.map_err(|cause| self.corrupt(name, cause))?))
        })
    }

    pub(crate) fn decode(&self, file: &PageFile, page: Bytes) -> Result<Page> {
        Page::decode(page).ok().filter(Page::is_readable).ok_or_else(|| self.corrupt(&file.name, Corruption::Message))
    }

    fn whole(&self, name: &str) -> Result<Vec<u8>> {
        self.store.get(name)?.ok_or_else(|| self.corrupt(name, Corruption::Missing))
    }

    fn corrupt(&self, name: &str, cause: Corruption) -> Error {
        Error::Corrupt { path: self.store.address().join(name), cause }
    }
}
