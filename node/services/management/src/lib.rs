//! Management of a node and its cluster, independent of the interface that asks.
//!
//! Queries take a [`Broker`](warren_broker::Broker) and return serialisable views with RabbitMQ's field names; they do
//! not filter by user. A query that needs other nodes returns a [`Listing`], which names what did not reply. Changes
//! take an [`Actor`]: those of a single record are methods of the broker (`warren_broker::operations`), and those that
//! span nodes or many queues are here. The binary implements [`Process`], which gives access to its listeners,
//! configuration and lifecycle.
//!
//! An interface parses its arguments, calls one function, and maps [`Code`] to its own statuses.

mod admin;
pub mod attention;
pub mod backup_schedule;
mod clients;
mod error;
pub mod health;
pub mod history;
pub mod messages;
mod metadata;
pub mod metrics;
mod nodes;
mod pid;
mod process;
mod progress;
pub mod queues;
mod replication;
mod resources;
pub mod routing;
pub mod stats;

pub use error::{Cause, Code, Error, Result};
pub use peers::Listing;
pub use pid::Pid;
pub use process::{App, Listening, Process, ProcessFuture, ProcessInfo, Transition};
pub use progress::Progress;
pub use warren_broker::operations::Actor;

// The folders group the source by subject. Callers name these modules directly under the crate.
pub use admin::{any_node, peer_commands, peers, wire};
pub use clients::{connections, listener_health, logins, sessions};
pub use metadata::{
    access, definitions, metadata_tree, migration, plans, policies, policy_changes, policy_effect, policy_preview,
    prune, topology, vhost_definitions, vhosts,
};
pub use nodes::{cluster, events, feature_flags, forget, lifecycle, maintenance, node};
pub use queues::{consumer_groups, message_groups, streams, unacknowledged};
pub use replication::{groups, leader_return, members, raft, rebalance, relocation, scrub, standby};
pub use resources::{budget, disk, listings};
pub use stats::message_sizes;
