//! The calls by which one node reaches the leaders on all nodes of its cluster. They need `warren_0.4.0`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::{DecodeError, Message};
use warren_cluster::peer_calls::{Callers, PeerCalls};
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::transport::{CallTarget, Replies};

use crate::queue::hosts::QueueHosts;

pub(super) const READ_UPDATES: &str = "standby/read";
pub(super) const APPEND_STEPS: &str = "standby/append";
pub(super) const LIST_DRAINS: &str = "standby/drains";
pub(super) const LIST_OUTFLOWS: &str = "standby/outflows";
const COUNT_OUTBOXES: &str = "standby/outboxes";

/// The timeout of a call, which is long enough to transfer the largest message.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a call checks that its peer is still reachable. The call ends early if not, so that it does not hold up
/// the queues on other nodes.
const LIVENESS_POLL: Duration = Duration::from_millis(200);

/// The outboxes that one node drains.
#[derive(Message)]
struct Outboxes {
    /// The number of messages in each non-empty outbox, by group.
    #[prost(btree_map = "fixed64, uint64", tag = "1")]
    messages: BTreeMap<u64, u64>,
}

/// Serves the calls of other nodes.
pub fn register_calls(hosts: &Arc<QueueHosts>, calls: &PeerCalls) {
    calls.register(READ_UPDATES, Callers::Nodes, Arc::downgrade(hosts), |hosts, request, replies| {
        reply(hosts, READ_UPDATES, request, replies)
    });
    calls.register(APPEND_STEPS, Callers::Nodes, Arc::downgrade(hosts), |hosts, request, replies| {
        reply(hosts, APPEND_STEPS, request, replies)
    });
    calls.register(LIST_DRAINS, Callers::Nodes, Arc::downgrade(hosts), |hosts, request, replies| {
        reply(hosts, LIST_DRAINS, request, replies)
    });
    calls.register(LIST_OUTFLOWS, Callers::Nodes, Arc::downgrade(hosts), |hosts, request, replies| {
        reply(hosts, LIST_OUTFLOWS, request, replies)
    });
    calls.register(COUNT_OUTBOXES, Callers::Nodes, Arc::downgrade(hosts), |hosts, request, replies| {
        reply(hosts, COUNT_OUTBOXES, request, replies)
    });
}

async fn reply(hosts: Arc<QueueHosts>, method: &'static str, request: Bytes, replies: Replies) {
    match serve(&hosts, method, request).await {
        Ok(reply) => _ = replies.send(reply).await,
        Err(error) => replies.fail("invalid", error.to_string()).await,
    }
}

async fn serve(hosts: &Arc<QueueHosts>, method: &str, request: Bytes) -> Result<Bytes, DecodeError> {
    let reply = match method {
        READ_UPDATES => hosts.read_updates(Message::decode(request)?).await.encode_to_vec(),
        LIST_DRAINS => hosts.list_drains(Message::decode(request)?).await.encode_to_vec(),
        LIST_OUTFLOWS => hosts.list_outflows(Message::decode(request)?).await.encode_to_vec(),
        COUNT_OUTBOXES => {
            let backlogs = hosts.groups.dead_letters.backlogs().into_iter();
            Outboxes { messages: backlogs.map(|(group, messages)| (group.0, messages)).collect() }.encode_to_vec()
        }
        _ => hosts.append_steps(Message::decode(request)?).await.encode_to_vec(),
    };
    Ok(reply.into())
}

async fn call(hosts: &Arc<QueueHosts>, node: NodeId, method: &str, request: Bytes) -> Option<Bytes> {
    if node == hosts.me {
        return serve(hosts, method, request).await.ok();
    }
    let transport = &hosts.streams.transport;
    let replied = async { transport.call(CallTarget::Node(node), method, request, CALL_TIMEOUT).await?.one().await };
    let silent = async {
        while transport.is_up(node) {
            tokio::time::sleep(LIVENESS_POLL).await;
        }
    };
    tokio::select! {
        biased;
        () = silent => None,
        reply = replied => reply.ok(),
    }
}

impl QueueHosts {
    /// The outboxes that have messages, on all running nodes, and how many. Their queues may be deleted.
    #[warren_env::boxed]
    pub async fn outbox_backlogs(self: &Arc<Self>) -> Vec<(GroupId, u64)> {
        let requests = self.cluster_nodes().into_iter().map(|node| (node, Bytes::new())).collect();
        let replies = self.call_nodes::<Outboxes>(COUNT_OUTBOXES, requests).await;
        replies.into_values().flat_map(|reply| reply.messages).map(|(group, count)| (GroupId(group), count)).collect()
    }

    pub(super) fn cluster_nodes(&self) -> Vec<NodeId> {
        self.metadata.projections().peek().nodes().map(|node| node.id).collect()
    }

    /// Calls nodes at the same time. Leaves out those that do not reply.
    pub(super) async fn call_nodes<R: Message + Default>(
        self: &Arc<Self>,
        method: &'static str,
        requests: BTreeMap<NodeId, Bytes>,
    ) -> BTreeMap<NodeId, R> {
        let mut calls = Vec::new();
        for (node, request) in &requests {
            calls.push(call(self, *node, method, request.clone()));
        }
        let replies = join_all(calls).await;
        requests.keys().zip(replies).filter_map(|(node, reply)| Some((*node, R::decode(reply?).ok()?))).collect()
    }
}
