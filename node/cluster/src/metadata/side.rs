//! Decides whether a node may act on a replicated queue by its own legacy tables.
//!
//! A node that was cut off or paused can have a queue's whole log, lead that queue, and still have a limit that the
//! majority has lifted. So a new leader keeps the queue's settings until a commit round of its own has shown that its
//! tables are current.
//!
//! After a forced boot, rounds can commit on several *sides*, each with tables of its own. A side then decides only for
//! the queues of which it has a majority of the replicas, so that no two sides undo each other's settings.

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use super::Metadata;

/// What a node may do to a replicated queue by its own metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Authority {
    /// The node must keep the queue's settings.
    Keep,
    /// The node decides the queue's settings, and the routes of the messages that it passes on.
    Decide,
}

#[derive(Default)]
pub(super) struct Side {
    /// Whether this node's latest round found enough nodes to commit.
    pub can_commit: bool,
    own_round: Option<OwnRound>,
}

/// The latest two-phase commit that this node has coordinated and committed.
pub(crate) struct OwnRound {
    pub began: Instant,
    pub committed: Vec<NodeId>,
    /// Whether it lacked a majority of the nodes, and went on because of a forced boot.
    pub is_forced: bool,
    /// Whether it met a node whose tables have diverged from this node's.
    pub has_diverged: bool,
}

impl OwnRound {
    /// Whether this side's tables may decide the settings of a queue that has these `replicas`.
    fn counts(&self, replicas: &[NodeId]) -> bool {
        let held = replicas.iter().filter(|node| self.committed.contains(node)).count();
        match (self.is_forced, self.has_diverged) {
            (false, false) => true,
            // These tables may also lack replicas that the other side has added.
            (true, true) => false,
            _ => 2 * held > replicas.len(),
        }
    }
}

impl Side {
    fn round_after(&self, since: Option<Instant>) -> Option<&OwnRound> {
        self.own_round.as_ref().filter(|round| since.is_none_or(|since| round.began > since))
    }

    fn authority(&self, replicas: &[NodeId], since: Option<Instant>) -> Authority {
        let counts = self.round_after(since).is_some_and(|round| round.counts(replicas));
        if counts { Authority::Decide } else { Authority::Keep }
    }
}

impl Metadata {
    /// What this node may do to a queue by its own metadata. With `since`, a commit round that began after that time
    /// must have confirmed the node's tables. If no such round has run, one is requested.
    ///
    /// Always [`Authority::Decide`] on the Raft store, and for a queue that is unreplicated or deleted.
    pub fn authority_over(&self, group: GroupId, since: Option<Instant>) -> Authority {
        if !self.is_legacy() {
            return Authority::Decide;
        }
        let Some(queue) = self.queue_of_group(group).filter(|queue| queue.location().is_group()) else {
            return Authority::Decide;
        };

        let replicas: Vec<NodeId> = queue.members.iter().map(|member| member.node).collect();
        let side = self.shared.gate.side.lock();
        // Request a round now instead of waiting for the next probe: until a round ends, the queue keeps enforcing a
        // limit even if an operator lifts it.
        if side.round_after(since).is_none() {
            self.shared.gate.request_round();
        }
        side.authority(&replicas, since)
    }

    pub(crate) fn note_legacy_round(&self, round: OwnRound) {
        *self.shared.gate.side.lock() = Side { can_commit: true, own_round: Some(round) };
    }

    pub(crate) fn note_legacy_minority(&self) {
        self.shared.gate.side.lock().can_commit = false;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Authority::{Decide, Keep};
    use super::*;

    const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn round(nodes: &[u64]) -> OwnRound {
        let committed = nodes.iter().copied().map(NodeId).collect();
        OwnRound { began: Instant::now(), committed, is_forced: false, has_diverged: false }
    }

    fn authority(round: OwnRound, since: Option<Instant>) -> Authority {
        Side { can_commit: true, own_round: Some(round) }.authority(&REPLICAS, since)
    }

    #[test]
    fn a_round_from_before_an_election_confirms_nothing() {
        let elected = Instant::now();
        let with_round_at = |began| authority(OwnRound { began, ..round(&[1, 2, 3]) }, Some(elected));
        assert_eq!(with_round_at(elected), Keep);
        assert_eq!(with_round_at(elected + Duration::from_millis(1)), Decide);
    }

    #[test]
    fn only_a_fork_makes_a_side_need_a_majority_of_the_replicas() {
        assert_eq!(authority(round(&[3, 4, 5]), None), Decide);
        assert_eq!(authority(OwnRound { has_diverged: true, ..round(&[3, 4, 5]) }, None), Keep);
        assert_eq!(authority(OwnRound { has_diverged: true, ..round(&[2, 3, 4]) }, None), Decide);
        assert_eq!(authority(OwnRound { is_forced: true, ..round(&[1]) }, None), Keep);
        assert_eq!(authority(OwnRound { is_forced: true, ..round(&[1, 2]) }, None), Decide);
    }

    #[test]
    fn a_forced_side_that_has_met_another_decides_nothing() {
        assert_eq!(authority(OwnRound { is_forced: true, has_diverged: true, ..round(&[1, 2]) }, None), Keep);
    }
}
