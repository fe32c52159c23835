//! Carries requests and events between sessions and queues, on this node and across nodes.
//!
//! Traffic for this node is dispatched at once, and traffic for a peer goes through that peer's
//! forwarder, which `forwarder.rs` describes.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use warren_cluster::clock::{ClusterClock, now_ms};
use warren_cluster::feature_flags::{FeatureFlags, Release};
use warren_cluster::metadata::Metadata;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer;
use warren_raft::defect::Defect;
use warren_raft::machine::EntryReader;
use warren_raft::transport::{PeerStatus, Transport};

use super::forwarder::{Drops, Forwarder, Outgoing, Parcel, encode, put_on_lane};
use super::pacing::{self, ReadWaits};
use super::protocol::{QueueItem, ToQueue, ToSession};
use super::shared_frame::{self, Sharing};
use super::wire;
use crate::direct_reply::NO_QUEUE;
use crate::direct_reply::flow::InTransit;
use crate::evictions::Evictions;
use crate::mqtt::client_ids::ClientIds;
use crate::mqtt::mailbox::{MailBatch, Mailboxes};
use crate::queue_rpc::registry::Sessions;

/// Roughly how many body bytes may wait in memory for one peer. Further deliveries leave their bodies in the log.
const CROWDED: usize = 16 << 20;
/// Senders of QoS 0 messages to a reachable peer are held up once its forwarder retains this many bytes of them.
const CONGESTED_FORWARDER: usize = 8 << 20;
/// New QoS 0 messages for a suspected peer are dropped once its forwarder retains this many bytes of them.
const MAX_RETAINED: usize = 16 << 20;

/// Where requests for queues of this node go.
pub trait LocalQueues: Send + Sync + 'static {
    /// Hands a request to the queue on this node. What cannot be taken gets the reply `NotLeader`.
    fn accept(&self, to: ToQueue);
}

/// Sends requests to queues and events to sessions, wherever they are.
#[derive(warren_env::SendSync)]
pub struct QueueTransport {
    pub(crate) me: NodeId,
    pub(crate) client_ids: Mutex<ClientIds>,
    evictions: Evictions,
    expiry_held_until: Mutex<Option<warren_env::time::Instant>>,
    clock: OnceLock<Arc<ClusterClock>>,
    mailboxes: Arc<Mailboxes>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) entries: OnceLock<Arc<dyn EntryReader>>,
    pub(crate) transport: Transport,
    pub(crate) runtime: tokio::runtime::Handle,
    local: OnceLock<Arc<dyn LocalQueues>>,
    forwarders: Mutex<HashMap<NodeId, Forwarder>>,
}

impl QueueTransport {
    /// Creates this node's transport; call [`connect`](Self::connect) before the first use.
    pub fn new(sessions: Arc<Sessions>, transport: Transport, runtime: tokio::runtime::Handle) -> Self {
        QueueTransport {
            me: sessions.node(),
            client_ids: Mutex::default(),
            evictions: Evictions::default(),
            expiry_held_until: Mutex::default(),
            clock: OnceLock::new(),
            mailboxes: Arc::new(Mailboxes::new(sessions.budget().deliveries.clone())),
            sessions,
            entries: OnceLock::new(),
            transport,
            runtime,
            local: OnceLock::new(),
            forwarders: Mutex::default(),
        }
    }

    /// Sets this node's queues and the reader of its log. Later calls have no effect.
    pub fn connect(self: &Arc<Self>, local: Arc<dyn LocalQueues>, entries: Arc<dyn EntryReader>) {
        let _ = self.entries.set(entries);
        let _ = self.local.set(local);
        self.sessions.pacing.connect(self.runtime.clone(), PacingOutlet { transport: Arc::downgrade(self) });
    }

    /// Whether a peer can be reached now. This node always can.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.me || self.transport.is_up(node)
    }

    /// What this node knows of a peer.
    pub fn status(&self, node: NodeId) -> PeerStatus {
        self.transport.status(node)
    }

    /// See [`Transport::window_scale`].
    pub(crate) fn window_scale(&self) -> usize {
        self.transport.window_scale()
    }

    /// See [`Transport::start_of`].
    pub(crate) fn start_of(&self, node: NodeId) -> Option<u64> {
        self.transport.start_of(node)
    }

    /// Whether a peer is gone, so that nothing should wait for it.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.transport.is_gone(node)
    }

    /// Whether a peer is gone as seen from a majority, so that what its clients own may be given away.
    pub fn is_evicted(&self, node: NodeId) -> bool {
        self.is_gone(node) && self.evictions.is_evicted(node)
    }

    /// Whether a queue is exclusive to a client whose node has just gone, and so is about to be deleted.
    pub fn is_being_evicted(&self, target: &QueueTarget) -> bool {
        target.record().exclusive_owner.is_some_and(|owner| {
            self.is_gone(owner.node) && !self.evictions.is_overdue(owner.node, warren_env::time::Instant::now())
        })
    }

    /// The record of absent nodes and of their clients' losses.
    pub fn evictions(&self) -> &Evictions {
        &self.evictions
    }

    /// Keeps all queues on this node from expiring for `ttl`. A restore needs this, because no client can use a queue
    /// to keep it alive meanwhile.
    pub fn hold_expiry(&self, ttl: Duration) {
        *self.expiry_held_until.lock() = Some(warren_env::time::Instant::now() + ttl);
    }

    /// Sets the clock that knows of the cluster's outages. Later calls have no effect.
    pub fn set_clock(&self, clock: Arc<ClusterClock>) {
        let _ = self.clock.set(clock);
    }

    /// Whether a queue that has been unused for `idle_ms` has used up its `x-expires`. Time in which any node was
    /// paused does not count, since a client there could not renew it. Nor does time without a majority.
    pub(crate) fn has_expired(&self, idle_ms: u64, expires_ms: u64) -> bool {
        if self.expiry_held_until.lock().is_some_and(|until| warren_env::time::Instant::now() < until) {
            return false;
        }

        let stopped_ms = self.clock.get().map_or(0, |clock| clock.stopped_ms_since(now_ms().saturating_sub(idle_ms)));
        idle_ms.saturating_sub(stopped_ms) >= expires_ms
            && self.has_timed_out(Duration::from_millis(idle_ms), Duration::from_millis(expires_ms))
    }

    /// Whether a wait that has lasted until now has reached `timeout`, without the time in which any node was paused.
    pub(crate) fn has_timed_out(&self, waited: Duration, timeout: Duration) -> bool {
        // The first comparison lets most calls avoid the lock in `paused_within`.
        waited >= timeout && waited.saturating_sub(self.transport.paused_within(waited)) >= timeout
    }

    /// A peer's name for a log line.
    pub fn name_of(&self, node: NodeId) -> String {
        self.transport.name_of(node)
    }

    /// Whether so much waits for a peer that deliveries to it should leave their bodies in the log.
    pub fn is_crowded(&self, node: NodeId) -> bool {
        node != self.me && self.forwarders.lock().get(&node).is_some_and(|f| f.waiting_bytes() >= CROWDED)
    }

    /// Whether those who send QoS 0 messages to a peer should wait for its link. They never wait for a suspected peer,
    /// because their messages have other subscribers too.
    pub fn is_congested(&self, node: NodeId) -> bool {
        if Defect::WaitForSubscriber.is_injected() && self.status(node) == PeerStatus::Suspected {
            return self.retained_in_forwarder(node) + self.transport.retained_bytes(node) >= CONGESTED_FORWARDER / 4;
        }
        node != self.me && self.retained_in_forwarder(node) >= CONGESTED_FORWARDER && self.is_up(node)
    }

    fn retained_in_forwarder(&self, node: NodeId) -> usize {
        self.forwarders.lock().get(&node).map_or(0, Forwarder::retained_bytes)
    }

    /// Drops and counts what was retained for a peer that is gone.
    pub fn peer_gone(&self, node: NodeId) {
        let drops = self.drops();
        for frame in self.transport.take_retained(node) {
            if let Some(peer::frame::Kind::Broker(payload)) = frame.kind {
                drops.count_frame(payload);
            }
        }
    }

    fn drops(&self) -> Drops {
        Drops { sessions: Arc::clone(&self.sessions), mailboxes: Arc::clone(&self.mailboxes) }
    }

    /// Body bytes of deliveries that wait for each peer.
    pub fn waiting(&self) -> Vec<(NodeId, usize)> {
        self.forwarders.lock().iter().map(|(node, f)| (*node, f.waiting_bytes())).collect()
    }

    /// Sends a request to a queue's member on `node`.
    pub fn to_queue(&self, node: NodeId, to: ToQueue) {
        if node == self.me {
            if let Some(local) = self.local.get() {
                local.accept(to);
            }
        } else {
            self.forward(node, Outgoing::Queue(to));
        }
    }

    /// [`to_queue`](Self::to_queue) for all that a session has gathered. Each peer gets a message
    /// once, even if the message goes to several queues there.
    pub(crate) fn to_queues(&self, requests: &mut Vec<(NodeId, ToQueue)>, flags: &FeatureFlags) {
        if !shared_frame::may_share(requests.iter().filter(|(node, _)| *node != self.me).map(|(_, to)| to)) {
            return requests.drain(..).for_each(|(node, to)| self.to_queue(node, to));
        }

        let sharing = if flags.has(Release::V0_11) { Sharing::AcrossFrames } else { Sharing::WithinFrames };
        while let Some(&(node, _)) = requests.first() {
            let of_node: Vec<ToQueue> =
                requests.extract_if(.., |(other, _)| *other == node).map(|(_, to)| to).collect();
            if node == self.me || !shared_frame::may_share(of_node.iter()) {
                of_node.into_iter().for_each(|to| self.to_queue(node, to));
            } else if self.is_up(node) {
                self.enqueue(node, Parcel::Shared(of_node, sharing));
            }
        }
    }

    /// Sends an event to a session. Never blocks. Pacing may delay a confirm, to let the queue's consumers catch up.
    pub fn to_session(&self, to: ToSession) {
        if let Some(to) = self.sessions.pacing.admit(to) {
            self.send_event(to);
        }
    }

    fn send_event(&self, to: ToSession) {
        if to.session.node == self.me {
            self.sessions.dispatch(to);
        } else {
            self.forward(to.session.node, Outgoing::Session(to));
        }
    }

    /// The MQTT QoS 0 queues of this node.
    pub fn mailboxes(&self) -> &Mailboxes {
        &self.mailboxes
    }

    /// Sends messages to MQTT QoS 0 queues of `node`, at most once.
    pub(crate) fn to_mailboxes(&self, node: NodeId, groups: impl Iterator<Item = GroupId>, batch: &MailBatch) {
        if node == self.me {
            self.mailboxes.deliver(groups, batch, self.sessions.queue_drops());
        } else {
            let mail = peer::Mail { groups: groups.map(|group| group.0).collect(), batch: batch.0.clone() };
            self.to_node(node, peer::broker_message::Kind::Mail(mail));
        }
    }

    pub(crate) fn to_node(&self, node: NodeId, message: peer::broker_message::Kind) {
        self.forward(node, Outgoing::Node(Box::new(message)));
    }

    /// A frame of broker traffic from a peer.
    pub fn received(&self, from: NodeId, frame: Bytes, metadata: &Metadata) {
        let messages = match shared_frame::decode(frame) {
            Ok(messages) => messages,
            Err(error) => {
                tracing::warn!(from = %self.name_of(from), %error, "dropped undecodable frame");
                return;
            }
        };

        let Some(local) = self.local.get() else { return };
        for message in messages {
            use peer::broker_message::Kind;
            let result = match message.kind {
                Some(Kind::ToQueue(to)) => wire::decode_to_queue(to).map(|to| local.accept(to)),
                Some(Kind::ToSession(to)) => wire::decode_to_session(to).map(|to| self.arrived(from, to)),
                Some(Kind::MetadataCommand(command)) => {
                    metadata.accept_command(from, command);
                    Ok(())
                }
                Some(Kind::MetadataApplied(index)) => {
                    metadata.accept_applied(from, index);
                    Ok(())
                }
                Some(Kind::Mail(mail)) => {
                    // Copy the batch. A slice would keep the whole frame in memory, while the mailbox counts only the
                    // batch's size.
                    let batch = MailBatch(Bytes::copy_from_slice(&mail.batch));
                    self.mailboxes.deliver(mail.groups.into_iter().map(GroupId), &batch, self.sessions.queue_drops());
                    Ok(())
                }
                Some(Kind::MqttClaim(claim)) => {
                    self.claim_received(from, claim);
                    Ok(())
                }
                Some(Kind::MqttGranted(epoch)) => {
                    self.granted(from, epoch);
                    Ok(())
                }
                Some(Kind::ConsumersWait(group)) => {
                    self.sessions.pacing.report(self.me, GroupId(group));
                    Ok(())
                }
                // Ignore a kind of message that only a newer release knows.
                None => Ok(()),
            };
            if let Err(error) = result {
                tracing::warn!(from = %self.name_of(from), %error, "dropped undecodable message");
            }
        }
    }

    /// Dispatches an event from a peer. If its session has ended, the queue is told, in case it missed that news.
    fn arrived(&self, from: NodeId, to: ToSession) {
        warren_raft::failpoint!("queue.event", ());
        if to.group == NO_QUEUE {
            self.reply_arrived(to);
        } else if self.sessions.contains(to.session) {
            self.sessions.dispatch(to);
        } else {
            self.to_queue(from, ToQueue::new(to.group, to.session, vec![QueueItem::Ended]));
        }
    }

    /// Sends a direct reply that `transit` already counts in the window for its requester's node.
    pub(crate) fn forward_reply(&self, to: ToSession, transit: InTransit) {
        self.enqueue(to.session.node, Parcel::Reply(to, transit));
    }

    /// Sends a message to a peer.
    fn forward(&self, node: NodeId, outgoing: Outgoing) {
        // Congestion at a reachable peer slows the publishers of QoS 0 messages, so those messages are dropped only for
        // a peer that is not reachable.
        if !self.is_up(node) {
            if !outgoing.is_mail() {
                return;
            }
            if self.is_gone(node) || self.retained_in_forwarder(node) >= MAX_RETAINED {
                return self.drops().count(&encode(outgoing));
            }
        }

        if let Some(outgoing) = self.send_directly(node, outgoing) {
            self.enqueue(node, Parcel::Single(outgoing));
        }
    }

    /// Hands a parcel to a peer's forwarder, which is started on first use.
    fn enqueue(&self, node: NodeId, parcel: Parcel) {
        let Some(entries) = self.entries.get() else { return };
        let start = self.start_of(node);
        let mut forwarders = self.forwarders.lock();
        let forwarder = forwarders.entry(node).or_insert_with(|| {
            let waits = ReadWaits::new(Arc::clone(&self.sessions.pacing));
            Forwarder::spawn(&self.runtime, node, self.transport.clone(), self.drops(), Arc::clone(entries), waits)
        });
        forwarder.push(parcel, start);
    }

    /// Sends a small message without going through the forwarder, if the forwarder has nothing queued. Returns the
    /// message if it was not sent.
    fn send_directly(&self, node: NodeId, outgoing: Outgoing) -> Option<Outgoing> {
        let is_first = || self.forwarders.lock().get(&node).is_none_or(Forwarder::is_idle);
        if !(outgoing.is_small() && is_first()) {
            return Some(outgoing);
        }
        let mut frame = peer::BrokerFrame { messages: vec![encode(outgoing)] };
        if put_on_lane(&self.transport, node, frame.encode_to_vec().into(), false) {
            return None;
        }
        frame.messages.pop()?.kind.map(Box::new).map(Outgoing::Node)
    }
}

struct PacingOutlet {
    transport: Weak<QueueTransport>,
}

impl pacing::Outlet for PacingOutlet {
    fn release(&self, confirm: ToSession) {
        if let Some(transport) = self.transport.upgrade() {
            transport.send_event(confirm);
        }
    }

    fn report(&self, node: NodeId, group: GroupId) {
        if let Some(transport) = self.transport.upgrade() {
            transport.to_node(node, peer::broker_message::Kind::ConsumersWait(group.0));
        }
    }
}
