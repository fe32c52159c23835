//! Reports that nodes have different legacy tables, and keeps commands from restarting or removing nodes meanwhile.
//!
//! A forced boot can cause that, and tables that 0.9 stored after a partition. The changes on one side are discarded once all nodes
//! of that side have stopped. Only an operator may choose which side loses its changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, Health, Node, Problem};

const REMEDY: &str = "Choose the side whose changes you can discard, and empty the queues that only it has. Stop all its \
                      nodes, and only then start them again. Stop each with:";
const COMMAND: &str = "warren ctl -n NODE shutdown";

/// The error of a command that does not run while the tables have diverged.
pub fn divergence_refusal(reason: &str) -> String {
    format!("legacy_store_diverged: {reason} {REMEDY} {COMMAND}")
}

impl Node {
    /// The reachable nodes whose legacy tables differ from this node's.
    pub(super) fn partitions(&self) -> &[String] {
        self.facts.as_ref().map(|facts| facts.partitions.as_slice()).unwrap_or_default()
    }
}

impl Health {
    /// The finding that the legacy tables have diverged, if they have.
    pub fn divergence(&self) -> Option<Finding> {
        // The nodes of one side report the same partitions. A node that others name, but that reports no partition
        // itself, has not noticed the divergence yet.
        let named: BTreeSet<&String> = self.nodes.iter().flat_map(Node::partitions).collect();
        let affected = || self.nodes.iter().filter(|node| !node.partitions().is_empty() || named.contains(&node.name));
        let mut sides: BTreeMap<&[String], Vec<&str>> = BTreeMap::new();
        for node in affected() {
            sides.entry(node.partitions()).or_default().push(&node.name);
        }

        let mut sides: Vec<String> = sides.into_values().map(|side| format!("[{}]", side.join(", "))).collect();
        sides.sort();
        (!sides.is_empty()).then(|| Finding {
            problem: Problem::TablesDiverged,
            severity: Problem::TablesDiverged.severity(),
            nodes: affected().map(|node| node.name.clone()).collect(),
            queues: Vec::new(),
            queue_count: 0,
            reason: format!("The sides {} have different legacy tables.", sides.join(" and ")),
            remedy: REMEDY,
            command: COMMAND.to_owned(),
        })
    }
}
