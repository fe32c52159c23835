//! Decides whether a node may act on a replicated queue by its own legacy tables.
//!
//! A node's *side* is the set of nodes that share the history of its tables. The legacy store needs no majority. So a
//! node can have a queue's whole log, lead that queue, and still have a limit that another side has lifted. A node's
//! tables therefore *count* for a queue only while its side has a majority of that queue's replicas. Any two such sides
//! share a node, so a leader that changes the queue's settings knows all that earlier leaders knew.
//!
//! The tables can diverge so that no side counts for a queue. The queue's leader may then still relax the rules
//! that drop messages. Otherwise no operator could lift a limit until the partition is resolved.
//!
//! An absent node may yet make another side count, and that side must not bring the limit back. So a minority that has
//! changed settings *contests* the other sides first. A contested side only relaxes settings, even if it counts.

use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};

use super::Metadata;

/// What a node may do to a replicated queue by its own metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authority {
    /// The node must keep the queue's settings.
    Keep,
    /// The node may relax the rules by which the queue drops messages, and must keep the other settings.
    Relax,
    /// Like [`Authority::Relax`], but the node also decides the routes of the messages that the queue passes on.
    Route,
    /// The node decides the routes and all of the queue's settings.
    Decide,
}

#[derive(Default)]
pub(super) struct Side {
    /// The nodes that took part in the latest commit, whichever node coordinated it. This is set before the commit's
    /// changes become visible, so a leader need not wait to apply a new policy.
    nodes: Vec<NodeId>,
    /// Whether another side may have lifted limits that this side's tables still have.
    is_contested: bool,
    /// When this side last changed a queue's settings as a minority. Any later round contests the other sides if needed.
    changed_at: Option<Instant>,
    /// The nodes that were last seen on each other side. A node keeps its side while it is down.
    others: Vec<Vec<NodeId>>,
    own_round: Option<OwnRound>,
}

/// The outcome of the latest two-phase commit that this node coordinated.
pub(crate) struct OwnRound {
    pub began: Instant,
    pub committed: Vec<NodeId>,
    /// The nodes that have replied and whose tables have diverged from this node's, grouped by side.
    pub other_sides: Vec<Vec<NodeId>>,
}

impl OwnRound {
    fn has_diverged(&self) -> bool {
        !self.other_sides.is_empty()
    }

    fn is_absent(&self, node: NodeId) -> bool {
        !self.committed.contains(&node) && !is_on_any(&self.other_sides, node)
    }

    /// The other sides, including the nodes that took no part in this round and were on one of the `earlier` sides.
    fn other_sides_with_absent_nodes(&self, earlier: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
        let is_absent = |node: &NodeId| self.is_absent(*node);
        let has_new_node = self.other_sides.iter().flatten().any(|node| !is_on_any(earlier, *node));

        let mut sides = self.other_sides.clone();
        for side in earlier.iter().filter(|side| side.iter().any(is_absent)) {
            let absent = side.iter().copied().filter(is_absent);
            match sides.iter_mut().find(|present| present.iter().any(|node| side.contains(node))) {
                Some(present) => present.extend(absent),
                // A node that is seen for the first time may share the history of the absent nodes.
                None if has_new_node => {}
                None => sides.push(absent.collect()),
            }
        }
        sides
    }

    /// Whether the tables of `side` may decide the settings of a queue that has these `replicas`.
    fn counts(&self, side: &[NodeId], replicas: &[NodeId], cluster: &[NodeId]) -> bool {
        let held = replicas.iter().filter(|node| side.contains(node)).count();
        // Diverged tables may also lack replicas that the other side has added. So after a divergence, a side must
        // have a majority of the cluster's nodes too.
        2 * held > replicas.len() && (!self.has_diverged() || 2 * side.len() > cluster.len())
    }
}

impl Side {
    fn note_round(&mut self, round: OwnRound) {
        self.others = if round.has_diverged() { round.other_sides_with_absent_nodes(&self.others) } else { Vec::new() };
        self.own_round = Some(round);
    }

    fn has_round_after(&self, time: Instant) -> bool {
        self.own_round.as_ref().is_some_and(|round| round.began > time)
    }

    /// Whether `node` is known to have tables with another history, or may have them.
    fn excludes(&self, node: NodeId) -> bool {
        self.own_round.as_ref().is_some_and(OwnRound::has_diverged) && !self.nodes.contains(&node)
    }

    fn is_outnumbered(&self, cluster: &[NodeId]) -> bool {
        self.others.iter().any(|side| 2 * side.len() > cluster.len())
    }

    /// The `replicas` on another side whose tables count for their queue, or will once its nodes are back.
    fn outnumbering(&self, replicas: &[NodeId], cluster: &[NodeId]) -> Vec<NodeId> {
        let Some(round) = &self.own_round else { return Vec::new() };
        let larger = self.others.iter().find(|side| round.counts(side, replicas, cluster));
        replicas.iter().copied().filter(|node| larger.is_some_and(|side| side.contains(node))).collect()
    }

    fn authority(&self, replicas: &[NodeId], cluster: &[NodeId], since: Option<Instant>) -> Authority {
        // A process that was paused still has the side from before the pause, so a new leader needs a newer round.
        let is_recent = |round: &&OwnRound| since.is_none_or(|since| round.began > since);
        let Some(round) = self.own_round.as_ref().filter(is_recent) else { return Authority::Keep };

        let counts = |side: &[NodeId]| round.counts(side, replicas, cluster);
        if counts(&self.nodes) && (since.is_none() || counts(&round.committed)) {
            return if self.is_contested { Authority::Route } else { Authority::Decide };
        }

        // A side that counts would bring back the limit that this side lifts. The absent nodes may form a
        // side that counts, or join a present side. So the present sides must have been contested since the last change.
        let absent: Vec<NodeId> = cluster.iter().copied().filter(|node| round.is_absent(*node)).collect();
        let is_outvoted = counts(&absent) || self.others.iter().any(|side| counts(side));
        let has_contested = self.changed_at.is_none_or(|changed_at| round.began > changed_at);
        if round.has_diverged() && !is_outvoted && (absent.is_empty() || has_contested) {
            Authority::Relax
        } else {
            Authority::Keep
        }
    }
}

fn is_on_any(sides: &[Vec<NodeId>], node: NodeId) -> bool {
    sides.iter().any(|side| side.contains(&node))
}

impl Metadata {
    /// What this node may do to a queue by its own metadata. With `since`, a commit round that began after that time
    /// must have confirmed the node's side. If no such round has run, one is requested.
    ///
    /// Always [`Authority::Decide`] on the Raft store, and for a queue that is unreplicated or deleted.
    pub fn authority_over(&self, group: GroupId, since: Option<Instant>) -> Authority {
        if !self.is_legacy() {
            return Authority::Decide;
        }
        let Some(queue) = self.queue_of_group(group).filter(|queue| queue.is_replicated()) else {
            return Authority::Decide;
        };

        let replicas: Vec<NodeId> = queue.members.iter().map(|member| member.node).collect();
        let cluster = self.node_ids();
        let side = self.shared.gate.side.lock();
        // Request a round now instead of waiting for the next probe: until a round ends, the queue keeps enforcing a
        // limit even if an operator lifts it.
        if since.max(side.changed_at).is_some_and(|time| !side.has_round_after(time)) {
            self.shared.gate.request_round();
        }
        side.authority(&replicas, &cluster, since)
    }

    /// Whether the legacy tables have diverged, and `node` is not on this node's side.
    pub fn is_on_other_side(&self, node: NodeId) -> bool {
        self.is_legacy() && self.shared.gate.side.lock().excludes(node)
    }

    /// Whether the legacy tables have diverged, and another side has a majority of the nodes.
    pub fn is_on_smaller_side(&self) -> bool {
        let cluster = self.node_ids();
        self.is_legacy() && self.shared.gate.side.lock().is_outnumbered(&cluster)
    }

    /// The nodes that should lead a queue in place of this one, because this node is on the smaller side of diverged
    /// legacy tables. No change of settings reaches a queue that is led from there.
    pub fn replicas_on_larger_side(&self, replicas: &[NodeId]) -> Vec<NodeId> {
        if !self.is_legacy() {
            return Vec::new();
        }
        let cluster = self.node_ids();
        self.shared.gate.side.lock().outnumbering(replicas, &cluster)
    }

    fn node_ids(&self) -> Vec<NodeId> {
        self.projections().peek().nodes().map(|node| node.id).collect()
    }

    pub(crate) fn set_legacy_side(&self, nodes: Vec<NodeId>, is_contested: bool) {
        let mut side = self.shared.gate.side.lock();
        side.nodes = nodes;
        side.is_contested = is_contested;
    }

    pub(crate) fn note_minority_change(&self) {
        self.shared.gate.side.lock().changed_at = Some(Instant::now());
    }

    pub(crate) fn note_legacy_round(&self, round: OwnRound) {
        self.shared.gate.side.lock().note_round(round);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Authority::{Decide, Keep, Relax, Route};
    use super::*;

    const THREE: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const FIVE: [NodeId; 5] = [NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)];

    fn ids(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    fn commit(side: &mut Side, nodes: &[u64], others: &[&[u64]], began: Instant) {
        side.nodes = ids(nodes);
        side.note_round(OwnRound {
            began,
            committed: ids(nodes),
            other_sides: others.iter().copied().map(ids).collect(),
        });
    }

    fn side(nodes: &[u64], others: &[&[u64]]) -> Side {
        let mut side = Side::default();
        commit(&mut side, nodes, others, Instant::now());
        side
    }

    #[test]
    fn a_side_needs_a_majority_of_the_replicas_and_once_diverged_of_the_nodes() {
        let decides = |nodes, others| side(nodes, others).authority(&THREE, &FIVE, None) == Decide;
        assert!(decides(&[1, 2], &[]), "three of the five nodes may be down");
        assert!(!decides(&[3, 4, 5], &[]));
        assert!(!decides(&[1, 2], &[&[3]]));
        assert!(decides(&[1, 2, 4], &[&[3]]));
    }

    #[test]
    fn a_round_from_before_an_election_confirms_nothing() {
        let elected = Instant::now();
        let authority = |began| {
            let mut side = Side::default();
            commit(&mut side, &[1, 2, 3], &[], began);
            side.authority(&THREE, &THREE, Some(elected))
        };
        assert_eq!(authority(elected), Keep);
        assert_eq!(authority(elected + Duration::from_millis(1)), Decide);
    }

    #[test]
    fn limits_are_relaxed_only_where_no_other_side_counts() {
        let authority = |nodes, others, cluster| side(nodes, others).authority(&THREE, cluster, None);
        assert_eq!(authority(&[1], &[&[2], &[3]], &THREE), Relax);
        assert_eq!(authority(&[1, 2], &[&[3, 4]], &FIVE[..4]), Relax);
        assert_eq!(authority(&[1, 2], &[&[3, 4, 5]], &FIVE), Relax, "the larger side has one replica");
        assert_eq!(authority(&[3, 4, 5], &[&[1, 2]], &FIVE), Relax);
        assert_eq!(authority(&[1], &[&[2]], &THREE), Relax);

        assert_eq!(authority(&[1], &[&[2, 3]], &THREE), Keep);
        assert_eq!(authority(&[1], &[&[]], &THREE), Keep, "the other side went silent during the round");
        assert_eq!(authority(&[1], &[], &THREE), Keep);
    }

    #[test]
    fn while_a_node_is_absent_a_change_waits_for_the_round_that_contests() {
        let changed = Instant::now();
        let authority = |others, began| {
            let mut side = Side { changed_at: Some(changed), ..Side::default() };
            commit(&mut side, &[1], others, began);
            side.authority(&THREE, &THREE, None)
        };
        assert_eq!(authority(&[&[2]], changed), Keep);
        assert_eq!(authority(&[&[2]], changed + Duration::from_millis(1)), Relax);
        assert_eq!(authority(&[&[2], &[3]], changed), Relax);
    }

    #[test]
    fn a_contested_majority_routes_and_lowers_no_limit() {
        for others in [&[&[3_u64][..]][..], &[]] {
            let contested = Side { is_contested: true, ..side(&[1, 2], others) };
            assert_eq!(contested.authority(&THREE, &THREE, None), Route);
        }
    }

    #[test]
    fn the_larger_side_relaxes_limits_while_one_of_its_nodes_is_down() {
        let mut larger = side(&[1, 2], &[&[3]]);
        commit(&mut larger, &[1], &[&[3]], Instant::now());
        assert_eq!(larger.authority(&THREE, &THREE, None), Relax);

        commit(&mut larger, &[1], &[&[2, 3]], Instant::now());
        commit(&mut larger, &[1], &[&[3]], Instant::now());
        assert_eq!(larger.authority(&THREE, &THREE, None), Keep, "that node has changed sides");
    }

    #[test]
    fn another_side_keeps_its_nodes_that_are_down() {
        let mut lone = side(&[1], &[&[2, 3]]);
        commit(&mut lone, &[1], &[&[2]], Instant::now());
        assert_eq!(lone.outnumbering(&THREE, &THREE), ids(&[2, 3]));

        let mut third = side(&[1], &[&[2], &[3]]);
        commit(&mut third, &[1], &[&[2]], Instant::now());
        assert_eq!(third.outnumbering(&THREE, &THREE), []);
        assert_eq!(third.authority(&THREE, &THREE, None), Relax);

        let mut unsure = side(&[1], &[&[3]]);
        commit(&mut unsure, &[1], &[&[2]], Instant::now());
        assert_eq!(unsure.outnumbering(&THREE, &THREE), [], "the two were never seen at once");
    }

    #[test]
    fn a_leader_leaves_only_for_a_side_that_counts() {
        assert_eq!(side(&[1], &[&[2, 3]]).outnumbering(&THREE, &THREE), ids(&[2, 3]));
        assert_eq!(side(&[1], &[&[2], &[3]]).outnumbering(&THREE, &THREE), []);
        assert_eq!(side(&[1], &[&[2]]).outnumbering(&THREE, &THREE), []);
        assert_eq!(side(&[1, 2], &[&[3, 4, 5]]).outnumbering(&THREE, &FIVE), []);
    }
}
