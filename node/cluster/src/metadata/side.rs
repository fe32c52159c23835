//! Decides whether a node may act on a replicated queue by its own legacy tables.
//!
//! A node's *side* is the nodes that share the history of its tables. The legacy store needs no majority, so a node can
//! have a queue's whole log, lead it, and still have a limit that another side has lifted. Its tables count for a queue
//! only while its side has a majority of that queue's replicas. Any two such sides share a node, so each leader that
//! changes the queue's settings has all that the earlier ones knew.

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use super::Metadata;

#[derive(Default)]
pub(super) struct Side {
    /// The nodes of the latest commit, whoever coordinated it. They are known before its changes show, so a leader need
    /// not wait to apply a new policy.
    nodes: Vec<NodeId>,
    own_round: Option<OwnRound>,
}

/// The outcome of the latest two-phase commit that this node coordinated.
pub(crate) struct OwnRound {
    pub began: Instant,
    pub committed: Vec<NodeId>,
    /// Whether a node with other tables has replied.
    pub has_diverged: bool,
}

impl Side {
    fn has_round_after(&self, time: Instant) -> bool {
        self.own_round.as_ref().is_some_and(|round| round.began > time)
    }

    fn counts_for(&self, replicas: &[NodeId], cluster_size: usize, since: Option<Instant>) -> bool {
        let Some(round) = &self.own_round else { return false };
        let has_majority = |side: &[NodeId]| {
            let held = replicas.iter().filter(|node| side.contains(node)).count();
            // Diverged tables may also lack replicas that the other side has added, so only the larger side's count.
            2 * held > replicas.len() && (!round.has_diverged || 2 * side.len() > cluster_size)
        };

        // A process that was paused still has the side from before the pause, so a new leader needs a newer round.
        has_majority(&self.nodes) && since.is_none_or(|since| round.began > since && has_majority(&round.committed))
    }
}

impl Metadata {
    /// Whether this node's metadata may decide the settings of a queue, and the routes of what it passes on. With
    /// `since`, the other nodes must have confirmed that after this time, and are asked at once if they have not.
    ///
    /// It is always so on the Raft store, and for a queue that is unreplicated or deleted.
    pub fn counts_for_queue(&self, group: GroupId, since: Option<Instant>) -> bool {
        if !self.is_legacy() {
            return true;
        }
        let Some(queue) = self.queue_of_group(group).filter(|queue| queue.is_replicated()) else { return true };

        let replicas: Vec<NodeId> = queue.members.iter().map(|member| member.node).collect();
        let cluster_size = self.projections().peek().nodes().count();
        let side = self.shared.gate.side.lock();
        // Until that round ends, the queue keeps a limit even if it is lifted, so do not wait for the next probe.
        if since.is_some_and(|since| !side.has_round_after(since)) {
            self.shared.gate.request_round();
        }
        side.counts_for(&replicas, cluster_size, since)
    }

    pub(crate) fn set_legacy_side(&self, nodes: Vec<NodeId>) {
        self.shared.gate.side.lock().nodes = nodes;
    }

    pub(crate) fn note_legacy_round(&self, round: OwnRound) {
        self.shared.gate.side.lock().own_round = Some(round);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn ids(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    fn side(nodes: &[u64], began: Instant, has_diverged: bool) -> Side {
        Side { nodes: ids(nodes), own_round: Some(OwnRound { began, committed: ids(nodes), has_diverged }) }
    }

    #[test]
    fn a_side_needs_a_majority_of_the_replicas_and_once_diverged_of_the_nodes() {
        let counts =
            |nodes: &[u64], diverged| side(nodes, Instant::now(), diverged).counts_for(&ids(&[1, 2, 3]), 5, None);
        assert!(counts(&[1, 2], false), "three of the five nodes may be down");
        assert!(!counts(&[3, 4, 5], false));
        assert!(!counts(&[1, 2], true));
        assert!(counts(&[1, 2, 4], true));
    }

    #[test]
    fn a_round_from_before_an_election_confirms_nothing() {
        let elected = Instant::now();
        let counts = |began| side(&[1, 2, 3], began, false).counts_for(&ids(&[1, 2, 3]), 3, Some(elected));
        assert!(!counts(elected));
        assert!(counts(elected + Duration::from_millis(1)));
    }
}
