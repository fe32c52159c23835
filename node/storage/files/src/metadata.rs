//! Attributes of files, and of the file system.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io};

#[cfg(feature = "simulation")]
use crate::simulation::Disk;

/// The attributes of a file or directory.
#[derive(Debug, Clone, Copy)]
pub struct Metadata {
    /// The length of a file in bytes.
    pub len: u64,
    /// The inode number, which all names of a file share.
    pub ino: u64,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// The wall clock at the last write.
    pub modified: SystemTime,
}

impl Metadata {
    pub(crate) fn of(real: fs::Metadata) -> io::Result<Self> {
        Ok(Metadata { len: real.len(), ino: real.ino(), is_dir: real.is_dir(), modified: real.modified()? })
    }
}

/// The attributes of what is at `path`, after following symbolic links.
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.metadata(path.as_ref());
    }
    fs::metadata(path).and_then(Metadata::of)
}

/// Whether something is at `path`. As with [`Path::exists`], any error counts as no.
pub fn exists(path: impl AsRef<Path>) -> bool {
    metadata(path).is_ok()
}

/// Whether a directory is at `path`. Any error counts as no.
pub fn is_dir(path: impl AsRef<Path>) -> bool {
    metadata(path).is_ok_and(|found| found.is_dir)
}

/// The size in bytes of the file system of `path`.
pub fn total_space(path: impl AsRef<Path>) -> io::Result<u64> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.metadata(path.as_ref()).map(|_| disk.free_space() + disk.used_space());
    }
    let stat = rustix::fs::statvfs(path.as_ref())?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

/// The bytes that an unprivileged process may still write to the file system of `path`.
pub fn free_space(path: impl AsRef<Path>) -> io::Result<u64> {
    #[cfg(feature = "simulation")]
    if let Some(disk) = Disk::current() {
        return disk.metadata(path.as_ref()).map(|_| disk.free_space());
    }
    let stat = rustix::fs::statvfs(path.as_ref())?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
