//! Sends the traffic of sessions and queues to one peer.
//!
//! Each peer has a *forwarder*, a task that sends the peer's messages in order. It reads bodies that are still in the
//! log, packs the waiting messages into frames, and waits while the transport's lane is full. When many bytes wait for
//! a peer, queues leave further bodies in the log until the forwarder is ready to send them.
//!
//! Most of this traffic has a copy in a session or a queue. Such traffic is dropped while its peer is not reachable, so
//! that nothing stale arrives later: a session resends what is pending and asks for missed deliveries once the peer is
//! back. Direct replies and MQTT QoS 0 messages have no other copy. They are *retained* until the peer has them or is
//! gone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer;
use warren_raft::machine::EntryReader;
use warren_raft::transport::{Lane, PeerStatus, Transport};

use super::pacing::ReadWaits;
use super::protocol::{QueueEvent, ToQueue, ToSession};
use super::read_ahead::{self, Loaded, READ_AHEAD_BYTES, ReadAhead};
use super::registry::Sessions;
use super::shared_frame::{self, Sharing};
use super::wire;
use crate::direct_reply::flow::InTransit;
use crate::mqtt::mailbox::{MailBatch, Mailboxes};

/// Bytes of one frame after which a new one is begun.
const FRAME_BYTES: usize = 2 << 20;
/// Messages that one wake-up of a forwarder takes.
const DRAIN: usize = 1024;
/// Interval between frames to a suspected peer. The pause batches small messages, which would otherwise reach the
/// lane's limit on frames long before its limit on bytes.
const SUSPECTED_FRAME_INTERVAL: Duration = Duration::from_millis(20);

pub(super) enum Outgoing {
    Queue(ToQueue),
    Session(ToSession),
    Node(Box<peer::broker_message::Kind>),
}

/// What a forwarder is to send.
pub(super) enum Parcel {
    Single(Outgoing),
    /// Requests that go into [frames of their own](shared_frame), in which they share their messages.
    Shared(Vec<ToQueue>, Sharing),
    /// A direct reply, with its place in the peer's window.
    Reply(ToSession, InTransit),
}

/// A parcel in a forwarder.
struct Addressed {
    parcel: Parcel,
    /// The peer's [process](Transport::start_of) when the parcel was queued.
    start: Option<u64>,
}

/// The handle of the task that sends to one peer.
pub(super) struct Forwarder {
    sender: mpsc::UnboundedSender<Addressed>,
    /// Body bytes of deliveries that wait.
    waiting: Arc<AtomicUsize>,
    /// The part of `waiting` that is in MQTT QoS 0 messages.
    retained: Arc<AtomicUsize>,
    /// Messages that are not on the lane yet.
    queued: Arc<AtomicUsize>,
}

impl Forwarder {
    /// Starts the task for `node`. It reads bodies from `entries`, and reports the time of those reads to `waits`.
    pub fn spawn(
        runtime: &Handle,
        node: NodeId,
        transport: Transport,
        drops: Drops,
        entries: Arc<dyn EntryReader>,
        waits: ReadWaits,
    ) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let forwarder = Forwarder { sender, waiting: Arc::default(), retained: Arc::default(), queued: Arc::default() };

        let frame = peer::BrokerFrame::default();
        let out =
            Outlet { node, transport, drops, frame, replies: Vec::new(), is_retained: false, start: None, bytes: 0 };
        let backlog = ForwardBatch {
            messages: VecDeque::new(),
            bytes: Arc::clone(&forwarder.waiting),
            retained: Arc::clone(&forwarder.retained),
            entries,
            waits,
        };
        runtime.spawn(forward(receiver, backlog, Arc::clone(&forwarder.queued), out));
        forwarder
    }

    /// Queues a parcel for the run of the peer's process that `start` names.
    pub fn push(&self, parcel: Parcel, start: Option<u64>) {
        if let Parcel::Single(outgoing) = &parcel {
            self.waiting.fetch_add(outgoing.body_bytes(), Ordering::Relaxed);
            if outgoing.is_mail() {
                self.retained.fetch_add(outgoing.body_bytes(), Ordering::Relaxed);
            }
        }
        self.queued.fetch_add(1, Ordering::Relaxed);
        let _ = self.sender.send(Addressed { parcel, start });
    }

    /// Whether all parcels are on the lane, so that a message which bypasses the forwarder overtakes none.
    pub fn is_idle(&self) -> bool {
        self.queued.load(Ordering::Acquire) == 0
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    pub fn retained_bytes(&self) -> usize {
        self.retained.load(Ordering::Relaxed)
    }
}

impl Parcel {
    fn event(&self) -> Option<&ToSession> {
        if let Parcel::Single(Outgoing::Session(to)) = self { Some(to) } else { None }
    }
}

impl Outgoing {
    /// Whether this is a batch of MQTT QoS 0 messages.
    pub fn is_mail(&self) -> bool {
        matches!(self, Outgoing::Node(kind) if matches!(**kind, peer::broker_message::Kind::Mail(_)))
    }

    pub fn is_small(&self) -> bool {
        match self {
            Outgoing::Queue(to) => to.is_small(),
            Outgoing::Session(to) => to.is_small(),
            Outgoing::Node(_) => false,
        }
    }

    fn body_bytes(&self) -> usize {
        match self {
            Outgoing::Session(to) => to.event.body_bytes(),
            Outgoing::Node(kind) => match &**kind {
                peer::broker_message::Kind::Mail(mail) => mail.encoded_len(),
                _ => 0,
            },
            Outgoing::Queue(_) => 0,
        }
    }
}

/// The task of a [`Forwarder`].
async fn forward(
    mut waiting: mpsc::UnboundedReceiver<Addressed>,
    mut backlog: ForwardBatch,
    queued: Arc<AtomicUsize>,
    mut out: Outlet,
) {
    let mut drained = Vec::with_capacity(DRAIN);
    loop {
        drained.clear();
        let count = waiting.recv_many(&mut drained, DRAIN).await;
        if count == 0 {
            return;
        }

        backlog.messages.extend(drained.drain(..));
        while let Some(Addressed { parcel, start }) = backlog.messages.pop_front() {
            let outgoing = match parcel {
                Parcel::Single(outgoing) => outgoing,
                Parcel::Shared(requests, sharing) => {
                    out.send_shared(requests, sharing, start).await;
                    continue;
                }
                Parcel::Reply(to, transit) => {
                    out.add_reply(to, transit, start).await;
                    continue;
                }
            };

            let bytes = outgoing.body_bytes();
            if outgoing.is_mail() {
                out.add(encode(outgoing), true, start).await;
                backlog.retained.fetch_sub(bytes, Ordering::Relaxed);
            } else if out.transport.is_up(out.node)
                && let Some(outgoing) = backlog.load(outgoing).await
            {
                out.add(encode(outgoing), false, start).await;
            }
            backlog.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }

        out.flush().await;
        backlog.waits.end();
        queued.fetch_sub(count, Ordering::Release);
        if count < DRAIN && !out.transport.is_up(out.node) {
            tokio::time::sleep(SUSPECTED_FRAME_INTERVAL).await;
        }
    }
}

/// What a forwarder has taken in one wake-up.
struct ForwardBatch {
    messages: VecDeque<Addressed>,
    /// [`Forwarder::waiting`].
    bytes: Arc<AtomicUsize>,
    /// [`Forwarder::retained`].
    retained: Arc<AtomicUsize>,
    entries: Arc<dyn EntryReader>,
    waits: ReadWaits,
}

impl ForwardBatch {
    /// Gives a message the bodies that it left in the log. If they cannot be read, the session asks again.
    async fn load(&mut self, outgoing: Outgoing) -> Option<Outgoing> {
        let Outgoing::Session(mut to) = outgoing else { return Some(outgoing) };
        if to.event.needs_bodies() {
            to = self.read(to).await?;
        }
        if to.event.is_unreadable() {
            // Drop the reply to a get, which the session repeats after a timeout. For a consumer, send a refusal
            // instead, because there may be no later delivery that reveals the gap.
            let QueueEvent::Deliver { .. } = to.event else { return None };
            to.event = QueueEvent::NotLeader {
                leader: Some(to.leader),
                correlations: Vec::new(),
                first_seq: None,
                busy: true,
            };
        }
        Some(Outgoing::Session(to))
    }

    async fn read(&mut self, first: ToSession) -> Option<ToSession> {
        let read = ReadAhead::new(first, self.messages.iter().map(|later| later.parcel.event()));
        self.waits.begin(&read);
        let Loaded { first, later } = read.start(Arc::clone(&self.entries), READ_AHEAD_BYTES).await.ok()?;
        for (place, messages) in later {
            if let Some(Addressed { parcel: Parcel::Single(Outgoing::Session(to)), .. }) = self.messages.get_mut(place)
            {
                self.bytes.fetch_add(read_ahead::fill(to, messages), Ordering::Relaxed);
            }
        }
        Some(first)
    }
}

/// The frame that is being filled for a peer.
struct Outlet {
    node: NodeId,
    transport: Transport,
    drops: Drops,
    frame: peer::BrokerFrame,
    /// The places of the frame's direct replies in the peer's window.
    replies: Vec<InTransit>,
    /// Whether the frame holds direct replies or MQTT QoS 0 messages, which are retained until the peer has them. They
    /// never share a frame with other messages.
    is_retained: bool,
    /// The run of the peer's process that the frame's messages are addressed to.
    start: Option<u64>,
    bytes: usize,
}

impl Outlet {
    /// Sends the current frame first if the next message cannot join it, because `is_retained` or `start` differs.
    async fn prepare(&mut self, is_retained: bool, start: Option<u64>) {
        if is_retained != self.is_retained || start != self.start {
            self.flush().await;
            self.is_retained = is_retained;
            self.start = start;
        }
    }

    async fn add_reply(&mut self, to: ToSession, transit: InTransit, start: Option<u64>) {
        self.prepare(true, start).await;
        self.replies.push(transit);
        self.add(encode(Outgoing::Session(to)), true, start).await;
    }

    async fn add(&mut self, message: peer::BrokerMessage, is_retained: bool, start: Option<u64>) {
        self.prepare(is_retained, start).await;
        self.bytes += message.encoded_len();
        self.frame.messages.push(message);
        if self.bytes >= FRAME_BYTES {
            self.flush().await;
        }
    }

    async fn send_shared(&mut self, requests: Vec<ToQueue>, sharing: Sharing, start: Option<u64>) {
        self.flush().await;
        self.is_retained = false;
        self.start = start;
        for payload in shared_frame::encode(requests, FRAME_BYTES, sharing) {
            self.send(payload).await;
        }
    }

    async fn flush(&mut self) {
        if self.frame.messages.is_empty() {
            return;
        }
        self.bytes = 0;
        let encoded = std::mem::take(&mut self.frame).encode_to_vec();
        let payload = match std::mem::take(&mut self.replies) {
            replies if replies.is_empty() => Bytes::from(encoded),
            replies => Bytes::from_owner(ReplyFrame { encoded, _replies: replies }),
        };
        self.send(payload).await;
    }

    /// Puts a frame on the lane, waiting for room if necessary. Drops the frame if the peer is gone. A frame that is
    /// not retained is also dropped if the peer is suspected or has restarted.
    async fn send(&mut self, payload: Bytes) {
        loop {
            match (self.transport.status(self.node), self.is_retained) {
                // Drop the frame: the peer has restarted since it was queued, and would treat a resent publish as a new
                // one.
                (PeerStatus::Reachable, false) if self.transport.start_of(self.node) != self.start => return,
                (PeerStatus::Reachable, _) | (PeerStatus::Suspected, true) => {}
                (PeerStatus::Gone, true) => return self.drops.count_frame(payload),
                (PeerStatus::Suspected | PeerStatus::Gone, false) => return,
            }
            if put_on_lane(&self.transport, self.node, payload.clone(), self.is_retained) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

/// An encoded frame with direct replies. The lane drops it at the peer's receipt, which frees their places in the window.
struct ReplyFrame {
    encoded: Vec<u8>,
    _replies: Vec<InTransit>,
}

impl AsRef<[u8]> for ReplyFrame {
    fn as_ref(&self) -> &[u8] {
        &self.encoded
    }
}

/// Counts the direct replies and MQTT QoS 0 messages that are dropped on their way to a peer.
pub(super) struct Drops {
    pub sessions: Arc<Sessions>,
    pub mailboxes: Arc<Mailboxes>,
}

impl Drops {
    pub fn count(&self, message: &peer::BrokerMessage) {
        if let Some(peer::broker_message::Kind::Mail(mail)) = &message.kind {
            let messages = MailBatch(mail.batch.clone()).iter().count();
            self.mailboxes.count_dropped(mail.groups.len() * messages);
            for group in &mail.groups {
                self.sessions.queue_drops().add(GroupId(*group), "unavailable", messages as u64);
            }
        } else {
            self.sessions.count_dropped_replies(1);
        }
    }

    pub fn count_frame(&self, payload: Bytes) {
        for message in peer::BrokerFrame::decode(payload).unwrap_or_default().messages {
            self.count(&message);
        }
    }
}

/// Returns whether the lane took the frame.
pub(super) fn put_on_lane(transport: &Transport, node: NodeId, payload: Bytes, is_retained: bool) -> bool {
    if is_retained {
        return transport.send_retained(node, payload);
    }
    transport.send(node, Lane::Queue, peer::Frame { kind: Some(peer::frame::Kind::Broker(payload)) }).is_ok()
}

pub(super) fn encode(outgoing: Outgoing) -> peer::BrokerMessage {
    use peer::broker_message::Kind;
    let kind = match outgoing {
        Outgoing::Queue(to) => Kind::ToQueue(wire::encode_to_queue(to)),
        Outgoing::Session(to) => Kind::ToSession(wire::encode_to_session(to)),
        Outgoing::Node(kind) => *kind,
    };
    peer::BrokerMessage { kind: Some(kind) }
}
