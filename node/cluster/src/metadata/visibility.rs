//! Delays the reply to a write until the other nodes have applied it.
//!
//! A client always finds what it declared on its own node. But it may tell a client on another node, which then gets
//! there before the change does. So a reply waits, for at most `metadata_store.visibility_wait`, until every running
//! node has applied the write. The leader learns that from its followers' Raft responses, and tells the nodes that
//! recently forwarded commands. A node that hears nothing soon asks the others itself, with one call at a time to each.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_proto::ids::NodeId;
use warren_proto::peer::broker_message::Kind;
use warren_raft::transport::{CallTarget, Transport};

use super::peers::send_one;

/// The peer call that returns once a node has applied a given index.
pub const APPLIED: &str = "metadata.applied";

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
    wait: Duration,
    /// This node's applied index. A leader with a slow disk applies entries after its followers.
    applied: AtomicU64,
    peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    /// On the leader: the nodes that recently forwarded commands.
    waiting: Mutex<HashMap<NodeId, Waiting>>,
}

struct Peer {
    /// A lower bound of its applied index.
    applied: Arc<watch::Sender<u64>>,
    /// The highest index that a reply waits for.
    wanted: watch::Sender<u64>,
}

struct Waiting {
    /// When it last sent a command.
    since: Instant,
    /// The last index that was reported to it.
    told: u64,
}

impl Visibility {
    /// Must be called inside the runtime that will make the calls to other nodes.
    pub fn new(transport: Transport, wait: Duration) -> Self {
        Visibility {
            transport,
            runtime: Handle::current(),
            wait,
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
        if raise(&self.peer(node).applied, index) {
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
            raise(&peer.applied, index);
        }
    }

    /// Asks all of these nodes that are up, and waits until they have applied `index`, or for as long as a reply may be
    /// held back.
    pub async fn wait(&self, index: u64, nodes: impl Iterator<Item = NodeId>) {
        let deadline = Instant::now() + self.wait;
        let others = nodes.filter(|node| self.transport.is_up(*node));
        let behind: Vec<Arc<Peer>> =
            others.map(|node| self.peer(node)).filter(|peer| *peer.applied.borrow() < index).collect();

        // All are asked before the first reply is awaited, so that the calls overlap.
        for peer in &behind {
            raise(&peer.wanted, index);
        }
        for peer in behind {
            let mut applied = peer.applied.subscribe();
            if tokio::time::timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await.is_err() {
                return;
            }
        }
    }

    /// The lowest known applied index among the `nodes` that are up; `u64::MAX` if none is.
    pub fn min_applied(&self, nodes: impl Iterator<Item = NodeId>) -> u64 {
        let up = nodes.filter(|node| self.transport.is_up(*node));
        up.map(|node| *self.peer(node).applied.borrow()).min().unwrap_or(u64::MAX)
    }

    fn peer(&self, node: NodeId) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let applied = Arc::new(watch::Sender::new(0));
            let wanted = watch::Sender::new(0);
            self.runtime.spawn(ask(node, self.transport.clone(), Arc::clone(&applied), wanted.subscribe()));
            Arc::new(Peer { applied, wanted })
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

/// Polls a node's applied index whenever a reply waits for a higher one. Ends when its [`Peer`] is dropped.
async fn ask(node: NodeId, transport: Transport, applied: Arc<watch::Sender<u64>>, mut wanted: watch::Receiver<u64>) {
    loop {
        let index = match wanted.wait_for(|wanted| *wanted > *applied.borrow()).await {
            Ok(index) => *index,
            Err(_) => return,
        };

        match query_applied(&transport, node, index).await {
            Some(told) => {
                raise(&applied, told);
            }
            None => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// A node's applied index, once that has reached `index` or the node has waited for [`VISIBILITY_TIMEOUT`].
pub(super) async fn query_applied(transport: &Transport, node: NodeId, index: u64) -> Option<u64> {
    let reply = async {
        let question = Bytes::copy_from_slice(&index.to_be_bytes());
        transport.call(CallTarget::Node(node), APPLIED, question, 2 * VISIBILITY_TIMEOUT).await?.one().await
    };
    reply.await.ok().and_then(|bytes| Some(u64::from_be_bytes(bytes.as_ref().try_into().ok()?)))
}
