//! The call by which replicas read each other's logs. A node serves it from the time that its database is open.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use warren_cluster::peer_calls::{Codec, Method, PeerCalls, Refusal};
use warren_proto::ids::NodeId;
use warren_raft::repair::{self, Request};
use warren_raft::transport::Transport;

use super::Repairs;

const LOG_REPAIR: Method<Bytes, Bytes> = Method::new("queues/repair", Codec::RAW, Codec::RAW);

/// Requests that a node answers at once. Each holds its reply in memory.
const MAX_ANSWERS: usize = 4;
/// A reply travels in pieces of this size, since one entry or a snapshot can be very large.
const PIECE_BYTES: usize = 1 << 20;
/// The longest wait for the next piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(15);
const CALL_TIMEOUT: Duration = Duration::from_mins(10);

impl Repairs {
    /// Registers the call by which peers fetch this node's copies of entries.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        let turns = Arc::new(Semaphore::new(MAX_ANSWERS));
        LOG_REPAIR.serve_stream(calls, self, move |repairs, request, replies| {
            let turns = Arc::clone(&turns);
            async move {
                let _turn = turns.acquire().await;
                let Ok(Some(mut reply)) = repairs.in_store(move |store| Ok(repair::answer(store, &request))).await
                else {
                    return Err(Refusal::new("unavailable", "no such replica on this node"));
                };
                while !reply.is_empty() {
                    let piece = reply.split_to(reply.len().min(PIECE_BYTES));
                    if tokio::time::timeout(PIECE_TIMEOUT, replies.send(&piece)).await != Ok(true) {
                        return Err(Refusal::new("timeout", "the caller does not read"));
                    }
                }
                Ok(())
            }
        });
    }
}

/// A node's encoded reply; `None` if it gives none.
pub(super) async fn ask(transport: &Transport, node: NodeId, request: Request) -> Option<Bytes> {
    if !transport.is_up(node) {
        return None;
    }
    let request = Bytes::from(request.to_bytes());
    let call = LOG_REPAIR.ask_stream(transport, node, &request, CALL_TIMEOUT);
    let mut replies = tokio::time::timeout(PIECE_TIMEOUT, call).await.ok()?.ok()?;

    let mut reply = Vec::new();
    while let Some(piece) = tokio::time::timeout(PIECE_TIMEOUT, replies.next()).await.ok()? {
        reply.extend_from_slice(&piece.ok()?);
    }
    Some(reply.into())
}
