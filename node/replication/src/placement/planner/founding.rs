//! The nodes of a new queue. The order of the given nodes breaks ties, so a caller shuffles them to spread its queues.

use warren_proto::ids::NodeId;

use super::{Node, State, Zones};

/// The node with the lowest `rank` among those that may lead. If every node in service has a slow disk, one of those.
pub(crate) fn first_leader<R: Ord>(nodes: &[Node], rank: impl Fn(NodeId) -> R) -> Option<NodeId> {
    let serving = nodes.iter().filter(|node| node.state == State::Serving);
    serving.min_by_key(|node| (!node.may_lead(), rank(node.id))).map(|node| node.id)
}

/// Up to `size` nodes. The leader's node `home` comes first, and then the spread over zones decides. Within that, nodes
/// that are not drained are preferred, then the declaring node `local`, then running nodes, then the emptiest.
pub(crate) fn founding_members(
    mut nodes: Vec<Node>,
    home: NodeId,
    local: NodeId,
    size: usize,
    zones: &Zones,
) -> Vec<NodeId> {
    // A leaving node is the home only if no other node is in service.
    nodes.retain(|node| node.state != State::Leaving || node.id == home);
    nodes.sort_by_key(|node| {
        (node.id != home, node.state == State::Drained, node.id != local, node.state == State::Down, node.load)
    });

    let preferred: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let is_serving = |id: NodeId| nodes.iter().any(|node| node.id == id && node.state == State::Serving);
    zones.choose(&preferred, size.max(1), is_serving)
}
