//! Directories and the names in them. No change is durable before [`sync_dir`].

use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

#[cfg(feature = "simulation")]
use crate::simulation::Disk;
use crate::{File, Metadata};

/// Creates a directory and those above it, as far as they are missing.
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.create_dir_all(path.as_ref());
    }
    fs::create_dir_all(path)
}

/// Like [`create_dir_all`], but only their owner may use the new directories.
pub fn create_private_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.create_dir_all(path.as_ref());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Moves a file or directory atomically, replacing a file at `to`.
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.rename(from.as_ref(), to.as_ref());
    }
    fs::rename(from, to)
}

/// Gives a file a second name.
pub fn hard_link(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.hard_link(from.as_ref(), to.as_ref());
    }
    fs::hard_link(from, to)
}

/// Deletes a file's name. Those who have the file open can go on using it.
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.remove_file(path.as_ref());
    }
    fs::remove_file(path)
}

/// Deletes an empty directory.
pub fn remove_dir(path: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.remove_dir(path.as_ref());
    }
    fs::remove_dir(path)
}

/// Deletes a directory with all that is in it.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.remove_dir_all(path.as_ref());
    }
    fs::remove_dir_all(path)
}

/// Makes the names in a directory durable.
pub fn sync_dir(path: impl AsRef<Path>) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Lists a directory, in no particular order.
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.read_dir(path.as_ref()).map(|paths| ReadDir(Listing::Simulated(paths.into_iter())));
    }
    fs::read_dir(path).map(|entries| ReadDir(Listing::Real(entries)))
}

/// The entries of a directory.
pub struct ReadDir(Listing);

enum Listing {
    Real(fs::ReadDir),
    #[cfg(feature = "simulation")]
    Simulated(std::vec::IntoIter<PathBuf>),
}

impl Iterator for ReadDir {
    type Item = io::Result<DirEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Listing::Real(entries) => Some(entries.next()?.map(|entry| DirEntry(Entry::Real(entry)))),
            #[cfg(feature = "simulation")]
            Listing::Simulated(paths) => Some(Ok(DirEntry(Entry::Simulated(paths.next()?)))),
        }
    }
}

/// A name in a directory.
pub struct DirEntry(Entry);

enum Entry {
    Real(fs::DirEntry),
    #[cfg(feature = "simulation")]
    Simulated(PathBuf),
}

impl DirEntry {
    /// The listed directory's path, joined with the name.
    pub fn path(&self) -> PathBuf {
        match &self.0 {
            Entry::Real(entry) => entry.path(),
            #[cfg(feature = "simulation")]
            Entry::Simulated(path) => path.clone(),
        }
    }

    /// The name alone.
    pub fn file_name(&self) -> OsString {
        match &self.0 {
            Entry::Real(entry) => entry.file_name(),
            #[cfg(feature = "simulation")]
            Entry::Simulated(path) => path.file_name().unwrap_or_default().to_owned(),
        }
    }

    /// The attributes of what has this name now. A symbolic link is not followed.
    pub fn metadata(&self) -> io::Result<Metadata> {
        match &self.0 {
            Entry::Real(entry) => entry.metadata().and_then(Metadata::of),
            #[cfg(feature = "simulation")]
            Entry::Simulated(path) => crate::metadata(path),
        }
    }
}
