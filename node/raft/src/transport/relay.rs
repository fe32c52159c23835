//! Reaching a peer through other nodes while the direct link is down.
//!
//! A relay only joins two TCP connections. TLS, the challenge, lanes and calls run through it end to end, so order,
//! gaps and authentication are those of a direct connection, and the target need not know of it.
//!
//! 1. The dialer asks a neighbour for a ticket, on its authenticated control connection.
//! 2. It opens a new connection to that neighbour's peer port, and sends [`PREAMBLE`] and the ticket.
//! 3. The neighbour connects to the target by its own route, which may lead through a further relay, and replies with
//!    [`CONNECTED`]. From then on it copies bytes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tracing::debug;
use warren_env::time::Instant;
use warren_net::tcp::TcpStream;
use warren_proto::ids::NodeId;
use warren_proto::peer::{RelayGrant, RelayRequest};

use super::dial::{CONNECT_TIME, DialError, not_connected};
use super::dialer::RemotePeer;
use super::secret::{self, NONCE_LEN};
use super::wire::peer_client::PeerClient;
use super::{Inner, Transport};

/// In the response to a lane: the listener relays. Nodes that do not say so are never asked.
pub(super) const HEADER: &str = "warren-relay";
/// Its first byte begins neither HTTP/2's preface nor a TLS record.
pub(super) const PREAMBLE: &[u8; 8] = b"WRELAY1\n";
const CONNECTED: u8 = 1;
/// The code with which a node refuses a ticket although it hears the target.
pub(super) const TARGET_IS_HEARD: Code = Code::FailedPrecondition;

/// Tickets and relayed connections at once. A pair of nodes needs ten; with two buffers each they take 16 MiB.
const MAX_CONNECTIONS: usize = 256;
const BUFFER: usize = 32 << 10;
/// Relays on one route.
const MAX_RELAYS: usize = 8;
/// How long a ticket is valid, and how long its holder waits for the route behind the relay.
const TICKET_TIMEOUT: Duration = Duration::from_secs(2);
/// A younger direct route is not offered. When a node starts or a partition heals, the others connect within this time
/// themselves. A relayed route rests on one that is old enough, so a chain of relays waits only once.
const MIN_ROUTE_AGE: Duration = Duration::from_secs(1);
/// A relayed connection is closed after this much silence, which is three of the longest HTTP/2 ping intervals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The way that an open control lane takes to its peer. The other lanes and calls follow it.
#[derive(Clone)]
pub(super) struct Route {
    /// The nodes in between, nearest first; none for a direct connection.
    pub relays: Vec<NodeId>,
    pub opened_at: Instant,
    /// The control connection, if it is direct and the peer relays for others.
    pub relay_service: Option<PeerClient<Channel>>,
}

/// What the neighbours know of a node that cannot be dialled.
pub(super) enum RelaySearch {
    /// The relays of the shortest route, nearest first.
    Found(Vec<NodeId>),
    /// None offers a route, but one hears the node, or is reachable and has not replied.
    Inconclusive,
    /// No reachable neighbour hears it.
    Unheard,
}

/// The tickets that this node has issued.
pub(super) struct Tickets {
    unused: Mutex<HashMap<Bytes, Ticket>>,
    slots: Arc<Semaphore>,
}

struct Ticket {
    target: NodeId,
    /// The dialer and the relays before this one.
    visited: Vec<NodeId>,
    issued_at: Instant,
    _slot: OwnedSemaphorePermit,
}

impl Default for Tickets {
    fn default() -> Self {
        Tickets { unused: Mutex::default(), slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)) }
    }
}

impl Tickets {
    fn issue(&self, target: NodeId, visited: Vec<NodeId>, now: Instant) -> Option<Bytes> {
        let mut unused = self.unused.lock();
        unused.retain(|_, ticket| now.duration_since(ticket.issued_at) < TICKET_TIMEOUT);
        let slot = self.slots.clone().try_acquire_owned().ok()?;
        let key = secret::nonce().ok()?;
        unused.insert(key.clone(), Ticket { target, visited, issued_at: now, _slot: slot });
        Some(key)
    }

    fn redeem(&self, key: &[u8], now: Instant) -> Option<Ticket> {
        self.unused.lock().remove(key).filter(|ticket| now.duration_since(ticket.issued_at) < TICKET_TIMEOUT)
    }
}

impl Transport {
    /// Whether this node's control lane to `peer` is open, directly or through relays.
    pub fn has_route(&self, peer: NodeId) -> bool {
        self.inner.remote(peer).is_some_and(|remote| remote.route().is_some())
    }

    /// The nodes through which this one reaches `peer`, nearest first. Empty if the link is direct or down.
    pub fn relays_to(&self, peer: NodeId) -> Vec<NodeId> {
        self.inner.remote(peer).and_then(|remote| remote.route()).map(|route| route.relays).unwrap_or_default()
    }
}

/// The dialer's side.
impl Inner {
    /// Asks all neighbours for a route to `target`.
    pub(super) async fn find_relays(&self, target: NodeId) -> RelaySearch {
        let neighbours: Vec<_> = self.remotes.read().values().filter(|remote| remote.node != target).cloned().collect();
        let replies = join_all(neighbours.iter().map(|relay| request_ticket(relay, target, &[]))).await;

        let mut routes: Vec<Vec<NodeId>> = Vec::new();
        let mut otherwise = RelaySearch::Unheard;
        for (relay, reply) in neighbours.iter().zip(replies) {
            match reply.map_err(|status| status.code()) {
                Ok(grant) => {
                    routes.push([relay.node].into_iter().chain(grant.relays.into_iter().map(NodeId)).collect())
                }
                Err(TARGET_IS_HEARD) => otherwise = RelaySearch::Inconclusive,
                Err(Code::DeadlineExceeded) if self.hears(relay.node) => otherwise = RelaySearch::Inconclusive,
                Err(_) => {}
            }
        }
        routes.into_iter().min_by_key(|relays| (relays.len(), relays[0])).map_or(otherwise, RelaySearch::Found)
    }

    /// Opens a connection that `relay` joins to the peer port of `target`.
    pub(super) async fn connect_through(
        &self,
        relay: NodeId,
        target: NodeId,
        visited: &[NodeId],
    ) -> Result<TcpStream, DialError> {
        let relay = self.remote(relay).ok_or_else(|| DialError::Unreachable("the relay was removed".into()))?;
        let refused = |status: Status| DialError::Unreachable(format!("relay {}: {}", relay.name, status.message()));
        let grant = request_ticket(&relay, target, visited).await.map_err(refused)?;

        // Report any failure to reach the relay as `Unreachable`. `Refused` would wrongly suggest that the target's
        // process has ended.
        let unreachable = |error: DialError| DialError::Unreachable(format!("relay {}: {error}", relay.name));
        let mut stream = self.resolver.connect(&relay.address).await.map_err(unreachable)?;
        let redeeming = async {
            stream.write_all(&[&PREAMBLE[..], &grant.ticket].concat()).await?;
            stream.read_u8().await
        };
        match timeout(TICKET_TIMEOUT, redeeming).await {
            Ok(Ok(CONNECTED)) => Ok(stream),
            Ok(Err(error)) => Err(unreachable(not_connected(&error))),
            Ok(Ok(_)) | Err(_) => Err(DialError::Unreachable(format!("relay {} did not connect", relay.name))),
        }
    }
}

async fn request_ticket(relay: &RemotePeer, target: NodeId, visited: &[NodeId]) -> Result<RelayGrant, Status> {
    let mut service =
        relay.route().and_then(|route| route.relay_service).ok_or_else(|| Status::unavailable("not connected"))?;
    let request = RelayRequest { target: target.0, visited: visited.iter().map(|node| node.0).collect() };
    let reply =
        timeout(CONNECT_TIME, service.relay(request)).await.map_err(|_| Status::deadline_exceeded("no reply"))?;
    reply.map(tonic::Response::into_inner)
}

/// The relay's side.
impl Inner {
    /// Replies to a peer's request for a ticket. The target is one of this node's own peers, never an address.
    pub(super) fn grant_relay(&self, caller: NodeId, request: &RelayRequest) -> Result<RelayGrant, Status> {
        crate::failpoint!("peer.relay", Err(Status::unavailable("relaying is turned off")));
        let target = NodeId(request.target);
        let route = self.remote(target).and_then(|remote| remote.route());
        let Some(route) = route.filter(|route| !route.relays.is_empty() || route.opened_at.elapsed() >= MIN_ROUTE_AGE)
        else {
            return Err(Status::unavailable("no route to the target"));
        };
        if request.visited.len() + route.relays.len() >= MAX_RELAYS {
            return Err(Status::unavailable("the route is too long"));
        }

        // Refuse a route through a node that the request has already passed. Two nodes that lose the target at the same
        // time would otherwise relay through each other.
        let visited: Vec<NodeId> = request.visited.iter().copied().map(NodeId).chain([caller]).collect();
        if visited.iter().any(|node| *node == self.me || route.relays.contains(node)) {
            return Err(Status::unavailable("the route is a loop"));
        }

        let ticket = self.tickets.issue(target, visited, Instant::now());
        let ticket = ticket.ok_or_else(|| Status::resource_exhausted("too many relayed connections"))?;
        Ok(RelayGrant { ticket, relays: route.relays.iter().map(|node| node.0).collect() })
    }

    /// Serves an accepted connection that begins like [`PREAMBLE`], until either end closes.
    pub(super) async fn relay(&self, mut dialer: TcpStream) {
        if let Err(error) = self.join(&mut dialer).await {
            debug!(remote = ?dialer.peer_addr().ok(), %error, "relayed connection ended");
        }
    }

    async fn join(&self, dialer: &mut TcpStream) -> io::Result<()> {
        let mut opening = [0; PREAMBLE.len() + NONCE_LEN];
        timeout(TICKET_TIMEOUT, dialer.read_exact(&mut opening)).await??;
        let ticket = opening.strip_prefix(PREAMBLE).and_then(|key| self.tickets.redeem(key, Instant::now()));
        let ticket = ticket.ok_or_else(|| io::Error::other("unknown ticket"))?;

        let remote = self.remote(ticket.target).ok_or_else(|| io::Error::other("the target was removed"))?;
        let connected = match remote.next_relay() {
            Some(next) => self.connect_through(next, ticket.target, &ticket.visited).await,
            None => self.resolver.connect(&remote.address).await,
        };
        let mut target = connected.map_err(io::Error::other)?;
        dialer.write_u8(CONNECTED).await?;

        let (from_dialer, to_dialer) = dialer.split();
        let (from_target, to_target) = target.split();
        // Close both connections as soon as one direction ends. HTTP/2 does not use half-closed connections, and an
        // unreachable end would never close its side.
        tokio::select! {
            ended = copy(from_dialer, to_target) => ended,
            ended = copy(from_target, to_dialer) => ended,
            () = remote.stop.cancelled() => Ok(()),
        }
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        match timeout(IDLE_TIMEOUT, from.read(&mut buffer)).await?? {
            0 => return Ok(()),
            read => timeout(IDLE_TIMEOUT, to.write_all(&buffer[..read])).await??,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_valid_once_and_briefly() {
        let tickets = Tickets::default();
        let now = Instant::now();
        let [first, second] = [1, 2].map(|target| tickets.issue(NodeId(target), Vec::new(), now).unwrap());
        assert_eq!(tickets.redeem(&first, now).map(|ticket| ticket.target), Some(NodeId(1)));
        assert!(tickets.redeem(&first, now).is_none());
        assert!(tickets.redeem(&second, now + TICKET_TIMEOUT).is_none());
    }

    #[test]
    fn connections_and_unused_tickets_share_one_bound() {
        let tickets = Tickets::default();
        let now = Instant::now();
        let issue = |at| tickets.issue(NodeId(1), Vec::new(), at);
        let connection = tickets.redeem(&issue(now).unwrap(), now);
        assert_eq!(std::iter::from_fn(|| issue(now)).count(), MAX_CONNECTIONS - 1);
        let later = now + TICKET_TIMEOUT;
        assert_eq!(std::iter::from_fn(|| issue(later)).count(), MAX_CONNECTIONS - 1, "unused tickets expire");
        drop(connection);
        assert!(issue(later).is_some());
    }
}
