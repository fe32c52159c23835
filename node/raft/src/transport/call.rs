//! Calls: a method with a payload, and any number of payloads in reply. For forming clusters, joining, and the command
//! line; never for the hot path.

use std::error::Error;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status, Streaming};
use warren_proto::ids::NodeId;
use warren_proto::peer::{self, CallReply, CallRequest};

use super::dial::{self, ConnectionClosed, DialError, Dialed, Identity, Reach};
use super::marks::Marker;
use super::{ClientTls, QUIET_KEEPALIVE, Transport};

/// The code of a call that the other node did not start, because it serves too many at once.
const BUSY: &str = "busy";

/// Where a call goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallTarget {
    /// A peer made known by [`Transport::set_peer`].
    Node(NodeId),
    /// `host:port`.
    Address(String),
    /// A node's admin socket on this machine.
    Unix(PathBuf),
}

impl From<NodeId> for CallTarget {
    fn from(node: NodeId) -> Self {
        CallTarget::Node(node)
    }
}

/// Who calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// Another node that knows the secret.
    Node {
        /// Its id.
        node: NodeId,
        /// Its name.
        name: String,
        /// The incarnation of its data directory.
        incarnation: u64,
    },
    /// A command-line client over TCP that knows the secret.
    Client,
    /// Over the admin socket.
    Local,
}

/// A call that arrived.
#[derive(Debug)]
pub struct IncomingCall {
    /// Who calls.
    pub caller: Caller,
    /// What is asked, `area.verb`.
    pub method: String,
    /// Its argument.
    pub payload: Bytes,
}

/// Why a call has no (further) reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The other side does not accept the secret, or this side not its proof.
    #[error("authentication failed: {0}")]
    AuthenticationFailed(String),
    /// The other side cannot be reached, or the connection broke.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// No reply within the time given.
    #[error("timed out after {0:?}")]
    TimedOut(Duration),
    /// The other side replied with an error.
    #[error("{code}: {message}")]
    Failed {
        /// A machine-readable word.
        code: String,
        /// For a person.
        message: String,
    },
}

impl CallError {
    /// An error that the method replies with.
    pub fn failed(code: impl Into<String>, message: impl Into<String>) -> Self {
        CallError::Failed { code: code.into(), message: message.into() }
    }

    /// Whether the other node had no room for the call. Its method has not seen the request, and a retry may succeed.
    pub fn is_busy(&self) -> bool {
        matches!(self, CallError::Failed { code, .. } if code == BUSY)
    }
}

/// Replies to calls.
pub trait CallHandler: Send + Sync + 'static {
    /// Replies to one call through `replies`; the call ends when the future does.
    fn call(&self, call: IncomingCall, replies: Replies) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
}

/// Where a call's replies go.
#[derive(Debug, Clone)]
pub struct Replies {
    to: mpsc::Sender<Result<CallReply, Status>>,
}

impl Replies {
    /// Replies that may wait for a slow caller.
    const WAITING: usize = 16;

    pub(crate) fn channel() -> (Replies, mpsc::Receiver<Result<CallReply, Status>>) {
        let (to, from) = mpsc::channel(Self::WAITING);
        (Replies { to }, from)
    }

    /// Sends one reply, waiting while the caller is slow. False: the caller is gone, nothing more need be done.
    pub async fn send(&self, payload: impl Into<Bytes>) -> bool {
        self.to.send(Ok(CallReply { payload: payload.into(), last: false, error: None })).await.is_ok()
    }

    /// Ends the call with an error.
    pub async fn fail(&self, code: impl Into<String>, message: impl Into<String>) {
        let error = Some(peer::CallError { code: code.into(), message: message.into() });
        let _ = self.to.send(Ok(CallReply { payload: Bytes::new(), last: true, error })).await;
    }

    pub(crate) async fn finish(&self) {
        let _ = self.to.send(Ok(CallReply { payload: Bytes::new(), last: true, error: None })).await;
    }

    /// Waits until the caller is gone. It is meant for calls that stream replies for as long as the caller listens.
    pub async fn closed(&self) {
        self.to.closed().await;
    }
}

/// The replies to a call, as they arrive.
pub struct CallReplies {
    stream: Streaming<CallReply>,
    deadline: Instant,
    timeout: Duration,
    done: bool,
    /// Only calls between the nodes of a cluster have marks.
    marker: Option<Marker>,
    /// Keeps the connection.
    _dialed: Dialed,
}

impl CallReplies {
    /// The next reply; `None` after the last. The call's time limit covers all replies together.
    #[warren_env::boxed]
    pub async fn next(&mut self) -> Option<Result<Bytes, CallError>> {
        if self.done {
            return None;
        }

        let message = match tokio::time::timeout_at(self.deadline, self.next_after_marks()).await {
            Ok(Ok(Some(reply))) => reply,
            Ok(Ok(None)) => {
                self.done = true;
                return Some(Err(CallError::Unreachable("the call was interrupted".into())));
            }
            Ok(Err(status)) => {
                self.done = true;
                return Some(Err(from_status(status)));
            }
            Err(_) => {
                self.done = true;
                return Some(Err(CallError::TimedOut(self.timeout)));
            }
        };

        if let Some(error) = message.error {
            self.done = true;
            return Some(Err(CallError::Failed { code: error.code, message: error.message }));
        }
        if message.last {
            self.done = true;
            return None;
        }
        Some(Ok(message.payload))
    }

    async fn next_after_marks(&mut self) -> Result<Option<CallReply>, Status> {
        while let Some(reply) = self.stream.message().await? {
            if !self.marker.as_ref().is_some_and(|marker| marker.record_reply(&reply)) {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    /// All replies, or the error that ended the call.
    pub async fn collect(mut self) -> Result<Vec<Bytes>, CallError> {
        let mut all = Vec::new();
        while let Some(reply) = self.next().await {
            all.push(reply?);
        }
        Ok(all)
    }

    /// The first reply of a method that gives exactly one.
    pub async fn one(mut self) -> Result<Bytes, CallError> {
        match self.next().await {
            Some(reply) => reply,
            None => Err(CallError::failed("no_reply", "the method gave no reply")),
        }
    }
}

impl Transport {
    /// Calls a method of another node. The time limit covers connecting and all replies.
    pub async fn call(
        &self,
        target: CallTarget,
        method: &str,
        payload: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<CallReplies, CallError> {
        self.start_call(target, method, payload.into(), timeout).await
    }

    #[warren_env::boxed]
    async fn start_call(
        &self,
        target: CallTarget,
        method: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<CallReplies, CallError> {
        let deadline = Instant::now() + timeout;
        let inner = &self.inner;
        let node = match target {
            CallTarget::Node(node) => node,
            CallTarget::Address(address) => {
                let open = || inner.resolver.connect(&address);
                let secrets = inner.secrets.accepted();
                let dialing = dial::over(open, Reach::Direct, &address, &secrets, &inner.identity, QUIET_KEEPALIVE);
                let dialed = within(deadline, timeout, dialing).await?;
                return start(dialed, None, method, payload, deadline, timeout).await;
            }
            CallTarget::Unix(_) => {
                return client_call(target, &inner.secrets.current, ClientTls::default(), method, payload, timeout)
                    .await;
            }
        };
        inner.note_traffic();

        // Calls to a peer share one connection, which is dialled on first use.
        let remote =
            inner.remote(node).ok_or_else(|| CallError::Unreachable(format!("no address known for node {node}")))?;
        let kept = remote.calls.lock().await.clone();
        if let Some(dialed) = kept {
            match try_start(dialed, inner.marker(node), method, payload.clone(), deadline, timeout).await {
                // Nothing was sent, so the call is safe to repeat.
                Err(StartError::NotSent) => {}
                Err(StartError::Failed(error)) => {
                    if matches!(error, CallError::Unreachable(_) | CallError::TimedOut(_)) {
                        *remote.calls.lock().await = None;
                    }
                    return Err(error);
                }
                Ok(replies) => return Ok(replies),
            }
        }

        let dialed = within(deadline, timeout, remote.dial(inner, remote.next_relay(), QUIET_KEEPALIVE)).await?;
        *remote.calls.lock().await = Some(dialed.clone());
        start(dialed, inner.marker(node), method, payload, deadline, timeout).await
    }
}

/// Calls `method` without being a node: for the command line. `secret` and `tls` are not used for the admin socket, and
/// [`CallTarget::Node`] is unreachable: only a [`Transport`] knows addresses.
pub async fn client_call(
    target: CallTarget,
    secret: &[u8],
    tls: ClientTls,
    method: &str,
    payload: impl Into<Bytes>,
    timeout: Duration,
) -> Result<CallReplies, CallError> {
    dial_and_start(target, secret, tls, method, payload.into(), timeout).await
}

#[warren_env::boxed]
async fn dial_and_start(
    target: CallTarget,
    secret: &[u8],
    tls: ClientTls,
    method: &str,
    payload: Bytes,
    timeout: Duration,
) -> Result<CallReplies, CallError> {
    let deadline = Instant::now() + timeout;
    let dialed = match &target {
        CallTarget::Node(node) => {
            return Err(CallError::Unreachable(format!("no address known for node {node}")));
        }
        CallTarget::Address(address) => {
            within(deadline, timeout, dial::tcp(address, secret, &Identity::client(tls), QUIET_KEEPALIVE)).await?
        }
        CallTarget::Unix(path) => within(deadline, timeout, dial::unix(path)).await?,
    };
    start(dialed, None, method, payload, deadline, timeout).await
}

async fn within<T>(
    deadline: Instant,
    timeout: Duration,
    dialing: impl Future<Output = Result<T, DialError>>,
) -> Result<T, CallError> {
    match tokio::time::timeout_at(deadline, dialing).await {
        Ok(Ok(dialed)) => Ok(dialed),
        Ok(Err(DialError::AuthenticationFailed(why))) => Err(CallError::AuthenticationFailed(why)),
        Ok(Err(DialError::Incompatible(why))) => {
            let (word, _) = why.split_once(':').unwrap_or(("incompatible", ""));
            Err(CallError::failed(word, &*why))
        }
        Ok(Err(DialError::Unreachable(why) | DialError::Refused(why))) => Err(CallError::Unreachable(why)),
        Err(_) => Err(CallError::TimedOut(timeout)),
    }
}

pub(crate) enum StartError {
    /// The connection had closed before.
    NotSent,
    Failed(CallError),
}

async fn start(
    dialed: Dialed,
    marker: Option<Marker>,
    method: &str,
    payload: Bytes,
    deadline: Instant,
    timeout: Duration,
) -> Result<CallReplies, CallError> {
    try_start(dialed, marker, method, payload, deadline, timeout).await.map_err(|error| match error {
        StartError::NotSent => CallError::Unreachable(ConnectionClosed.to_string()),
        StartError::Failed(error) => error,
    })
}

async fn try_start(
    mut dialed: Dialed,
    mut marker: Option<Marker>,
    method: &str,
    payload: Bytes,
    deadline: Instant,
    timeout: Duration,
) -> Result<CallReplies, StartError> {
    let mut request = tonic::Request::new(CallRequest { method: method.to_owned(), payload });
    if let Some(marker) = &mut marker {
        marker.write_header(request.metadata_mut());
    }

    let stream = match tokio::time::timeout_at(deadline, dialed.client.call(request)).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) if was_not_sent(&status) => return Err(StartError::NotSent),
        Ok(Err(status)) => return Err(StartError::Failed(from_status(status))),
        Err(_) => return Err(StartError::Failed(CallError::TimedOut(timeout))),
    };
    Ok(CallReplies { stream, deadline, timeout, done: false, marker, _dialed: dialed })
}

fn was_not_sent(status: &Status) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source()).any(|cause| cause.is::<ConnectionClosed>())
}

fn from_status(status: Status) -> CallError {
    match status.code() {
        Code::Unauthenticated => CallError::AuthenticationFailed(status.message().to_owned()),
        // tonic gives this code to HTTP/2's ENHANCE_YOUR_CALM too, which is a broken stream and no reply. Only such a
        // locally made status has a source.
        Code::ResourceExhausted if status.source().is_none() => CallError::failed(BUSY, status.message()),
        Code::Unimplemented | Code::FailedPrecondition => CallError::failed("not_ready", status.message()),
        _ => CallError::Unreachable(status.message().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_stream_that_http2_resets_for_load_is_not_a_reply() {
        let mut status = Status::resource_exhausted("too much load");
        assert!(from_status(status.clone()).is_busy());

        status.set_source(Arc::new(std::io::Error::other("ENHANCE_YOUR_CALM")));
        assert_eq!(from_status(status), CallError::Unreachable("too much load".into()));
    }
}
