//! Management of a node and its cluster, independent of the interface that asks.
//!
//! Queries take a [`Broker`](warren_broker::Broker) and return serialisable views with RabbitMQ's field names; they do
//! not filter by user. A query that needs other nodes returns a [`Listing`], which names what did not reply. Changes
//! take an [`Actor`]: those of a single record are methods of the broker (`warren_broker::operations`), and those that
//! span nodes or many queues are here. [`Process`] is what only the binary knows and does.
//!
//! An interface parses its arguments, calls one function, and maps [`Code`] to its own statuses.

pub mod access;
pub mod any_node;
pub mod attention;
pub mod budget;
pub mod cluster;
pub mod connections;
pub mod consumer_groups;
pub mod definitions;
pub mod disk;
mod error;
pub mod events;
pub mod feature_flags;
pub mod forget;
pub mod groups;
pub mod health;
pub mod history;
pub mod leader_return;
mod legacy;
pub mod lifecycle;
pub mod listener_health;
pub mod listings;
pub mod logins;
pub mod maintenance;
pub mod members;
pub mod message_groups;
pub mod message_sizes;
pub mod messages;
pub mod metadata_tree;
pub mod metrics;
pub mod migration;
pub mod node;
pub mod peers;
mod pid;
pub mod policies;
pub mod policy_effect;
pub mod policy_preview;
mod process;
mod progress;
pub mod prune;
pub mod queues;
pub mod raft;
pub mod rebalance;
pub mod relocation;
pub mod routing;
pub mod scrub;
pub mod standby;
pub mod stats;
pub mod streams;
pub mod topology;
pub mod unacknowledged;
pub mod vhost_definitions;
pub mod vhosts;
pub mod wire;

pub use error::{Cause, Code, Error, Result};
pub use peers::Listing;
pub use pid::Pid;
pub use process::{App, Listening, Process, ProcessFuture, ProcessInfo, Transition};
pub use progress::Progress;
pub use warren_broker::operations::Actor;
