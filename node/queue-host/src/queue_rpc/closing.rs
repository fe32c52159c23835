//! Lets a client that reconnects at once wait for the end of its former connection, on whichever node that is.
//!
//! The broker tells a client of a close before it ends the connection's sessions. For a few seconds the old connection
//! may therefore still own exclusive queues, consumers and a place within limits. A request that meets such a conflict
//! waits here, and is then tried once more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use warren_cluster::feature_flags::Release;
use warren_cluster::peer_calls::{Method, PeerCalls};
use warren_proto::ids::NodeId;

use super::router::QueueRouter;

/// Asks a node for the highest id of its closing connections, up to the id in the request.
const CLOSING: Method<u64, Option<u64>> = Method::json("connections/closing");
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Outlasts the wait for a client's answer, the end of its sessions, and an election of the metadata's leader.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The ids of this node's connections whose clients were told of a close, and whose sessions have not ended.
#[derive(Default)]
pub struct ClosingConnections(Mutex<BTreeSet<u64>>);

impl ClosingConnections {
    /// Call this before the client is told.
    pub fn insert(&self, connection: u64) {
        self.0.lock().insert(connection);
    }

    /// The connection owns nothing any more.
    pub fn remove(&self, connection: u64) {
        self.0.lock().remove(&connection);
    }

    fn last_up_to(&self, connection: u64) -> Option<u64> {
        self.0.lock().range(..=connection).next_back().copied()
    }
}

impl QueueRouter {
    pub(super) fn register_closing_call(self: &Arc<Self>, calls: &PeerCalls) {
        CLOSING.serve(calls, self, |router, up_to| async move { Ok(router.sessions.closing().last_up_to(up_to)) });
    }

    /// A node that cannot be asked counts as having no closing connection.
    async fn last_closing(&self, node: NodeId, up_to: u64) -> Option<u64> {
        if node == self.me {
            return self.sessions.closing().last_up_to(up_to);
        }
        if !self.queue_transport.is_up(node) || !self.flags.has(Release::V0_11) {
            return None;
        }
        CLOSING.ask(&self.queue_transport.transport, node, &up_to, CALL_TIMEOUT).await.ok()?
    }

    /// Waits while the broker is closing this connection of `node`.
    #[warren_env::boxed]
    pub async fn await_close_of(&self, node: NodeId, connection: u64) {
        let ended = async {
            while self.last_closing(node, connection).await == Some(connection) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(WAIT_TIMEOUT, ended).await;
    }

    /// Waits for the connections that the broker is closing on `node`. Those that open later do not prolong the wait.
    #[warren_env::boxed]
    pub async fn await_closes_on(&self, node: NodeId) {
        let ended = async {
            let mut up_to = u64::MAX;
            while let Some(last) = self.last_closing(node, up_to).await {
                up_to = last;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(WAIT_TIMEOUT, ended).await;
    }

    /// Like [`await_closes_on`](Self::await_closes_on) for all nodes, if a conflict does not name its connection.
    #[warren_env::boxed]
    pub async fn await_closes(&self) {
        let nodes: Vec<NodeId> = self.metadata.nodes().iter().map(|node| node.id).collect();
        join_all(nodes.into_iter().map(|node| self.await_closes_on(node))).await;
    }
}
