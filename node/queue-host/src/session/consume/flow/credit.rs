//! Mediates between a client's link credit and the credit that its queue holds.
//!
//! The queue gets the credit in bounded batches, with one request in flight. Requests name absolute counts, so they can
//! be resent. A reply is acted on only after the deliveries that precede it have arrived, because deliveries can take a
//! different path than the reply.

use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::{NodeId, Reference};
use warren_queues::CreditState;

use super::claims::Claims;
use super::stall::StallTimer;
use crate::queue_rpc::protocol::QueueRequest;

/// How long to wait for deliveries that a credit reply reports as sent, before requesting them again.
const DELIVERY_LAG: Duration = Duration::from_millis(500);

/// A client's flow state.
#[derive(Debug, Clone, Copy, Default)]
pub struct CreditGrant {
    /// How many more deliveries the client wants.
    pub credit: u32,
    /// Credit that cannot be used now is to be given up.
    pub drain: bool,
    /// Whether the client wants a [`CreditEvent::State`].
    pub echo: bool,
}

/// A flow-control event for a consumer that grants credit.
#[derive(Debug, PartialEq, Eq)]
pub enum CreditEvent {
    /// The queue has attached the consumer. This event is repeated if the consumer has to attach again.
    Attached,
    /// The queue has an exclusive consumer, so this one has ended.
    Locked,
    /// The reply to a drain or an echo, or a change of the single active consumer.
    State {
        /// The number of messages that are ready for the consumer.
        available: u64,
        /// Whether a drain has used up the consumer's remaining credit.
        drained: bool,
        /// Whether the consumer is the single active one; `None` if unchanged.
        active: Option<bool>,
    },
    /// The queue took deliveries back after the consumer timeout, and the consumer is paused.
    Released {
        /// The tags of those deliveries, in ascending order.
        delivery_tags: Vec<u64>,
    },
}

/// The one credit request that may be in flight.
#[derive(Debug, Default)]
enum Request {
    #[default]
    None,
    /// The request waits for the reply with this correlation.
    Sent(u64),
    /// The reply has arrived, and is kept until the deliveries that it reports as sent have arrived too.
    Replied { state: CreditState, leader: NodeId, at: Instant },
}

/// The credit of one consumer.
#[derive(Debug, Default)]
pub(in crate::session) struct Credit {
    /// Set while the client waits for the reply to its attach.
    pub attaching_since: Option<Instant>,
    /// Set if the session enforces the consumer timeout in place of the queue.
    pub stall_timer: Option<StallTimer>,
    pub claims: Claims,
    /// The most credit that the queue holds at a time.
    batch: u32,
    /// Whether the queue has a single active consumer.
    single_active: bool,
    /// Whether this consumer is the single active one, as last reported to the client.
    active: Option<bool>,
    /// The credit that the client last gave, minus the deliveries since then.
    wanted: CreditGrant,
    /// The client has changed `wanted` since the last request.
    changed: bool,
    /// The queue's state may differ from its last reply.
    stale: bool,
    /// The message id at which the queue's credit ends.
    limit: u64,
    /// The queue's delivery count minus its next message id: the credit drained so far.
    drained: u32,
    request: Request,
}

impl Credit {
    pub fn new(batch: u32, single_active: bool) -> Self {
        Credit { attaching_since: Some(Instant::now()), batch, single_active, ..Credit::default() }
    }

    pub fn grant(&mut self, grant: CreditGrant) {
        self.wanted = CreditGrant { echo: grant.echo || self.wanted.echo, ..grant };
        self.changed = true;
        if let Some(timer) = &mut self.stall_timer {
            timer.granted();
        }
    }

    /// How many more deliveries the client wants.
    pub fn remaining(&self) -> u32 {
        self.wanted.credit
    }

    /// Whether the queue serves only one consumer at a time.
    pub fn is_single_active(&self) -> bool {
        self.single_active
    }

    /// Whether the consumer has stalled, so that its queue is to get no credit.
    pub fn is_paused(&self) -> bool {
        self.stall_timer.as_ref().is_some_and(StallTimer::is_paused)
    }

    /// The session removes the consumer from its queue. If it was the single active one, returns the event that ends
    /// its turn.
    pub fn removed(&mut self) -> Option<CreditEvent> {
        self.request = Request::None;
        self.set_active(false).map(|_| CreditEvent::State { available: 0, drained: false, active: Some(false) })
    }

    /// The queue has attached the consumer, without credit.
    pub fn attached(&mut self) {
        self.attaching_since = None;
        self.limit = 0;
        self.drained = 0;
        self.request = Request::None;
        self.changed |= self.wanted.drain || self.wanted.echo;
    }

    /// Has the next flush ask the queue for the consumer's state.
    pub fn refresh(&mut self) {
        self.stale = true;
    }

    /// Counts a delivery against the credit. If the client has not been told that it is the single active consumer,
    /// returns the event that says so, which must precede the delivery.
    #[inline]
    pub fn delivered(&mut self) -> Option<CreditEvent> {
        self.wanted.credit = self.wanted.credit.saturating_sub(1);
        self.set_active(true).map(|_| CreditEvent::State { available: 1, drained: false, active: Some(true) })
    }

    fn set_active(&mut self, active: bool) -> Option<bool> {
        (self.single_active && self.active.replace(active) != Some(active)).then_some(active)
    }

    /// Whether the next request would only give the queue more credit, so that no client waits for its reply.
    pub fn only_tops_up(&self, next_msg_id: u64) -> bool {
        let is_reduced = u64::from(self.wanted.credit) < self.limit.saturating_sub(next_msg_id);
        !(self.wanted.drain || self.wanted.echo || self.stale || is_reduced)
    }

    /// The request that is due, if any; the caller reports it as [`sent`](Self::sent).
    pub fn next_request(&mut self, key: Reference, next_msg_id: u64) -> Option<QueueRequest> {
        let credit = self.wanted.credit.min(self.batch);
        let left = self.limit.saturating_sub(next_msg_id);
        let runs_low = left < credit.into() && left <= (self.batch / 2).into();
        if self.is_paused() || !matches!(self.request, Request::None) || !(self.changed || self.stale || runs_low) {
            return None;
        }

        self.changed = false;
        self.stale = false;
        self.limit = next_msg_id + u64::from(credit);
        let delivery_count = (next_msg_id as u32).wrapping_add(self.drained);
        Some(QueueRequest::Credit { key, credit, delivery_count, drain: self.wanted.drain })
    }

    pub fn sent(&mut self, correlation: u64) {
        self.request = Request::Sent(correlation);
    }

    pub fn awaits(&self, correlation: u64) -> bool {
        matches!(self.request, Request::Sent(sent) if sent == correlation)
    }

    pub fn replied(&mut self, state: CreditState, leader: NodeId) {
        self.request = Request::Replied { state, leader, at: Instant::now() };
    }

    /// Whether deliveries that the credit reply reports as sent are overdue.
    pub fn misses_deliveries(&self, now: Instant) -> bool {
        matches!(self.request, Request::Replied { at, .. } if now >= at + DELIVERY_LAG)
    }

    /// Handles an empty answer from the node `from` to a request for missed deliveries. If that node's credit reply
    /// reported more deliveries than have arrived, they were requeued while this node was cut off, so the consumer
    /// skips their ids.
    pub fn nothing_missed(&mut self, from: NodeId, next_msg_id: &mut u64) {
        self.stale = true;
        match self.request {
            Request::Replied { state, leader, .. } if leader == from => {
                *next_msg_id = state.next_msg_id.max(*next_msg_id)
            }
            Request::Replied { .. } => self.request = Request::None,
            Request::None | Request::Sent(_) => {}
        }
    }

    /// Acts on the reply if its deliveries have arrived.
    pub fn complete(&mut self, next_msg_id: u64) -> Option<CreditEvent> {
        let state = match self.request {
            Request::Replied { state, .. } if state.next_msg_id <= next_msg_id => state,
            _ => return None,
        };

        // A drain goes on with another batch if this one ran out before the messages did.
        let unfinished = state.available > 0 && (state.next_msg_id >= self.limit || state.credit > 0);
        self.changed |= self.wanted.drain && self.wanted.credit > 0 && unfinished;

        self.request = Request::None;
        self.limit = state.next_msg_id + u64::from(state.credit);
        self.drained = state.delivery_count.wrapping_sub(state.next_msg_id as u32);

        // A drain or an echo is answered only when no further request is due.
        let active = self.set_active(state.active || next_msg_id > state.next_msg_id);
        let drained = !self.changed && std::mem::take(&mut self.wanted.drain);
        let echo = !self.changed && std::mem::take(&mut self.wanted.echo);
        if drained {
            self.wanted.credit = 0;
        }
        (drained || echo || active.is_some()).then_some(CreditEvent::State {
            available: state.available,
            drained,
            active,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Reference = Reference(1);
    const LEADER: NodeId = NodeId(1);

    /// A consumer with batches of 10 whose first request has got this reply.
    fn replied(grant: CreditGrant, next_msg_id: u64, available: u64) -> Credit {
        let mut credit = Credit::new(10, false);
        credit.grant(grant);
        assert_eq!(credit.next_request(KEY, 0), request(10, 0, grant.drain));
        credit.replied(CreditState { next_msg_id, delivery_count: 10, credit: 0, available, active: true }, LEADER);
        credit
    }

    fn request(credit: u32, delivery_count: u32, drain: bool) -> Option<QueueRequest> {
        Some(QueueRequest::Credit { key: KEY, credit, delivery_count, drain })
    }

    #[test]
    fn a_drain_ends_only_after_its_deliveries() {
        let mut credit = replied(CreditGrant { credit: 99, drain: true, echo: false }, 2, 0);
        assert_eq!(credit.complete(1), None);
        assert_eq!(credit.complete(2), Some(CreditEvent::State { available: 0, drained: true, active: None }));
        assert_eq!(credit.next_request(KEY, 2), None);
        credit.grant(CreditGrant { credit: 1, ..CreditGrant::default() });
        assert_eq!(credit.next_request(KEY, 2), request(1, 10, false));
    }

    #[test]
    fn a_drain_continues_over_several_batches() {
        let mut credit = replied(CreditGrant { credit: 15, drain: true, echo: false }, 10, 7);
        (0..10).for_each(|_| assert_eq!(credit.delivered(), None));
        assert_eq!(credit.complete(10), None);
        assert_eq!(credit.next_request(KEY, 10), request(5, 10, true));
    }

    #[test]
    fn credit_spent_on_lost_deliveries_is_granted_again() {
        let mut credit = replied(CreditGrant { credit: 10, ..CreditGrant::default() }, 10, 0);
        let mut next_msg_id = 0;
        assert!(credit.misses_deliveries(Instant::now() + DELIVERY_LAG));
        credit.nothing_missed(LEADER, &mut next_msg_id);
        assert_eq!(credit.complete(next_msg_id), None);
        assert_eq!(credit.next_request(KEY, next_msg_id), request(10, 10, false));
    }
}
