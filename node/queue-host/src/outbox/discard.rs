//! Carries an operator's request to discard a queue's waiting letters to the worker that drains its outbox.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_proto::ids::{GroupId, NodeId};

use super::lease::call;
use crate::queue::hosts::QueueHosts;

/// Takes a group id. The reply is that of [`QueueHosts::discard_here`].
const DISCARD: Method<u64, Option<u64>> = Method::json("queues/discard-dead-letters");
/// How long a worker has for a request. It first tries all letters that it has not tried yet.
const WORKER_TIMEOUT: Duration = Duration::from_secs(45);
const CALL_TIMEOUT: Duration = Duration::from_secs(55);

/// Serves the requests of other nodes.
pub fn register_calls(hosts: &Arc<QueueHosts>, calls: &PeerCalls) {
    DISCARD.serve(calls, hosts, |hosts, group| async move { Ok(hosts.discard_here(GroupId(group)).await) });
}

impl QueueHosts {
    /// Drops the letters of a queue's outbox that have no route, or whose target takes none. Returns how many copies it
    /// has dropped, or `None` if no leader has reported that.
    #[warren_env::boxed]
    pub async fn discard_waiting_letters(&self, group: GroupId) -> Option<u64> {
        if let Some(count) = self.discard_here(group).await {
            return Some(count);
        }

        let mut peers: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        peers.retain(|node| *node != self.me && self.queue_transport.is_up(*node));
        let replies = DISCARD.ask_all(&self.queue_transport.transport, &peers, &group.0, CALL_TIMEOUT).await;
        replies.into_iter().flatten().reduce(u64::saturating_add)
    }

    /// `None` if this node does not lead the queue, or its worker did not finish.
    async fn discard_here(&self, group: GroupId) -> Option<u64> {
        let page = call(&self.outbox_source(group).ok()?, Vec::new()).await.ok()?;
        if page.summary.len == 0 {
            return Some(0);
        }
        let discarded = self.groups.dead_letters.workers.discard(group)?;
        tokio::time::timeout(WORKER_TIMEOUT, discarded).await.ok()?.ok()
    }
}
