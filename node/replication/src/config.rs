//! The settings that concern replicas.

use std::path::PathBuf;
use std::time::Duration;

/// The part of a node's configuration that decides the number and the places of replicas.
#[derive(Debug, Clone)]
pub struct ReplicationConfig {
    /// This node's name, as `name@host`.
    pub name: String,
    /// Where the databases of queue groups live. A conversion needs free space there.
    pub queues_data: PathBuf,
    /// Nodes that the cluster is meant to have.
    pub target_cluster_size: usize,
    /// Types of which no new queue may be declared through this node.
    pub disabled_queue_types: Vec<String>,
    /// Members of a new quorum queue.
    pub initial_cluster_size: usize,
    /// The replicas of a new durable classic queue that no policy mirrors. With 1 it stays in the classic store.
    pub classic_replicas: usize,
    /// The node tag over whose values the replicas of queues and streams are spread.
    pub member_placement_tag: Option<String>,
    /// Whether and how quorum queues get the members that they lack.
    pub reconciliation: Reconciliation,
}

/// Continuous membership reconciliation (`quorum_queue.continuous_membership_reconciliation`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconciliation {
    /// Whether reconciliation runs.
    pub enabled: bool,
    /// The number of members that every quorum queue should have. A higher `x-quorum-target-group-size` or
    /// `target-group-size` of a queue overrides it.
    pub target_size: Option<usize>,
    /// Whether members on nodes that left the cluster are removed.
    pub auto_remove: bool,
    /// Time between two rounds.
    pub interval: Duration,
    /// Delay of the round that a change triggers, such as a new node or queue.
    pub trigger_interval: Duration,
}

impl Default for Reconciliation {
    fn default() -> Self {
        Reconciliation {
            enabled: false,
            target_size: None,
            auto_remove: false,
            interval: Duration::from_hours(1),
            trigger_interval: Duration::from_secs(10),
        }
    }
}
