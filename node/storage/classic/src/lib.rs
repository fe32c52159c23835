//! The message store of classic queues: one append-only log per node, in segment files. The entry point is [`Store`].
//!
//! A queue [appends](Store::append) messages, [reads](Reader) them by position and [removes](Store::remove) them.
//! Up to 64 consecutive messages of a queue form a *block*, the unit of writing, indexing and caching. A large body is
//! a record of its own, shared by all queues that get it. Durable messages are written at once, by one thread for all
//! queues; transient ones only when the cache is full. Only [`Store::open`], [`Store::close`] and [`Reader::read`] wait
//! for the disk.
//!
//! Durable messages are synced at once if a caller [waits for that](Store::after_writes), and otherwise within 200 ms.
//!
//! Classic queues do not use the Raft log's store, because that store has to sync every write.
//! `docs/internals/storage-format.md` describes the files.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod body_keys;
mod cache;
mod checkpoint;
mod compaction;
mod corruption;
mod directory;
mod driver;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod hold;
mod index;
mod manifest;
mod reader;
mod record;
mod recovery;
mod removals;
mod salvage;
mod segment;
mod spare;
mod store;
mod sync;
mod traffic;
mod unsynced;
mod writer;

pub use corruption::Corruption;
pub use error::StoreError;
pub use hold::ReadHold;
pub use reader::Reader;
pub use record::NewMessage;
pub use recovery::Recovered;
pub use salvage::Salvage;
pub use store::{JOURNAL, Store, StoreConfig, StoreStats};
pub use sync::Synced;
pub use traffic::DiskTraffic;

#[cfg(test)]
mod tests;
