//! Reads and verifies a backup's directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;

use crate::error::at;
use crate::format::manifest::{self, CHECKSUM, DEFINITIONS, FORMAT, MANIFEST, Manifest, QueueEntry, RECORDS};
use crate::format::page::Page;
use crate::format::pages::{Corruption, Reader, Summary};
use crate::{Error, Progress, QueueName, Result};

const READ_AHEAD_PAGES: usize = 2;

/// A backup whose manifest is intact.
pub struct Archive {
    directory: PathBuf,
    pub(crate) manifest: Manifest,
}

/// The one field that the manifests of all formats have.
#[derive(serde::Deserialize)]
struct Version {
    format: u64,
}

impl Archive {
    /// Reads the manifest. Fails for a backup that is incomplete or of a newer format.
    pub fn open(directory: &Path) -> Result<Self> {
        fs::read_dir(directory).map_err(at(directory))?;
        if !directory.join(CHECKSUM).exists() {
            return Err(Error::Incomplete { path: directory.to_owned() });
        }
        let archive = Archive { directory: directory.to_owned(), manifest: Manifest::default() };
        let text = archive.whole(MANIFEST)?;
        if archive.whole(CHECKSUM)? != manifest::checksum(&text).as_bytes() {
            return Err(archive.corrupt(MANIFEST, Corruption::Checksum));
        }
        let malformed = |error: serde_json::Error| archive.corrupt(MANIFEST, error.into());
        let manifest = match serde_json::from_slice(&text).map_err(malformed)? {
            Version { format: FORMAT } => serde_json::from_slice(&text).map_err(malformed)?,
            Version { format } => return Err(Error::NewerFormat { format }),
        };
        Ok(Archive { manifest, ..archive })
    }

    /// Checks every checksum, and that this version can read every message.
    pub fn verify(&self, progress: &Progress) -> Result<()> {
        self.verify_queues(&self.manifest.queues, progress)
    }

    /// Like [`verify`](Self::verify), but checks only the metadata and the given queues.
    pub(crate) fn verify_queues(&self, queues: &[QueueEntry], progress: &Progress) -> Result<()> {
        progress.begin("verifying", queues.len(), None);
        self.definitions()?;
        self.warn_of_gaps(queues, progress);
        let verify = |name: &str, summary| {
            self.read(name, summary, &mut |_, page| {
                progress.add(0, page.len())?;
                self.decode(name, page).map(drop)
            })
        };
        verify(RECORDS, self.manifest.records)?;
        for entry in queues {
            let queue = QueueName::from(entry);
            verify(&entry.file_name(), entry.file).map_err(|error| error.of(&queue))?;
            progress.add(entry.messages, 0)?;
            progress.update(|status| status.queues_done += 1);
        }
        Ok(())
    }

    /// Repeats the warnings that were recorded when the backup was made, and warns of each of `queues` that it skipped.
    pub(crate) fn warn_of_gaps(&self, queues: &[QueueEntry], progress: &Progress) {
        self.manifest.warnings.iter().for_each(|warning| progress.warn(warning.clone()));
        for entry in queues {
            if let Some(reason) = &entry.skipped {
                progress.warn(format!("the backup lacks the messages of {}: {reason}", QueueName::from(entry)));
            }
        }
    }

    pub(crate) fn definitions(&self) -> Result<serde_json::Map<String, serde_json::Value>> {
        let text = self.whole(DEFINITIONS)?;
        if crc32c::crc32c(&text) != self.manifest.definitions_crc32c {
            return Err(self.corrupt(DEFINITIONS, Corruption::Checksum));
        }
        serde_json::from_slice(&text).map_err(|error| self.corrupt(DEFINITIONS, error.into()))
    }

    /// Calls `each` with the number and the encoded bytes of every page of a file.
    pub(crate) fn read(
        &self,
        name: &str,
        summary: Summary,
        each: &mut dyn FnMut(u64, Bytes) -> Result<()>,
    ) -> Result<()> {
        if summary.pages == 0 {
            return Ok(());
        }
        let path = self.directory.join(name);
        let mut reader = Reader::new(File::open(&path).map_err(at(&path))?, summary);
        std::thread::scope(|scope| {
            // A second thread reads and checks the next pages while the caller works. It stops when the receiver is
            // dropped.
            let (sender, pages) = std::sync::mpsc::sync_channel::<Result<Bytes, Corruption>>(READ_AHEAD_PAGES);
            scope.spawn(move || {
                while let Some(page) = reader.read().transpose() {
                    let is_last = page.is_err();
                    if sender.send(page).is_err() || is_last {
                        break;
                    }
                }
            });
            (0..)
                .zip(pages)
                .try_for_each(|(number, page)| each(number, page.map_err(|cause| self.corrupt(name, cause))?))
        })
    }

    pub(crate) fn decode(&self, name: &str, page: Bytes) -> Result<Page> {
        Page::decode(page).ok().filter(Page::is_readable).ok_or_else(|| self.corrupt(name, Corruption::Message))
    }

    fn whole(&self, name: &str) -> Result<Vec<u8>> {
        let path = self.directory.join(name);
        fs::read(&path).map_err(at(&path))
    }

    fn corrupt(&self, name: &str, cause: Corruption) -> Error {
        Error::Corrupt { path: self.directory.join(name), cause }
    }
}
