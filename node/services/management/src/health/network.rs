//! Which nodes stay connected when one of them stops.
//!
//! Any node relays for any other, so a chain of direct links is as good as one. Each direction has its own connections,
//! and two nodes work together only if each reaches the other.

use std::collections::BTreeMap;

use warren_proto::ids::NodeId;

use super::{Node, NodeState};

/// The strongly connected components of the running nodes: as they are, and without each node.
#[derive(Debug)]
pub(super) struct Network(BTreeMap<Option<NodeId>, Vec<Vec<NodeId>>>);

impl Network {
    pub fn new(nodes: &[Node]) -> Self {
        let cases = nodes.iter().map(|node| Some(node.id)).chain([None]);
        Network(cases.map(|without| (without, components(nodes, without))).collect())
    }

    /// The sets of nodes that reach each other.
    pub fn parts(&self, without: Option<NodeId>) -> &[Vec<NodeId>] {
        self.0.get(&without).map(Vec::as_slice).unwrap_or_default()
    }

    /// The size of the largest subset of `nodes` that reach each other while the node `without` is stopped.
    pub fn most_connected(&self, nodes: &[NodeId], without: Option<NodeId>) -> usize {
        let count = |part: &Vec<NodeId>| nodes.iter().filter(|node| part.contains(node)).count();
        self.parts(without).iter().map(count).max().unwrap_or_default()
    }

    /// Whether some nodes reach each other only through this one.
    pub fn is_sole_relay(&self, node: NodeId) -> bool {
        self.parts(Some(node)).len() > self.parts(None).len()
    }
}

fn components(nodes: &[Node], without: Option<NodeId>) -> Vec<Vec<NodeId>> {
    let mut left: Vec<&Node> =
        nodes.iter().filter(|node| node.state == NodeState::Running && Some(node.id) != without).collect();

    let mut parts = Vec::new();
    while let Some(&first) = left.first() {
        let reaching = reached(first, &left, |from, to| to.is_linked_to(from));
        let mut part = reached(first, &left, Node::is_linked_to);
        part.retain(|node| reaching.contains(node));
        left.retain(|node| !part.contains(&node.id));
        parts.push(part);
    }
    parts
}

/// The nodes that links lead to from `start`, itself included.
fn reached(start: &Node, nodes: &[&Node], is_linked: impl Fn(&Node, &Node) -> bool) -> Vec<NodeId> {
    let mut found = vec![start.id];
    let mut frontier = vec![start];
    while let Some(from) = frontier.pop() {
        for &to in nodes {
            if !found.contains(&to.id) && is_linked(from, to) {
                found.push(to.id);
                frontier.push(to);
            }
        }
    }
    found
}
