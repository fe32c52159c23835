//! Decides where the replicas of queues belong, and keeps them there. Each module uses only those before it:
//!
//! 1. [`placement`] chooses every node, and decides which may lead.
//! 2. [`replicas`] adds and removes members, and moves leaders.
//! 3. [`queue_supervisor`] starts, stops and quarantines this node's members.
//! 4. [`repair`] replaces their damaged log entries.
//! 5. [`mirroring`] hands classic queues between the classic store and a Raft group.
//! 6. [`relocation`] plans and executes the moves of a rebalance or decommission.

mod config;
pub mod mirroring;
pub mod placement;
pub mod queue_supervisor;
pub mod relocation;
pub mod repair;
pub mod replicas;

pub use config::{Reconciliation, ReplicationConfig};
