//! Backups of a running cluster, and messages as JSON Lines.
//!
//! The work has two sides. A *tool* ([`create`], [`restore`], [`export`], [`import`]) owns the files and blocks its
//! thread. It sends [`Request`]s over a [`Link`] to one [`Node`], which passes them on to the queues' leaders. Messages
//! travel and are stored in *pages* of about 2 MiB, and a tool has only a few under way, or one if its message is
//! large: that bounds memory on all sides.
//!
//! The [command line](cli) runs a tool in its own process, and the HTTP API runs one as a [job](jobs) inside the node.
//! The [`schedule`] runs one at fixed intervals. A backup is kept in a [`Store`], which is a directory or a bucket.
//! [`Archive::verify`] and [`salvage`] need no node. `docs/internals/backup-format.md` describes the files.

// Raise the limit, because proving that a request's future is `Send` recurses through the whole type of the metadata
// tree.
#![recursion_limit = "256"]
#![allow(clippy::disallowed_methods, reason = "the tools work on an operator's real files, on threads of their own")]

mod access;
mod archive;
pub mod cli;
mod create;
mod definitions;
mod error;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod import;
pub mod jobs;
mod leases;
mod link_state;
mod list;
mod messages;
mod node;
mod progress;
mod protocol;
mod receipts;
mod restore;
mod routes;
mod salvage;
pub mod schedule;
mod selection;
mod store;
mod stored;
mod window;

pub use archive::Archive;
pub use create::{CreateOptions, create};
pub use error::{Error, Result};
pub use import::{ImportOptions, check_lines, import};
pub use messages::export;
pub use node::{Node, Take};
pub use progress::{Progress, Status};
pub use protocol::{Link, METHOD, QueueName, Reply, Request};
pub use restore::{RestoreOptions, restore};
pub use salvage::{SalvageOptions, StoppedNode, StoredReplica, salvage};
pub use selection::{Selection, SelectionOptions};
pub use store::{Address, AddressingStyle, Listing, S3Error, S3Settings, Store};
