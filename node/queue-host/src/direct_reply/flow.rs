//! Brings direct replies to their requesters' node, and slows *servers*, the clients that publish them, to the speed
//! of that path.
//!
//! A server's session asks [`QueueTransport::is_reply_path_congested`] after each batch of replies. The path to a peer
//! is congested while the replies without its receipt fill a *window*, and the path within this node while backlogs
//! wait for a slow disk. Neither depends on a requester, and nobody waits for a silent peer.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_proto::ids::{NodeId, SessionRef};
use warren_raft::meter::{Charge, Meter};

use super::queue::{self, REPLY_OVERHEAD, ReplyQueue};
use crate::queue_rpc::protocol::{Body, QueueEvent, ToSession};
use crate::queue_rpc::queue_transport::QueueTransport;

/// The size of the window on a local network. A peer sends a receipt for each MiB.
const WINDOW_BYTES: usize = 4 << 20;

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

/// A node's state for the direct replies that it sends and receives.
pub(crate) struct ReplyFlow {
    pub waiters: Arc<Waiters>,
    /// The queue of each address that has a consumer, by the id of its session.
    pub(super) queues: Mutex<FxHashMap<u64, Arc<ReplyQueue>>>,
    /// The bytes of backlogs that wait for a slow disk.
    pub(super) unwritten: Meter,
    /// The peers that this node's servers have replied to.
    outbound: Mutex<FxHashMap<NodeId, Outbound>>,
}

impl Default for ReplyFlow {
    fn default() -> Self {
        ReplyFlow {
            waiters: Arc::default(),
            queues: Mutex::default(),
            unwritten: Meter::new(2 * WINDOW_BYTES),
            outbound: Mutex::default(),
        }
    }
}

impl ReplyFlow {
    /// The queue of a session's address, if `secret` is that of the address.
    pub(super) fn queue(&self, session: u64, secret: &[u8]) -> Option<Arc<ReplyQueue>> {
        self.queues.lock().get(&session).filter(|queue| queue.has_secret(secret)).cloned()
    }
}

struct Outbound {
    /// The bytes of the replies for which the peer has sent no receipt. The limit is what may wait for a silent peer.
    in_transit: Meter,
    /// Whether the latest reply was dropped.
    is_dropping: bool,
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

impl QueueTransport {
    /// Sends a reply to its requester. A reply for a suspected peer is kept until the peer is back or gone.
    pub(super) fn send_reply(&self, requester: SessionRef, secret: &Bytes, reply: Bytes) {
        if requester.node == self.me {
            return self.deliver_reply(requester, secret, reply);
        }
        match self.begin_transit(requester.node, reply.len()) {
            Some(transit) => {
                let to = ToSession { leader: self.me, ..queue::event(requester, secret.clone(), reply) };
                self.forward_reply(to, transit);
            }
            None => self.sessions.count_dropped_replies(1),
        }
    }

    /// Delivers the replies of a server on a peer.
    pub(crate) fn reply_arrived(&self, to: ToSession) {
        let QueueEvent::Deliver { tag, messages, .. } = to.event else { return };
        for message in messages {
            // Copy the reply: a slice would keep the peer's whole frame in memory without charging it to the account.
            if let Body::Here(reply) = message.body {
                self.deliver_reply(to.session, &tag, Bytes::copy_from_slice(&reply));
            }
        }
    }

    fn deliver_reply(&self, requester: SessionRef, secret: &[u8], reply: Bytes) {
        let queue = self.sessions.reply_flow.queue(requester.id, secret);
        match queue.filter(|_| requester.incarnation == self.sessions.incarnation()) {
            Some(queue) => queue.push(reply, &self.runtime),
            None => self.sessions.count_dropped_replies(1),
        }
    }

    /// Counts a reply in its peer's window. Returns `None` if the reply has to be dropped, because the peer is gone, or
    /// is suspected and has reached the limit of `in_transit`.
    fn begin_transit(&self, node: NodeId, bytes: usize) -> Option<InTransit> {
        if self.is_gone(node) {
            return None;
        }
        let is_suspected = !self.is_up(node);
        let window = self.reply_window();

        let flow = &self.sessions.reply_flow;
        let mut outbound = flow.outbound.lock();
        let new = || Outbound { in_transit: Meter::new(self.max_in_transit()), is_dropping: false };
        let peer = outbound.entry(node).or_insert_with(new);

        let is_dropped = is_suspected && peer.in_transit.is_spent();
        if !std::mem::replace(&mut peer.is_dropping, is_dropped) && is_dropped {
            let cause = "the requesters' node is silent";
            tracing::warn!(peer = %self.name_of(node), cause, "dropping direct replies");
        }
        let charge = (!is_dropped).then(|| peer.in_transit.charge(bytes + REPLY_OVERHEAD))?;
        Some(InTransit { charge, window, waiters: Arc::clone(&flow.waiters) })
    }

    /// The bytes of replies that may wait for one silent peer: a quarter of the memory watermark, and several windows.
    fn max_in_transit(&self) -> usize {
        (self.sessions.budget().watermark() / 4).max(4 * WINDOW_BYTES)
    }

    fn reply_window(&self) -> usize {
        (self.window_scale() * WINDOW_BYTES).min(self.max_in_transit() / 4)
    }

    /// Whether a server should wait before it sends further replies to requesters on `node`.
    pub(crate) fn is_reply_path_congested(&self, node: NodeId) -> bool {
        let flow = &self.sessions.reply_flow;
        if node == self.me {
            return flow.unwritten.is_spent();
        }
        let in_transit = flow.outbound.lock().get(&node).map_or(0, |peer| peer.in_transit.used());
        in_transit >= self.reply_window() && self.is_up(node)
    }
}
