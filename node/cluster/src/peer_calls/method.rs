//! Ties the name of a call to its request and its reply, for both the caller and the node that serves it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_env::time::Instant;
use warren_proto::ids::NodeId;
use warren_raft::transport::{CallError, CallReplies, CallTarget, Replies, Transport};

use super::{Callers, Codec, Malformed, PeerCalls};

/// The code of the [`CallError::Failed`] that a caller gets if it cannot decode a reply.
pub const UNREADABLE: &str = "unreadable";
/// The pause before retrying a call that a busy node has refused.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// A call between nodes. Nodes of different releases call each other, so a released name and its encodings stay.
pub struct Method<Request, Reply> {
    name: &'static str,
    callers: Callers,
    malformed_code: &'static str,
    request: Codec<Request>,
    reply: Codec<Reply>,
}

impl<Request: 'static, Reply: Send + Sync + 'static> Method<Request, Reply> {
    /// A method that only other nodes may call.
    pub const fn new(name: &'static str, request: Codec<Request>, reply: Codec<Reply>) -> Self {
        Method { name, callers: Callers::Nodes, malformed_code: "invalid", request, reply }
    }

    /// A method whose request and reply are JSON documents.
    pub const fn json(name: &'static str) -> Self
    where
        Request: Serialize + DeserializeOwned,
        Reply: Serialize + DeserializeOwned,
    {
        Self::new(name, Codec::JSON, Codec::JSON)
    }

    /// A method whose request and reply are Protocol Buffers messages.
    pub const fn protobuf(name: &'static str) -> Self
    where
        Request: prost::Message + Default,
        Reply: prost::Message + Default,
    {
        Self::new(name, Codec::PROTOBUF, Codec::PROTOBUF)
    }

    /// Lets command-line tools call the method too.
    pub const fn open_to_tools(self) -> Self {
        Method { callers: Callers::Any, ..self }
    }

    /// Refuses a request that cannot be decoded with this code, in place of `invalid`.
    pub const fn with_malformed_code(self, malformed_code: &'static str) -> Self {
        Method { malformed_code, ..self }
    }

    /// The name on the wire.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Answers each call with the result of `handle` for as long as `owner` lives, and with `not_ready` afterwards.
    pub fn serve<T, F>(
        &self,
        calls: &PeerCalls,
        owner: &Arc<T>,
        handle: impl Fn(Arc<T>, Request) -> F + Send + Sync + 'static,
    ) where
        T: Send + Sync + 'static,
        F: Future<Output = Result<Reply, Refusal>> + Send + 'static,
    {
        self.serve_stream(calls, owner, move |owner, request, replies| {
            handle(owner, request).then(|reply| async move {
                let reply = reply?;
                replies.send(&reply).await;
                Ok(())
            })
        });
    }

    /// Like [`serve`](Self::serve), for a handler that sends any number of replies, or goes on after its reply.
    pub fn serve_stream<T, F>(
        &self,
        calls: &PeerCalls,
        owner: &Arc<T>,
        handle: impl Fn(Arc<T>, Request, ReplySender<Reply>) -> F + Send + Sync + 'static,
    ) where
        T: Send + Sync + 'static,
        F: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let Method { malformed_code, request: Codec { decode, .. }, reply: Codec { encode, .. }, .. } = *self;
        let owner = Arc::downgrade(owner);
        let start = move |payload, replies| {
            let owner = owner.upgrade().ok_or_else(Refusal::not_ready)?;
            let request = decode(payload).map_err(|error| Refusal::new(malformed_code, error))?;
            Ok(handle(owner, request, ReplySender { replies, encode }).boxed())
        };
        calls.insert(self.name, self.callers, Arc::new(start));
        tracing::debug!(method = self.name, "peer call registered");
    }

    /// Calls `target` and returns its one reply. `timeout` includes the time to connect.
    pub async fn ask(
        &self,
        transport: &Transport,
        target: impl Into<CallTarget>,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, CallError> {
        let ReplyStream { replies, decode } = self.ask_stream(transport, target, request, timeout).await?;
        decode(replies.one().await?).map_err(unreadable)
    }

    /// Calls `nodes` concurrently, and returns the replies in their order. A call that fails is left out.
    pub async fn ask_all(
        &self,
        transport: &Transport,
        nodes: &[NodeId],
        request: &Request,
        timeout: Duration,
    ) -> Vec<Reply> {
        let replies = join_all(nodes.iter().map(|node| self.ask(transport, *node, request, timeout))).await;
        replies.into_iter().flatten().collect()
    }

    /// Starts a call that has any number of replies. `timeout` covers all of them together, and the wait for a node
    /// that serves too many calls at once.
    pub async fn ask_stream(
        &self,
        transport: &Transport,
        target: impl Into<CallTarget>,
        request: &Request,
        timeout: Duration,
    ) -> Result<ReplyStream<Reply>, CallError> {
        let payload =
            (self.request.encode)(request).map_err(|error| CallError::failed("internal", error.to_string()))?;
        let replies = call_when_admitted(transport, target.into(), self.name, payload, timeout).await?;
        Ok(ReplyStream { replies, decode: self.reply.decode })
    }
}

/// Retries a call for as long as its node is busy. A busy node has not begun the call, so a retry is safe. The waiting
/// happens at the caller, and so costs the busy node no memory.
async fn call_when_admitted(
    transport: &Transport,
    target: CallTarget,
    name: &str,
    payload: Bytes,
    timeout: Duration,
) -> Result<CallReplies, CallError> {
    let began = Instant::now();
    let mut left = timeout;
    loop {
        match transport.call(target.clone(), name, payload.clone(), left).await {
            Err(error) if error.is_busy() && began.elapsed() + BUSY_PAUSE < timeout => {}
            outcome => return outcome,
        }
        tokio::time::sleep(BUSY_PAUSE).await;
        left = timeout.saturating_sub(began.elapsed());
    }
}

fn unreadable(error: Malformed) -> CallError {
    CallError::failed(UNREADABLE, error.to_string())
}

/// The error with which a handler ends a call. The caller gets it as [`CallError::Failed`].
#[derive(Debug)]
pub struct Refusal {
    pub(super) code: &'static str,
    pub(super) message: String,
}

impl Refusal {
    /// Callers match on `code`, and show `message` to people.
    pub fn new(code: &'static str, message: impl ToString) -> Self {
        Refusal { code, message: message.to_string() }
    }

    /// Tells the caller to retry later.
    pub fn not_ready() -> Self {
        Refusal::new("not_ready", "the node is starting")
    }
}

/// Where a handler sends the replies to one call.
pub struct ReplySender<Reply> {
    replies: Replies,
    encode: fn(&Reply) -> Result<Bytes, Malformed>,
}

impl<Reply> ReplySender<Reply> {
    /// Sends one reply, and waits while the caller is slow. Returns `false` if the call has ended.
    pub async fn send(&self, reply: &Reply) -> bool {
        match (self.encode)(reply) {
            Ok(payload) => self.replies.send(payload).await,
            Err(error) => {
                self.replies.fail("internal", error.to_string()).await;
                false
            }
        }
    }

    /// Waits until the caller is gone.
    pub async fn closed(&self) {
        self.replies.closed().await;
    }
}

/// The replies to one call, as they arrive. Dropping the stream ends the call.
pub struct ReplyStream<Reply> {
    replies: CallReplies,
    decode: fn(Bytes) -> Result<Reply, Malformed>,
}

impl<Reply> ReplyStream<Reply> {
    /// The next reply; `None` after the last.
    pub async fn next(&mut self) -> Option<Result<Reply, CallError>> {
        Some(self.replies.next().await?.and_then(|payload| (self.decode)(payload).map_err(unreadable)))
    }
}
