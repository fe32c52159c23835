//! The wall clocks of the peers, and the median of all. Clocks are offsets from this node's local time.

use std::collections::BTreeMap;

use warren_proto::ids::NodeId;

use super::AGREEMENT_MS;

/// A peer that is away keeps its last reading, so a node that is cut off does not fall back on its own clock.
#[derive(Default)]
pub(super) struct WallClocks {
    peers: BTreeMap<NodeId, i64>,
}

impl WallClocks {
    pub fn of(&self, node: NodeId) -> Option<i64> {
        self.peers.get(&node).copied()
    }

    pub fn set(&mut self, node: NodeId, offset_ms: i64) {
        self.peers.insert(node, offset_ms);
    }

    pub fn remove(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// The median in a cluster of so many nodes. An even number of nodes, or nodes that were never heard, leave a range
    /// of medians. The one nearest to `previous_ms` then counts, so that a minority of clocks cannot move it.
    pub fn median_ms(&self, own_ms: i64, previous_ms: i64, nodes: usize) -> i64 {
        let clocks = self.sorted(own_ms);
        let majority = majority(&clocks, nodes);
        previous_ms.clamp(clocks[clocks.len() - majority], clocks[majority - 1])
    }

    /// The latest of the clocks, unless a majority of them agree.
    pub fn latest_disputed_ms(&self, own_ms: i64, nodes: usize) -> Option<i64> {
        let clocks = self.sorted(own_ms);
        let majority = majority(&clocks, nodes);
        let agree = clocks.windows(majority).any(|some| some[0].abs_diff(some[majority - 1]) <= AGREEMENT_MS);
        clocks.last().copied().filter(|_| !agree)
    }

    fn sorted(&self, own_ms: i64) -> Vec<i64> {
        let mut clocks: Vec<i64> = self.peers.values().copied().chain([own_ms]).collect();
        clocks.sort_unstable();
        clocks
    }
}

/// A majority of the nodes, or all known clocks if they are fewer. It is always more than half of `clocks`.
fn majority(clocks: &[i64], nodes: usize) -> usize {
    (nodes.max(clocks.len()) / 2 + 1).min(clocks.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn peers(clocks: &[i64]) -> WallClocks {
        WallClocks { peers: (1..).map(NodeId).zip(clocks.iter().copied()).collect() }
    }

    #[test]
    fn a_minority_of_clocks_does_not_move_the_median() {
        for wrong in [-DAY, DAY] {
            assert_eq!(peers(&[0, 0]).median_ms(wrong, wrong, 3), 0);
            assert_eq!(peers(&[wrong]).median_ms(0, 0, 3), 0);
            assert_eq!(peers(&[wrong, 0]).median_ms(wrong, 0, 5), 0);
        }
    }

    #[test]
    fn the_median_follows_a_majority_or_all_known_clocks() {
        assert_eq!(peers(&[DAY, DAY]).median_ms(0, 0, 3), DAY);
        assert_eq!(peers(&[-DAY]).median_ms(-DAY, 0, 5), -DAY);
        assert_eq!(peers(&[]).median_ms(DAY, 0, 1), DAY);
    }

    #[test]
    fn clocks_are_disputed_until_a_majority_agree() {
        assert_eq!(peers(&[DAY]).latest_disputed_ms(0, 3), Some(DAY));
        assert_eq!(peers(&[DAY, 9]).latest_disputed_ms(0, 3), None);
        assert_eq!(peers(&[]).latest_disputed_ms(0, 3), None);
    }
}
