//! Carries out the cluster's relocation while this node leads the metadata.
//!
//! The coordinator's state is only in memory. A new leader rebuilds it from the metadata and a survey of the nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_cluster::membership::ForgetError;
use warren_env::time::Instant;
use warren_metastore::records::{Queue, Relocation, RelocationState, ReplicaMove, Stored};
use warren_proto::ids::{GroupId, NodeId};

use super::Relocations;
use super::commands::RelocationError;
use super::proposal::{PlannedMove, Proposal, describe};
use super::survey::Survey;
use super::window::MoveWindow;
use crate::placement::REDUNDANT;
use crate::placement::planner::Move;
use crate::replicas::{LedQueue, MemberError};

/// Rounds of transfers after which a rebalance leaves the rest to the return of leaders.
const MAX_LEADER_ROUNDS: u32 = 5;
/// The interval between rounds in which no move ends, and between two writes of the progress.
const TICK: Duration = Duration::from_secs(1);
/// A plan is made again at this age, since sizes and room change.
const PLAN_LIFETIME: Duration = Duration::from_secs(10);
/// The interval between searches for moves that no task here works on, such as a late write of a former leader.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// How long the clients of a leaving node have to close. Some are exempt from maintenance, and never do.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Queues that the progress names for each obstacle.
const MAX_NAMED: usize = 3;

/// Takes nodes out of the cluster, as the last step of their decommission.
pub trait RemoveNodes: Sync {
    /// Removes nodes that may be running and have no queues but `remaining`, which are deleted.
    fn remove_emptied<'a>(
        &'a self,
        names: &'a [&'a str],
        remaining: &'a [Arc<Stored<Queue>>],
    ) -> BoxFuture<'a, Result<(), ForgetError>>;
}

/// This node's work on the cluster's relocation. Its owner calls [`wait`](Self::wait) and [`step`](Self::step) in turn.
#[derive(Default)]
pub struct RelocationDriver {
    /// They outlast a change of leader or relocation, unlike the coordinator.
    moves: Moves,
    coordinator: Option<Coordinator>,
}

impl RelocationDriver {
    /// Waits until a move ends, or for a tick.
    #[warren_env::boxed]
    pub async fn wait(&mut self) {
        self.moves.await_any().await;
    }

    /// Runs one round of `relocation` if this node leads the metadata.
    #[warren_env::boxed]
    pub async fn step(
        &mut self,
        relocations: &Arc<Relocations>,
        removal: &dyn RemoveNodes,
        relocation: &Stored<Relocation>,
    ) {
        if relocations.metadata.leader() != Some(relocations.me) {
            self.coordinator = None;
            return;
        }
        self.coordinator.take_if(|earlier| earlier.relocation != relocation.id);
        let coordinator =
            self.coordinator.get_or_insert_with(|| Coordinator { relocation: relocation.id, ..Default::default() });
        coordinator.round(relocations, removal, relocation, &mut self.moves).await;
    }
}

fn is_due(last: Option<Instant>, interval: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= interval)
}

/// The tasks that execute moves. None is aborted, since it may hold the lock on a change of members.
#[derive(Default)]
struct Moves {
    /// Each returns how long its move took.
    tasks: JoinSet<(GroupId, Result<Duration, MemberError>)>,
    window: MoveWindow,
    running: BTreeMap<GroupId, ReplicaMove>,
    /// The moves whose last attempt has failed.
    failed: BTreeMap<GroupId, MemberError>,
}

impl Moves {
    /// Waits until a task ends, or for a tick.
    async fn await_any(&mut self) {
        tokio::select! {
            Some(ended) = self.tasks.join_next() => match ended {
                Ok((group, outcome)) => {
                    self.window.adjust(outcome.as_ref().ok().copied());
                    self.running.remove(&group);
                    self.failed.remove(&group);
                    self.failed.extend(outcome.err().map(|error| (group, error)));
                }
                // A move's task has panicked, and the error does not name its queue. Forget all running moves; the next
                // scan finds them again.
                Err(_) => self.running.clear(),
            },
            () = warren_env::tick::sleep(TICK) => {}
        }
    }

    fn spawn(&mut self, relocations: &Arc<Relocations>, planned: PlannedMove) {
        let group = planned.queue.group;
        if self.running.contains_key(&group) {
            return;
        }
        self.running.insert(group, planned.change);

        let relocations = Arc::clone(relocations);
        let earlier = self.failed.get(&group).cloned();
        self.tasks.spawn(async move {
            let queue = &planned.queue;
            let work = async {
                if queue.replica_move().is_none() {
                    relocations.begin_move(&planned).await?;
                }
                relocations.execute_move(group).await
            };
            let started = Instant::now();
let outcome = work.await.map(|()| started.elapsed());
            if let Err(error) = &outcome {
                if earlier.as_ref() != Some(error) && relocations.metadata.has_queue(group) {
                    tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to move replica, will retry");
                }
                sleep(TICK).await;
            }
            (group, outcome)
        });
    }

    /// Works on every move that is in a record.
    fn adopt(&mut self, relocations: &Arc<Relocations>) {
        for recorded in relocations.moves_under_way() {
            self.spawn(relocations, recorded);
        }
        self.failed.retain(|group, _| self.running.contains_key(group));
    }

    /// The bytes of each of a relocation's moves. Those of an earlier one are only being wound up.
    fn sizes(&self, relocation: u64) -> Vec<u64> {
        self.running.values().filter(|change| change.relocation == relocation).map(|change| change.bytes).collect()
    }
}

/// The work on one relocation, in one term as the leader.
#[derive(Default)]
struct Coordinator {
    relocation: u64,
    /// The last plan that had moves.
    plan: Vec<Move>,
    backlog: VecDeque<PlannedMove>,
    /// Second moves of a queue. They wait for the next plan, which sees the outcome of the first.
    deferred: Vec<PlannedMove>,
    /// The queues that obstacles keep out of the plan. `None` while there is no plan.
    obstructed: Option<usize>,
    waiting: Option<String>,
    planned_at: Option<Instant>,
    scanned_at: Option<Instant>,
    reported_at: Option<Instant>,
    draining_since: Option<Instant>,
    leader_rounds: u32,
}

impl Coordinator {
    async fn round(
        &mut self,
        relocations: &Arc<Relocations>,
        removal: &dyn RemoveNodes,
        relocation: &Stored<Relocation>,
        moves: &mut Moves,
    ) {
        let is_idle = self.backlog.is_empty() && moves.sizes(relocation.id).is_empty();
        let replans = relocation.is_active() && (is_idle || is_due(self.planned_at, PLAN_LIFETIME));
        if replans || is_due(self.scanned_at, if moves.failed.is_empty() { SCAN_INTERVAL } else { TICK }) {
            self.scanned_at = Some(Instant::now());
            moves.adopt(relocations);
        }
        if !relocation.is_active() {
            return;
        }

        let mut state = relocation.state();
        if replans {
            match self.replan(relocations, removal, relocation, moves).await {
                Ok(next) => state = next,
                Err(error) => self.waiting = Some(error.to_string()),
            }
        }
        self.dispatch(relocations, moves);
        if state != relocation.state() || is_due(self.reported_at, TICK) {
            self.report(relocations, relocation, state, moves).await;
        }
    }

    /// Plans the remaining moves, or takes the next step after the last. Returns the relocation's new state.
    async fn replan(
        &mut self,
        relocations: &Arc<Relocations>,
        removal: &dyn RemoveNodes,
        relocation: &Stored<Relocation>,
        moves: &Moves,
    ) -> Result<RelocationState, RelocationError> {
        let survey = relocations.survey().await;
        // Catch up with the metadata before planning, so that a node is removed only if current records show it empty.
        // Skip this round if the relocation has changed.
        if relocations.current_relocation().await?.is_none_or(|current| current.mod_revision != relocation.mod_revision)
        {
            return Ok(relocation.state());
        }
        let mut proposal = warren_env::blocking::in_place(|| relocations.propose(relocation, &survey, &self.plan));
        relocations.undo_exhausted_moves(&proposal).await;
        self.planned_at = Some(Instant::now());
        if !proposal.plan.is_empty() {
            self.plan = std::mem::take(&mut proposal.plan);
        }

        let mut seen = BTreeSet::new();
        let (first, deferred): (Vec<_>, _) = proposal
            .moves
            .drain(..)
            .partition(|planned| planned.queue.replica_move().is_none() && seen.insert(planned.queue.group));
        self.backlog = first.into();
        self.deferred = deferred;

        let absence = proposal.awaited.map(|node| {
            format!(
                "node {} is out of service; bring it back, or cancel and start again",
                relocations.queue_transport.name_of(node)
            )
        });
        let has_plan = absence.is_none() || relocation.node.is_some();
        // A queue whose move is running is counted with the running moves.
        let obstructed =
            proposal.obstacles.values().flatten().filter(|queue| !moves.running.contains_key(&queue.group)).count();
        self.obstructed = has_plan.then_some(obstructed);
        let is_held = !has_plan || !proposal.obstacles.is_empty();
        self.waiting = absence
            .or_else(|| proposal.describe_obstacles(MAX_NAMED))
            .or_else(|| held_by_dead_letters(relocations, moves, &survey));
        if is_held || proposal.has_moves_under_way || !self.backlog.is_empty() || !moves.sizes(relocation.id).is_empty()
        {
            return Ok(relocation.state());
        }

        self.waiting = None;
        if relocation.node.is_some() {
            return self.dismiss(relocations, removal, relocation, &proposal, &survey).await;
        }
        self.leader_rounds += 1;
        let is_even = balance_leaders(relocations, relocation, &proposal.absent, &survey).await;
        Ok(if is_even || self.leader_rounds >= MAX_LEADER_ROUNDS { RelocationState::Done } else { relocation.state() })
    }

    /// The steps of a decommission once its nodes are empty. Each drains itself, and gives up the metadata's lead.
    async fn dismiss(
        &mut self,
        relocations: &Arc<Relocations>,
        removal: &dyn RemoveNodes,
        relocation: &Relocation,
        proposal: &Proposal,
        survey: &Survey,
    ) -> Result<RelocationState, RelocationError> {
        if relocation.state() == RelocationState::Removing {
            // Nodes that are down go first, since the metadata may need the others for its majority until then.
            let mut names: Vec<&str> = relocation.nodes().collect();
            names.sort_by_key(|name| relocations.queue_transport.is_up(NodeId::of_name(name)));
            removal.remove_emptied(&names, &proposal.deleted).await?;
            return Ok(RelocationState::Done);
        }
        let nodes = relocation.leaving_nodes();
        relocations.check_majority_without(&nodes)?;

        let since = *self.draining_since.get_or_insert_with(Instant::now);
        let marked = relocations.placer.drained_nodes();
        let is_drained =
            |node: &NodeId| survey.0.get(node).is_none_or(|report| marked.contains(node) && report.connections == 0);
        let may_go =
            !nodes.contains(&relocations.me) && (nodes.iter().all(is_drained) || since.elapsed() >= DRAIN_TIMEOUT);
        Ok(if may_go { RelocationState::Removing } else { RelocationState::Draining })
    }

    fn dispatch(&mut self, relocations: &Arc<Relocations>, moves: &mut Moves) {
        while let Some(next) = self.backlog.pop_front() {
            if !moves.window.admits(&moves.sizes(self.relocation), next.change.bytes) {
                self.backlog.push_front(next);
                break;
            }
            if next.change.to.is_none_or(|to| relocations.queue_transport.is_up(NodeId(to))) {
                moves.spawn(relocations, next);
            } else {
                self.deferred.push(next);
            }
        }
    }

    async fn report(
        &mut self,
        relocations: &Relocations,
        stored: &Stored<Relocation>,
        state: RelocationState,
        moves: &Moves,
    ) {
        let mut relocation = stored.record.clone();
        relocation.set_state(state);

        if let Some(obstructed) = self.obstructed {
            let running = moves.sizes(self.relocation);
            let planned = || self.backlog.iter().chain(&self.deferred);
            relocation.moves_left = (running.len() + obstructed + planned().count()) as u64;
            relocation.bytes_left =
                running.iter().sum::<u64>() + planned().map(|planned| planned.change.bytes).sum::<u64>();
            relocation.moves = relocation.moves.max(relocation.moves_left);
        }
        let waiting = relocations
            .stalled_moves()
            .pop()
            .or_else(|| self.waiting.clone())
            .or_else(|| hindrance(relocations, moves));
        relocation.waiting = waiting.filter(|_| relocation.is_active());
        if relocation == stored.record {
            return;
        }

        // After a failure, or an operator's write in between, the next round starts from what is stored.
        self.reported_at = Some(Instant::now());
        if relocations.metadata.write(relocation.replace(Some(stored.mod_revision))).await.is_ok()
            && state != stored.state()
        {
            tracing::info!(node = relocation.node, ?state, moves = relocation.moves, "relocation advanced");
        }
    }
}

fn held_by_dead_letters(relocations: &Relocations, moves: &Moves, survey: &Survey) -> Option<String> {
    let group =
        moves.running.keys().find(|group| survey.replicas(**group).any(|(_, replica)| replica.has_dead_letters))?;
    let queue = relocations.metadata.queue_of_group(*group)?;
    Some(format!("{} moves once the targets of its dead letters have taken them", describe(&queue)))
}

/// Why one of the moves under way does not get on, if that is known.
fn hindrance(relocations: &Relocations, moves: &Moves) -> Option<String> {
    // A leaving node ignores its alarms.
    let leaving = relocations.placer.leaving_nodes();
    let mut alarms = relocations.alarms.all();
    alarms.retain(|(node, _)| !leaving.contains(node));

    moves.running.iter().find_map(|(group, change)| {
        let queue = relocations.metadata.queue_of_group(*group)?;
        let alarm = alarms.iter().find(|(node, _)| node.0 == change.from || Some(node.0) == change.to);
        let alarm = alarm.map(|(node, resource)| {
            format!("node {} has a {} alarm", relocations.queue_transport.name_of(*node), resource.name())
        });
        // A source node that is down blocks the move only if the queue has too few other replicas to copy from.
        let source = (queue.members.len() < REDUNDANT).then_some(change.from);
        let down =
            change.to.into_iter().chain(source).map(NodeId).find(|node| !relocations.queue_transport.is_up(*node));
        let down = down.map(|node| format!("node {} is down", relocations.queue_transport.name_of(node)));
        let reason = down.or_else(|| moves.failed.get(group).map(MemberError::to_string)).or(alarm)?;
        Some(format!("{}: {reason}", describe(&queue)))
    })
}

/// Returns whether every queue with all its nodes in service has the leader that it is to have.
#[warren_env::boxed]
async fn balance_leaders(
    relocations: &Relocations,
    relocation: &Relocation,
    absent: &[NodeId],
    survey: &Survey,
) -> bool {
    let mut is_complete = true;
    let mut led = Vec::new();
    for record in relocations.covered_queues(relocation) {
        let Some(queue) = relocations.metadata.queue_target(&record.vhost, &record.name) else { continue };
        let mut voters = record.nodes();
        voters.retain(|node| !survey.is_non_voter(record.group, *node));
        if let Some((leader, _)) = survey.replicas(record.group).find(|(_, replica)| replica.leads) {
            voters.retain(|node| !absent.contains(node));
            led.push(LedQueue { queue, leader, voters });
        } else {
            is_complete &= voters.iter().any(|node| absent.contains(node));
        }
    }
    relocations.replicas.balance_leaders(led, |_, _| {}).await && is_complete
}
