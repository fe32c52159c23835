//! The ordered stream from a session to one queue, of any type.
//!
//! [`OrderedStream`] makes a session's *operations*, which are publishes and commands, take effect once and in order,
//! although requests get lost and leaders change. It does no I/O and reads no clock:
//!
//! | Direction | Methods |
//! |---|---|
//! | operations in | [`publish`](OrderedStream::publish), [`settle`](OrderedStream::settle), [`command`](OrderedStream::command) |
//! | requests out | [`poll_transmit`](OrderedStream::poll_transmit) |
//! | replies in | [`handle_event`](OrderedStream::handle_event) |
//! | time | [`poll_timeout`](OrderedStream::poll_timeout), [`handle_timeout`](OrderedStream::handle_timeout) |
//!
//! The protocol is go-back-N. The stream keeps each operation until its reply, and after any loss *rewinds* to the
//! oldest. Two rules at the queue make that safe:
//!
//! - **Nothing takes effect twice.** The machine drops a publish whose sequence number it has seen, and commands are
//!   idempotent. An unreplicated queue forgets those numbers in a [`restart`].
//! - **Nothing passes a gap.** The [`Sequencer`](crate::queue_rpc::sequencer::Sequencer) refuses a request unless it
//!   accepted the one before.
//!
//! The one change of order is that settlements pass publishes which wait for [`room`] on a disk.

mod buffer;
mod commands;
mod leader;
mod limit;
mod qos0;
mod recovery;
mod replies;
mod restart;
mod room;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{NodeId, Reference, SessionRef};

use self::qos0::Coupling;
use super::confirms::Cause;
use crate::queue::put::is_put;
use crate::queue_rpc::protocol::{Position, QueueRequest, Settlement, ToQueue};
use crate::queue_rpc::restarts::{HomeStatus, PublishPermit};
pub(super) use buffer::{BYTES_SOFT_LIMIT, PendingPublish, SendBuffer};
use leader::Leader;
pub(super) use limit::Limit;
pub(super) use qos0::has_only_qos0_subscribers;
use recovery::Recovery;
pub(super) use restart::InDoubt;
use restart::Recipient;

/// What a stream has to know of the cluster. Every answer is this node's belief, and may be out of date.
pub(super) trait ClusterView {
    /// Whether a node is reachable, rather than suspected or gone.
    fn is_up(&self, node: NodeId) -> bool;
    /// A number that changes when another node restarts.
    fn start_of(&self, node: NodeId) -> Option<u64>;
    /// An unreplicated queue's node, or the leader that this node's member of the queue follows.
    fn known_leader(&self, target: &QueueTarget) -> Option<NodeId>;
    /// The known leader, or else each member in turn, with `member` as the cursor.
    fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId>;
    /// Whether the queue is out of reach only because of nodes that are suspected, and may be back at any moment.
    fn is_paused(&self, target: &QueueTarget) -> bool;
    /// Whether the queue is replicated, has no known leader, and most of its members are gone.
    fn lacks_majority(&self, target: &QueueTarget) -> bool;
    /// Allows new publishes to an unreplicated queue on `node`, unless that node is about to restart.
    fn publish_permit(&self, node: NodeId) -> Option<PublishPermit>;
}

/// What the session has to act on, before it calls the stream again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Event {
    /// The queue has the publishes with these [confirm numbers](PendingPublish::confirm).
    Confirmed(Range<u64>),
    /// A publish has failed. Without a confirm number, nobody can be told.
    Refused { confirm: Option<u64>, cause: Cause },
    /// The queue and the stream may disagree on the next sequence number. Call [`OrderedStream::renew`].
    SequenceBroken,
    /// Deliveries may have been lost. Consumers should ask this node for them.
    Resync(NodeId),
    /// Operations that were flushed before can be transmitted now.
    Unblocked,
}

/// The events of one call. Nearly always there is at most one.
pub(super) type Events = SmallVec<Event, 2>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing is in flight.
    Ready,
    /// Requests are in flight, and more may follow them.
    InFlight {
        /// When the oldest operation was sent, or became the oldest.
        since: Instant,
        /// When to consider next whether it is lost.
        check_at: Instant,
    },
    /// The queue has refused a request or has no reachable leader. Nothing is sent before the stream has rewound.
    Backoff { until: Instant },
    /// The queue's only node is gone. Publishes fail, and commands wait for its return.
    HomeLost,
    /// Like `HomeLost`, but the node is expected back, so [some publishes](PendingPublish::awaits_restart) wait too.
    HomeRestarting,
    /// The queue is deleted. This is final.
    Closed,
}

/// A session's operations on one queue that have no reply yet. See the [module](self).
#[derive(Debug)]
pub(super) struct OrderedStream {
    target: Arc<QueueTarget>,
    session: SessionRef,
    /// The identity that sequence numbers belong to. It is the session's own until the sequence breaks.
    enqueuer: SessionRef,
    state: State,
    buffer: SendBuffer,
    /// The [number](Position::number) of the last request.
    last_request: u64,
    leader: Leader,
    limit: Limit,
    recovery: Recovery,
    /// The process that last received publishes of this sequence. Set only for a classic queue on another node.
    recipient: Option<Recipient>,
    in_doubt: InDoubt,
    /// Held while an unreplicated queue on another node has not answered all publishes that it was sent.
    permit: Option<PublishPermit>,
    coupling: Coupling,
    /// See [`ToQueue::is_from_outbox`].
    is_from_outbox: bool,
}

impl OrderedStream {
    /// An empty stream. `limit` is what the metadata says of the queue's length limit.
    pub fn new(target: Arc<QueueTarget>, session: SessionRef, limit: Limit) -> Self {
        OrderedStream {
            coupling: Coupling::of(&target),
            target,
            session,
            enqueuer: session,
            state: State::Ready,
            buffer: SendBuffer::default(),
            last_request: 0,
            leader: Leader::default(),
            limit,
            recovery: Recovery::default(),
            recipient: None,
            in_doubt: InDoubt::Refuse,
            permit: None,
            is_from_outbox: false,
        }
    }

    pub fn target(&self) -> &Arc<QueueTarget> {
        &self.target
    }

    /// The identity under which this stream publishes, and to which the queue addresses its replies to publishes.
    pub fn enqueuer(&self) -> SessionRef {
        self.enqueuer
    }

    /// The operations without a reply.
    pub fn pending(&self) -> &SendBuffer {
        &self.buffer
    }

    /// The memory of the publishes that wait because the queue cannot be reached or has refused them.
    pub fn memory_held(&self) -> usize {
        let is_held =
            matches!(self.state, State::Backoff { .. } | State::HomeRestarting) || self.buffer.room.is_paused();
        if is_held { self.buffer.memory_unsent() } else { 0 }
    }

    /// Lets `scale` times the usual amount be in flight, for a queue that is far away, but no more than `max_bytes`.
    pub fn scale_window(&mut self, scale: usize, max_bytes: usize) {
        self.buffer.scale_window(scale, max_bytes);
    }

    /// Whether the queue is deleted.
    pub fn is_closed(&self) -> bool {
        self.state == State::Closed
    }

    /// Whether the queue is unreplicated, and its node is gone.
    pub fn is_home_lost(&self) -> bool {
        self.home_status() != HomeStatus::Present
    }

    /// The status of the queue's node, as it was last [set](Self::set_home_status).
    pub fn home_status(&self) -> HomeStatus {
        match self.state {
            State::HomeLost => HomeStatus::Lost,
            State::HomeRestarting => HomeStatus::Restarting,
            State::Ready | State::InFlight { .. } | State::Backoff { .. } | State::Closed => HomeStatus::Present,
        }
    }

    /// Whether the queue may know the session: it was sent something, or has replied or delivered.
    pub fn has_reached_queue(&self) -> bool {
        self.last_request > 0 || self.leader.node.is_some()
    }

    /// Why a publish has to be refused now, if it has to.
    #[inline]
    pub fn refusal(&self) -> Option<Cause> {
        match self.state {
            State::Closed => Some(Cause::Deleted),
            State::HomeLost | State::HomeRestarting => Some(Cause::Unavailable),
            State::Ready | State::InFlight { .. } | State::Backoff { .. } => self.is_full().then_some(Cause::Full),
        }
    }

    /// The [`refusal`](Self::refusal) that applies to this particular publish.
    #[inline]
    pub fn refusal_of(&self, publish: &PendingPublish) -> Option<Cause> {
        self.refusal().filter(|cause| match cause {
            // A put, such as a restored or moved message, is sent even to a full queue, which decides for each put
            // whether the limit applies.
            Cause::Full => !is_put(&publish.message.head),
            Cause::Unavailable => !(publish.awaits_restart && self.state == State::HomeRestarting),
            Cause::Deleted | Cause::TooLarge => true,
        })
    }

    /// Appends a publish for which [`refusal_of`](Self::refusal_of) gives no cause.
    #[inline]
    pub fn publish(&mut self, publish: PendingPublish) {
        debug_assert!(!self.is_closed());
        if !is_put(&publish.message.head) {
            self.ask_for_room();
        }
        self.buffer.push(publish);
    }

    /// Appends the settlement of a delivery. A run of them becomes one command.
    #[inline]
    pub fn settle(&mut self, key: Reference, settlement: Settlement, msg_id: u64) {
        if !self.is_closed() {
            self.buffer.commands.settle(self.buffer.end(), key, settlement, msg_id);
        }
    }

    /// Appends a command, which must be safe to apply twice. Returns the correlation of its reply, or `None` if the
    /// queue is deleted.
    pub fn command(&mut self, request: QueueRequest) -> Option<u64> {
        (!self.is_closed()).then(|| self.buffer.commands.push(self.buffer.end(), request))
    }

    /// Whether a cancel of the consumer with this tag is pending.
    pub fn is_cancelling(&self, tag: &Bytes) -> bool {
        let mut requests = self.buffer.commands.iter().map(|command| &command.request);
        requests.any(|request| matches!(request, QueueRequest::Cancel { tag: ending } if ending == tag))
    }

    /// Whether [`poll_transmit`](Self::poll_transmit) has work to do.
    pub fn wants_transmit(&self) -> bool {
        matches!(self.state, State::Ready | State::InFlight { .. }) && self.buffer.has_unsent(self.limit.held_from())
    }

    /// The next request, and the node to send it to. Call this until it returns `None`.
    pub fn poll_transmit(
        &mut self,
        now: Instant,
        cluster: &dyn ClusterView,
        events: &mut Events,
    ) -> Option<(NodeId, ToQueue)> {
        if !self.wants_transmit() {
            return None;
        }

        // Operations for a suspected node stay in the stream's buffer, which is bounded and holds up only this session.
        let Some(leader) = self.guess_leader(cluster).filter(|leader| !self.awaits_majority(*leader, cluster)) else {
            self.hold(now);
            return None;
        };
        if self.has_queue_restarted(cluster) {
            if self.buffer.unanswered().len() == 0 {
                // No publish is in doubt, so the next sequence begins as soon as the stream has its new identity.
                self.break_sequence(self.buffer.high_water(), events);
                events.push(Event::Unblocked);
            } else {
                // Ending the sequence refuses publishes. That is left to the next timeout, because the session's owner
                // collects refusals after a tick, but not after each flush.
                self.hold(now);
            }
            return None;
        }
        let send_limit = self.limit.held_from().min(self.acquire_permit(cluster));
        if !self.buffer.has_unsent(send_limit) {
            self.hold(now);
            return None;
        }

        self.follow(leader, events);
        self.note_recipient(leader, cluster);

        // With nothing in flight, a request begins at the oldest operation without a reply. It then depends on no
        // earlier request, so the queue may take it after any gap.
        self.last_request += 1;
        let chained = self.buffer.has_in_flight();
        let position = Some(Position { session: self.session.id, number: self.last_request, chained });

        let (from, items) = self.buffer.next_request(self.session, self.enqueuer, send_limit);
        debug_assert!(!items.is_empty());
        self.on_transmit(&items, now);
        Some((leader, ToQueue { group: self.target.group, from, items, position, is_from_outbox: self.is_from_outbox }))
    }

    /// Returns copies of the oldest pending acknowledgements. A request that is sent outside the stream includes them,
    /// so that it cannot overtake them.
    pub fn repeat_acks(&mut self, at_most: usize) -> Vec<(u64, QueueRequest)> {
        // Keep further settlements out of these commands: the reply to a copy also completes the original, so the two
        // must stay equal.
        self.buffer.commands.seal();
        let leading = self.buffer.leading_commands().take_while(|command| command.commutes());
        let acks = leading.filter(|command| command.is_settlement()).take(at_most);
        acks.map(|command| (command.number, command.request.clone())).collect()
    }

    /// Starts the sequence again under a new identity, as after [`Event::SequenceBroken`].
    pub fn renew(&mut self, enqueuer: SessionRef) {
        self.enqueuer = enqueuer;
        self.buffer.restart_sequence();
        self.recipient = None;
    }

    /// Takes back the publishes to a deleted queue, with the sequence numbers of those that it may still confirm.
    pub fn take_publishes(&mut self) -> impl Iterator<Item = (Option<u64>, PendingPublish)> + use<> {
        let publishes = self.buffer.take_publishes();
        self.on_publishes_taken();
        publishes
    }

    /// Ends the stream of a deleted queue, whose publishes were [taken](Self::take_publishes).
    pub fn close(&mut self) {
        debug_assert_eq!(self.buffer.publishes(), 0);
        self.buffer.commands.clear();
        self.state = State::Closed;
    }

    /// Frees the buffer of publishes if it is empty.
    pub fn release_memory(&mut self) {
        self.buffer.release_memory();
    }
}

#[cfg(test)]
mod tests;
