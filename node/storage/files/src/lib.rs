//! The layer through which a node accesses the file system. The entry points are [`File`] and functions such as
//! [`read_dir`] and [`rename`].
//!
//! Functions and types mirror their namesakes in [`std::fs`], so a module can import this crate as `fs`. Methods of
//! `Path` that access the disk have functions here instead: [`exists`], [`is_dir`] and [`metadata()`].
//!
//! Data survives a power loss once its file is synced, and a new, renamed or deleted name once its directory is.
//! [`replace`] does both for a small file. [`quarantine`] decides how long unusable data is kept. A store reports its
//! operations to [`stats`] itself, because it knows which system calls belong together.
//!
//! With the feature `simulation`, a thread that has entered a simulated host gets that host's `simulation::Disk`, which
//! is in memory and can crash or fill up. Without the feature, each function calls the real file system. RocksDB does
//! not go through this crate, so simulations use other stores in its place.

// This code wraps the system calls that clippy forbids in the rest of the node.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod directory;
mod file;
mod metadata;
pub mod quarantine;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod stats;
#[cfg(test)]
mod tests;
mod whole_file;

pub use directory::{
    DirEntry, ReadDir, create_dir_all, create_private_dir_all, hard_link, read_dir, remove_dir, remove_dir_all,
    remove_file, rename, sync_dir,
};
pub use file::{File, OpenOptions};
pub use metadata::{Metadata, exists, free_space, is_dir, metadata, total_space};
pub use whole_file::{allocate, read, read_to_string, replace, write};
