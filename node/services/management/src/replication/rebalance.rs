//! Spreading the leaders of quorum queues evenly over the nodes, and their replicas over zones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use warren_broker::Broker;
use warren_broker::placement::planner::{Leadership, spread_leaders};
use warren_broker::replicas::Placement;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use crate::groups::{RaftState, Replicas};
use crate::progress::{CONCURRENT_QUEUES, concurrently};
use crate::queues::{self, Selector};
use crate::wire::Request;
use crate::{Actor, Code, Error, Progress, Result, peers};

/// Leadership transfers in flight: each pauses its queue briefly.
const CONCURRENT_TRANSFERS: usize = 8;

/// Queues whose replicas move at once: each move copies a whole queue.
const CONCURRENT_MOVES: usize = 4;

/// Held during a rebalance. It runs on the metadata leader, so there is one at a time in the cluster.
static REBALANCING: Mutex<()> = Mutex::const_new(());

/// How many of the selected queues a node leads after a rebalance.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LeaderCount {
    /// The node.
    #[serde(rename = "Node name")]
    pub node: String,
    /// The queues that it leads.
    #[serde(rename = "Number of quorum queue leaders")]
    pub leaders: u64,
}

/// Rebalances the selected queues over the running nodes that are not under maintenance.
#[warren_env::boxed]
pub async fn rebalance(
    broker: &Arc<Broker>,
    actor: &Actor,
    selector: &Selector,
    timeout: Duration,
    progress: &Progress,
) -> Result<Vec<LeaderCount>> {
    actor.require_administrator()?;
    match broker.metadata().leader() {
        Some(leader) if leader == broker.me() => rebalance_here(broker, selector, progress).await,
        Some(leader) => {
            let request = Request::default()
                .with("type", selector.kind.map_or("all", |kind| kind.name()))
                .with("vhost-pattern", selector.vhosts.as_deref())
                .with("queue-pattern", selector.names.as_deref());
            peers::forward(broker, leader, "rebalance", request, timeout, progress).await
        }
        None => Err(Error::new(Code::Timeout, "the metadata store has no leader")),
    }
}

async fn rebalance_here(broker: &Arc<Broker>, selector: &Selector, progress: &Progress) -> Result<Vec<LeaderCount>> {
    let busy = |_| Error::new(Code::Unavailable, "rebalance_in_progress: another rebalance is running");
    let _guard = REBALANCING.try_lock().map_err(busy)?;
    let targets = selector.select(broker);
    let mut nodes = peers::running(broker);
    let drained = broker.maintenance().nodes_in_maintenance();
    nodes.retain(|node| !drained.contains(node));
    let fit: Vec<NodeId> = nodes.iter().copied().filter(|node| !broker.placer().has_slow_disk(*node)).collect();
    spread_replicas(broker, &targets, progress).await;

    // Move the leaders with the shortest logs first, since their transfers are cheapest.
    let before = leaders(broker, &targets).await;
    let mut led: Vec<_> = targets.iter().zip(before).filter_map(|(queue, leader)| Some((queue, leader?))).collect();
    led.sort_by_key(|(_, (_, log))| *log);
    let groups: Vec<_> =
        led.iter().map(|(queue, (leader, _))| Leadership { members: queues::hosts(queue), leader: *leader }).collect();

    // Record the preferred leaders before the transfers, so that `leader_return` does not move them back. Leaders that
    // stay are recorded too.
    let mut placements = Vec::new();
    let mut moves = Vec::new();
    for ((queue, (leader, _)), to) in led.into_iter().zip(spread_leaders(&groups, &fit)) {
        placements.push((Arc::clone(queue), to));
        moves.extend((to != leader).then(|| (Arc::clone(queue), to)));
    }
    // Keep a queue's preferred leader if that node is down, drained or slow, because the plan did not consider such
    // nodes.
    placements.retain(|(queue, _)| queue.record().preferred_leader().is_none_or(|node| fit.contains(&node)));
    record(broker, placements, Placement::Chosen).await;
    transfer(broker, moves, progress).await;

    let mut counts: BTreeMap<String, u64> = nodes.iter().map(|node| (peers::name(broker, *node), 0)).collect();
    for (leader, _) in leaders(broker, &targets).await.into_iter().flatten() {
        *counts.entry(peers::name(broker, leader)).or_default() += 1;
    }
    Ok(counts.into_iter().map(|(node, leaders)| LeaderCount { node, leaders }).collect())
}

/// Moves each queue's leader to its node, a few at a time.
pub(crate) async fn transfer(broker: &Arc<Broker>, moves: Vec<(Arc<QueueTarget>, NodeId)>, progress: &Progress) {
    concurrently(CONCURRENT_TRANSFERS, moves, progress, |(queue, to)| {
        let broker = Arc::clone(broker);
        async move {
            // Skip a target that is down: the queue would accept no writes while it waited for the transfer.
            if peers::is_up(&broker, to)
                && let Err(error) = broker.replicas().transfer_leadership(&queue, &peers::name(&broker, to)).await
            {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "leadership transfer failed");
            }
        }
    })
    .await;
}

/// Records each queue's node as its preferred leader.
pub(crate) async fn record(broker: &Arc<Broker>, leaders: Vec<(Arc<QueueTarget>, NodeId)>, placement: Placement) {
    concurrently(CONCURRENT_QUEUES, leaders, &Progress::default(), |(queue, node)| {
        let broker = Arc::clone(broker);
        async move {
            if let Err(error) = broker.replicas().prefer_leader(&queue, node, placement).await {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to record the preferred leader");
            }
        }
    })
    .await;
}

async fn spread_replicas(broker: &Arc<Broker>, targets: &[Arc<QueueTarget>], progress: &Progress) {
    concurrently(CONCURRENT_MOVES, targets.iter().cloned(), progress, |queue| {
        let broker = Arc::clone(broker);
        async move {
            if let Err(error) = broker.relocations().spread(&queue).await {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to spread replicas over zones");
            }
        }
    })
    .await;
}

/// The node and log length of each queue's leader, or of the member that was just elected.
async fn leaders(broker: &Broker, targets: &[Arc<QueueTarget>]) -> Vec<Option<(NodeId, u64)>> {
    let replicas = Replicas::gather(broker).await;
    let leader =
        |group| replicas.in_state(group, RaftState::Leader).or_else(|| replicas.in_state(group, RaftState::Elected));
    targets.iter().map(|target| leader(target.group).map(|(node, replica)| (*node, replica.log))).collect()
}
