//! Asks queues anywhere in the cluster for their backlogs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_policy::Backlog;
use warren_proto::ids::{GroupId, NodeId};

use crate::Broker;

/// Asks a node for the backlogs of the queues that it leads.
const BACKLOGS: Method<Request, Reply> = Method::json("queues/backlogs");
/// How many queues one call names.
const BATCH: usize = 2_000;
/// How long the queues of a batch have to answer. This is longer than a leader election.
const BATCH_TIMEOUT: Duration = Duration::from_secs(6);
/// How long one node has to reply, before all nodes are asked again.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Up to this many queues always confirm their leadership before they answer. That wakes an idle queue.
const MAX_ALWAYS_CONFIRMED: usize = 256;

type Backlogs = FxHashMap<GroupId, Backlog>;
type Reply = Vec<(u64, Backlog)>;

#[derive(Serialize, Deserialize)]
struct Request {
    groups: Vec<u64>,
    is_confirmed: bool,
}

impl Broker {
    /// Returns the backlog of each queue in `groups` that answers. It includes every message that the queue had
    /// accepted when this call began.
    pub(super) async fn backlogs(&self, groups: &[GroupId]) -> Backlogs {
        let mut found = self.backlogs_of_many(groups).await;
        let missing: Vec<GroupId> = groups.iter().copied().filter(|group| !found.contains_key(group)).collect();
        for batch in missing.chunks(BATCH) {
            let _ = tokio::time::timeout(BATCH_TIMEOUT, self.read_batch(batch, &mut found)).await;
        }
        found
    }

    /// The part of [`backlogs`](Self::backlogs) that wakes no queue and waits for no election. It finds none for a few
    /// queues, or while a node is away.
    pub(super) async fn backlogs_of_many(&self, groups: &[GroupId]) -> Backlogs {
        let mut found = Backlogs::default();
        if groups.len() > MAX_ALWAYS_CONFIRMED {
            found.reserve(groups.len());
            let replies = join_all(groups.chunks(BATCH).map(|batch| self.ask_every_node(batch))).await;
            replies.into_iter().flatten().flatten().for_each(|reply| keep_larger(&mut found, reply));
        }
        found
    }

    /// Reads backlogs without waking their queues. A deposed leader may answer, but then its successor does too. So
    /// this returns `None` unless every node has replied.
    async fn ask_every_node(&self, groups: &[GroupId]) -> Option<Vec<Reply>> {
        let nodes: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        if !nodes.iter().all(|node| self.metadata.is_up(*node)) {
            return None;
        }
        let request = Request { groups: groups.iter().map(|group| group.0).collect(), is_confirmed: false };
        join_all(nodes.into_iter().map(|node| self.ask_node(node, &request))).await.into_iter().collect()
    }

    async fn read_batch(&self, groups: &[GroupId], found: &mut Backlogs) {
        let mut missing = groups.to_vec();
        loop {
            self.ask_leaders(&missing, found).await;

            missing.retain(|group| !found.contains_key(group) && self.may_answer(*group));
            if missing.is_empty() {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether a queue's only node, or a majority of its members, is reachable.
    fn may_answer(&self, group: GroupId) -> bool {
        let Some(queue) = self.metadata.queue_of_group(group) else { return false };
        let reachable = queue.members.iter().filter(|member| self.metadata.is_up(member.node)).count();
        if queue.location().is_group() { 2 * reachable > queue.members.len() } else { self.metadata.is_up(queue.home) }
    }

    async fn ask_leaders(&self, groups: &[GroupId], found: &mut Backlogs) {
        let request = Request { groups: groups.iter().map(|group| group.0).collect(), is_confirmed: true };
        let nodes: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        let mut replies = FuturesUnordered::new();
        for node in nodes.into_iter().filter(|node| self.metadata.is_up(*node)) {
            replies.push(self.ask_node(node, &request));
        }

        while let Some(reply) = replies.next().await {
            keep_larger(found, reply.unwrap_or_default());
            // Do not wait for a silent node that leads none of the queues: the counts would age meanwhile.
            if groups.iter().all(|group| found.contains_key(group)) {
                return;
            }
        }
    }

    async fn ask_node(&self, node: NodeId, request: &Request) -> Option<Reply> {
        if node == self.me() {
            return Some(self.led_backlogs(request).await);
        }
        BACKLOGS.ask(&self.transport, node, request, CALL_TIMEOUT).await.ok()
    }

    async fn led_backlogs(&self, Request { groups, is_confirmed }: &Request) -> Reply {
        let groups: Vec<GroupId> = groups.iter().copied().map(GroupId).collect();
        let backlogs = self.hosts.backlogs(&groups, *is_confirmed).await;
        backlogs.into_iter().map(|(group, backlog)| (group.0, backlog)).collect()
    }

    pub(crate) fn register_backlog_call(self: &Arc<Self>, calls: &PeerCalls) {
        BACKLOGS.serve(calls, self, |broker, request| async move { Ok(broker.led_backlogs(&request).await) });
    }
}

/// Adds a node's reply. If two nodes answer for one queue, the larger backlog counts.
fn keep_larger(found: &mut Backlogs, reply: Reply) {
    for (group, backlog) in reply {
        let known = found.entry(GroupId(group)).or_insert(backlog);
        if backlog.messages + backlog.unacked > known.messages + known.unacked {
            *known = backlog;
        }
    }
}
