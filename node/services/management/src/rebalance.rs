//! Spreading the leaders of quorum queues evenly over the nodes, and their replicas over zones.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use warren_broker::Broker;
use warren_broker::operations::members::Placement;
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
    spread_replicas(broker, &targets, &nodes, progress).await;
    let members: Vec<_> = targets.iter().map(|target| queues::hosts(target)).collect();
    let before = leaders(broker, &targets).await;
    let moves = moves(&members, &before, &nodes, targets.len().div_ceil(nodes.len().max(1)));

    // The plan is recorded first, so that no leader returns to where it was. It includes the leaders that stay.
    let mut planned: Vec<Option<NodeId>> = before.iter().map(|leader| leader.map(|(node, _)| node)).collect();
    for (at, to) in &moves {
        planned[*at] = Some(*to);
    }
    let mut placements: Vec<_> =
        targets.iter().zip(planned).filter_map(|(queue, node)| Some((Arc::clone(queue), node?))).collect();
    // A node that is away had no share in the plan, and keeps its claims.
    placements.retain(|(queue, _)| queue.record().preferred_leader().is_none_or(|node| nodes.contains(&node)));
    record(broker, placements, Placement::Chosen).await;

    let moves = moves.into_iter().map(|(at, to)| (Arc::clone(&targets[at]), to)).collect();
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
            // A queue takes no writes while it waits for its next leader.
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

async fn spread_replicas(broker: &Arc<Broker>, targets: &[Arc<QueueTarget>], nodes: &[NodeId], progress: &Progress) {
    let nodes: Arc<[NodeId]> = nodes.into();
    concurrently(CONCURRENT_MOVES, targets.iter().cloned(), progress, |queue| {
        let broker = Arc::clone(broker);
        let nodes = Arc::clone(&nodes);
        async move {
            if let Err(error) = broker.replicas().spread(&queue, &nodes).await {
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

/// Plans transfers, as (queue index, new leader), so that no node leads more than `most` queues.
fn moves(
    members: &[Vec<NodeId>],
    leaders: &[Option<(NodeId, u64)>],
    nodes: &[NodeId],
    most: usize,
) -> Vec<(usize, NodeId)> {
    let mut counts: HashMap<NodeId, usize> = nodes.iter().map(|node| (*node, 0)).collect();
    for (leader, _) in leaders.iter().flatten() {
        *counts.entry(*leader).or_default() += 1;
    }
    // Those with the shortest logs move first: it costs least.
    let mut order: Vec<(u64, usize)> =
        leaders.iter().enumerate().filter_map(|(at, leader)| leader.map(|(_, log)| (log, at))).collect();
    order.sort_unstable();
    let mut moves = Vec::new();
    for (_, at) in order {
        let Some((leader, _)) = &leaders[at] else { continue };
        let load = counts.get(leader).copied().unwrap_or_default();
        let to = members[at].iter().filter(|node| nodes.contains(*node)).min_by_key(|node| (counts[*node], **node));
        // One that is over the limit gives to whoever is below it, or clearly has less.
        if let Some(to) = to.copied().filter(|to| load > most || counts[to] + 1 < load)
            && counts[&to] < load.saturating_sub(1)
        {
            counts.entry(*leader).and_modify(|n| *n -= 1);
            counts.entry(to).and_modify(|n| *n += 1);
            moves.push((at, to));
        }
    }

    debug_assert_eq!(counts.values().sum::<usize>(), leaders.iter().flatten().count(), "the plan miscounts leaders");
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn after(leaders: &[Option<(NodeId, u64)>], moves: &[(usize, NodeId)]) -> Vec<usize> {
        let mut leaders: Vec<_> = leaders.iter().map(|leader| leader.map(|(node, _)| node)).collect();
        for (at, to) in moves {
            leaders[*at] = Some(*to);
        }
        [A, B, C].iter().map(|node| leaders.iter().filter(|l| **l == Some(*node)).count()).collect()
    }

    fn led_by(node: NodeId) -> Option<(NodeId, u64)> {
        Some((node, 0))
    }

    #[test]
    fn the_leaders_with_the_shortest_logs_move() {
        let members = vec![vec![A, B]; 4];
        let leaders: Vec<_> = [40, 10, 30, 20].into_iter().map(|log| Some((A, log))).collect();
        let moved: Vec<usize> = moves(&members, &leaders, &[A, B], 2).into_iter().map(|(at, _)| at).collect();
        assert_eq!(moved, [1, 3]);
    }

    #[test]
    fn leaders_of_one_node_are_spread_over_all() {
        let members = vec![vec![A, B, C]; 30];
        let leaders = vec![led_by(A); 30];
        let moves = moves(&members, &leaders, &[A, B, C], 10);
        assert_eq!(after(&leaders, &moves), [10, 10, 10]);
        assert!(super::moves(&members, &[A, B, C].map(led_by).repeat(10), &[A, B, C], 10).is_empty());
    }

    #[test]
    fn a_leader_goes_only_where_its_queue_has_a_member_that_runs() {
        let members = vec![vec![A, B], vec![A, B], vec![A], vec![A, C]];
        let leaders = vec![led_by(A); 4];
        let moves = moves(&members, &leaders, &[A, B], 2);
        assert_eq!(after(&leaders, &moves), [2, 2, 0]);
    }

    #[test]
    fn a_queue_without_a_leader_is_left_alone() {
        assert!(moves(&[vec![A, B]], &[None], &[A, B], 1).is_empty());
    }
}
