//! Where backups are kept: in a directory, or under a prefix of an S3 bucket. All calls block.

mod address;
mod directory;
mod s3;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use address::Address;
pub use directory::{Directory, check_room};
pub use s3::{AddressingStyle, S3Error, S3Settings};

use crate::Result;

/// A folder of objects, which are written and read whole.
pub trait Store: Send + Sync {
    /// Its path or `s3://` address, for messages.
    fn address(&self) -> PathBuf;

    /// Its path, if it is a directory.
    fn directory(&self) -> Option<&Path>;

    /// A folder inside it, which need not exist.
    fn folder(&self, name: &str) -> Arc<dyn Store>;

    /// Makes the folder if it is missing, and returns whether it is empty.
    fn prepare(&self) -> Result<bool>;

    /// Writes an object durably.
    fn put(&self, name: &str, content: &[u8]) -> Result<()>;

    /// Like `put`, but returns false if another writer has taken the name.
    fn put_new(&self, name: &str, content: &[u8]) -> Result<bool>;

    /// Reads an object. Returns `None` if there is none.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>>;

    /// Like `get`, but also returns `None` for an object above `max_bytes`, without loading it.
    fn get_up_to(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<()>;

    /// Lists what is directly inside the folder, about a thousand names at a time.
    fn list(&self, each: &mut dyn FnMut(Listing) -> Result<()>) -> Result<()>;
}

/// A part of a folder's content.
#[derive(Debug, Default)]
pub struct Listing {
    /// The names of objects.
    pub objects: Vec<String>,
    /// The names of folders.
    pub folders: Vec<String>,
}
