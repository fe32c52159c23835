//! The listening half: the gRPC service that takes the challenge, and then lanes and calls.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, info, warn};
use warren_net::PeerTls;
use warren_proto::ids::NodeId;
use warren_proto::peer::{
    CallReply, CallRequest, ChallengeReply, ChallengeRequest, Frame, Hello, LaneReceipt, Nonce, RelayGrant,
    RelayRequest, challenge_reply, challenge_request, frame,
};

use super::bodies::{self, BodyReceiver};
use super::call::{CallHandler, Caller, IncomingCall, Replies};
use super::connection::{AuthState, Connection, PeerIdentity};
use super::encryption;
use super::fragment::{self, Malformed, Reassembly};
use super::lane::Lane;
use super::liveness::ProcessId;
use super::loans::Lender;
use super::marks::Marker;
use super::receipt::{self, Position, Receipts};
use super::relay;
use super::round_trip;
use super::secret::{self, NONCE_LEN, Side};
use super::wire::peer_server::{Peer, PeerServer};
use super::{Inner, MAX_MESSAGE, MIN_PROTOCOL, PROTOCOL, PeerEvent};

/// Heartbeats received for each reply, while this node cannot send its own. The peer gives up after ten without a
/// reply.
const BEATS_PER_REPLY: u64 = 3;

/// Interval between checks of a throttled lane.
const THROTTLE_POLL: Duration = Duration::from_millis(1);

/// The largest message from an unauthenticated connection.
const MAX_CHALLENGE: usize = 16 << 10;
/// Longest node name: a DNS name and then some.
const MAX_NAME: usize = 512;

/// The stream that may deliver for one lane of one peer. Delivery happens under its lock, so that a stream never
/// delivers after its successor began.
#[derive(Default)]
pub(crate) struct Inlet {
    current: Mutex<Current>,
    /// The last frame that was delivered of that stream's process. It changes only under the lock of `current`.
    delivered: Mutex<Position>,
    /// The local and the remote end of that stream.
    pub addresses: Mutex<Option<(SocketAddr, SocketAddr)>>,
    /// Bytes of the frames of all streams so far.
    pub received: AtomicU64,
    /// Frames that were passed to the handler.
    pub(super) handled: AtomicU64,
    /// Lends bodies to the stream that delivers.
    pub(super) lender: Arc<Lender>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Current {
    order: u64,
    start: u64,
    sequence: u64,
}

impl Inlet {
    /// Makes a stream the one that delivers, and says whether it follows one of the same process. `None` if it is older
    /// than the one that delivers now.
    fn succeed(&self, peer: &PeerIdentity, sequence: u64) -> Option<(Current, bool)> {
        let mut current = self.current.lock();
        let same_process = current.start == peer.start && current.order > 0;
        if peer.order < current.order || (same_process && sequence <= current.sequence) {
            return None;
        }
        if !same_process {
            *self.delivered.lock() = Position::default();
        }
        *current = Current { order: peer.order, start: peer.start, sequence };
        Some((*current, same_process))
    }

    /// Takes delivery away from the stream that has it.
    pub(crate) fn close(&self) {
        let mut current = self.current.lock();
        current.sequence = u64::MAX;
    }
}

/// The gRPC service.
#[derive(Clone)]
struct PeerService {
    inner: Arc<Inner>,
}

/// Sends unknown peers to the challenge and nowhere else, before a byte of their request is decoded.
#[derive(Clone)]
pub(crate) struct Gate {
    #[cfg(feature = "test-service")]
    inner: Arc<Inner>,
    challenge: PeerServer<PeerService>,
    open: PeerServer<PeerService>,
}

impl Gate {
    pub(crate) fn new(inner: Arc<Inner>) -> Self {
        let service = Arc::new(PeerService { inner: inner.clone() });
        Gate {
            #[cfg(feature = "test-service")]
            inner,
            challenge: PeerServer::from_arc(service.clone()).max_decoding_message_size(MAX_CHALLENGE),
            open: PeerServer::from_arc(service)
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        }
    }
}

impl Service<http::Request<tonic::body::Body>> for Gate {
    type Response = http::Response<tonic::body::Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        if request.uri().path() == "/warren.peer.Peer/Challenge" {
            return self.challenge.call(request);
        }
        #[cfg(feature = "test-service")]
        if super::tested::is_for(&request) {
            let inner = self.inner.clone();
            return Box::pin(async move { Ok(super::tested::reply(inner, request).await) });
        }
        match request.extensions().get::<Connection>() {
            Some(connection) if !connection.is_unauthenticated() => self.open.call(request),
            _ => {
                let refusal = Status::unauthenticated("the connection has not passed the challenge").into_http();
                Box::pin(std::future::ready(Ok(refusal)))
            }
        }
    }
}

fn connection<T>(request: &Request<T>) -> Result<Connection, Status> {
    request.extensions().get::<Connection>().cloned().ok_or_else(|| Status::internal("no connection"))
}

impl PeerService {
    fn hello(&self, connection: &Connection, hello: Hello) -> Result<Nonce, Status> {
        if hello.nonce.len() != NONCE_LEN || hello.name.len() > MAX_NAME {
            return Err(Status::invalid_argument("malformed hello"));
        }
        if hello.protocol < MIN_PROTOCOL {
            return Err(Status::failed_precondition(format!("peer protocol {} is too old", hello.protocol)));
        }
        self.check_certificate(connection, &hello.name)?;
        self.check_encryption(connection, &hello)?;

        let me = &self.inner.identity;
        let (version, introduction) = me.introduce();
        let nonce = Nonce {
            protocol: PROTOCOL,
            nonce: secret::nonce().map_err(|e| Status::unavailable(format!("no random bytes: {e}")))?,
            name: me.name.clone(),
            incarnation: me.incarnation,
            start: me.start,
            version,
            introduction,
        };

        let mut auth = connection.auth.lock();
        if !matches!(*auth, AuthState::Unauthenticated(_)) {
            return Err(Status::failed_precondition("the connection has passed the challenge already"));
        }
        *auth = AuthState::Unauthenticated(Some(Box::new((hello, nonce.clone()))));
        Ok(nonce)
    }

    /// A node's certificate must name its host. The command line has no name, so any verified certificate serves it.
    fn check_certificate(&self, connection: &Connection, name: &str) -> Result<(), Status> {
        let host = name.split_once('@').map_or(name, |(_, host)| host);
        let reason = match &connection.certificate {
            None if self.inner.tls.as_ref().is_some_and(PeerTls::is_required) => {
                "this node requires TLS (peer.tls.required)"
            }
            Some(certificate) if !name.is_empty() && !certificate.is_valid_for(host) => {
                "the certificate does not name the connecting node's host"
            }
            _ => return Ok(()),
        };
        if self.inner.may_log_refusal() {
            warn!(peer = name, remote = %connection.remote(), reason, "authentication failed");
        }
        Err(Status::unauthenticated(reason))
    }

    /// Refuses plain text from another host once encryption is required.
    fn check_encryption(&self, connection: &Connection, hello: &Hello) -> Result<(), Status> {
        if !connection.is_exposed || !self.inner.identity.requires_encryption() {
            return Ok(());
        }
        if self.inner.may_log_refusal() {
            let remote = connection.remote();
            let reason = encryption::REFUSAL;
            warn!(peer = %hello.name, version = %hello.version, %remote, reason, "plain text refused on the peer port");
        }
        Err(encryption::refusal())
    }

    fn proof(&self, connection: &Connection, proof: &[u8]) -> Result<Bytes, Status> {
        let mut auth = connection.auth.lock();
        // A challenge is good for one try.
        let (hello, nonce) = match std::mem::replace(&mut *auth, AuthState::Unauthenticated(None)) {
            AuthState::Unauthenticated(Some(exchanged)) => *exchanged,
            AuthState::Unauthenticated(None) => {
                return Err(Status::failed_precondition("say hello first"));
            }
            passed => {
                *auth = passed;
                return Err(Status::failed_precondition("the connection has passed the challenge already"));
            }
        };
        let mut accepted = self.inner.secrets.accepted().into_iter();
        let Some(shared) = accepted.find(|own| secret::verify(own, Side::Dialer, &hello, &nonce, proof)) else {
            if self.inner.may_log_refusal() {
                let remote = connection.remote();
                let hint = secret::stray_character(&self.inner.secrets.current);
                warn!(peer = %hello.name, %remote, hint, "authentication failed: wrong cluster secret");
            }
            return Err(Status::unauthenticated("wrong cluster secret"));
        };

        // Attach this node's proof to refusals too, so that the dialer can trust the introduction that this node has
        // sent.
        let own_proof = secret::prove(shared, Side::Listener, &hello, &nonce);
        let proved = |refusal: Status| Status::with_details(refusal.code(), refusal.message(), own_proof.clone());

        // This check precedes `verify_handshake`, which would make this node dial the duplicate.
        self.inner.check_unique(&hello, connection.remote).map_err(proved)?;
        if !hello.name.is_empty()
            && let Err(reason) = self.inner.identity.verify_handshake(&hello.name, &hello.version, &hello.introduction)
        {
            if self.inner.may_log_incompatible(NodeId::of_name(&hello.name)) {
                warn!(peer = %hello.name, remote = %connection.remote(), %reason, "peer rejected");
            }
            return Err(proved(Status::out_of_range(reason.to_string())));
        }

        if connection.is_exposed {
            connection.cutoff.arm(&self.inner.identity);
        }
        *auth = if hello.name.is_empty() {
            AuthState::Client
        } else {
            let order = self.inner.accepted_proofs.fetch_add(1, Ordering::Relaxed) + 1;
            let node = NodeId::of_name(&hello.name);
            AuthState::Peer(Arc::new(PeerIdentity {
                node,
                name: hello.name.clone(),
                incarnation: hello.incarnation,
                start: hello.start,
                order,
            }))
        };
        Ok(own_proof)
    }

    /// The node at the other end. Lanes and relays are for nodes that were not removed.
    fn peer(&self, connection: &Connection) -> Result<Arc<PeerIdentity>, Status> {
        let AuthState::Peer(peer) = connection.auth.lock().clone() else {
            return Err(Status::permission_denied("lanes are for nodes"));
        };
        if self.inner.is_removed(peer.node) {
            return Err(Status::permission_denied("not a peer of this node any more"));
        }
        Ok(peer)
    }

    fn body_table_bytes(&self) -> usize {
        self.inner.receive_window as usize
    }

    /// Reads a lane until it ends, is succeeded, or the transport stops.
    async fn deliver(
        self,
        peer: Arc<PeerIdentity>,
        lane: Lane,
        inlet: Arc<Inlet>,
        mine: Current,
        mut frames: Streaming<Frame>,
        mut receipts: Receipts,
    ) {
        let process = ProcessId { incarnation: peer.incarnation, start: peer.start };
        let mut reassembly = Reassembly::default();
        let mut bodies = BodyReceiver::new(mine.sequence, self.body_table_bytes(), self.inner.recent_bodies.clone());
        inlet.lender.serve(&bodies.loans);
        let borrow = |stream, keys| {
            if let Some(remote) = self.inner.remote(peer.node) {
                remote.lanes[Lane::Append.number()].borrow_bodies(stream, keys);
            }
        };
        let mut data_at_last_sample = 0;
        let marker = self.inner.marker(peer.node);
        loop {
            // Stop reading while the lane is throttled. Unread frames fill HTTP/2's window, which stops the sender.
            while self.inner.throttles[lane.number()].get().is_some_and(|throttled| throttled()) {
                tokio::time::sleep(THROTTLE_POLL).await;
            }
            let frame = tokio::select! {
                frame = frames.message() => frame,
                () = receipts.send_when_due() => continue,
                () = self.inner.stop.cancelled() => break,
            };
            let frame = match frame {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(status) => {
                    debug!(peer = %peer.name, ?lane, reason = %status.message(), "lane from peer ended");
                    break;
                }
            };

            self.inner.heard(peer.node, process);
            let frame = match reassembly.push(frame) {
                Ok(Some(frame)) => frame,
                Ok(None) => {
                    // A long run of fragments must not hold up this thread's heartbeats.
                    tokio::task::yield_now().await;
                    continue;
                }
                Err(Malformed) => {
                    warn!(peer = %peer.name, ?lane, "malformed fragments, closing the lane");
                    break;
                }
            };

            let bytes = frame.encoded_len();
            inlet.received.fetch_add(bytes as u64, Ordering::Relaxed);
            let frame = match bodies.restore(frame, &borrow).await {
                Ok(Some(frame)) => frame,
                Ok(None) => continue,
                Err(Malformed) => {
                    warn!(peer = %peer.name, ?lane, "frame lacks a shared body, closing the lane");
                    break;
                }
            };

            if let Some(frame::Kind::Beat(beat)) = &frame.kind {
                self.inner.record_beat(peer.node, process, beat);
                let mut answers = !self.inner.replies_by_beat(peer.node, beat) && beat.sequence % BEATS_PER_REPLY == 0;
                if round_trip::is_timed(beat.sequence) {
                    let data = self.inner.data_received(peer.node);
                    answers |= std::mem::replace(&mut data_at_last_sample, data) != data;
                }
                if answers {
                    receipts.answer_beat(beat.sequence);
                }
            }
            if matches!(frame.kind, Some(frame::Kind::Beat(_) | frame::Kind::Open(_)) | None) {
                continue;
            }
            if marker.as_ref().is_some_and(|marker| marker.record_frame(&frame)) {
                continue;
            }

            // Deliver and count the frame under the inlet's lock, so that a stream which replaces this one learns
            // exactly how many frames arrived.
            let Some(handler) = self.inner.handler(lane) else {
                continue;
            };
            let current = inlet.current.lock();
            if *current != mine {
                break;
            }
            inlet.handled.fetch_add(1, Ordering::Relaxed);
            handler(peer.node, frame);
            *inlet.delivered.lock() = Position { stream: mine.sequence, frame: receipts.count(bytes) };
        }

        if lane == Lane::Control {
            self.inner.control_broke(peer.node);
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn challenge(&self, request: Request<ChallengeRequest>) -> Result<Response<ChallengeReply>, Status> {
        let connection = connection(&request)?;
        let step = match request.into_inner().step {
            Some(challenge_request::Step::Hello(hello)) => {
                challenge_reply::Step::Nonce(self.hello(&connection, hello)?)
            }
            Some(challenge_request::Step::Proof(proof)) => {
                challenge_reply::Step::Proof(self.proof(&connection, &proof)?)
            }
            None => return Err(Status::invalid_argument("unknown step of the challenge")),
        };
        Ok(Response::new(ChallengeReply { step: Some(step) }))
    }

    type LaneStream = ReceiverStream<Result<LaneReceipt, Status>>;

    async fn lane(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::LaneStream>, Status> {
        let connection = connection(&request)?;
        let peer = self.peer(&connection)?;
        let wants_receipts = request.metadata().contains_key(receipt::HEADER);

        let mut frames = request.into_inner();
        let Some(Frame { kind: Some(frame::Kind::Open(open)) }) = frames.message().await? else {
            return Err(Status::invalid_argument("a lane starts with `open`"));
        };
        let Some(lane) = Lane::from_number(open.lane) else {
            return Err(Status::invalid_argument("unknown lane"));
        };
        if lane != Lane::Control && self.inner.handler(lane).is_none() {
            return Err(Status::unavailable("not ready for this lane yet"));
        }

        let inlet = self.inner.inlet(peer.node, lane);
        let Some((mine, follows)) = inlet.succeed(&peer, open.sequence) else {
            return Err(Status::aborted("a newer stream has this lane"));
        };
        if lane == Lane::Control {
            info!(peer = %peer.name, remote = %connection.remote(), "peer connected");
            self.inner.names.lock().insert(peer.node, peer.name.clone());
            self.inner.control_opened(peer.node, ProcessId { incarnation: peer.incarnation, start: peer.start });
        }
        *inlet.addresses.lock() = connection.local.zip(connection.remote);
        if follows {
            self.inner.emit(PeerEvent::Gap(peer.node, lane));
        }

        let (replies, response) = mpsc::channel(1);
        let mut response = Response::new(ReceiverStream::new(response));
        if wants_receipts {
            inlet.delivered.lock().write(response.metadata_mut());
        }
        let receipts = Receipts::new(replies, wants_receipts);
        tokio::spawn(self.clone().deliver(peer, lane, inlet, mine, frames, receipts));
        for offered in [fragment::HEADER, relay::HEADER] {
            response.metadata_mut().insert(offered, MetadataValue::from_static("1"));
        }
        bodies::offer(self.body_table_bytes(), response.metadata_mut());
        Ok(response)
    }

    async fn relay(&self, request: Request<RelayRequest>) -> Result<Response<RelayGrant>, Status> {
        let peer = self.peer(&connection(&request)?)?;
        match self.inner.grant_relay(peer.node, request.get_ref()) {
            Err(refusal) if self.inner.hears(NodeId(request.get_ref().target)) => {
                Err(Status::new(relay::TARGET_IS_HEARD, refusal.message()))
            }
            outcome => outcome.map(Response::new),
        }
    }

    type CallStream = Pin<Box<dyn Stream<Item = Result<CallReply, Status>> + Send>>;

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<Self::CallStream>, Status> {
        let connection = connection(&request)?;
        let caller = match &*connection.auth.lock() {
            AuthState::Unauthenticated(_) => {
                return Err(Status::unauthenticated("the connection has not passed the challenge"));
            }
            AuthState::Client => Caller::Client,
            AuthState::Local => Caller::Local,
            AuthState::Peer(peer) => {
                Caller::Node { node: peer.node, name: peer.name.clone(), incarnation: peer.incarnation }
            }
        };

        let handler: Arc<dyn CallHandler> =
            self.inner.call_handler().ok_or_else(|| Status::unimplemented("this node does not accept calls yet"))?;
        let permit = self
            .inner
            .calls
            .clone()
            .try_acquire_owned()
            .map_err(|_| Status::resource_exhausted("too many calls at once"))?;

        let mut marker = match &caller {
            Caller::Node { node, .. } => {
                self.inner.marker(*node).filter(|marker| marker.record_header(request.metadata()))
            }
            Caller::Client | Caller::Local => None,
        };

        // Run the call on the main runtime, because a long call would hold up a peer thread.
        let CallRequest { method, payload } = request.into_inner();
        let (replies, stream) = Replies::channel();
        let stop = self.inner.stop.clone();
        self.inner.main.spawn(async move {
            let _permit = permit;
            let replying = async {
                handler.call(IncomingCall { caller, method, payload }, replies.clone()).await;
                replies.finish().await;
            };
            tokio::select! {
                () = replying => {}
                () = replies.closed() => {}
                () = stop.cancelled() => {}
            }
        });
        let marked = ReceiverStream::new(stream).flat_map(move |reply| {
            let has_payload = reply.as_ref().is_ok_and(|reply| !reply.payload.is_empty());
            let mark = marker.as_mut().filter(|_| has_payload).and_then(Marker::next_reply);
            futures_util::stream::iter(mark.map(Ok).into_iter().chain([reply]))
        });
        Ok(Response::new(Box::pin(marked)))
    }
}
