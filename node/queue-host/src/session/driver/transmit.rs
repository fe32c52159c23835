//! Sends what the streams have gathered, in the session's [turn](super::turns) and as far as the node's budget allows.
//!
//! A body is shared while it waits here, but every queue that it is sent to copies it. The budget is therefore charged
//! when a publish is sent, and a fanout proceeds a few queues at a time. The budget always lets a session with nothing
//! in flight send to one queue, so a session that waits for the budget always has a reply coming that wakes it.

use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use super::Driver;
use super::turns::SendAdmission;
use crate::queue::put::Mark;
use crate::queue_rpc::protocol::{QueueItem, ToQueue};
use crate::session::ordered::{Events, OrderedStream};

/// Copies of messages, one for each queue, that a session gathers before it sends them.
const MAX_GATHERED: usize = 32_768;
/// Copies without a reply at which a session takes no more publishes.
pub(in crate::session) const MAX_PENDING: usize = 65_536;

impl Driver {
    fn has_room(&self) -> bool {
        !self.router.sessions().budget().publishes.is_spent() || self.streams.load().memory_in_flight == 0
    }

    /// Whether it is the session's turn to send publishes, starting with those for this queue.
    fn take_turn(&mut self, group: GroupId) -> bool {
        // A queue that was forgotten since it was deferred has nothing to send.
        let Some(stream) = self.streams.get(&group) else { return true };
        self.turns.take(&self.router, self.id(), stream.target(), self.streams.load())
    }

    /// Exempts the session from taking turns.
    pub fn skip_admission(&mut self) {
        self.turns = SendAdmission::exempt();
    }

    /// Counts a copy of a message that was appended to a stream.
    #[inline]
    pub fn note_gathered(&mut self) {
        self.gathered += 1;
    }

    /// Whether at least `copies` message copies were appended since the streams last had nothing to send.
    #[inline]
    pub fn has_gathered(&self, copies: usize) -> bool {
        self.gathered >= copies
    }

    /// Whether too many copies are unsent or have no reply.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.has_gathered(MAX_GATHERED) || self.streams.counted_publishes() >= MAX_PENDING
    }

    /// Whether publishes wait for a queue that cannot be reached, and the node has no room for more of those.
    #[inline]
    pub fn holds_too_much(&self) -> bool {
        self.streams.is_holding() && !self.may_hold_more()
    }

    /// Whether publishes to this queue should wait.
    pub fn is_blocked_at(&self, queue: GroupId) -> bool {
        let is_blocked =
            |stream: &OrderedStream| stream.pending().is_full() || (stream.memory_held() > 0 && !self.may_hold_more());
        self.streams.get(&queue).is_some_and(|stream| !stream.is_decoupled() && is_blocked(stream))
    }

    /// Whether one more copy can wait for a [decoupled](OrderedStream::is_decoupled) queue without reaching any of the
    /// limits at which a publisher has to wait.
    pub fn has_room_for_decoupled(&mut self, queue: GroupId) -> bool {
        self.streams.recount();
        self.may_hold_more()
            && self.streams.counted_publishes() < MAX_PENDING / 2
            && self.streams.get(&queue).is_some_and(|stream| !stream.pending().is_full())
    }

    /// Whether the node has room for more publishes to queues that cannot be reached. If not, only the sessions that
    /// already hold such publishes are blocked, and their ticks check again.
    fn may_hold_more(&self) -> bool {
        !self.router.sessions().budget().held_publishes.is_spent()
    }

    /// Whether further publishes would have to wait.
    pub fn is_over_budget(&self) -> bool {
        self.streams.has_deferred() || !self.has_room()
    }

    /// Whether a stream has something that it may transmit now. Defers the stream if its publishes must wait for the
    /// budget or for admission control.
    pub fn admit_or_defer(&mut self, group: GroupId) -> bool {
        self.streams.recount();
        let Some(stream) = self.streams.get(&group).filter(|stream| stream.wants_transmit()) else { return false };
        let waits = stream.pending().has_unsent_publishes() && (self.is_over_budget() || !self.take_turn(group));
        if waits {
            self.streams.defer(group);
        }
        !waits
    }

    /// Takes the stream that is first in line, if it may transmit now.
    pub fn admit_deferred(&mut self) -> Option<GroupId> {
        let group = self.streams.first_deferred().filter(|group| self.has_room() && self.take_turn(*group))?;
        self.streams.pop_deferred();
        Some(group)
    }

    /// Turns an admitted stream's unsent operations into requests, and returns the stream's events. `None` if the
    /// stream was removed.
    pub fn transmit(&mut self, group: GroupId, now: Instant) -> Option<Events> {
        let stream = self.streams.get_mut(&group)?;

        // Widen the stream's window for a distant node, large messages or a slow disk, but to no more than half of the
        // node's budget, so that other streams still have room.
        let is_local = stream.target().location().sole_node() == Some(self.router.me);
        let path_scale =
            if is_local { stream.pending().scale_for_sync() } else { self.router.queue_transport().window_scale() };
        let scale = path_scale.max(self.router.disk.window_scale());
        stream.scale_window(scale, self.router.sessions().budget().publishes.limit() / 2);

        let marks_retried =
            self.options.retries_refused && matches!(stream.target().kind, QueueKind::Classic | QueueKind::Quorum);

        let mut events = Events::new();
        while let Some((leader, mut request)) = stream.poll_transmit(now, &*self.router, &mut events) {
            if marks_retried {
                mark_retried(&mut request);
            }
            self.requests.list.push((leader, request));
        }
        Some(events)
    }

    /// Has a replicated queue's leader append the acknowledgements that it holds back for the next request. Call it
    /// after they were sent. Any other request ends that wait, so an empty one does, and its loss only costs time.
    pub fn expedite(&self, group: GroupId) {
        let Some(stream) = self.streams.get(&group).filter(|stream| stream.target().location().is_group()) else {
            return;
        };
        let ends_with_ack = stream.pending().commands.iter().last().is_some_and(|command| command.commutes());
        if ends_with_ack && let Some(leader) = stream.leader() {
            self.router.queue_transport().to_queue(leader, ToQueue::new(group, self.id(), Vec::new()));
        }
    }

    /// Hands the requests to the transport, which ends the session's turn.
    pub fn send(&mut self) {
        self.router.queue_transport().to_queues(&mut self.requests.list, &self.router.flags);

        let waits = self.streams.has_deferred();
        let load = self.streams.load();
        self.report_holding(load.holding > 0);
        self.turns.report(&self.router, self.id(), load, waits);
        if !waits && !self.streams.has_dirty() {
            self.gathered = 0;
        }
    }
}

/// Marks a request's messages as ones that the publisher retries if refused. The copies in the stream's buffer stay
/// unmarked, because they may be routed again to a queue of another type.
fn mark_retried(request: &mut ToQueue) {
    for item in &mut request.items {
        let QueueItem::Publishes { messages, .. } = item else { continue };
        for message in messages.iter_mut().filter(|message| Mark::split(&message.head).is_none()) {
            message.head = Mark::RETRIED.prefix(&message.head);
        }
    }
}
