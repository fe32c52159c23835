//! Keeps the catalog until the cut is made. It may be read several times, and shovels are held meanwhile.

use std::io::Seek;
use std::path::PathBuf;

use tempfile::SpooledTempFile;

use super::writer::{Upload, Writer};
use crate::error::at;
use crate::format::manifest::{DEFINITIONS, Manifest};
use crate::format::pages::{Reader, Summary};
use crate::{Error, Result};

/// Records beyond this size go into a file without a name.
const MEMORY_BYTES: usize = 16 << 20;

pub struct Spool {
    directory: PathBuf,
    definitions: String,
    records: SpooledTempFile,
    summary: Summary,
}

impl Spool {
    pub fn new(directory: PathBuf) -> Self {
        let records = tempfile::spooled_tempfile_in(MEMORY_BYTES, &directory);
        Spool { directory, definitions: String::new(), records, summary: Summary::default() }
    }

    pub fn clear(&mut self) {
        *self = Spool::new(self.directory.clone());
    }

    pub fn append(&mut self, definitions: &str, page: &[u8]) -> Result<()> {
        self.definitions.push_str(definitions);
        if page.is_empty() {
            return Ok(());
        }
        self.summary.write(&mut self.records, page).map_err(at(&self.directory))
    }

    /// Writes the catalog into the backup, and its checksums into the manifest.
    pub fn store(mut self, writer: &Writer<'_>, manifest: &mut Manifest) -> Result<()> {
        writer.store.put(DEFINITIONS, self.definitions.as_bytes())?;
        manifest.definitions_crc32c = crc32c::crc32c(self.definitions.as_bytes());

        self.records.rewind().map_err(at(&self.directory))?;
        let mut reader = Reader::new(self.records, self.summary);
        let mut file = manifest.record_pages();
        while let Some(page) = reader.read().map_err(|cause| Error::Corrupt { path: self.directory.clone(), cause })? {
            writer.upload(Upload::append(&mut file, &page))?;
        }
        manifest.records = file.summary;
        Ok(())
    }
}
