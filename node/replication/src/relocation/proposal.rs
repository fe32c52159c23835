//! What a relocation has left to do, and what is in its way. A dry run and the coordinator see the same.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{MoveStage, Queue, QueueKind, Relocation, ReplicaMove, Standby, Stored};
use warren_policy::Mirrors;
use warren_proto::ids::{GroupId, NodeId};

use super::Relocations;
use super::survey::Survey;
use crate::placement::planner::{self, Goal, Group, Node, Shortage, State};

/// Why a queue cannot leave a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Obstacle {
    #[error("no other node in service can take a replica; add one, or pass --allow-fewer-replicas")]
    TooFewNodes,
    #[error("the loss of one zone would then stop them; add a node in this zone, or pass --allow-fewer-replicas")]
    TooFewZones,
    #[error("a policy with ha-mode: nodes ties them to their nodes; name another node in service in its ha-params")]
    Pinned,
    #[error("the other nodes have too little room on their disks")]
    NoRoom,
    #[error(
        "the node has too little room on its disk for the copy that a classic queue needs to move; it needs the queue's \
         size and 64 MiB, so free some space or consume the backlog"
    )]
    NoRoomToCopy,
    #[error("the node has too little memory left to copy a classic queue; drain it, or consume its backlogs")]
    NoMemoryToCopy,
    #[error("no node in service may take the only copy; check mirroring policies and machine versions")]
    NoDestination,
    #[error("too few of their replicas run; start those, use force_shrink, or delete the queues")]
    NoMajority,
    #[error("one of their nodes is starting or too busy to report its replicas; wait for it")]
    NoReport,
    #[error("the node has the only copy and is down; start it, or pass --i-accept-data-loss to delete them")]
    OnlyCopy,
    #[error("the node has the only copy and is down, and a policy protects them from deletion")]
    Protected,
    #[error("the cluster is becoming a standby or a primary; wait until `warren standby status` shows the end of that")]
    ChangingRole,
}

/// A move with its queue.
#[derive(Debug, Clone)]
pub struct PlannedMove {
    /// The record from which it was planned.
    pub queue: Arc<Stored<Queue>>,
    /// What is, or will be, in that record.
    pub change: ReplicaMove,
}

/// The outcome of planning a relocation.
#[derive(Debug, Default)]
pub struct Proposal {
    /// The moves that have not begun.
    pub moves: Vec<PlannedMove>,
    /// The queues that cannot leave the node.
    pub obstacles: BTreeMap<Obstacle, Vec<Arc<Stored<Queue>>>>,
    /// The queues that end with the node: exclusive and transient ones, and those whose loss is accepted.
    pub deleted: Vec<Arc<Stored<Queue>>>,
    /// The nodes that are down or drained, and so take no part.
    pub absent: Vec<NodeId>,
    /// The nodes that get less than their share for lack of room.
    pub full: Vec<NodeId>,
    /// Whether the loss of one zone would stop the metadata once the leaving nodes are gone.
    pub leaves_metadata_weak: bool,
    /// Whether one of the queues is being moved. It is planned for as it will be afterwards.
    pub(super) has_moves_under_way: bool,
    /// The moves in the planner's terms, for its next plan.
    pub(super) plan: Vec<planner::Move>,
    /// A participant that is out of service.
    pub(super) awaited: Option<NodeId>,
}

impl Proposal {
    /// A line for each obstacle, which names up to `limit` of its queues.
    pub(super) fn describe_obstacles(&self, limit: usize) -> Option<String> {
        let lines = self.obstacles.iter().map(|(obstacle, queues)| {
            let more = (queues.len() > limit).then(|| format!("and {} more", queues.len() - limit));
            let names: Vec<String> = queues.iter().take(limit).map(|queue| describe(queue)).chain(more).collect();
            format!("{}: {obstacle}", names.join(", "))
        });
        (!self.obstacles.is_empty()).then(|| lines.collect::<Vec<_>>().join("\n"))
    }

    fn obstruct(&mut self, obstacle: Obstacle, queue: &Arc<Stored<Queue>>) {
        self.obstacles.entry(obstacle).or_default().push(Arc::clone(queue));
    }
}

/// A queue as messages name it, on one line whatever its name.
pub(super) fn describe(queue: &Queue) -> String {
    format!("queue '{}' in vhost '{}'", queue.name.escape_debug(), queue.vhost.escape_debug())
}

/// Whether a queue would not outlast a restart of its node either.
fn is_ephemeral(queue: &Queue) -> bool {
    !queue.location().is_group()
        && (!queue.durable || queue.exclusive_owner.is_some() || queue.kind == QueueKind::MqttQos0)
}

/// The nodes of a queue once its move has ended. A copy for another relocation than this one will be undone.
fn eventual_hosts(queue: &Queue, relocation: &Relocation) -> Vec<NodeId> {
    let mut nodes = queue.nodes();
    if let Some(change) = queue.replica_move().filter(|change| change.stage() != MoveStage::Restoring) {
        let is_abandoned = change.stage() == MoveStage::Copying && change.relocation != relocation.id;
        let stays = if is_abandoned || change.stage() == MoveStage::Undoing { Some(change.from) } else { change.to };
        nodes.retain(|node| node.0 != change.from && Some(node.0) != change.to);
        nodes.extend(stays.map(NodeId));
    }
    nodes
}

/// Why no majority of a queue's voters has answered the survey. A node that is up will answer later, so its queues must
/// not get the advice for lost replicas.
fn missing_majority(voters: &[NodeId], survey: &Survey, is_up: impl Fn(NodeId) -> bool) -> Option<Obstacle> {
    let reported = voters.iter().filter(|node| survey.0.contains_key(node)).count();
    if 2 * reported > voters.len() {
        return None;
    }

    let running = voters.iter().filter(|node| is_up(**node)).count();
    Some(if 2 * running > voters.len() { Obstacle::NoReport } else { Obstacle::NoMajority })
}

impl Relocations {
    /// The queues that a relocation weighs. Mirrored queues count as quorum queues too.
    pub(super) fn covered_queues(&self, relocation: &Relocation) -> Vec<Arc<Stored<Queue>>> {
        let mut queues = self.metadata.queues();
        if relocation.node.is_none() {
            let [vhosts, names] = [&relocation.vhost_pattern, &relocation.queue_pattern]
                .map(|pattern| ResourcePattern::new(pattern.as_deref().unwrap_or(".*")));
            let has_type = |kind: QueueKind| relocation.queue_type.as_deref().is_none_or(|name| name == kind.name());
            queues.retain(|queue| {
                let is_of_type =
                    has_type(queue.kind) || (queue.kind == QueueKind::Classic && has_type(QueueKind::Quorum));
                queue.location().is_group() && is_of_type && vhosts.matches(&queue.vhost) && names.matches(&queue.name)
            });
        }
        queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
        queues
    }

    pub(super) fn propose(&self, relocation: &Relocation, survey: &Survey, earlier: &[planner::Move]) -> Proposal {
        let queues = self.covered_queues(relocation);
        let leaving = relocation.leaving_nodes();
        let nodes = self.surveyed_nodes(&queues, relocation, survey);
        let is_absent = |node: &&Node| matches!(node.state, State::Down | State::Drained);
        let absent: Vec<NodeId> = nodes.iter().filter(is_absent).map(|node| node.id).collect();
        let awaited = absent.iter().copied().find(|node| relocation.participants.contains(&node.0));
        let leaves_metadata_weak = !leaving.is_empty() && self.placer.metadata_needs_a_zone_without(&leaving);
        let mut proposal = Proposal { absent, awaited, leaves_metadata_weak, ..Proposal::default() };

        // While a participating node is absent, plan no rebalance and let no queue shrink. That node may only be
        // restarting.
        let goal = match relocation.node {
            Some(_) => Goal::Evacuate { allows_fewer: relocation.allows_fewer && awaited.is_none() },
            None if awaited.is_some() => return proposal,
            None => Goal::Balance,
        };

        let is_rebalance = goal == Goal::Balance;
        let mut groups = Vec::new();
        for queue in
            queues.iter().filter(|queue| is_rebalance || queue.nodes().iter().any(|node| leaving.contains(node)))
        {
            match self.obstacle(queue, &leaving, survey) {
                _ if is_ephemeral(queue) => proposal.deleted.push(Arc::clone(queue)),
                Some(_) if is_rebalance => {}
                Some(Obstacle::OnlyCopy) if queue.nodes().iter().all(|node| relocation.accepts_loss_of(*node)) => {
                    proposal.deleted.push(Arc::clone(queue));
                }
                Some(obstacle) => proposal.obstruct(obstacle, queue),
                None => {
                    proposal.has_moves_under_way |= queue.replica_move().is_some();
                    let group = self.surveyed_group(queue, relocation, survey);
                    if !is_rebalance || !self.is_resized_by_policy(queue, group.members.len()) {
                        groups.push(group);
                    }
                }
            }
        }

        let plan = planner::plan(nodes, groups, goal, earlier);
        let by_group: BTreeMap<GroupId, _> = queues.iter().map(|queue| (queue.group, queue)).collect();
        for &planner::Move { group, from, to } in &plan.moves {
            let mut change = ReplicaMove::new(relocation.id, from, to, to.map_or(0, |_| survey.bytes(group)));
            change.is_non_voter = survey.is_non_voter(group, from);
            proposal.moves.push(PlannedMove { queue: Arc::clone(by_group[&group]), change });
        }
        for (group, shortage) in plan.shortages {
            let obstacle = match shortage {
                Shortage::Nodes | Shortage::Zones if self.is_pinned(by_group[&group]) => Obstacle::Pinned,
                Shortage::Nodes if by_group[&group].members.len() <= 1 => Obstacle::NoDestination,
                Shortage::Nodes => Obstacle::TooFewNodes,
                Shortage::Zones => Obstacle::TooFewZones,
                Shortage::Room => Obstacle::NoRoom,
            };
            proposal.obstruct(obstacle, by_group[&group]);
        }
        Proposal { full: plan.full.into_iter().collect(), plan: plan.moves, ..proposal }
    }

    /// Whether a policy names the queue's nodes, so that adding a node to the cluster does not help.
    fn is_pinned(&self, queue: &Queue) -> bool {
        queue.kind == QueueKind::Classic
            && !self.metadata.is_standby_vhost(&queue.vhost)
            && matches!(self.placer.lasting_mirrors(queue), Some(Mirrors::Nodes(_)))
    }

    /// Whether mirroring is about to change a queue's members, or would undo a move.
    fn is_resized_by_policy(&self, queue: &Queue, size: usize) -> bool {
        queue.kind == QueueKind::Classic
            && !self.metadata.is_standby_vhost(&queue.vhost)
            && self.placer.lasting_mirrors(queue).is_none_or(|mirrors| mirrors.size() != size)
    }

    /// A queue as it will be after its move, if one is under way.
    fn surveyed_group(&self, queue: &Queue, relocation: &Relocation, survey: &Survey) -> Group {
        // Members that are down leave first, since the removal of a running one could cost the group its majority.
        let mut members = eventual_hosts(queue, relocation);
        members.sort_by_key(|node| survey.0.contains_key(node));

        // An unreplicated classic queue needs its size twice during a move, when it is in both a Raft log and a classic
        // store.
        let bytes = survey.bytes(queue.group);
        let scratch = if queue.location().is_group() { 0 } else { bytes };
        let group = self.placer.model_group(queue);
        let shared_bytes = survey.shared_bytes(queue.group);
        Group { bytes, shared_bytes, scratch, min_size: group.min_size.min(members.len()), members, ..group }
    }

    /// The nodes as they will be after the moves that are under way.
    fn surveyed_nodes(&self, queues: &[Arc<Stored<Queue>>], relocation: &Relocation, survey: &Survey) -> Vec<Node> {
        let mut loads = HashMap::new();
        for node in
            queues.iter().filter(|queue| !is_ephemeral(queue)).flat_map(|queue| eventual_hosts(queue, relocation))
        {
            *loads.entry(node).or_default() += 1;
        }
        let under_way: Vec<ReplicaMove> = queues.iter().filter_map(|queue| queue.replica_move()).collect();

        let mut nodes = self.placer.model_nodes(&loads);
        for node in &mut nodes {
            let arriving =
                under_way.iter().filter(|change| change.to == Some(node.id.0)).map(|change| change.bytes).sum();
            match survey.0.get(&node.id) {
                _ if relocation.leaving_nodes().contains(&node.id) => node.state = State::Leaving,
                Some(report) => {
                    node.room = report.room.saturating_sub(arriving);
                    node.lacking_bytes = survey.lacking_bytes(report, &relocation.leaving_nodes());
                }
                None => node.state = State::Down,
            }
        }
        nodes
    }

    /// What keeps a queue where it is, whatever the other nodes have to offer.
    fn obstacle(&self, queue: &Stored<Queue>, leaving: &[NodeId], survey: &Survey) -> Option<Obstacle> {
        let mut nodes = queue.nodes();
        if !queue.location().is_group() && self.metadata.is_standby_vhost(&queue.vhost) {
            return (!Standby::is_placeholder(&self.metadata.tree(), queue)).then_some(Obstacle::ChangingRole);
        }
        if nodes.iter().all(|node| leaving.contains(node) && !self.queue_transport.is_up(*node)) {
            return Some(self.metadata.protecting_policy(queue).map_or(Obstacle::OnlyCopy, |_| Obstacle::Protected));
        }

        nodes.retain(|node| survey.votes(queue.group, *node));
        if let Some(obstacle) = missing_majority(&nodes, survey, |node| self.queue_transport.is_up(node)) {
            return Some(obstacle);
        }
        // During a handover the node itself watches its disk and memory.
        if !queue.location().is_local() {
            return None;
        }

        let home = survey.0.get(&queue.home)?;
        if home.lacks_memory {
            return Some(Obstacle::NoMemoryToCopy);
        }
        let bytes = survey.bytes(queue.group);
        (home.room_to_leave < bytes).then_some(Obstacle::NoRoomToCopy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relocation::survey::Report;

    #[test]
    fn a_node_that_is_up_without_a_report_is_awaited() {
        let voters = [1, 2, 3].map(NodeId);
        let survey_of = |nodes: &[NodeId]| Survey(nodes.iter().map(|node| (*node, Report::default())).collect());

        assert_eq!(missing_majority(&voters, &survey_of(&voters[..2]), |_| true), None);
        let survey = survey_of(&voters[..1]);
        assert_eq!(missing_majority(&voters, &survey, |node| node != voters[2]), Some(Obstacle::NoReport));
        assert_eq!(missing_majority(&voters, &survey, |node| node == voters[0]), Some(Obstacle::NoMajority));
    }
}
