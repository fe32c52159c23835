//! Gives leaderships back to the nodes that lost them.
//!
//! A queue's record names its preferred leader: the node on which its declaration, `transfer_leadership` or `rebalance`
//! placed it. Elections, drains and slow disks move the leader without changing the preference, so a return never
//! undoes what an operator did. Each node returns the queues that it leads, and calls no peer while it is the preferred
//! leader of them all.
//!
//! While the legacy tables have diverged, no leader returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;
use warren_broker::Broker;
use warren_broker::replicas::Placement;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::machine::Role;
use warren_raft::transport::PeerEvent;

use crate::health::{Health, Node};
use crate::{Process, Result, peers};

/// Bounds of the interval between rounds, which is a third of the delay.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(10);
/// The most leaders that are moved before the health survey is repeated.
const BATCH: usize = 128;

/// A queue that this node leads, but whose preferred leader is another node.
struct Displaced {
    queue: Arc<QueueTarget>,
    to: NodeId,
    /// Since when the preferred node has been fit to lead.
    since: Instant,
}

/// Returns each leader whose node has been fit for `delay`. Runs for as long as the node does.
#[warren_env::boxed]
pub async fn run(process: Arc<dyn Process>, delay: Duration) {
    let Ok(broker) = process.broker() else { return };
    let mut events = broker.transport().events();
    let mut waiting = BTreeMap::new();
    loop {
        tokio::time::sleep((delay / 3).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        restart_after_breaks(&mut waiting, &mut events);

        if broker.metadata().nodes().len() > 1
            && let Err(error) = round(&*process, &mut waiting, delay).await
        {
            tracing::warn!(%error, "failed to return leaders");
        }
    }
}

/// Restarts the delay for queues whose preferred node has reconnected since the last round, or for all queues if peer
/// events were missed.
fn restart_after_breaks(waiting: &mut BTreeMap<GroupId, Displaced>, events: &mut Receiver<PeerEvent>) {
    loop {
        match events.try_recv() {
            Ok(PeerEvent::Up(node, ..)) => waiting.retain(|_, displaced| displaced.to != node),
            Ok(_) => {}
            Err(TryRecvError::Lagged(_)) => waiting.clear(),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return,
        }
    }
}

async fn round(process: &dyn Process, waiting: &mut BTreeMap<GroupId, Displaced>, delay: Duration) -> Result<()> {
    let broker = process.broker()?;
    let before = std::mem::take(waiting);
    // Skip the round without a metadata leader, since the local records of preferred leaders may be stale.
    if !broker.metadata().reaches_leader() {
        return Ok(());
    }

    let mut unplaced = Vec::new();
    for queue in broker.maintenance().led_queues() {
        match preferred(&queue) {
            // The executor of a move decides where its leader goes.
            _ if queue.record().replica_move().is_some() => {}
            Some(to) if to == broker.me() || !peers::is_up(broker, to) => {}
            Some(to) => {
                let earlier = before.get(&queue.group).filter(|earlier| earlier.to == to);
                let since = earlier.map_or_else(Instant::now, |earlier| earlier.since);
                waiting.insert(queue.group, Displaced { queue, to, since });
            }
            None => unplaced.push(queue),
        }
    }
    adopt(broker, unplaced).await;
    if waiting.is_empty() {
        return Ok(());
    }

    let health = Health::survey_groups(process, &[]).await?;
    waiting.retain(|_, displaced| health.node(displaced.to).is_some_and(Node::is_fit_to_lead));

    // Remove the due queues from `waiting`, so that a leader that cannot move now waits for the whole delay again.
    let due: Vec<GroupId> =
        waiting.values().filter(|one| one.since.elapsed() >= delay).map(|one| one.queue.group).collect();
    let due: Vec<Displaced> = due.iter().filter_map(|group| waiting.remove(group)).collect();
    for batch in due.chunks(BATCH) {
        give_back(process, batch).await?;
    }
    Ok(())
}

/// The preferred leader, unless that node has no replica any more.
fn preferred(queue: &QueueTarget) -> Option<NodeId> {
    let record = queue.record();
    record.preferred_leader().filter(|node| record.members.iter().any(|member| member.node == *node))
}

/// Makes this node the preferred leader of queues without one. Warren 0.3 stored no such preference.
async fn adopt(broker: &Arc<Broker>, mut unplaced: Vec<Arc<QueueTarget>>) {
    // While another replica may not lead, this node may only be standing in for it.
    let may_lead = broker.placer().nodes_that_may_lead();
    unplaced.retain(|queue| queue.nodes().iter().all(|node| may_lead.contains(node)));
    let placements = unplaced.into_iter().map(|queue| (queue, broker.me())).collect();
    broker.replicas().prefer_leaders(placements, Placement::IfUnplaced).await;
}

async fn give_back(process: &dyn Process, batch: &[Displaced]) -> Result<()> {
    let broker = process.broker()?;
    let groups: Vec<GroupId> = batch.iter().map(|displaced| displaced.queue.group).collect();
    let health = Health::survey_groups(process, &groups).await?;

    let mut moves = Vec::new();
    for Displaced { queue, to, .. } in batch {
        let member = health.groups.iter().find(|group| group.group == queue.group).and_then(|group| group.member(*to));
        let is_ready = member.is_some_and(|member| member.voter && member.up_to_date)
            && health.node(*to).is_some_and(Node::is_fit_to_lead);
        // Check again, since an operator may have moved the leader after the round began.
        let is_wanted = preferred(queue) == Some(*to) && broker.queues().role(queue.group) == Some(Role::Leader);
        if is_ready && is_wanted {
            moves.push((Arc::clone(queue), *to));
        }
    }

    if !moves.is_empty() {
        tracing::info!(queues = moves.len(), "returning leaders to their nodes");
        broker.replicas().transfer_leaders(moves, |_, _| {}).await;
    }
    Ok(())
}
