//! Chooses the time of nodes that start together.
//!
//! Each node measures the outage by its own clock, and votes for the result. If a majority of the cluster's nodes agree
//! within a minute, the earliest of their votes counts. Otherwise the earliest of all times does, so that nothing
//! expires early. All times here are offsets from this node's local time, so they do not age.

use std::collections::BTreeMap;

use warren_proto::ids::NodeId;

use super::AGREEMENT_MS;

/// What a starting peer has said.
#[derive(Debug, Clone, Copy)]
pub(super) struct Vote {
    /// Cluster time by the peer's clock alone.
    pub measured_ms: i64,
    /// The time that the peer has chosen so far.
    pub chosen_ms: i64,
}

pub(super) struct Agreement {
    measured_ms: i64,
    votes: BTreeMap<NodeId, Vote>,
    earliest_ms: i64,
    /// The latest time that any node had saved. A node that was down for long, and whose clock is behind, would
    /// otherwise take the others into the past.
    floor_ms: i64,
}

impl Agreement {
    /// Begins with this node's vote.
    pub fn new(measured_ms: i64) -> Self {
        Agreement { measured_ms, votes: BTreeMap::new(), earliest_ms: measured_ms, floor_ms: i64::MIN }
    }

    /// This node's vote.
    pub fn measured_ms(&self) -> i64 {
        self.measured_ms
    }

    pub fn floor_ms(&self) -> i64 {
        self.floor_ms
    }

    /// Takes in a node's floor and time.
    pub fn bound(&mut self, floor_ms: i64, time_ms: i64) {
        self.floor_ms = self.floor_ms.max(floor_ms);
        self.earliest_ms = self.earliest_ms.min(time_ms);
    }

    pub fn vote_of(&self, node: NodeId) -> Option<Vote> {
        self.votes.get(&node).copied()
    }

    pub fn add_vote(&mut self, node: NodeId, vote: Vote) {
        self.votes.insert(node, vote);
    }

    /// The time of a cluster of so many nodes, by the votes so far.
    pub fn time_ms(&self, nodes: usize) -> i64 {
        let agreed_ms = self.majority_ms(nodes).map(|majority_ms| {
            // A peer may have heard an earlier vote of the same majority, from a node that this one does not reach.
            let chosen = self.votes.values().map(|vote| vote.chosen_ms);
            chosen.filter(|ms| ms.abs_diff(majority_ms) <= AGREEMENT_MS).fold(majority_ms, i64::min)
        });
        agreed_ms.unwrap_or(self.earliest_ms).max(self.floor_ms)
    }

    pub fn has_majority(&self, nodes: usize) -> bool {
        self.majority_ms(nodes).is_some()
    }

    /// Whether the votes disagree, and no majority decides between them.
    pub fn is_disputed(&self, nodes: usize) -> bool {
        !self.has_majority(nodes) && !agree(&self.sorted_votes())
    }

    pub fn has_all_votes(&self, nodes: usize) -> bool {
        self.votes.len() + 1 >= nodes
    }

    fn majority_ms(&self, nodes: usize) -> Option<i64> {
        self.sorted_votes().windows(nodes / 2 + 1).find(|votes| agree(votes)).map(|votes| votes[0])
    }

    fn sorted_votes(&self) -> Vec<i64> {
        let mut votes: Vec<i64> = self.votes.values().map(|vote| vote.measured_ms).chain([self.measured_ms]).collect();
        votes.sort_unstable();
        votes
    }
}

fn agree(sorted: &[i64]) -> bool {
    sorted.iter().all(|ms| ms.abs_diff(sorted[0]) <= AGREEMENT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn votes(own_ms: i64, peers: &[i64]) -> Agreement {
        let mut agreement = Agreement::new(own_ms);
        for (node, &ms) in (1..).zip(peers) {
            agreement.bound(-2 * DAY, ms);
            agreement.add_vote(NodeId(node), Vote { measured_ms: ms, chosen_ms: ms });
        }
        agreement
    }

    #[test]
    fn a_majority_outvotes_clocks_that_are_behind_or_ahead() {
        assert_eq!(votes(-DAY, &[0, 900]).time_ms(3), 0);
        assert_eq!(votes(900, &[DAY, 0]).time_ms(3), 0);
        assert_eq!(votes(-DAY, &[-DAY, 0, 60_000, 5]).time_ms(5), 0);
    }

    #[test]
    fn without_a_majority_the_earliest_time_counts_down_to_the_floor() {
        let split = votes(DAY, &[DAY, 0]);
        assert!(split.is_disputed(5) && !split.has_all_votes(5));
        assert_eq!(split.time_ms(5), 0);
        assert_eq!(votes(0, &[-9 * DAY]).time_ms(3), -2 * DAY);
    }

    #[test]
    fn a_few_clocks_that_agree_are_no_dispute() {
        assert!(!votes(0, &[]).is_disputed(3));
        assert!(!votes(0, &[10, 20]).is_disputed(9));
    }

    #[test]
    fn a_vote_that_only_a_peer_has_heard_counts() {
        let mut agreement = votes(0, &[]);
        agreement.add_vote(NodeId(1), Vote { measured_ms: 0, chosen_ms: -30_000 });
        assert_eq!(agreement.time_ms(3), -30_000);
    }
}
