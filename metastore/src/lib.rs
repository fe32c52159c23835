//! The metadata tree of a Warren cluster: vhosts, users, permissions, exchanges, bindings, queues and nodes.
//!
//! This creates a virtual host, as each node does when the command has been committed:
//!
//! ```
//! use warren_metastore::machine::{Machine, Meta};
//! use warren_metastore::records::Vhost;
//! use warren_proto::ids::Reference;
//!
//! let mut machine = Machine::new();
//! let before = machine.tree();
//!
//! let write = Vhost::named("shop").create(None);
//! let meta = Meta { reference: Reference::new(1, 0), ts_ms: 1_000, version: write.min_version() };
//! machine.apply(meta, &write.to_bytes(None)).reply?;
//!
//! assert!(Vhost::get(&machine.tree(), "shop")?.is_some());
//! // A handle to the tree never changes, so readers need no lock.
//! assert!(Vhost::get(&before, "shop")?.is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`tree`] is the data structure and its transactions, [`machine`] the replicated state machine around it, [`records`]
//! the typed layer that everything above uses (`Queue::get`, `Binding::put`, never a path), and [`projections`] the
//! read models that each node keeps for routing and permission checks. [`export`] writes the tree as text and reads it
//! back, [`subscription`] lets others follow its changes. All of it is pure: no I/O, no clock, no runtime.
//!
//! [`legacy`] holds the same tree as rows of the legacy store, and [`migration`] moves those into the Raft group.
//!
//! Start at [`machine::Machine::apply`]. Every node applies the same commands in the same order, and so holds the same
//! tree.

pub mod export;
pub mod legacy;
pub mod machine;
pub mod migration;
pub mod pcre;
pub mod projections;
pub mod reachability;
pub mod records;
pub mod subscription;
pub mod tree;

#[cfg(test)]
mod random_writes;
