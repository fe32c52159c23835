//! Delays the reply to a write until the other nodes have applied it, or know that they are behind.
//!
//! A client always finds what it declared on its own node. But it may tell a client on another node, which could use
//! the object before that node has applied the change. Usually all nodes apply a write within a millisecond. The leader
//! learns that from its followers' Raft responses, and tells the nodes that recently forwarded commands.
//!
//! If the leader's report is late, the writer makes two calls to each node, with at most one of each kind in flight:
//!
//! | call | the other node | the reply waits for it |
//! |---|---|---|
//! | [`ANNOUNCE`] | answers at once, and holds its publishes (`lag`) until it has caught up | while the node is reachable |
//! | [`APPLIED`] | answers once it has applied the write | for [`DEFAULT_WAIT`] |
//!
//! If `metadata_store.visibility_wait` is set, it replaces both limits in the last column.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_proto::ids::{NodeId, Reference};
use warren_proto::peer::broker_message::Kind;
use warren_raft::transport::{CallError, Transport};

use super::lag::Lag;
use super::peers::send_one;
use crate::peer_calls::{Codec, Method};

/// The peer call that returns once a node has applied a given index.
pub const APPLIED: Method<u64, u64> =
    Method::new("metadata.applied", Codec::BIG_ENDIAN, Codec::BIG_ENDIAN).open_to_tools();
/// The peer call that tells a node when routes last changed.
pub const ANNOUNCE: Method<Bytes, ()> = Method::new("metadata.announce", Codec::RAW, Codec::EMPTY);

/// How long a reply waits for other nodes to apply its write, so that listings and logins on those nodes reflect the
/// write too.
pub const DEFAULT_WAIT: Duration = Duration::from_millis(50);

/// After this long an announcement is repeated. It outlasts the round trip of any link that works.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a reply checks that the node it waits for is still reachable.
const REACH_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How long a node waits for the requested index before it replies with the one that it has.
pub const VISIBILITY_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause after a question that got no reply.
const PAUSE: Duration = Duration::from_millis(100);
/// A node that has forwarded no command for this long gets no more reports.
const WRITER_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The applied indexes of the other nodes, as far as this one knows them.
pub(super) struct Visibility {
    transport: Transport,
    runtime: Handle,
    /// `metadata_store.visibility_wait`, if it is set.
    wait: Option<Duration>,
    lag: Arc<Lag>,
    /// This node's applied index.
    applied: AtomicU64,
    peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    /// On the leader: the nodes that recently forwarded commands.
    waiting: Mutex<HashMap<NodeId, Waiting>>,
}

struct Peer {
    known: Arc<Progress>,
    /// The highest index that this peer must apply for a waiting reply.
    wanted: watch::Sender<u64>,
    /// The highest revision that must be announced to this peer for a waiting reply.
    to_announce: watch::Sender<u64>,
}

/// What the calls to a node have found out.
#[derive(Default)]
struct Progress {
    /// A lower bound of its applied index.
    applied: watch::Sender<u64>,
    /// The revision up to which it has heard of all changes of routes.
    heard: watch::Sender<u64>,
}

struct Waiting {
    /// When it last sent a command.
    since: Instant,
    /// The last index that was reported to it.
    told: u64,
}

impl Visibility {
    /// Must be called inside the runtime that will make the calls to other nodes.
    pub fn new(transport: Transport, wait: Option<Duration>, lag: Arc<Lag>) -> Self {
        Visibility {
            transport,
            runtime: Handle::current(),
            wait,
            lag,
            applied: Default::default(),
            peers: Default::default(),
            waiting: Default::default(),
        }
    }

    /// This node has applied the log up to `index`.
    pub fn applied_here(&self, index: u64, others: impl FnOnce() -> Vec<NodeId>) {
        self.applied.store(index, Ordering::Release);
        if !self.waiting.lock().is_empty() {
            self.tell_waiting(&others());
        }
    }

    /// On the leader: records a follower's applied index. `others` are all nodes but this one.
    pub fn applied_by(&self, node: NodeId, index: u64, others: &[NodeId]) {
        if raise(&self.peer(node).known.applied, index) {
            self.tell_waiting(others);
        }
    }

    /// On the leader: notes that `node` forwarded a command.
    pub fn note_writer(&self, node: NodeId) {
        let since = Instant::now();
        let mut waiting = self.waiting.lock();
        waiting.entry(node).or_insert(Waiting { since, told: 0 }).since = since;
    }

    /// Reports to each recent writer the index that all other running nodes have applied.
    fn tell_waiting(&self, others: &[NodeId]) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, node| node.since.elapsed() <= WRITER_IDLE_TIMEOUT);
        for (node, known) in waiting.iter_mut() {
            let applied = self.min_applied(others.iter().copied().filter(|other| other != node));
            let applied = applied.min(self.applied.load(Ordering::Acquire));
            if applied > known.told && send_one(&self.transport, *node, Kind::MetadataApplied(applied)) {
                known.told = applied;
            }
        }
    }

    /// Records that the leader and all other running nodes have applied `index`.
    pub fn applied_by_all(&self, leader: NodeId, index: u64) {
        let peers = self.peers.lock();
        let up = peers.iter().filter(|(node, _)| **node == leader || self.transport.is_up(**node));
        for (_, peer) in up {
            raise(&peer.known.applied, index);
        }
    }

    /// Those of `nodes` that are up and not known to have applied `index`.
    fn behind(&self, index: u64, nodes: &[NodeId]) -> Vec<(NodeId, Arc<Peer>)> {
        let up = nodes.iter().filter(|node| self.transport.is_up(**node));
        up.map(|node| (*node, self.peer(*node))).filter(|(_, peer)| *peer.known.applied.borrow() < index).collect()
    }

    /// Waits until `nodes` have applied `index`, or for as long as a reply may be held back for that.
    pub async fn await_applied(&self, index: u64, nodes: &[NodeId]) {
        let deadline = Instant::now() + self.wait.unwrap_or(DEFAULT_WAIT);
        let behind = self.behind(index, nodes);

        // Ask all peers before awaiting the first reply, so that the calls overlap.
        for (_, peer) in &behind {
            raise(&peer.wanted, index);
        }

        for (_, peer) in behind {
            let _ = tokio::time::timeout_at(deadline, reach(&peer.known.applied, index)).await;
        }
    }

    /// Waits until each of `nodes` has heard of the change at `revision`, has applied its log `index`, or is
    /// unreachable. `timeout` applies unless a wait is configured.
    pub async fn announce(&self, revision: Reference, index: u64, nodes: &[NodeId], timeout: Duration) {
        let behind = self.behind(index, nodes);
        if behind.is_empty() {
            return;
        }
        for (_, peer) in &behind {
            raise(&peer.to_announce, revision.0);
        }

        let all_know = async {
            for (node, peer) in behind {
                while self.transport.is_up(node) && self.transport.has_route(node) {
                    tokio::select! {
                        biased;
                        () = reach(&peer.known.heard, revision.0) => break,
                        () = reach(&peer.known.applied, index) => break,
                        () = tokio::time::sleep(REACH_CHECK_INTERVAL) => {}
                    }
                }
            }
        };
        let _ = tokio::time::timeout(self.wait.unwrap_or(timeout), all_know).await;
    }

    /// The lowest known applied index among the `nodes` that are up; `u64::MAX` if none is.
    pub fn min_applied(&self, nodes: impl Iterator<Item = NodeId>) -> u64 {
        let up = nodes.filter(|node| self.transport.is_up(*node));
        up.map(|node| *self.peer(node).known.applied.borrow()).min().unwrap_or(u64::MAX)
    }

    fn peer(&self, node: NodeId) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let peer =
                Peer { known: Arc::default(), wanted: watch::Sender::new(0), to_announce: watch::Sender::new(0) };
            let lag = Arc::clone(&self.lag);
            self.runtime.spawn(ask(node, self.transport.clone(), Arc::clone(&peer.known), peer.wanted.subscribe()));
            self.runtime.spawn(send_announcements(
                node,
                self.transport.clone(),
                lag,
                Arc::clone(&peer.known),
                peer.to_announce.subscribe(),
            ));
            Arc::new(peer)
        });
        Arc::clone(peer)
    }
}

/// Raises a watched number to `to`, and returns whether it grew. Watchers wake only then.
fn raise(number: &watch::Sender<u64>, to: u64) -> bool {
    number.send_if_modified(|number| {
        let more = to > *number;
        *number = to.max(*number);
        more
    })
}

async fn reach(number: &watch::Sender<u64>, least: u64) {
    let _ = number.subscribe().wait_for(|number| *number >= least).await;
}

/// Polls a node's applied index whenever a reply waits for a higher one. Ends when its [`Peer`] is dropped.
async fn ask(node: NodeId, transport: Transport, known: Arc<Progress>, mut wanted: watch::Receiver<u64>) {
    loop {
        let index = match wanted.wait_for(|wanted| *wanted > *known.applied.borrow()).await {
            Ok(index) => *index,
            Err(_) => return,
        };

        match query_applied(&transport, node, index).await {
            Some(told) => {
                raise(&known.applied, told);
            }
            None => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Calls [`ANNOUNCE`] whenever a reply waits for a node to hear of a change. Ends when its [`Peer`] is dropped.
async fn send_announcements(
    node: NodeId,
    transport: Transport,
    lag: Arc<Lag>,
    known: Arc<Progress>,
    mut wanted: watch::Receiver<u64>,
) {
    while wanted.wait_for(|wanted| *wanted > *known.heard.borrow()).await.is_ok() {
        // Read the applied revision before building the announcement, so that the announcement covers all changes up to
        // that revision.
        let complete = lag.applied();
        match ANNOUNCE.ask(&transport, node, &lag.announcement(), ANNOUNCE_TIMEOUT).await {
            Err(error) if error.is_busy() => tokio::time::sleep(PAUSE).await,
            // A node that refuses the call for another reason is not running its broker, and will catch up before it
            // serves.
            Ok(()) | Err(CallError::Failed { .. }) => {
                raise(&known.heard, complete.0);
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// A node's applied index, once that has reached `index` or the node has waited for [`VISIBILITY_TIMEOUT`].
pub(super) async fn query_applied(transport: &Transport, node: NodeId, index: u64) -> Option<u64> {
    APPLIED.ask(transport, node, &index, 2 * VISIBILITY_TIMEOUT).await.ok()
}
