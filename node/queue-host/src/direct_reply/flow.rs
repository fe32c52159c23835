//! Applies back-pressure to *servers*, the clients that publish direct replies, when their requesters have no room.
//!
//! A server's session asks [`QueueTransport::must_wait_for`] after each batch of replies. For a requester on the same
//! node, that is the requester's [`Room`]. For a requester on a peer, two things can make the server wait:
//!
//! - The replies for which the peer has sent no receipt fill a *window*. This bounds what is on its way, and what a
//!   suspected peer gets at once when it resumes.
//! - The peer has named the requester in a *hold*, the list of its requesters that are full. The peer repeats the list
//!   while it is not empty, and a list that is not repeated expires. So a lost call or a crash holds no server for long.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use warren_cluster::peer_calls::Method;
use warren_env::time::Instant;
use warren_proto::ids::{NodeId, SessionRef};
use warren_raft::meter::{Charge, Meter};
use warren_raft::transport::Transport;

use super::requester::{REPLY_OVERHEAD, Room};
use crate::queue_rpc::protocol::{Body, QueueEvent, ToSession};
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::queue_rpc::registry::{SessionEvent, Sessions};

/// The size of the window on a local network. A peer sends a receipt for each MiB.
const WINDOW_BYTES: usize = 4 << 20;
/// The size of the window while the peer is suspected. A server's other callers wait once it is full, so it takes
/// what a burst of replies can be.
const SUSPECTED_WINDOW_BYTES: usize = 64 << 20;
/// The requesters' node makes this call to replace its hold on the servers' node.
pub(crate) const HOLD: Method<Hold, ()> = Method::json("replies/hold");
const HOLD_INTERVAL: Duration = Duration::from_millis(250);
const HOLD_LEASE: Duration = Duration::from_secs(2);

/// The sessions of one node that have no room for direct replies.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hold {
    node: u64,
    incarnation: u64,
    sessions: FxHashSet<u64>,
}

/// The sessions that wait for room, by their ids. A session that misses its wake-up checks again at its next tick.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<FxHashMap<u64, Box<dyn Fn() + Send>>>);

impl Waiters {
    pub fn add(&self, session: u64, wake: impl Fn() + Send + 'static) {
        self.0.lock().insert(session, Box::new(wake));
    }

    pub fn wake_all(&self) {
        let waiters = std::mem::take(&mut *self.0.lock());
        waiters.into_values().for_each(|wake| wake());
    }
}

/// A node's flow control state for the direct replies that it sends and receives.
#[derive(Default)]
pub(crate) struct ReplyFlow {
    pub waiters: Arc<Waiters>,
    /// The peers that this node's servers have replied to.
    outbound: Mutex<FxHashMap<NodeId, Outbound>>,
    /// For each peer, the full requesters on this node that the peer's servers have replied to. While a peer has an
    /// entry, a `send_holds` task sends it this list.
    holds: Mutex<FxHashMap<NodeId, SentHold>>,
}

struct Outbound {
    /// The bytes of the replies for which the peer has sent no receipt. The limit equals that of this node's account
    /// for direct replies.
    in_transit: Meter,
    hold: Option<(Hold, Instant)>,
    /// Whether the latest reply was dropped.
    is_dropping: bool,
}

#[derive(Default)]
struct SentHold {
    sessions: FxHashSet<u64>,
    changed: Arc<Notify>,
}

/// Counts a reply in its peer's window, until the lane drops the reply's frame.
pub(crate) struct InTransit {
    charge: Charge,
    window: usize,
    waiters: Arc<Waiters>,
}

impl Drop for InTransit {
    fn drop(&mut self) {
        let was_full = self.charge.meter().used() >= self.window;
        self.charge.set(0);
        if was_full && self.charge.meter().used() < self.window {
            self.waiters.wake_all();
        }
    }
}

impl ReplyFlow {
    /// Replaces a peer's hold with the one that it has just sent.
    pub fn set_hold(&self, hold: Hold) {
        if let Some(peer) = self.outbound.lock().get_mut(&NodeId(hold.node)) {
            peer.hold = Some((hold, Instant::now()));
        }
        self.waiters.wake_all();
    }
}

impl Sessions {
    /// Whether a session on this node has room for a reply. An ended session counts as having room, so no server waits
    /// for it.
    fn room_of(&self, session: u64) -> Room {
        self.sender_of(session).map_or(Room::Available, |sender| sender.requester().room(&self.budget().direct_replies))
    }

    /// Hands a reply to its requester on this node, or counts it as dropped.
    fn deliver_reply(&self, mut to: ToSession) {
        let sender = self.sender_of(to.session.id).filter(|_| to.session.incarnation == self.incarnation());
        let Some(sender) = sender else { return self.count_dropped_reply() };
        let requester = sender.requester();
        let account = &self.budget().direct_replies;

        if requester.room(account) == Room::Stopped {
            if requester.begin_dropping() {
                let cause = "the requester has stopped reading";
                tracing::warn!(connection = sender.connection(), cause, "dropping direct replies");
            }
            return self.count_dropped_reply();
        }

        for reply in containers(&mut to) {
            *reply = requester.charge(std::mem::take(reply), account, &self.reply_flow.waiters);
        }
        if !sender.send(SessionEvent::Queue(to)) {
            self.count_dropped_reply();
        }
    }
}

impl QueueTransport {
    /// Sends a reply to its requester. A reply for a suspected peer is kept until the peer is back or gone.
    pub(super) fn send_reply(&self, to: ToSession) {
        let node = to.session.node;
        if node == self.me {
            return self.sessions.deliver_reply(to);
        }
        match self.begin_transit(node, to.event.body_bytes()) {
            Some(transit) => self.forward_reply(to, transit),
            None => self.sessions.count_dropped_reply(),
        }
    }

    /// Counts a reply in its peer's window. Returns `None` if the reply has to be dropped, because the peer is gone, or
    /// is suspected and has reached the limit of `in_transit`. A server sends at most one batch beyond the window, so
    /// it takes many servers to reach that limit.
    fn begin_transit(&self, node: NodeId, bytes: usize) -> Option<InTransit> {
        if self.is_gone(node) {
            return None;
        }
        let is_suspected = !self.is_up(node);
        let window = self.reply_window(node);

        let flow = &self.sessions.reply_flow;
        let mut outbound = flow.outbound.lock();
        let peer = outbound.entry(node).or_insert_with(|| {
            let in_transit = Meter::new(self.sessions.budget().direct_replies.limit());
            Outbound { in_transit, hold: None, is_dropping: false }
        });

        let is_dropped = is_suspected && peer.in_transit.is_spent();
        if !std::mem::replace(&mut peer.is_dropping, is_dropped) && is_dropped {
            let cause = "the requesters' node is silent";
            tracing::warn!(peer = %self.name_of(node), cause, "dropping direct replies");
        }
        let charge = (!is_dropped).then(|| peer.in_transit.charge(bytes + REPLY_OVERHEAD))?;
        Some(InTransit { charge, window, waiters: Arc::clone(&flow.waiters) })
    }

    fn reply_window(&self, node: NodeId) -> usize {
        let limit = self.sessions.budget().direct_replies.limit();
        if self.is_up(node) {
            (self.window_scale() * WINDOW_BYTES).min(limit / 4)
        } else {
            SUSPECTED_WINDOW_BYTES.min(limit / 2)
        }
    }

    /// Whether a server should wait before it sends this requester more replies.
    pub(crate) fn must_wait_for(&self, requester: SessionRef) -> bool {
        if requester.node == self.me {
            return self.sessions.room_of(requester.id) == Room::Full;
        }
        if self.is_gone(requester.node) {
            return false;
        }

        let window = self.reply_window(requester.node);
        let is_held = |(hold, received_at): &(Hold, Instant)| {
            hold.incarnation == requester.incarnation
                && hold.sessions.contains(&requester.id)
                && received_at.elapsed() < HOLD_LEASE
        };
        let outbound = self.sessions.reply_flow.outbound.lock();
        outbound
            .get(&requester.node)
            .is_some_and(|peer| peer.in_transit.used() >= window || peer.hold.as_ref().is_some_and(is_held))
    }

    /// Delivers a reply from a server on `peer`. If the requester is now full, it is added to the hold for that peer.
    pub(crate) fn reply_arrived(&self, peer: NodeId, mut to: ToSession) {
        // Copy the data: a slice would keep the peer's whole frame in memory without charging it to the account.
        if let QueueEvent::Deliver { tag, .. } = &mut to.event {
            *tag = Bytes::copy_from_slice(tag);
        }
        containers(&mut to).for_each(|reply| *reply = Bytes::copy_from_slice(reply));

        let session = to.session.id;
        self.sessions.deliver_reply(to);
        if self.sessions.room_of(session) != Room::Full {
            return;
        }

        let mut holds = self.sessions.reply_flow.holds.lock();
        let hold = holds.entry(peer).or_insert_with(|| {
            self.runtime.spawn(send_holds(Arc::clone(&self.sessions), self.transport.clone(), peer));
            SentHold::default()
        });
        if hold.sessions.insert(session) {
            hold.changed.notify_one();
        }
    }
}

/// The stored messages of a direct reply.
fn containers(to: &mut ToSession) -> impl Iterator<Item = &mut Bytes> {
    let messages = if let QueueEvent::Deliver { messages, .. } = &mut to.event { &mut messages[..] } else { &mut [] };
    messages
        .iter_mut()
        .filter_map(|message| if let Body::Here(stored) = &mut message.body { Some(stored) } else { None })
}

/// Sends a peer its hold whenever the hold changes or is due for renewal, until it is empty. One task makes all these
/// calls to a peer, so they arrive in order.
async fn send_holds(sessions: Arc<Sessions>, transport: Transport, peer: NodeId) {
    let flow = &sessions.reply_flow;
    let Some(changed) = flow.holds.lock().get(&peer).map(|hold| Arc::clone(&hold.changed)) else { return };
    let mut sent = FxHashSet::default();
    let mut renew_at = Instant::now();

    loop {
        // Register for a wake-up as a local server's session does, under an id that no session has.
        let woken = Arc::clone(&changed);
        flow.waiters.add(peer.0 | (1 << 63), move || woken.notify_one());

        let full = {
            let mut holds = flow.holds.lock();
            let Some(hold) = holds.get_mut(&peer) else { return };
            hold.sessions.retain(|session| sessions.room_of(*session) == Room::Full);
            if hold.sessions.is_empty() && sent.is_empty() {
                holds.remove(&peer);
                return;
            }
            hold.sessions.clone()
        };

        if full != sent || Instant::now() >= renew_at {
            renew_at = Instant::now() + HOLD_INTERVAL;
            let hold = Hold { node: sessions.node().0, incarnation: sessions.incarnation(), sessions: full };
            // Ignore a failure: the next renewal repeats the hold. If the last call fails, the peer lets its hold
            // expire.
            let _ = HOLD.ask(&transport, peer, &hold, HOLD_LEASE).await;
            sent = hold.sessions;
        }
        let _ = tokio::time::timeout_at(renew_at, changed.notified()).await;
    }
}
