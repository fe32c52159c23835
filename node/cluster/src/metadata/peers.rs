//! Metadata traffic between nodes, outside Raft: forwarded commands and applied indexes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;
use warren_metastore::machine::Write;
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_proto::peer;
use warren_raft::runtime::Host;
use warren_raft::transport::{Lane, Transport};

use super::visibility::{ANNOUNCE, APPLIED, VISIBILITY_TIMEOUT, query_applied};
use super::{MetaMachine, Metadata, RETRY, WriteError};
use crate::peer_calls::{Codec, Method, PeerCalls, Refusal};

/// Like [`APPLIED`], but the index in the reply is also synced to the node's disk.
const SYNCED: Method<u64, u64> = Method::new("metadata.synced", Codec::BIG_ENDIAN, Codec::BIG_ENDIAN);
/// Interval at which a node looks whether an index is synced.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Metadata {
    /// Sends a command to the member on `leader`. A full lane drops it, and the writer retries.
    pub(super) fn forward(&self, leader: NodeId, command: Bytes) {
        if leader == self.shared.node {
            self.accept_command(leader, command);
        } else if let Some(transport) = self.transport.get() {
            send_one(transport, leader, peer::broker_message::Kind::MetadataCommand(command));
        }
    }

    /// Hands a command to the local member. A full mailbox drops it, and the writer retries.
    pub fn accept_command(&self, from: NodeId, command: Bytes) {
        if from != self.shared.node {
            self.shared.note_writer(from);
        }
        if let Some(host) = self.host.get() {
            let _ = host.send(GroupId::METADATA, command);
        }
    }

    /// The leader reports that all other reachable nodes have applied `index`.
    pub fn accept_applied(&self, leader: NodeId, index: u64) {
        self.shared.applied_by_others(leader, index);
    }

    /// Whether a node is reachable. This one always is.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.shared.node || self.transport.get().is_some_and(|transport| transport.is_up(node))
    }

    /// Whether what this node sends should arrive at `node`. Hearing a node says nothing of that direction.
    pub(super) fn reaches(&self, node: NodeId) -> bool {
        node == self.shared.node
            || self.transport.get().is_some_and(|transport| transport.is_up(node) && transport.has_route(node))
    }

    /// Waits until each of `nodes` is unreachable or has applied `revision`, which this node has. Returns those that
    /// have applied it.
    #[warren_env::boxed]
    pub async fn await_revision(
        &self,
        nodes: Vec<NodeId>,
        revision: Reference,
        timeout: Duration,
    ) -> Result<Vec<NodeId>, WriteError> {
        let transport = self.transport.get().ok_or(WriteError::Timeout)?;
        let index = self.shared.log_index(revision);
        let has_applied = |node| async move {
            // A write to the legacy store returns only when all running nodes have it.
            node == self.shared.node || self.is_legacy() || query_applied(transport, node, index).await >= Some(index)
        };
        self.await_nodes(nodes, has_applied, timeout).await
    }

    /// Waits until each of `nodes` is unreachable, or would boot with all that this node has applied so far, even after
    /// a power cut and before it hears from a leader. Returns the latter nodes.
    #[warren_env::boxed]
    pub async fn await_stored(&self, nodes: Vec<NodeId>, timeout: Duration) -> Result<Vec<NodeId>, WriteError> {
        // A boot replays the log only up to the stored commit index, and that is stored only along with a later entry.
        if !self.is_legacy() {
            self.write_within(Write::new(Vec::new()), timeout).await?;
        }
        let revision = self.shared.projections.peek().applied();
        if self.is_legacy() {
            return self.await_revision(nodes, revision, timeout).await;
        }

        let (transport, host) = self.transport.get().zip(self.host.get()).ok_or(WriteError::Timeout)?;
        let index = self.shared.log_index(revision);
        let has_synced = |node| async move {
            let synced = if node == self.shared.node {
                await_synced(host, index).await
            } else {
                SYNCED.ask(transport, node, &index, 2 * VISIBILITY_TIMEOUT).await.ok()
            };
            synced >= Some(index)
        };
        self.await_nodes(nodes, has_synced, timeout).await
    }

    /// Asks each of `nodes` until it is unreachable or ready, and returns those that are ready.
    async fn await_nodes<F: Future<Output = bool>>(
        &self,
        nodes: Vec<NodeId>,
        is_ready: impl Fn(NodeId) -> F,
        timeout: Duration,
    ) -> Result<Vec<NodeId>, WriteError> {
        let wait = async {
            let mut ready = Vec::new();
            for node in nodes {
                while self.is_up(node) {
                    if is_ready(node).await {
                        ready.push(node);
                        break;
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
            ready
        };
        tokio::time::timeout(timeout, wait).await.map_err(|_| WriteError::Timeout)
    }

    /// Registers the calls by which other nodes announce their changes, and ask how far this one has come.
    pub fn register_calls(&self, calls: &PeerCalls) {
        ANNOUNCE.serve(calls, &self.shared.lag, |lag, announcement| async move {
            match lag.hear(&announcement) {
                true => Ok(()),
                false => Err(Refusal::new("invalid", "the announcement has the wrong length")),
            }
        });

        APPLIED.serve(calls, &self.host, |host, index| async move {
            let host = host.get().ok_or_else(Refusal::not_ready)?;
            let _ = tokio::time::timeout(VISIBILITY_TIMEOUT, host.wait_applied(GroupId::METADATA, index)).await;
            Ok(host.status(GroupId::METADATA).ok_or_else(Refusal::not_ready)?.applied)
        });

        SYNCED.serve(calls, &self.host, |host, index| async move {
            let host = host.get().ok_or_else(Refusal::not_ready)?;
            await_synced(host, index).await.ok_or_else(Refusal::not_ready)
        });
    }
}

/// The index up to which the local log is applied and synced, once that has reached `index` or after a timeout.
async fn await_synced(host: &Host<MetaMachine>, index: u64) -> Option<u64> {
    let deadline = Instant::now() + VISIBILITY_TIMEOUT;
    loop {
        let synced = host.status(GroupId::METADATA).map(|status| status.applied.min(status.last_written))?;
        if synced >= index || Instant::now() >= deadline {
            return Some(synced);
        }
        tokio::time::sleep(SYNC_POLL_INTERVAL).await;
    }
}

/// Sends one message in a frame of its own, without batching. Returns `false` if the transport did not accept it.
pub(super) fn send_one(transport: &Transport, node: NodeId, kind: peer::broker_message::Kind) -> bool {
    let frame = peer::BrokerFrame { messages: vec![peer::BrokerMessage { kind: Some(kind) }] };
    let payload = Bytes::from(frame.encode_to_vec());
    transport.send(node, Lane::Queue, peer::Frame { kind: Some(peer::frame::Kind::Broker(payload)) }).is_ok()
}
