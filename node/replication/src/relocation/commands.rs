//! Starts, rehearses and cancels a relocation, from any node. A cluster has one at a time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use warren_cluster::feature_flags::catalogue::KHEPRI_DB;
use warren_cluster::membership::ForgetError;
use warren_cluster::metadata::WriteError;
use warren_env::time::Instant;
use warren_metastore::records::{MoveStage, Relocation, RelocationState, Stored};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::majority::{self, Fitness};

use super::Relocations;
use super::proposal::{PlannedMove, Proposal, describe};

/// How long a command waits for current metadata, and for the last step of an earlier decommission.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);
/// Queues that a refusal names for each obstacle.
const MAX_NAMED: usize = 100;

/// Why a relocation was not started or cancelled, or does not get on.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum RelocationError {
    #[error("moving replicas needs the feature flag '{0}'")]
    Flag(&'static str),
    #[error("not_a_cluster_node: node {0} is not in the cluster")]
    NotMember(String),
    #[error("another rebalance or decommission is running: see list_moves, and cancel_moves to end it")]
    Busy,
    #[error("too few of the other nodes run for the metadata store to have a majority without this one")]
    NoMajority,
    #[error("some queues cannot leave the node:\n{0}")]
    Obstacles(String),
    #[error("the node is empty and is being removed, which cannot be cancelled")]
    TooLate,
    #[error(transparent)]
    Removal(#[from] ForgetError),
    #[error(transparent)]
    Metadata(#[from] WriteError),
}

/// Whether two relocations have the same aim, whatever they consent to.
fn is_repetition(a: &Relocation, b: &Relocation) -> bool {
    a.nodes().eq(b.nodes())
        && a.queue_type == b.queue_type
        && a.vhost_pattern == b.vhost_pattern
        && a.queue_pattern == b.queue_pattern
}

/// Records for which of the leaving nodes the loss of their queues is accepted.
fn accept_losses(relocation: &mut Relocation, is_accepted: impl Fn(NodeId) -> bool) {
    let (lost, spared): (Vec<_>, Vec<_>) = relocation.nodes().map(NodeId::of_name).partition(|node| is_accepted(*node));
    relocation.accepts_loss = !lost.is_empty();
    relocation.spared = if lost.is_empty() { Vec::new() } else { spared.iter().map(|node| node.0).collect() };
}

impl Relocations {
    /// The cluster's latest relocation, as far as this node knows.
    pub fn relocation(&self) -> Option<Stored<Relocation>> {
        let mut latest = Relocation::get(&self.metadata.tree()).ok()??;
        if self.is_decommissioned.load(Ordering::Relaxed) {
            latest.record.set_state(RelocationState::Done);
        }
        Some(latest)
    }

    pub(super) async fn current_relocation(&self) -> Result<Option<Stored<Relocation>>, RelocationError> {
        self.metadata.fence(TIMEOUT).await?;
        Ok(self.relocation())
    }

    /// The moves that have begun, by virtual host and queue.
    pub fn moves_under_way(&self) -> Vec<PlannedMove> {
        let queues = self.metadata.queues().into_iter();
        let mut moves: Vec<_> =
            queues.filter_map(|queue| Some(PlannedMove { change: queue.replica_move()?, queue })).collect();
        moves.sort_by(|a, b| (&a.queue.vhost, &a.queue.name).cmp(&(&b.queue.vhost, &b.queue.name)));
        moves
    }

    /// A warning for each queue whose only copy was being moved when one of the two nodes went down. Once both vote,
    /// neither can go on alone, or undo the move.
    pub fn stalled_moves(&self) -> Vec<String> {
        let warning = |PlannedMove { queue, change }: PlannedMove| {
            let [first, second] = queue.members[..] else { return None };
            let ends = [NodeId(change.from), NodeId(change.to?)];
            let down = ends.into_iter().find(|node| !self.queue_transport.is_up(*node))?;
            let is_complete = down != ends[0] || change.stage() == MoveStage::Retiring;
            let loss =
                if is_complete { "" } else { ", which loses the messages that were not copied yet, perhaps all" };
            (ends.contains(&first.node) && ends.contains(&second.node)).then(|| {
                format!(
                    "{} may be unavailable until node {} is back, even after a cancellation; if that node is lost, use \
                     force_shrink on the other node of the move{loss}",
                    describe(&queue),
                    self.queue_transport.name_of(down)
                )
            })
        };
        self.moves_under_way().into_iter().filter_map(warning).collect()
    }

    /// What [`start_relocation`](Self::start_relocation) would do. Fails as that would.
    #[warren_env::boxed]
    pub async fn plan_relocation(&self, wish: &Relocation) -> Result<Proposal, RelocationError> {
        self.await_turn(wish).await?;
        self.checked_proposal(wish).await
    }

    /// Stores the relocation that an operator requests, and returns it as stored. Repeating a request joins the running
    /// relocation, and can turn on its `allows_fewer` and `accepts_loss`.
    #[warren_env::boxed]
    pub async fn start_relocation(&self, wish: &Relocation) -> Result<(Relocation, Proposal), RelocationError> {
        // Honour `accepts_loss` only for the leaving nodes that are down now. Otherwise a mere restart of a node during
        // the decommission could cost it its queues.
        let leaving = wish.leaving_nodes();
        let lost: Vec<NodeId> =
            leaving.iter().copied().filter(|node| wish.accepts_loss && !self.queue_transport.is_up(*node)).collect();

        let started = Instant::now();
        loop {
            let latest = self.await_turn(wish).await?;
            let is_gone = !leaving.is_empty() && leaving.iter().all(|node| !self.metadata.has_node(*node));
            let joined = latest.as_ref().filter(|latest| {
                is_repetition(latest, wish)
                    && (latest.is_active() || (is_gone && latest.state() == RelocationState::Done))
            });

            let mut relocation = joined.map_or_else(|| wish.clone(), |joined| joined.record.clone());
            relocation.allows_fewer |= wish.allows_fewer;
            accept_losses(&mut relocation, |node| {
                lost.contains(&node) || joined.is_some_and(|joined| joined.accepts_loss_of(node))
            });
            if !relocation.is_active() || joined.is_some_and(|joined| joined.record == relocation) {
                return Ok((relocation, Proposal::default()));
            }

            // Draw a new id, so that the unfinished moves of the old id are undone. A dead node may have left them
            // stuck.
            relocation.id = warren_env::random::id();
            relocation.participants.clear();
            let proposal = self.checked_proposal(&relocation).await?;
            let nodes = self.metadata.nodes().into_iter().map(|node| node.id);
            relocation.participants = nodes.filter(|node| !proposal.absent.contains(node)).map(|node| node.0).collect();
            relocation.moves = proposal.moves.len() as u64;
            relocation.moves_left = relocation.moves;
            relocation.bytes_left = proposal.moves.iter().map(|planned| planned.change.bytes).sum();
            relocation.waiting = None;

            match self.metadata.write(relocation.replace(latest.map(|latest| latest.mod_revision))).await {
                Ok(_) => return Ok((relocation, proposal)),
                Err(WriteError::Refused(_)) if started.elapsed() < TIMEOUT => {}
                Err(WriteError::Refused(_)) => return Err(RelocationError::Busy),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Ends the relocation that is running, and returns whether there was one. Unfinished copies are removed afterwards.
    #[warren_env::boxed]
    pub async fn cancel_relocation(&self) -> Result<bool, RelocationError> {
        let started = Instant::now();
        loop {
            let Some(mut latest) = self.current_relocation().await?.filter(|latest| latest.is_active()) else {
                return Ok(false);
            };
            // It is too late to cancel once the node is being removed, unless that node leads the metadata. Then no
            // removal is under way, and it may be the only node that a forced recovery has left.
            let leads = self.metadata.leader().is_some_and(|leader| latest.leaving_nodes().contains(&leader));
            if latest.state() == RelocationState::Removing && !leads {
                return Err(RelocationError::TooLate);
            }

            latest.record.set_state(RelocationState::Cancelled);
            latest.record.waiting = None;
            match self.metadata.write(latest.record.replace(Some(latest.mod_revision))).await {
                Ok(_) => return Ok(true),
                Err(WriteError::Refused(_)) if started.elapsed() < TIMEOUT => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the latest relocation, provided that it has ended or is the same as `wish`.
    async fn await_turn(&self, wish: &Relocation) -> Result<Option<Stored<Relocation>>, RelocationError> {
        if self.metadata.is_legacy() {
            return Err(RelocationError::Flag(KHEPRI_DB));
        }

        let started = Instant::now();
        loop {
            let latest = self.current_relocation().await?;
            let Some(other) = latest.as_ref().filter(|latest| latest.is_active() && !is_repetition(latest, wish))
            else {
                return Ok(latest);
            };
            // Wait briefly for a relocation in its last step. The removed node reports the end of its decommission a
            // moment before the record shows it.
            if other.state() != RelocationState::Removing || started.elapsed() >= TIMEOUT {
                return Err(RelocationError::Busy);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn checked_proposal(&self, wish: &Relocation) -> Result<Proposal, RelocationError> {
        match wish.nodes().find(|name| !self.metadata.has_node(NodeId::of_name(name))) {
            Some(_) if wish.further_nodes.is_empty() => return Err(ForgetError::NotMember.into()),
            Some(name) => return Err(RelocationError::NotMember(name.to_owned())),
            None if wish.node.is_some() => self.check_majority_without(&wish.leaving_nodes())?,
            None => {}
        }

        let survey = self.survey().await;
        let proposal = warren_env::blocking::in_place(|| self.propose(wish, &survey, &[]));
        proposal.describe_obstacles(MAX_NAMED).map_or(Ok(proposal), |text| Err(RelocationError::Obstacles(text)))
    }

    /// Fails early where the metadata's leader would refuse to remove the nodes.
    pub(super) fn check_majority_without(&self, nodes: &[NodeId]) -> Result<(), RelocationError> {
        let status = self.metadata.host().and_then(|host| host.status(GroupId::METADATA));
        let voters =
            status.iter().flat_map(|status| status.membership.voters()).filter(|voter| !nodes.contains(&voter.node));
        let fitness = |id| if self.queue_transport.is_up(id) { Fitness::Fit } else { Fitness::Unreachable };
        majority::check(voters.map(|voter| (voter.node, fitness(voter.node))), Fitness::Fit).map_err(|shortfall| {
            shortfall.nearest.map_or(ForgetError::LastVoter.into(), |_| RelocationError::NoMajority)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accepted_loss_of_one_node_does_not_cover_another_that_leaves_with_it() {
        let nodes = ["dead@host", "running@host"].map(NodeId::of_name);
        let mut relocation = Relocation::default();
        accept_losses(&mut relocation, |_| true);
        assert!(!relocation.accepts_loss, "a rebalance loses nothing");

        relocation.node = Some("dead@host".to_owned());
        relocation.further_nodes.push("running@host".to_owned());
        accept_losses(&mut relocation, |node| node == nodes[0]);
        assert_eq!(nodes.map(|node| relocation.accepts_loss_of(node)), [true, false]);
    }
}
