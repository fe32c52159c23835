//! The calls by which one node reaches the leaders on all nodes of its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use prost::Message;
use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_proto::ids::{GroupId, NodeId};

use super::drains::{Drains, KnownGroups};
use super::outflows::{DeletedGroups, Reports};
use super::results::ResultReports;
use super::sink::Appends;
use super::source::NodeUpdates;
use super::wire::{Fetch, Statuses};
use crate::queue::hosts::QueueHosts;

pub(super) const READ_UPDATES: Call<Fetch, NodeUpdates> = Call {
    method: Method::protobuf("standby/read"),
    handle: |hosts, request| Box::pin(async move { hosts.read_updates(request).await }),
};
pub(super) const APPEND_STEPS: Call<Appends, Statuses> = Call {
    method: Method::protobuf("standby/append"),
    handle: |hosts, request| Box::pin(async move { hosts.append_steps(request).await }),
};
pub(super) const LIST_DRAINS: Call<KnownGroups, Drains> = Call {
    method: Method::protobuf("standby/drains"),
    handle: |hosts, request| Box::pin(async move { hosts.list_drains(request).await }),
};
pub(super) const LIST_OUTFLOWS: Call<DeletedGroups, Reports> = Call {
    method: Method::protobuf("standby/outflows"),
    handle: |hosts, request| Box::pin(async move { hosts.list_outflows(request).await }),
};
pub(super) const LIST_RESULTS: Call<(), ResultReports> = Call {
    method: Method::protobuf("queues/results"),
    handle: |hosts, ()| Box::pin(async move { hosts.list_results().await }),
};
const COUNT_OUTBOXES: Call<(), Outboxes> = Call {
    method: Method::protobuf("standby/outboxes"),
    handle: |hosts, ()| Box::pin(async move { hosts.count_outboxes() }),
};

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
    READ_UPDATES.serve(hosts, calls);
    APPEND_STEPS.serve(hosts, calls);
    LIST_DRAINS.serve(hosts, calls);
    LIST_OUTFLOWS.serve(hosts, calls);
    LIST_RESULTS.serve(hosts, calls);
    COUNT_OUTBOXES.serve(hosts, calls);
}

/// A method together with its handler, which a node runs directly when it calls itself.
pub(super) struct Call<Request, Reply> {
    method: Method<Request, Reply>,
    handle: fn(Arc<QueueHosts>, Request) -> BoxFuture<'static, Reply>,
}

impl<Request: 'static, Reply: Send + Sync + 'static> Call<Request, Reply> {
    fn serve(self, hosts: &Arc<QueueHosts>, calls: &PeerCalls) {
        let Call { method, handle } = self;
        method.serve(calls, hosts, move |hosts, request| handle(hosts, request).map(Ok));
    }

    /// Sends the same request to all nodes of the cluster, this one included. Leaves out those that do not reply.
    pub async fn ask_all(&self, hosts: &Arc<QueueHosts>, request: Request) -> BTreeMap<NodeId, Reply>
    where
        Request: Clone,
    {
        let requests = hosts.cluster_nodes().into_iter().map(|node| (node, request.clone())).collect();
        self.ask_each(hosts, requests).await
    }

    /// Calls nodes at the same time. Leaves out those that do not reply.
    pub async fn ask_each(
        &self,
        hosts: &Arc<QueueHosts>,
        requests: BTreeMap<NodeId, Request>,
    ) -> BTreeMap<NodeId, Reply> {
        let ask = |(node, request)| async move { Some((node, self.ask(hosts, node, request).await?)) };
        join_all(requests.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn ask(&self, hosts: &Arc<QueueHosts>, node: NodeId, request: Request) -> Option<Reply> {
        if node == hosts.me {
            return Some((self.handle)(Arc::clone(hosts), request).await);
        }
        let transport = &hosts.streams.transport;
        let silent = async {
            while transport.is_up(node) {
                tokio::time::sleep(LIVENESS_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = silent => None,
            reply = self.method.ask(transport, node, &request, CALL_TIMEOUT) => reply.ok(),
        }
    }
}

impl QueueHosts {
    fn count_outboxes(&self) -> Outboxes {
        let backlogs = self.groups.dead_letters.backlogs().into_iter();
        Outboxes { messages: backlogs.map(|(group, messages)| (group.0, messages)).collect() }
    }

    /// The outboxes that have messages, on all running nodes, and how many. Their queues may be deleted.
    #[warren_env::boxed]
    pub async fn outbox_backlogs(self: &Arc<Self>) -> Vec<(GroupId, u64)> {
        let replies = COUNT_OUTBOXES.ask_all(self, ()).await;
        replies.into_values().flat_map(|reply| reply.messages).map(|(group, count)| (GroupId(group), count)).collect()
    }

    pub(super) fn cluster_nodes(&self) -> Vec<NodeId> {
        self.metadata.projections().peek().nodes().map(|node| node.id).collect()
    }
}
