//! A directory as a store. Only their owner can read its files.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Listing, Store};
use crate::error::at;
use crate::{Error, Result};

/// Room that a backup leaves on its disk, since a node whose disk is full exits.
const RESERVE_BYTES: u64 = 256 << 20;
const NAMES_PER_LISTING: usize = 1000;
/// The root of an otherwise empty file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";

pub struct Directory(PathBuf);

impl Directory {
    pub fn at(path: &Path) -> Arc<dyn Store> {
        Arc::new(Directory(path.to_owned()))
    }

    fn fill(&self, mut file: File, path: &Path, content: &[u8]) -> Result<()> {
        file.write_all(content).and_then(|()| file.sync_all()).map_err(at(path))?;
        warren_files::sync_dir(&self.0).map_err(at(&self.0))
    }
}

impl Store for Directory {
    fn address(&self) -> PathBuf {
        self.0.clone()
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.0)
    }

    fn folder(&self, name: &str) -> Arc<dyn Store> {
        Directory::at(&self.0.join(name))
    }

    fn prepare(&self) -> Result<bool> {
        warren_files::create_private_dir_all(&self.0).map_err(at(&self.0))?;
        Ok(fs::read_dir(&self.0).map_err(at(&self.0))?.flatten().all(|entry| entry.file_name() == LOST_AND_FOUND))
    }

    fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.0.join(name);
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        self.fill(file.map_err(at(&path))?, &path, content)
    }

    fn put_new(&self, name: &str, content: &[u8]) -> Result<bool> {
        let path = self.0.join(name);
        match create_private(&path) {
            Err(Error::File { cause, .. }) if cause.kind() == ErrorKind::AlreadyExists => Ok(false),
            file => self.fill(file?, &path, content).map(|()| true),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.0.join(name);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            content => content.map(Some).map_err(at(&path)),
        }
    }

    fn get_up_to(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        let is_large = fs::metadata(self.0.join(name)).is_ok_and(|file| file.len() > max_bytes as u64);
        if is_large { Ok(None) } else { self.get(name) }
    }

    fn delete(&self, name: &str) -> Result<()> {
        let path = self.0.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            outcome => outcome.map_err(at(&path)),
        }
    }

    fn list(&self, each: &mut dyn FnMut(Listing) -> Result<()>) -> Result<()> {
        let mut listing = Listing::default();
        for entry in fs::read_dir(&self.0).map_err(at(&self.0))? {
            let entry = entry.map_err(at(&self.0))?;
            // A link does not count as a folder, so that nothing is deleted through one.
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let names = if is_folder { &mut listing.folders } else { &mut listing.objects };
            names.extend(entry.file_name().into_string().ok().filter(|name| name != LOST_AND_FOUND));
            if names.len() == NAMES_PER_LISTING {
                each(std::mem::take(&mut listing))?;
            }
        }
        each(listing)
    }
}

/// Creates a file that only its owner can read. It never replaces one.
fn create_private(path: &Path) -> Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))
}

/// Fails if `bytes` more would leave too little room on the disk of `path`.
pub fn check_room(path: &Path, bytes: usize) -> Result<()> {
    // Ignore a free space of 0, which some network file systems always report.
    if warren_files::free_space(path).is_ok_and(|free| (1..RESERVE_BYTES + bytes as u64).contains(&free)) {
        return Err(Error::DiskFull { path: path.to_owned() });
    }
    Ok(())
}
