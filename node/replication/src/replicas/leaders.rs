//! Moves the leaders of many queues, for both kinds of rebalance and for the return of leaders.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use super::{AT_ONCE, Placement, Replicas};
use crate::placement::planner::{Leadership, spread_leaders};

/// Leadership transfers under way. Each pauses its queue briefly.
const MAX_TRANSFERS: usize = 8;

/// A queue whose leader is known.
#[derive(Debug)]
pub struct LedQueue {
    /// The queue.
    pub queue: Arc<QueueTarget>,
    /// The node of its leader.
    pub leader: NodeId,
    /// The nodes whose replicas could take over.
    pub voters: Vec<NodeId>,
}

impl Replicas {
    /// Spreads the leaders evenly over the nodes that may lead, moving the first queues first. `progress` gets the
    /// numbers of ended and of all transfers. Returns whether every step succeeded.
    pub async fn balance_leaders(&self, queues: Vec<LedQueue>, progress: impl FnMut(usize, usize)) -> bool {
        let nodes = self.placer.nodes_that_may_lead();
        let groups: Vec<Leadership> =
            queues.iter().map(|led| Leadership { members: led.voters.clone(), leader: led.leader }).collect();

        let mut preferences = Vec::new();
        let mut transfers = Vec::new();
        for (LedQueue { queue, leader, .. }, to) in queues.into_iter().zip(spread_leaders(&groups, &nodes)) {
            // A preferred node that may not lead just now stays preferred, because the plan has not considered it.
            let preferred = queue.record().preferred_leader();
            if preferred.is_none_or(|node| nodes.contains(&node) || !self.metadata.has_node(node)) {
                preferences.push((Arc::clone(&queue), to));
            }
            if to != leader {
                transfers.push((queue, to));
            }
        }

        // Record the preferred leaders before the transfers, so that the leaders do not move back.
        let is_recorded = self.prefer_leaders(preferences, Placement::Chosen).await;
        self.transfer_leaders(transfers, progress).await && is_recorded
    }

    /// Records each queue's node as its preferred leader. Logs failures, and returns whether there were none.
    #[warren_env::boxed]
    pub async fn prefer_leaders(&self, leaders: Vec<(Arc<QueueTarget>, NodeId)>, placement: Placement) -> bool {
        let writes = stream::iter(leaders).map(|(queue, node)| async move {
            let outcome = self.prefer_leader(&queue, node, placement).await;
            if let Err(error) = &outcome {
                tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "failed to record the preferred leader");
            }
            outcome.is_ok()
        });
        let outcomes: Vec<bool> = writes.buffer_unordered(AT_ONCE).collect().await;
        !outcomes.contains(&false)
    }

    /// Moves each queue's leader to its node, a few at a time. Logs failures, and returns whether there were none.
    pub async fn transfer_leaders(
        &self,
        leaders: Vec<(Arc<QueueTarget>, NodeId)>,
        mut progress: impl FnMut(usize, usize),
    ) -> bool {
        let total = leaders.len();
        let mut transfers =
            stream::iter(leaders).map(|(queue, to)| self.try_transfer(queue, to)).buffer_unordered(MAX_TRANSFERS);

        let mut is_complete = true;
        for done in 1..=total {
            is_complete &= transfers.next().await == Some(true);
            progress(done, total);
        }
        is_complete
    }

    async fn try_transfer(&self, queue: Arc<QueueTarget>, to: NodeId) -> bool {
        // Skip a node that is down: the queue would accept no writes while it waited for the transfer.
        let Some(name) = self.name_of(to).ok().filter(|_| self.queue_transport.is_up(to)) else { return false };
        let outcome = self.transfer_leadership(&queue, &name).await;
        if let Err(error) = &outcome {
            tracing::warn!(queue = %queue.name, vhost = %queue.vhost, %error, "leadership transfer failed");
        }
        outcome.is_ok()
    }
}
