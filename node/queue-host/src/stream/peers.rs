//! The calls by which nodes read each other's replicas.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::peer_calls::{Codec, Method, PeerCalls, Refusal, UNREADABLE};
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::{StreamChunks, StreamCursor, StreamRead, StreamReplicaStatus};
use warren_raft::transport::CallError;
use warren_stream_store::Chunks;

use super::loss::{Hole, Miss};
use super::{ClientInfo, Endpoint, Streams};

const READ: Method<StreamRead, StreamChunks> = Method::protobuf("streams/read").with_malformed_code("unavailable");
const STATUS: Method<u64, StreamReplicaStatus> = Method::protobuf("streams/status").with_malformed_code("unavailable");
const HOLES: Method<u64, Vec<Hole>> = Method::new("streams/holes", Codec::PROTOBUF, Codec::JSON);
const ENDPOINTS: Method<(), Vec<Endpoint>> = Method::new("streams/endpoints", Codec::EMPTY, Codec::JSON);
const CLIENTS: Method<(), Vec<ClientInfo>> = Method::new("streams/clients", Codec::EMPTY, Codec::JSON);

/// How long a read waits at the end of a stream.
const LONG_POLL: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

impl Streams {
    /// Registers the calls by which peers read this node's replicas.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        READ.serve(calls, self, |streams, read| async move { streams.serve_read(read).await.ok_or_else(no_replica) });
        STATUS.serve(calls, self, |streams, group| async move {
            streams.local_status(GroupId(group)).ok_or_else(no_replica)
        });
        HOLES.serve(calls, self, |streams, group| async move { Ok(streams.local_holes(GroupId(group))) });
        ENDPOINTS.serve(calls, self, |streams, ()| async move { Ok(streams.clients.endpoints()) });
        CLIENTS.serve(calls, self, |streams, ()| async move { Ok(streams.clients.list()) });
    }

    async fn serve_read(self: &Arc<Self>, request: StreamRead) -> Option<StreamChunks> {
        let StreamRead { group, cursor, wait, max_bytes } = request;
        let replica = self.replica(GroupId(group))?;
        let cursor = cursor?;
        if wait {
            let _ = tokio::time::timeout(LONG_POLL, replica.reaches(cursor.offset)).await;
        }
        Some(match self.read(&replica, cursor, max_bytes).await {
            Ok(read) => read.encode(),
            Err(miss) => StreamChunks { lost: miss == Miss::Lost, ..StreamChunks::default() },
        })
    }

    async fn query<Request: 'static, Reply: Send + Sync + 'static>(
        &self,
        node: NodeId,
        method: Method<Request, Reply>,
        request: Request,
    ) -> Option<Reply> {
        if !self.transport.is_up(node) {
            return None;
        }
        method.ask(&self.transport, node, &request, QUERY_TIMEOUT).await.ok()
    }

    /// Reads from the first other replica that has chunks at the cursor, beginning with the last known leader.
    pub(super) async fn fetch(
        &self,
        group: GroupId,
        cursor: StreamCursor,
        max_bytes: u64,
        wait: bool,
    ) -> Result<Chunks, Miss> {
        let queue = self.metadata.queue_of_group(group).ok_or(Miss::Pending)?;
        let mut nodes: Vec<_> =
            queue.members.iter().map(|m| m.node).filter(|node| *node != self.transport.me()).collect();
        nodes.sort_by_key(|node| Some(*node) != queue.leader);

        let request = StreamRead { group: group.0, cursor: Some(cursor), wait, max_bytes };
        let mut miss = Miss::Lost;
        for node in nodes {
            match self.fetch_from(node, request).await {
                Ok(read) => return Ok(read),
                Err(there) => miss = miss.max(there),
            }
        }
        Err(miss)
    }

    async fn fetch_from(&self, node: NodeId, request: StreamRead) -> Result<Chunks, Miss> {
        if !self.transport.is_up(node) {
            return Err(Miss::Unreachable);
        }
        let reply = READ.ask(&self.transport, node, &request, READ_TIMEOUT).await.map_err(|error| match error {
            CallError::Failed { code, .. } if code == UNREADABLE => Miss::Pending,
            _ => Miss::Unreachable,
        })?;
        if reply.lost { Err(Miss::Lost) } else { Chunks::decode(reply).ok_or(Miss::Pending) }
    }

    /// The holes of a node's replica; `None` if it does not reply.
    pub(super) async fn holes(&self, node: NodeId, group: GroupId) -> Option<Vec<Hole>> {
        if node == self.transport.me() {
            return Some(self.local_holes(group));
        }
        self.query(node, HOLES, group.0).await
    }

    /// The status of a node's replica; `None` if it has none or does not reply.
    #[warren_env::boxed]
    pub async fn status(&self, node: NodeId, group: GroupId) -> Option<StreamReplicaStatus> {
        if node == self.transport.me() {
            return self.local_status(group);
        }
        self.query(node, STATUS, group.0).await
    }

    /// Where a node takes clients of the stream protocol.
    #[warren_env::boxed]
    pub async fn endpoint(&self, node: NodeId, tls: bool) -> Option<Endpoint> {
        let endpoints = match node == self.transport.me() {
            true => self.clients.endpoints(),
            false => self.query(node, ENDPOINTS, ()).await?,
        };
        endpoints.into_iter().find(|endpoint| endpoint.tls == tls)
    }

    /// A node's publishers and subscriptions; `None` if it does not reply.
    #[warren_env::boxed]
    pub async fn clients_of(&self, node: NodeId) -> Option<Vec<ClientInfo>> {
        if node == self.transport.me() {
            return Some(self.clients.list());
        }
        self.query(node, CLIENTS, ()).await
    }
}

fn no_replica() -> Refusal {
    Refusal::new("unavailable", "no readable replica on this node")
}
