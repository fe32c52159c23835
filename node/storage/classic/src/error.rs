//! What the store can fail with.

use std::io;
use std::path::{Path, PathBuf};

/// A failure of the store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The operating system refused; the data may well be intact.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A record fails its checksum or is missing: its messages are lost.
    #[error("{path}: corrupt record at offset {offset}")]
    Corrupt {
        /// The segment file.
        path: PathBuf,
        /// Where the record begins.
        offset: u32,
    },
    /// A newer release wrote the file.
    #[error("{path}: unknown format version; a newer release of Warren wrote it")]
    UnknownFormat {
        /// The segment file.
        path: PathBuf,
    },
}

pub(crate) type Result<T> = std::result::Result<T, StoreError>;

/// Names the file of an I/O error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> StoreError {
    move |source| StoreError::Io { path: path.to_owned(), source }
}
