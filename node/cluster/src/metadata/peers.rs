//! Metadata traffic between nodes, outside Raft: forwarded commands and applied indexes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use warren_proto::ids::{GroupId, NodeId, Reference};
use warren_proto::peer;
use warren_raft::transport::{Lane, Transport};

use super::visibility::{ANNOUNCE, APPLIED, VISIBILITY_TIMEOUT, query_applied};
use super::{Metadata, RETRY, WriteError};
use crate::peer_calls::{PeerCalls, Refusal};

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

        let wait = async {
            let mut informed = Vec::new();
            for node in nodes {
                while self.is_up(node) {
                    // A write to the legacy store returns only when all running nodes have it.
                    let is_known = node == self.shared.node || self.is_legacy();
                    if is_known || query_applied(transport, node, index).await >= Some(index) {
                        informed.push(node);
                        break;
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
            informed
        };
        tokio::time::timeout(timeout, wait).await.map_err(|_| WriteError::Timeout)
    }

    /// Registers [`ANNOUNCE`], and [`APPLIED`], which replies with the applied index once that has reached the requested
    /// one, or on timeout.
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
    }
}

/// Sends one message in a frame of its own, without batching. Returns `false` if the transport did not accept it.
pub(super) fn send_one(transport: &Transport, node: NodeId, kind: peer::broker_message::Kind) -> bool {
    let frame = peer::BrokerFrame { messages: vec![peer::BrokerMessage { kind: Some(kind) }] };
    let payload = Bytes::from(frame.encode_to_vec());
    transport.send(node, Lane::Queue, peer::Frame { kind: Some(peer::frame::Kind::Broker(payload)) }).is_ok()
}
