//! Spreading the replicas of a queue over zones. A zone is the set of nodes with one value of a node tag.

use std::collections::{BTreeSet, HashMap};

use warren_proto::ids::NodeId;

/// The zone of each node, for one queue. Nodes without the tag form one zone, so a queue without a tag sees only one.
#[derive(Debug, Clone, Default)]
pub struct Zones(HashMap<NodeId, String>);

impl Zones {
    /// The node's value of the tag.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// How many of `members` are in the zone of `node`.
    pub fn occupancy(&self, node: NodeId, members: &[NodeId]) -> usize {
        members.iter().filter(|member| self.of(**member) == self.of(node)).count()
    }

    /// The first of the candidates that have no member and are in a zone with the fewest.
    pub(crate) fn next(&self, members: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
        let free = candidates.iter().copied().filter(|node| !members.contains(node));
        free.min_by_key(|node| self.occupancy(*node, members))
    }

    /// Chooses up to `size` nodes, beginning with the first of `preferred`, whose order decides within the spread.
    ///
    /// A zone whose nodes are restarting must not cost a new queue its spread, so nodes that are not `available` count
    /// like the others, but only while they stay a minority of the group.
    pub(crate) fn choose(&self, preferred: &[NodeId], size: usize, available: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let size = size.min(preferred.len());
        let serving: Vec<NodeId> = preferred.iter().copied().filter(|node| available(*node)).collect();
        let mut chosen = Vec::with_capacity(size);
        while chosen.len() < size {
            let absent = chosen.iter().filter(|node| !serving.contains(node)).count();
            let candidates = if chosen.is_empty() || absent < (size - 1) / 2 { preferred } else { &serving };
            let Some(node) = self.next(&chosen, candidates).or_else(|| self.next(&chosen, preferred)) else { break };
            chosen.push(node);
        }
        chosen
    }

    /// The number of zones that the nodes are in.
    pub fn count(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().map(|node| self.of(*node)).collect::<BTreeSet<_>>().len()
    }

    /// Whether a majority of the members is left after the loss of any one zone.
    pub fn survives_loss(&self, members: &[NodeId]) -> bool {
        members.iter().all(|node| 2 * self.occupancy(*node, members) < members.len())
    }
}

impl FromIterator<(NodeId, String)> for Zones {
    fn from_iter<I: IntoIterator<Item = (NodeId, String)>>(zones: I) -> Self {
        Zones(zones.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 11 is in zone 1, node 21 in zone 2, and so on. Nodes below 10 have no tag.
    fn zones() -> Zones {
        Zones((10..40).map(|node| (NodeId(node), (node / 10).to_string())).collect())
    }

    fn nodes(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn each_zone_gets_a_member_before_any_gets_a_second() {
        let all = nodes(&[11, 12, 13, 21, 22, 31]);
        assert_eq!(zones().choose(&all, 3, |_| true), nodes(&[11, 21, 31]));
        assert_eq!(zones().choose(&all, 5, |_| true), nodes(&[11, 21, 31, 12, 22]));
        assert_eq!(zones().choose(&all, 9, |_| true).len(), 6);
    }

    #[test]
    fn without_a_tag_the_preference_decides() {
        let all = nodes(&[11, 12, 13, 21]);
        assert_eq!(Zones::default().choose(&all, 3, |node| node.0 < 13), nodes(&[11, 12, 13]));
    }

    #[test]
    fn nodes_without_the_tag_are_one_zone() {
        assert_eq!(zones().choose(&nodes(&[1, 2, 11, 21]), 3, |_| true), nodes(&[1, 11, 21]));
    }

    #[test]
    fn zones_that_are_down_get_only_a_minority() {
        let all = nodes(&[11, 12, 13, 21, 31]);
        assert_eq!(zones().choose(&all, 3, |node| node.0 < 30), nodes(&[11, 21, 31]));
        assert_eq!(zones().choose(&all, 3, |node| node.0 < 20), nodes(&[11, 21, 12]));
        assert_eq!(zones().choose(&all, 2, |node| node.0 < 20), nodes(&[11, 12]));
    }

    #[test]
    fn four_members_in_three_zones_stop_with_one_of_them() {
        assert!(zones().survives_loss(&nodes(&[11, 21, 31])));
        assert!(!zones().survives_loss(&nodes(&[11, 12, 21, 31])));
        assert!(zones().survives_loss(&nodes(&[11, 12, 21, 22, 31])));
    }
}
