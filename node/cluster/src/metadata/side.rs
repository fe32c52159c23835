//! Decides whether a node may act on a replicated queue by its own legacy tables.
//!
//! A node's *side* is the set of nodes that share the history of its tables. The legacy store needs no majority. So a
//! node can have a queue's whole log, lead that queue, and still have a limit that another side has lifted. A node's
//! tables therefore *count* for a queue only while its side has a majority of that queue's replicas. Any two such sides
//! share a node, so a leader that changes the queue's settings knows all that earlier leaders knew.

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use super::Metadata;

#[derive(Default)]
pub(super) struct Side {
    /// The nodes that took part in the latest commit, whichever node coordinated it. This is set before the commit's
    /// changes become visible, so a leader need not wait to apply a new policy.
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

    /// Whether `node` is known to have tables with another history, or may have them.
    fn excludes(&self, node: NodeId) -> bool {
        self.own_round.as_ref().is_some_and(|round| round.has_diverged) && !self.nodes.contains(&node)
    }

    fn is_smaller(&self, cluster_size: usize) -> bool {
        self.own_round.as_ref().is_some_and(|round| round.has_diverged) && 2 * self.nodes.len() < cluster_size
    }

    /// The `replicas` outside this side, if they are enough for their tables to count.
    fn outnumbering(&self, replicas: &[NodeId], cluster_size: usize) -> Vec<NodeId> {
        let others: Vec<NodeId> = replicas.iter().copied().filter(|node| self.excludes(*node)).collect();
        let are_enough = 2 * others.len() > replicas.len() && self.is_smaller(cluster_size);
        if are_enough { others } else { Vec::new() }
    }

    fn counts_for(&self, replicas: &[NodeId], cluster_size: usize, since: Option<Instant>) -> bool {
        let Some(round) = &self.own_round else { return false };
        let has_majority = |side: &[NodeId]| {
            let held = replicas.iter().filter(|node| side.contains(node)).count();
            // Diverged tables may also lack replicas that the other side has added. So after a divergence, a side must
            // have a majority of the cluster's nodes too.
            2 * held > replicas.len() && (!round.has_diverged || 2 * side.len() > cluster_size)
        };

        // A process that was paused still has the side from before the pause, so a new leader needs a newer round.
        has_majority(&self.nodes) && since.is_none_or(|since| round.began > since && has_majority(&round.committed))
    }
}

impl Metadata {
    /// Whether this node's metadata may decide a queue's settings, and the routes of the messages that the queue passes
    /// on. With `since`, a commit round that began after that time must have confirmed the node's side. If no such
    /// round has run, one is requested.
    ///
    /// Always true on the Raft store, and for a queue that is unreplicated or deleted.
    pub fn counts_for_queue(&self, group: GroupId, since: Option<Instant>) -> bool {
        if !self.is_legacy() {
            return true;
        }
        let Some(queue) = self.queue_of_group(group).filter(|queue| queue.is_replicated()) else { return true };

        let replicas: Vec<NodeId> = queue.members.iter().map(|member| member.node).collect();
        let cluster_size = self.projections().peek().nodes().count();
        let side = self.shared.gate.side.lock();
        // Request a round now instead of waiting for the next probe: until a round ends, the queue keeps enforcing a
        // limit even if an operator lifts it.
        if since.is_some_and(|since| !side.has_round_after(since)) {
            self.shared.gate.request_round();
        }
        side.counts_for(&replicas, cluster_size, since)
    }

    /// Whether the legacy tables have diverged, and `node` is not on this node's side.
    pub fn is_on_other_side(&self, node: NodeId) -> bool {
        self.is_legacy() && self.shared.gate.side.lock().excludes(node)
    }

    /// Whether the legacy tables have diverged, and this node's side has fewer than half of the nodes.
    pub fn is_on_smaller_side(&self) -> bool {
        let cluster_size = self.projections().peek().nodes().count();
        self.is_legacy() && self.shared.gate.side.lock().is_smaller(cluster_size)
    }

    /// The nodes that should lead a queue in place of this one, because this node is on the smaller side of diverged
    /// legacy tables. No change of settings reaches a queue that is led from there.
    pub fn replicas_on_larger_side(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        if !self.is_legacy() {
            return Vec::new();
        }
        let cluster_size = self.projections().peek().nodes().count();
        self.shared.gate.side.lock().outnumbering(replicas, cluster_size)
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
