//! Chooses nodes for replicas and leaders. It has no I/O, clock or randomness.
//!
//! One rule ranks the nodes for a replica: the zone where its group has the fewest, and then the node with the fewest
//! replicas. A plan can be dropped after any move and made again, since each move is an improvement by itself.

mod founding;
mod leaders;
#[cfg(test)]
mod tests;
mod zones;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use warren_proto::ids::{GroupId, NodeId};

pub(crate) use founding::{first_leader, founding_members};
pub(crate) use leaders::{Leadership, spread_leaders};
pub use zones::Zones;

/// Only a node that is `Serving` gets replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Serving,
    Drained,
    Down,
    /// It is being decommissioned, whether it runs or not.
    Leaving,
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub id: NodeId,
    pub state: State,
    /// Bytes that it can take without an alarm.
    pub room: u64,
    /// The shared bodies that moves may bring and that it does not have yet. It stores each of them once.
    pub lacking_bytes: u64,
    /// Its replicas, with those of groups that the planner is not given.
    pub load: usize,
    /// Its disk is much slower than its peers', so it would give up a leadership at once.
    pub has_slow_disk: bool,
}

impl Node {
    /// Whether the node is given leaders. Any voter can still win an election.
    pub fn may_lead(&self) -> bool {
        self.state == State::Serving && !self.has_slow_disk
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Group {
    pub id: GroupId,
    pub members: Vec<NodeId>,
    pub zones: Zones,
    /// Nodes that its policy or its machine version rules out.
    pub barred: Vec<NodeId>,
    /// It shrinks below this size only with consent.
    pub min_size: usize,
    /// The live bytes of one replica.
    pub bytes: u64,
    /// The part of `bytes` that other groups may have too.
    pub shared_bytes: u64,
    /// Further bytes that a node needs while the replica arrives.
    pub scratch: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Each group is spread evenly over its zones.
    Zones,
    /// That, and the nodes have equal numbers of replicas as far as the zones allow.
    Balance,
    /// Leaving nodes have no replicas.
    Evacuate { allows_fewer: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Move {
    pub group: GroupId,
    pub from: NodeId,
    /// `None` if the replica is not replaced.
    pub to: Option<NodeId>,
}

/// What the cluster lacks for a replica that has to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortage {
    Nodes,
    Zones,
    Room,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Those of one group are to be made in this order.
    pub moves: Vec<Move>,
    pub shortages: Vec<(GroupId, Shortage)>,
    /// The nodes that get less than their share for lack of room.
    pub full: BTreeSet<NodeId>,
}

impl Group {
    /// The nodes that could get a further member if they had room.
    pub fn candidates<'a>(&self, nodes: &'a [Node]) -> impl Iterator<Item = &'a Node> {
        nodes.iter().filter(|node| self.admits(node))
    }

    /// The node for a further member.
    pub fn next_member(&self, nodes: &[Node]) -> Option<NodeId> {
        self.best_beside(&self.members, nodes)
    }

    /// The nodes that bring the group up to `size` members, as far as there are any. Their loads rise, so that the next
    /// group does not choose the same nodes.
    pub fn grow_to(mut self, size: usize, nodes: &mut [Node]) -> Vec<NodeId> {
        let before = self.members.len();
        while self.members.len() < size
            && let Some(chosen) = self.next_member(nodes)
        {
            self.members.push(chosen);
            for node in nodes.iter_mut().filter(|node| node.id == chosen) {
                node.load = node.load.saturating_add(1);
            }
        }
        self.members.split_off(before)
    }

    fn admits(&self, node: &Node) -> bool {
        node.state == State::Serving && !self.members.contains(&node.id) && !self.barred.contains(&node.id)
    }

    fn fits(&self, node: &Node) -> bool {
        self.cost(node) + self.scratch < node.room
    }

    /// The bytes that a replica adds to a node's disk, at most.
    fn cost(&self, node: &Node) -> u64 {
        self.bytes - self.shared_bytes.saturating_sub(node.lacking_bytes)
    }

    fn best_beside(&self, staying: &[NodeId], nodes: &[Node]) -> Option<NodeId> {
        // Break ties by a hash of the group and node ids. That spreads groups evenly, and gives the same choice each
        // time.
        let lot = |node: &Node| (self.id.0 ^ node.id.0).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let rank = |node: &&Node| (self.zones.occupancy(node.id, staying), node.load, lot(node));
        let free = self.candidates(nodes).filter(|node| self.fits(node) && !staying.contains(&node.id));
        free.min_by_key(rank).map(|node| node.id)
    }

    fn without(&self, node: NodeId) -> Vec<NodeId> {
        self.members.iter().copied().filter(|member| *member != node).collect()
    }

    /// Whether a replica would share its zone with fewer, as many or more others after a move.
    fn crowding(&self, from: NodeId, to: NodeId) -> std::cmp::Ordering {
        let staying = self.without(from);
        self.zones.occupancy(to, &staying).cmp(&self.zones.occupancy(from, &staying))
    }

    /// The moves that take the members on the `leaving` nodes away, in that order. The group is judged by where it ends
    /// up, so no replica goes to a node that it would have to leave again.
    fn evacuation(&self, leaving: &[NodeId], nodes: &[Node], allows_fewer: bool) -> Result<Vec<Move>, Shortage> {
        let mut after: Vec<NodeId> = self.members.iter().copied().filter(|node| !leaving.contains(node)).collect();
        let staying = after.len();
        for _ in leaving {
            let next = self.best_beside(&after, nodes);
            after.extend(next);
        }
        let shrinks = after.len() < self.members.len();
        let is_weaker = self.zones.survives_loss(&self.members) && !self.zones.survives_loss(&after);

        // If a suitable node only lacks disk space, report that instead of leaving the group with fewer members or
        // zones. The operator can free space.
        let keeps_spread = |node: &Node| leaving.iter().any(|from| self.crowding(*from, node.id).is_le());
        if self.candidates(nodes).any(|node| !self.fits(node) && (shrinks || (is_weaker && keeps_spread(node)))) {
            return Err(Shortage::Room);
        }
        if after.is_empty() || (after.len() < self.min_size && !allows_fewer) {
            return Err(Shortage::Nodes);
        }

        // Allow a group to shrink if it stays in as many zones. A group that is on all nodes has to pass through four
        // members on its way from five to three, although four may not survive the loss of a zone.
        let is_passing = shrinks && self.zones.count(&after) == self.zones.count(&self.members);
        if is_weaker && !is_passing && !allows_fewer {
            return Err(Shortage::Zones);
        }

        // A replica stays in its zone where it can, so that the group keeps its spread between the moves.
        let mut targets = after.split_off(staying);
        let moves = leaving.iter().map(|&from| {
            let in_zone = targets.iter().position(|to| self.zones.of(*to) == self.zones.of(from));
            let to = (!targets.is_empty()).then(|| targets.remove(in_zone.unwrap_or_default()));
            Move { group: self.id, from, to }
        });
        Ok(moves.collect())
    }
}

/// All moves that lead to the goal. A rebalance has many equally good plans, and keeps to the `earlier` one where it
/// can, so that it moves the replicas that its dry run has listed.
pub(crate) fn plan(nodes: Vec<Node>, mut groups: Vec<Group>, goal: Goal, earlier: &[Move]) -> Plan {
    groups.sort_by_key(|group| group.id);
    let mut planner = Planner { nodes, groups, plan: Plan::default() };
    if let Goal::Evacuate { allows_fewer } = goal {
        planner.evacuate(allows_fewer);
        return planner.plan;
    }

    // Move no replica of a group that has a member out of service, since that group may be short of replicas already.
    let serves = |id: &NodeId| planner.nodes.iter().any(|node| node.id == *id && node.state == State::Serving);
    planner.groups.retain(|group| group.members.iter().all(serves));
    earlier.iter().for_each(|step| planner.keep(*step));
    loop {
        let planned = planner.plan.moves.len();
        planner.plan.full.clear();
        planner.spread_over_zones();
        if goal == Goal::Balance {
            planner.balance();
        }
        if planner.plan.moves.len() == planned {
            return planner.plan;
        }
    }
}

/// The cluster as it will be after the moves so far.
struct Planner {
    nodes: Vec<Node>,
    groups: Vec<Group>,
    plan: Plan,
}

impl Planner {
    fn push(&mut self, at: usize, from: NodeId, to: Option<NodeId>) {
        let group = &mut self.groups[at];
        debug_assert!(group.members.contains(&from) && to.is_none_or(|to| !group.members.contains(&to)));
        group.members = group.without(from);
        group.members.extend(to);

        // The old node gains no room, since its store frees the space only later.
        for node in &mut self.nodes {
            if node.id == from {
                node.load = node.load.saturating_sub(1);
            } else if Some(node.id) == to {
                node.load += 1;
                node.room -= group.cost(node);
                node.lacking_bytes = node.lacking_bytes.saturating_sub(group.shared_bytes);
            }
        }
        self.plan.moves.push(Move { group: group.id, from, to });
    }

    fn evacuate(&mut self, allows_fewer: bool) {
        // Place the largest groups first, while the nodes have the most free space.
        self.groups.sort_by_key(|group| Reverse(group.bytes));
        for at in 0..self.groups.len() {
            let group = &self.groups[at];
            let leaves = |id: &NodeId| self.nodes.iter().any(|node| node.id == *id && node.state == State::Leaving);
            let leaving: Vec<NodeId> = group.members.iter().copied().filter(leaves).collect();
            if leaving.is_empty() {
                continue;
            }
            match group.evacuation(&leaving, &self.nodes, allows_fewer) {
                Ok(moves) => moves.into_iter().for_each(|step| self.push(at, step.from, step.to)),
                Err(shortage) => self.plan.shortages.push((group.id, shortage)),
            }
        }
    }

    /// Takes over a move of an earlier plan, if it has yet to be made and still evens out the zones or the nodes.
    fn keep(&mut self, step: Move) {
        let node = |id| self.nodes.iter().find(|node| node.id == id);
        let Some((from, to)) = node(step.from).zip(step.to.and_then(node)) else { return };
        let Ok(at) = self.groups.binary_search_by_key(&step.group, |group| group.id) else { return };

        let group = &self.groups[at];
        let is_possible = group.members.contains(&from.id) && group.admits(to) && group.fits(to);
        if is_possible && group.crowding(from.id, to.id).then((to.load + 1).cmp(&from.load)).is_lt() {
            self.push(at, step.from, step.to);
        }
    }

    /// Moves one replica of each uneven group from its fullest zone to its emptiest.
    fn spread_over_zones(&mut self) {
        for at in 0..self.groups.len() {
            let group = &self.groups[at];
            let hosts = self.nodes.iter().filter(|node| group.members.contains(&node.id));
            let fullest = hosts.max_by_key(|node| (group.zones.occupancy(node.id, &group.members), node.load));
            if let Some(from) = fullest.map(|node| node.id)
                && let Some(to) = group.best_beside(&group.without(from), &self.nodes)
                && group.crowding(from, to).is_lt()
            {
                self.push(at, from, Some(to));
            }
        }
    }

    /// Moves replicas from the fullest nodes to the emptiest. Each move lowers the sum of the squared loads, so it ends.
    fn balance(&mut self) {
        // Remember the node pairs that have no movable group, and where the last search stopped, so that the work for
        // one move does not grow with the number of groups.
        let mut exhausted = BTreeSet::new();
        let mut cursor = 0;

        while let Some((from, to)) = self.widest_gap(&exhausted) {
            let may_move = |group: &Group| {
                group.members.contains(&from) && group.admits(&to) && group.crowding(from, to.id).is_le()
            };
            let mut order = (cursor..self.groups.len()).chain(0..cursor);
            if let Some(at) = order.find(|at| may_move(&self.groups[*at]) && self.groups[*at].fits(&to)) {
                self.push(at, from, Some(to.id));
                cursor = at + 1;
            } else {
                exhausted.insert((from, to.id));
                self.plan.full.extend(self.groups.iter().any(may_move).then_some(to.id));
            }
        }
    }

    fn widest_gap(&self, exhausted: &BTreeSet<(NodeId, NodeId)>) -> Option<(NodeId, Node)> {
        let pairs = self.nodes.iter().flat_map(|from| self.nodes.iter().map(move |to| (from, to)));
        let uneven = pairs.filter(|(from, to)| from.load > to.load + 1 && !exhausted.contains(&(from.id, to.id)));
        uneven.max_by_key(|(from, to)| from.load - to.load).map(|(from, to)| (from.id, to.clone()))
    }
}
