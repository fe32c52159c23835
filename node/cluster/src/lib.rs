//! What the nodes of a cluster agree on. The entry point is [`Metadata`](metadata::Metadata).
//!
//! The *metadata* is a tree of virtual hosts, users, queues, exchanges, bindings and policies. Every node keeps all of
//! it, reads its own copy, and writes through one Raft group. A cluster that has not migrated yet keeps the same
//! records in the [`legacy_store`], behind the same handle. It applies `warren-policy` to the policies that match a
//! queue, and [`events`] reports changes.
//!
//! [`membership`] is how a node finds the others and joins or leaves them. [`feature_flags`] say which formats and peer
//! messages all members understand, so that a cluster can be upgraded node by node. [`clock`] gives them one time to
//! expire things by, and [`alarms`] tell all of them when one is short of memory or disk.
//!
//! Nothing here knows of messages, queues' contents or clients.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

pub mod abandon;
pub mod alarms;
pub mod clock;
pub mod events;
pub mod feature_flags;
pub mod identity;
pub mod legacy_store;
pub mod membership;
pub mod metadata;
pub mod peer_calls;
pub mod tasks;
