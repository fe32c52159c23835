//! The classic queues whose home is this node.
//!
//! Each queue is a [`Machine`](warren_queues::classic::Machine) behind a lock. It runs on the thread that brings a
//! request, and never waits for the disk. Content is in the node's [`Store`](warren_classic_store::Store), whose thread
//! sends the confirms of what it has written. A message that is not in the store's cache is read later by the receiver
//! of the delivery, once that has room for it.

mod confirms;
mod context;
mod corruption;
mod cursor;
mod deduplication;
mod deliveries;
mod handover;
mod host;
mod journal;
mod outbox;
mod publish;
mod queue;
mod requests;
mod scan;
mod stats;
mod synced_deliveries;

pub use context::Context;
pub use corruption::report_corruption;
pub(super) use cursor::ClassicSource;
pub use host::ClassicHost;
pub use host::{Machines, recover};
pub use journal::JournalWriter;

#[cfg(test)]
mod machine_costs;
