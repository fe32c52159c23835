//! Connects a session's [ordered streams](super::ordered) to the transport, the clock and the node's memory budget.

pub(super) mod table;
pub(super) mod transmit;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_error::BrokerError;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId, SessionRef};

use self::table::StreamTable;
use self::turns::SendAdmission;
use super::ordered::{ClusterView, Events, InDoubt, Limit, OrderedStream};
use crate::direct_reply::NO_QUEUE;
use crate::queue_rpc::protocol::{NO_TERM, QueueEvent, QueueItem, QueueReply, QueueRequest, ToQueue, ToSession};
use crate::queue_rpc::registry::{EventReceiver, EventSender, SessionEvent, Sessions};
use crate::queue_rpc::restarts::PublishPermit;
use crate::queue_rpc::router::QueueRouter;

impl ClusterView for QueueRouter {
    fn is_up(&self, node: NodeId) -> bool {
        self.queue_transport().is_up(node)
    }

    fn start_of(&self, node: NodeId) -> Option<u64> {
        self.queue_transport().start_of(node)
    }

    fn known_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        QueueRouter::known_leader(self, target)
    }

    fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        QueueRouter::find_leader(self, target, member)
    }

    fn is_paused(&self, target: &QueueTarget) -> bool {
        QueueRouter::is_paused(self, target)
    }

    fn lacks_majority(&self, target: &QueueTarget) -> bool {
        QueueRouter::lacks_majority(self, target)
    }

    fn publish_permit(&self, node: NodeId) -> Option<PublishPermit> {
        QueueRouter::publish_permit(self, node)
    }
}

/// How a session reacts to queues that are unavailable, restart or refuse publishes. A stream keeps the options with
/// which it was opened.
pub(super) struct Options {
    /// See [`wait_for_crashed_nodes`](super::Session::wait_for_crashed_nodes).
    pub waits_for_homes: bool,
    /// See [`wait_for_restarts`](super::Session::wait_for_restarts).
    pub waits_for_restarts: bool,
    /// See [`resend_after_restarts`](super::Session::resend_after_restarts).
    pub in_doubt: InDoubt,
    /// See [`retry_refused`](super::Session::retry_refused).
    pub retries_refused: bool,
    /// See [`skip_unavailable_qos0`](super::Session::skip_unavailable_qos0).
    pub skips_unavailable_qos0: bool,
    /// See [`drain_outbox`](super::Session::drain_outbox).
    pub is_outbox: bool,
}

/// Requests that the current call has yet to hand to the transport.
pub(super) struct Requests {
    session: SessionRef,
    list: Vec<(NodeId, ToQueue)>,
}

impl Requests {
    /// Asks `leader` for a consumer's deliveries from a message id on. That changes nothing, so it needs no stream.
    pub fn redeliver(&mut self, leader: NodeId, group: GroupId, tag: Bytes, from_msg_id: u64) {
        self.list.push((leader, ToQueue::new(group, self.session, vec![QueueItem::Redeliver { tag, from_msg_id }])));
    }
}

/// Owns a session's ordered streams. The session's other parts add operations to them, and the driver decides when the
/// operations are sent.
///
/// Invariant: after [`send`](Self::send), the session holds no turn (permission from admission control to send
/// publishes), and waits for one only if a stream is deferred.
pub(super) struct Driver {
    pub router: Arc<QueueRouter>,
    /// Where the events for all of the session's identities go.
    events: EventSender,
    // `streams` and `requests` are exposed as fields because a delivery borrows both at once. Each type maintains its
    // own invariants.
    pub streams: StreamTable,
    pub requests: Requests,
    pub options: Options,
    turns: SendAdmission,
    /// Copies of messages, one for each queue, that were gathered since all were last sent.
    gathered: usize,
    /// Whether the node's registry lists the session as holding publishes. With this copy, only a change takes a lock.
    is_holding: bool,
}

impl Driver {
    /// Registers a session with the node, until the driver is dropped.
    pub fn open(router: &Arc<QueueRouter>, events: EventSender) -> Self {
        Driver {
            router: Arc::clone(router),
            streams: StreamTable::default(),
            requests: Requests { session: router.sessions().register(events.clone()), list: Vec::new() },
            options: Options {
                waits_for_homes: false,
                waits_for_restarts: false,
                in_doubt: InDoubt::Refuse,
                retries_refused: false,
                skips_unavailable_qos0: false,
                is_outbox: false,
            },
            events,
            turns: SendAdmission::default(),
            gathered: 0,
            is_holding: false,
        }
    }

    /// The session's identity at queues.
    pub fn id(&self) -> SessionRef {
        self.requests.session
    }

    /// The session's own identity, and the further identities that streams took when they restarted their sequence
    /// numbers.
    pub fn identities(&self) -> Vec<SessionRef> {
        let mut all = vec![self.id()];
        all.extend(self.streams.values().map(OrderedStream::enqueuer).filter(|e| *e != self.id()));
        all
    }

    /// How long the broker has held back the input of the session's connection, in all.
    pub fn input_held_for(&self, now: Instant) -> Duration {
        self.events.input_holds().total(now)
    }

    /// Tells a drain of this node whether the session holds publishes for a queue that cannot be reached.
    fn report_holding(&mut self, is_holding: bool) {
        if std::mem::replace(&mut self.is_holding, is_holding) != is_holding {
            self.router.sessions().set_holding(self.id(), is_holding);
        }
    }

    /// See [`waker`](super::Session::waker).
    pub fn waker(&self) -> impl Fn() + Send + Sync + use<> {
        let events = self.events.clone();
        let session = self.id();
        move || {
            let ping =
                ToSession { session, group: NO_QUEUE, leader: session.node, term: NO_TERM, event: QueueEvent::Ping };
            events.send(SessionEvent::Queue(ping));
        }
    }

    /// The stream to a queue, which is opened on first use.
    #[inline]
    pub fn stream_to(&mut self, target: &Arc<QueueTarget>) -> &mut OrderedStream {
        self.streams.get_or_insert(target.group, self.router.sessions().budget(), || {
            let limit = if self.router.may_refuse_publishes(target) { Limit::Unknown } else { Limit::Absent };

            let mut stream = OrderedStream::new(Arc::clone(target), self.requests.session, limit);
            stream.set_in_doubt(self.options.in_doubt);
            stream.set_from_outbox(self.options.is_outbox);
            // The events can be discarded, because an empty stream produces none.
            stream.set_home_status(self.router.home_status(target), &mut Events::new());
            stream
        })
    }

    /// Adds an idempotent command to the next flush and returns its correlation. `None` if the queue is gone.
    pub fn command(&mut self, group: GroupId, request: QueueRequest) -> Option<u64> {
        self.streams.get_mut(&group)?.command(request)
    }

    /// Gives a stream a new identity for its publishes, whose replies still reach this session.
    pub fn renew_enqueuer(&mut self, group: GroupId) {
        let Some(stream) = self.streams.get_mut(&group) else { return };
        if stream.enqueuer() != self.requests.session {
            self.router.sessions().unregister(stream.enqueuer());
        }
        stream.renew(self.router.sessions().register(self.events.clone()));
    }

    /// Drops a queue's stream. If the stream published under an identity of its own, unregisters that identity.
    pub fn remove_stream(&mut self, group: GroupId) {
        if let Some(stream) = self.streams.remove(&group)
            && stream.enqueuer() != self.id()
        {
            self.router.sessions().unregister(stream.enqueuer());
        }
    }

    /// Sends a request outside the queue's stream, behind copies of the commands in `repeated`, and awaits the reply.
    pub async fn call(
        &self,
        target: &Arc<QueueTarget>,
        repeated: &[(u64, QueueRequest)],
        request: QueueRequest,
    ) -> Result<(NodeId, QueueReply), BrokerError> {
        self.router.call_queue_waiting(self.id(), target, repeated, request, self.options.waits_for_homes).await
    }

    /// Has all further events go to a new channel, and returns its receiver.
    pub fn redirect_events(&mut self) -> EventReceiver {
        let (events, receiver) = Sessions::channel(self.router.entry_reader());
        for session in self.identities() {
            self.router.sessions().reroute(session, events.clone());
        }
        self.events = events;
        receiver
    }

    /// Tells the node's intake which large messages wait for an [awaited](QueueRouter::is_awaited) queue among `groups`.
    pub fn report_paused_publishes(&self, groups: &[GroupId]) {
        let intake = &self.router.sessions().budget().intake;
        let streams = groups.iter().filter_map(|group| self.streams.get(group));
        for stream in streams.filter(|stream| stream.pending().may_have_large()) {
            let is_paused = self.router.is_awaited(stream.target());
            if is_paused || intake.has_paused() {
                stream.pending().charges().for_each(|charge| charge.set_paused(is_paused));
            }
        }
    }

    /// Checks the invariants, which hold after [`send`](Self::send).
    pub fn check_invariants(&self) {
        self.streams.check_invariants();
        self.turns.check_invariants(self.streams.load().memory_in_flight, self.streams.has_deferred());
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.turns.leave(&self.router, self.id());
        self.report_holding(false);
        for session in self.identities() {
            self.router.sessions().unregister(session);
        }
    }
}
