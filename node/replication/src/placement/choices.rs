//! Asks the planner for the nodes of new queues and of further members.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::{GroupId, NodeId};

use super::Placer;
use super::planner::{self, Group, Node, State, Zones};

/// With this many queues or more, a single queue is placed at random. Counting reads all queues, and chance then
/// spreads them as well.
const MANY_QUEUES: usize = 1000;

impl Placer {
    fn has_many_queues(&self) -> bool {
        self.metadata.projections().peek().queue_count() >= MANY_QUEUES
    }

    /// The nodes for the choice of one queue, with their loads while those are cheap to count.
    pub(crate) fn nodes_for_one_queue(&self) -> Vec<Node> {
        self.model_nodes(&if self.has_many_queues() { HashMap::new() } else { self.members_by_node() })
    }

    /// The node that leads the fewest queues of this type. This node wins a tie.
    pub fn node_to_lead(&self, kind: QueueKind) -> NodeId {
        if self.has_many_queues() {
            return self.node_by_lot(warren_env::random::id());
        }

        let mut leaders: HashMap<NodeId, usize> = HashMap::new();
        for target in self.metadata.projections().load().queues().filter(|target| target.kind == kind) {
            let known = target.location().sole_node().or_else(|| self.queues.leader(target.group));
            if let Some(leader) = known.or_else(|| target.record().leader) {
                *leaders.entry(leader).or_default() += 1;
            }
        }
        let rank = |id: NodeId| (leaders.get(&id).copied().unwrap_or_default(), id != self.me);
        planner::first_leader(&self.model_nodes(&HashMap::new()), rank).unwrap_or(self.me)
    }

    /// A node to lead a new queue. Random values of `lot` choose all suitable nodes equally often.
    pub fn node_by_lot(&self, lot: u64) -> NodeId {
        let rank = |id: NodeId| {
            let mut hasher = DefaultHasher::new();
            (lot, id).hash(&mut hasher);
            hasher.finish()
        };
        planner::first_leader(&self.model_nodes(&HashMap::new()), rank).unwrap_or(self.me)
    }

    /// The nodes of a new replicated queue, among those that `fits` accepts.
    pub fn founding_nodes(
        &self,
        home: NodeId,
        size: usize,
        zones: &Zones,
        fits: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let mut nodes = self.nodes_for_one_queue();
        nodes.retain(|node| fits(node.id));

        // Rotate the nodes by a random amount, so that ties are broken at random.
        let turn = (warren_env::random::id() % nodes.len().max(1) as u64) as usize;
        nodes.rotate_left(turn);
        planner::founding_members(nodes, home, self.me, size, zones)
    }

    /// Whether a node could take a further member of the queue. It does not count loads, so scans can afford it.
    pub(crate) fn can_grow(&self, queue: &Queue) -> bool {
        // Each scan asks this of every queue that is mirrored to all nodes, so the cheap check comes first.
        let is_free = |id: NodeId| queue.members.iter().all(|member| member.node != id);
        self.metadata.nodes().iter().any(|node| is_free(node.id))
            && self.model_group(queue).next_member(&self.model_nodes(&HashMap::new())).is_some()
    }

    /// The nodes that bring each queue up to the `size` that an operator asks for. A drained node is the last resort
    /// within a zone.
    pub fn plan_growth(&self, queues: &[Arc<QueueTarget>], size: usize) -> HashMap<GroupId, Vec<NodeId>> {
        let mut nodes = self.model_nodes(&self.members_by_node());
        for node in nodes.iter_mut().filter(|node| node.state == State::Drained) {
            node.state = State::Serving;
            node.load = usize::MAX;
        }

        // Do not skip a node whose version is too old, so that adding the member fails with an error that tells the
        // operator why.
        let groups = queues.iter().map(|queue| Group { barred: Vec::new(), ..self.model_group(&queue.record()) });
        groups.map(|group| (group.id, group.grow_to(size, &mut nodes))).collect()
    }
}
