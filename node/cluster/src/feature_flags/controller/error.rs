//! Why a controller could not enable a flag.

use crate::feature_flags::member::{AskError, Behind};

/// Why a flag was not enabled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnableError {
    /// Some nodes have the flag's provider, but do not know the flag.
    #[error("unsupported: feature flag '{name}' is not supported by {}", list(.nodes))]
    Unsupported {
        /// The flag.
        name: String,
        /// The nodes that do not know it.
        nodes: Vec<String>,
    },
    /// Not all nodes run.
    #[error("missing_clustered_nodes: all nodes of the cluster must be running; these are not: {}{}", list(.nodes), describe_behind(.behind))]
    MissingNodes {
        /// The nodes that are down.
        nodes: Vec<String>,
        /// The queues and nodes whose machine version would also block the flag.
        behind: Behind,
    },
    /// The flag is experimental, and the operator did not opt in.
    #[error("feature flag '{0}' is experimental: it is enabled only with --opt-in")]
    Experimental(String),
    /// Deprecated features that are in use.
    #[error("failed_to_deny_deprecated_features: these are in use: {}", list(.0))]
    InUse(Vec<String>),
    /// Quorum queues or nodes are below the machine version that the flag requires.
    #[error("feature flag '{name}' needs machine version {version} of quorum queues{}", describe_behind(.behind))]
    MachineVersion {
        /// The flag.
        name: String,
        /// The machine version that the flag requires.
        version: u16,
        /// The queues and nodes below that version.
        behind: Behind,
    },
    /// A dependency of the flag could not be enabled.
    #[error("feature flag '{name}' depends on '{dependency}': {why}")]
    Dependency {
        /// The flag.
        name: String,
        /// The name of the dependency.
        dependency: String,
        /// Why the dependency could not be enabled.
        why: Box<EnableError>,
    },
    /// A step failed on a node.
    #[error("feature flag '{name}' was not enabled: {step} on {node}: {why}")]
    Node {
        /// The flag.
        name: String,
        /// The step that failed.
        step: &'static str,
        /// The node.
        node: String,
        /// Its reply.
        why: AskError,
    },
    /// A node could not be asked.
    #[error("node {node} is unreachable: {why}")]
    NoReply {
        /// The node.
        node: String,
        /// Why the call failed.
        why: AskError,
    },
    /// The controller lost its lease on this node.
    #[error("feature flag lease expired: {0} did not renew it; the nodes will resolve the affected flags")]
    LeaseLost(String),
    /// It is not known whether a flag is enabled on a node that fell silent.
    #[error(
        "feature flag '{name}': {node} became unreachable while enabling it ({why}); the nodes will resolve its state"
    )]
    Unsure {
        /// The flag.
        name: String,
        /// The node.
        node: String,
        /// What happened.
        why: AskError,
    },
    /// Two nodes cannot be one cluster.
    #[error("{0}")]
    Incompatible(crate::feature_flags::inventory::Incompatible),
}

fn list(names: &[String]) -> String {
    names.join(", ")
}

/// Lists the nodes and queues below a machine version, to be appended to an error message.
fn describe_behind(behind: &Behind) -> String {
    let mut text = String::new();
    if !behind.nodes.is_empty() {
        let nodes: Vec<&str> = behind.nodes.iter().map(String::as_str).collect();
        text += &format!("; nodes that do not support it: {}", nodes.join(", "));
    }

    for (queue, holders) in behind.queues.iter().take(MAX_QUEUES_SHOWN) {
        let holders: Vec<&str> = holders.iter().map(String::as_str).collect();
        let held =
            if holders.is_empty() { "on its way".to_owned() } else { format!("held back by {}", holders.join(", ")) };
        text += &format!("; {queue} is below, {held}");
    }

    if behind.queues.len() > MAX_QUEUES_SHOWN {
        text += &format!("; and {} more queues", behind.queues.len() - MAX_QUEUES_SHOWN);
    }
    text
}

/// The most queues that an error message names.
const MAX_QUEUES_SHOWN: usize = 100;
