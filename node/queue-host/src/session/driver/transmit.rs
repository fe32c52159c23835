//! Sends what the streams have gathered, in the session's [turn](super::turns) and as far as the node's budget allows.
//!
//! A body is shared while it waits here, but every queue that it is sent to copies it. So it is sending that is
//! counted, and a fanout proceeds a few queues at a time. The budget always lets a session with nothing on its way send
//! to one queue, so a session that waits for the budget is woken by its own queues.

use warren_env::time::Instant;
use warren_proto::ids::GroupId;

use super::turns::Turns;
use crate::session::Session;
use crate::session::ordered::{Events, OrderedStream};

/// Copies of messages, one for each queue, that a session gathers before it sends them.
const MAX_GATHERED: usize = 32_768;
/// Copies without a reply at which a session takes no more publishes.
pub(in crate::session) const MAX_PENDING: usize = 65_536;

impl Session {
    fn has_room(&self) -> bool {
        !self.router.sessions().budget().publishes.is_spent() || self.streams.load().memory_in_flight == 0
    }

    /// Whether it is the session's turn to send publishes, starting with those for this queue.
    fn take_turn(&mut self, group: GroupId) -> bool {
        // A queue that was forgotten since it was deferred has nothing to send.
        let Some(stream) = self.streams.get(&group) else { return true };
        self.turns.take(&self.router, self.me, stream.target(), self.streams.load())
    }

    /// Lets publishes pass admission control. It is for messages that are in the cluster already, whose senders bound
    /// them. Call it before the session uses a queue.
    pub(crate) fn skip_admission(&mut self) {
        self.turns = Turns::exempt();
    }

    /// Whether the session holds too many copies of messages to take another publish before a flush. If the flush makes
    /// no room, a reply or a tick will. Cheap enough to call for each message.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.is_saturated_for_all_queues() || (self.streams.is_holding() && !self.may_hold_more())
    }

    /// Like [`Self::is_saturated`], for a caller that skips the queues at which the session [is
    /// blocked](Self::is_blocked_at).
    #[inline]
    pub(crate) fn is_saturated_for_all_queues(&self) -> bool {
        self.gathered >= MAX_GATHERED
            || self.mail.is_held_up()
            || self.streams.counted_publishes() >= MAX_PENDING
            || self.backlog.as_ref().is_some_and(|backlog| backlog.is_full())
    }

    /// Whether publishes to this queue should wait.
    pub fn is_blocked_at(&self, queue: GroupId) -> bool {
        let is_blocked =
            |stream: &OrderedStream| stream.pending().is_full() || (stream.memory_held() > 0 && !self.may_hold_more());
        self.streams.get(&queue).is_some_and(is_blocked)
            || self.backlog.as_ref().is_some_and(|backlog| backlog.is_full())
    }

    /// Whether the node has room for more publishes to queues that cannot be reached. Without it, only the sessions
    /// that hold some wait, and each of them has a tick to wake it.
    fn may_hold_more(&self) -> bool {
        !self.router.sessions().budget().held_publishes.is_spent()
    }

    /// Whether further publishes would have to wait.
    pub(in crate::session) fn is_over_budget(&self) -> bool {
        self.streams.has_deferred() || !self.has_room()
    }

    /// Transmits what was gathered for each queue.
    pub(in crate::session) fn flush_streams(&mut self, now: Instant) {
        self.streams.recount();
        while let Some(group) = self.streams.pop_dirty() {
            self.transmit(group, now);
        }
    }

    /// Transmits what a stream has, now or in its turn.
    pub(super) fn transmit(&mut self, group: GroupId, now: Instant) {
        self.streams.recount();
        let Some(stream) = self.streams.get(&group).filter(|stream| stream.wants_transmit()) else { return };
        if stream.pending().has_unsent_publishes() && (self.is_over_budget() || !self.take_turn(group)) {
            self.streams.defer(group);
        } else {
            self.transmit_now(group, now);
        }
    }

    /// Serves the streams that wait for their turn, while there is room.
    pub(in crate::session) fn admit(&mut self) {
        self.streams.recount();
        while let Some(group) = self.streams.first_deferred()
            && self.has_room()
            && self.take_turn(group)
        {
            self.streams.pop_deferred();
            self.transmit_now(group, Instant::now());
        }
    }

    fn transmit_now(&mut self, group: GroupId, now: Instant) {
        let Some(stream) = self.streams.get_mut(&group) else { return };

        // One stream leaves half of the budget to the others.
        let is_local = stream.target().sole_node() == Some(self.router.me);
        let scale = if is_local { 1 } else { self.router.queue_transport().window_scale() };
        stream.scale_window(scale, self.router.sessions().budget().publishes.limit() / 2);

        let mut events = Events::new();
        while let Some(request) = stream.poll_transmit(now, &*self.router, &mut events) {
            self.requests.push(request);
        }
        self.act_on(group, events, now);
        self.streams.recount();
    }

    /// Hands the requests to the transport. Every call that may have made some ends with this.
    pub(in crate::session) fn send(&mut self) {
        self.admit();
        self.router.queue_transport().to_queues(&mut self.requests, &self.router.flags);

        let waits = self.streams.has_deferred();
        self.turns.report(&self.router, self.me, self.streams.load().memory_in_flight, waits);
        if !waits && !self.streams.has_dirty() {
            self.gathered = 0;
        }
    }
}
