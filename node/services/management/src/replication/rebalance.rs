//! Spreading the leaders of quorum queues evenly over the nodes, and their replicas over zones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use warren_broker::Broker;
use warren_broker::replicas::LedQueue;
use warren_metastore::projections::QueueTarget;

use crate::groups::{RaftState, Replicas};
use crate::peer_commands::REBALANCE;
use crate::progress::concurrently;
use crate::queues::Selector;
use crate::{Actor, Code, Error, Progress, Result, peers};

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
        Some(leader) => peers::forward(broker, leader, REBALANCE, selector, timeout, progress).await,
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
    spread_replicas(broker, &targets, progress).await;
    broker.replicas().balance_leaders(led_queues(broker, &targets).await, progress.throttled()).await;

    let mut counts: BTreeMap<String, u64> = nodes.iter().map(|node| (peers::name(broker, *node), 0)).collect();
    for LedQueue { leader, .. } in led_queues(broker, &targets).await {
        *counts.entry(peers::name(broker, leader)).or_default() += 1;
    }
    Ok(counts.into_iter().map(|(node, leaders)| LeaderCount { node, leaders }).collect())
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

/// The queues that have a leader, or have just elected one. Those with the shortest logs come first, since their
/// transfers are cheapest.
async fn led_queues(broker: &Broker, targets: &[Arc<QueueTarget>]) -> Vec<LedQueue> {
    let replicas = Replicas::gather(broker).await;
    let mut led = Vec::new();
    for queue in targets {
        let in_state = |state| replicas.in_state(queue.group, state);
        let Some((leader, replica)) = in_state(RaftState::Leader).or_else(|| in_state(RaftState::Elected)) else {
            continue;
        };
        let mut voters = queue.nodes();
        voters.retain(|node| replicas.on(queue.group, *node).is_none_or(|replica| replica.voter != Some(false)));
        led.push((replica.log, LedQueue { queue: Arc::clone(queue), leader: *leader, voters }));
    }

    led.sort_by_key(|(log, _)| *log);
    led.into_iter().map(|(_, queue)| queue).collect()
}
