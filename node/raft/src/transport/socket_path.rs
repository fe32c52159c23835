//! Unix socket paths beyond the 107 bytes of a socket address, which long node names produce.

#![allow(clippy::disallowed_methods, reason = "a Unix socket is a real file")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A path that fits a socket address, valid while this value lives.
pub struct SocketPath {
    /// What to bind or connect to.
    pub path: PathBuf,
    _directory: Option<File>,
}

impl SocketPath {
    /// Reaches a path that is too long through a descriptor of its directory.
    pub fn new(path: &Path) -> io::Result<Self> {
        match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) if SocketAddr::from_pathname(path).is_err() => {
                let directory = File::open(parent)?;
                let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
                Ok(SocketPath { path, _directory: Some(directory) })
            }
            _ => Ok(SocketPath { path: path.to_owned(), _directory: None }),
        }
    }
}
