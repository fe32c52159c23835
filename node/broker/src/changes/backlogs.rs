//! Asks queues anywhere in the cluster for their backlogs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_cluster::policy::Backlog;
use warren_proto::ids::{GroupId, NodeId};

use crate::Broker;

/// Asks a node for the backlogs of the queues that it leads.
const BACKLOGS: Method<Request, Vec<(u64, Backlog)>> = Method::json("queues/backlogs");
/// How many queues one call names.
const BATCH: usize = 2_000;
/// How long the queues of a batch have to answer. This is longer than a leader election.
const BATCH_TIMEOUT: Duration = Duration::from_secs(6);
/// How long one node has to reply, before all nodes are asked again.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

type Backlogs = HashMap<GroupId, Backlog>;

#[derive(Serialize, Deserialize)]
struct Request {
    groups: Vec<u64>,
    is_confirmed: bool,
}

impl Broker {
    /// Returns the backlog of each queue in `groups` that answers. With `is_confirmed`, a backlog includes every
    /// message that its queue had accepted when this call began.
    pub(super) async fn backlogs(&self, groups: &[GroupId], is_confirmed: bool) -> Backlogs {
        let mut found = Backlogs::new();
        for batch in groups.chunks(BATCH) {
            let _ = tokio::time::timeout(BATCH_TIMEOUT, self.read_batch(batch, is_confirmed, &mut found)).await;
        }
        found
    }

    async fn read_batch(&self, groups: &[GroupId], is_confirmed: bool, found: &mut Backlogs) {
        let mut missing = groups.to_vec();
        loop {
            self.ask_leaders(&missing, is_confirmed, found).await;

            missing.retain(|group| !found.contains_key(group) && self.may_answer(*group));
            if missing.is_empty() || !is_confirmed {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether a queue's only node, or a majority of its members, is reachable.
    fn may_answer(&self, group: GroupId) -> bool {
        let Some(queue) = self.metadata.queue_of_group(group) else { return false };
        let reachable = queue.members.iter().filter(|member| self.metadata.is_up(member.node)).count();
        if queue.is_replicated() { 2 * reachable > queue.members.len() } else { self.metadata.is_up(queue.home) }
    }

    async fn ask_leaders(&self, groups: &[GroupId], is_confirmed: bool, found: &mut Backlogs) {
        let request = Request { groups: groups.iter().map(|group| group.0).collect(), is_confirmed };
        let nodes: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        let mut replies = FuturesUnordered::new();
        for node in nodes.into_iter().filter(|node| self.metadata.is_up(*node)) {
            replies.push(self.ask_node(node, &request));
        }

        while let Some(reply) = replies.next().await {
            // Without a confirmation, a deposed leader may answer beside its successor. The larger backlog counts.
            for (group, backlog) in reply {
                let known = found.entry(GroupId(group)).or_insert(backlog);
                if backlog.messages + backlog.unacked > known.messages + known.unacked {
                    *known = backlog;
                }
            }
            // Do not wait for a silent node that leads none of the queues: the counts would age meanwhile.
            if is_confirmed && groups.iter().all(|group| found.contains_key(group)) {
                return;
            }
        }
    }

    async fn ask_node(&self, node: NodeId, request: &Request) -> Vec<(u64, Backlog)> {
        if node == self.me() {
            return self.led_backlogs(request).await;
        }
        BACKLOGS.ask(&self.transport, node, request, CALL_TIMEOUT).await.unwrap_or_default()
    }

    async fn led_backlogs(&self, Request { groups, is_confirmed }: &Request) -> Vec<(u64, Backlog)> {
        let groups: Vec<GroupId> = groups.iter().copied().map(GroupId).collect();
        let backlogs = self.hosts.backlogs(&groups, *is_confirmed).await;
        backlogs.into_iter().map(|(group, backlog)| (group.0, backlog)).collect()
    }

    pub(crate) fn register_backlog_call(self: &Arc<Self>, calls: &PeerCalls) {
        BACKLOGS.serve(calls, self, |broker, request| async move { Ok(broker.led_backlogs(&request).await) });
    }
}
