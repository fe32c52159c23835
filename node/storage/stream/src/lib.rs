//! The segment files of a stream's replica. The entry point is [`Store`].
//!
//! A stream is a log of *chunks*, each a batch of messages with consecutive offsets. A *segment* is a file of chunks
//! with an index beside it, and is the unit that retention deletes.
//!
//! The state machine decides where each chunk goes, so all replicas have identical chunks and a replayed write changes
//! nothing. The Raft log keeps an entry until [`Store::sync`] has covered its chunks.
//!
//! Where the log has a large entry in a plain file, [`Store::append_shared`] keeps a hard link to that file and writes
//! only a stub.
//!
//! A segment with missing or corrupt bytes is *marked*, whether the replica is new, fell behind or has a bad disk.
//! Appends go on behind the hole while [`Store::verify`] and [`Store::fill`] close it. Every read verifies checksums.
//!
//! All calls block. No file stays open between them, so idle streams hold no descriptors.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod files;
mod read;
mod repair;
mod salvage;
mod store;
mod stub;
#[cfg(test)]
mod tests;
mod times;

pub use read::{Chunks, READ_BYTES};
pub use repair::{Repair, Scrubbed};
pub use salvage::Salvage;
pub use store::Store;
pub use stub::Blob;
