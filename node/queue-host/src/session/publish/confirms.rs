//! The outcomes of one session's publishes: confirmed, rejected or unroutable.

use std::num::NonZeroU32;

use bytes::Bytes;
use warren_proto::ids::GroupId;

use crate::queue_rpc::protocol::QueuedMessage;
use crate::session::outstanding::Outstanding;
use crate::stats::ExchangeSlot;

/// The caller's name for a publish, such as a confirm sequence number. It comes back with the outcome.
pub type Token = u64;
/// Set in the token of a publish whose client wants no outcome. Statistics do not count its confirm.
pub const UNREPORTED: Token = 1 << 63;

/// A mandatory message that had no route.
#[derive(Debug, PartialEq, Eq)]
pub struct Unroutable {
    /// The token of its publish, if it had one.
    pub token: Option<Token>,
    /// The encoded message.
    pub container: Bytes,
}

/// Why a queue did not take a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The queue is at its length limit.
    Full,
    /// The message is larger than a disk of the queue can ever take.
    TooLarge,
    /// The queue's only node is down or has restarted, or this node could not catch up with the metadata.
    Unavailable,
    /// The queue was deleted. If the publish is acked all the same, the message had no new route and reached no other
    /// queue.
    Deleted,
}

/// A publish that a queue did not take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Failure {
    /// The publish.
    pub token: Token,
    /// The queue, or [`NO_QUEUE`](crate::direct_reply::NO_QUEUE) if this node could not find out the message's route.
    pub group: GroupId,
    /// The reason.
    pub cause: Cause,
}

/// Outcomes since the last call of [`Confirms::take`]. Each token has exactly one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Resolved {
    /// Publishes that every queue has accepted, ascending.
    pub acks: Vec<Token>,
    /// Publishes that some queue has rejected, ascending.
    pub nacks: Vec<Token>,
    /// The reasons for `nacks`, and the `acks` whose queues were all deleted.
    pub failures: Vec<Failure>,
    /// Messages to be returned, in publish order.
    pub unroutable: Vec<Unroutable>,
    /// The oldest publish that has no outcome yet.
    pub oldest_unresolved: Option<Token>,
}

#[derive(Debug)]
struct Waiting {
    token: Token,
    /// Queues that have not replied.
    queues: NonZeroU32,
    /// Some queue has the message.
    stored: bool,
    /// Some queue has rejected it.
    rejected: bool,
    exchange: Option<ExchangeSlot>,
}

/// The publishes to one exchange.
#[derive(Debug, Clone, Default)]
struct Tally {
    waiting: u32,
    /// Confirmed, and not in the statistics yet.
    acks: u32,
}

/// Tracks publishes until all their queues have replied.
#[derive(Debug, Default)]
pub struct Confirms {
    waiting: Outstanding<Waiting>,
    resolved: Resolved,
    by_exchange: Vec<Tally>,
    /// Whether a rejected publish waits for the replies of its other queues, so that every queue that refuses it is
    /// reported as a [`Failure`].
    pub(super) all_failures: bool,
}

impl Confirms {
    /// Tracks a publish that waits for `queues` replies, and returns the number that [`resolve`](Self::resolve) takes.
    /// Without queues it is confirmed at once.
    pub fn track(&mut self, token: Token, queues: u32, exchange: Option<ExchangeSlot>) -> Option<u64> {
        if let Some(index) = exchange.map(ExchangeSlot::index) {
            if self.by_exchange.len() <= index {
                self.by_exchange.resize(index + 1, Tally::default());
            }
            self.by_exchange[index].waiting += u32::from(queues > 0);
            self.by_exchange[index].acks += u32::from(queues == 0);
        }

        let Some(queues) = NonZeroU32::new(queues) else {
            self.resolved.acks.push(token);
            return None;
        };
        Some(self.waiting.push(Waiting { token, queues, stored: false, rejected: false, exchange }))
    }

    /// Records one queue's reply. The first rejection decides, whatever the other queues say.
    pub fn resolve(&mut self, number: u64, accepted: bool) {
        let Some(waiting) = self.waiting.get_mut(number) else { return };
        waiting.rejected |= !accepted;
        if (accepted || self.all_failures)
            && let Some(fewer) = NonZeroU32::new(waiting.queues.get() - 1)
        {
            waiting.queues = fewer;
            return;
        }

        let outcomes = if waiting.rejected { &mut self.resolved.nacks } else { &mut self.resolved.acks };
        outcomes.push(waiting.token);
        if let Some(exchange) = waiting.exchange {
            let tally = &mut self.by_exchange[exchange.index()];
            tally.waiting -= 1;
            tally.acks += u32::from(!waiting.rejected);
            debug_assert!(
                (tally.waiting as usize) < self.waiting.len(),
                "an exchange waits for a publish that has its outcome"
            );
        }
        self.waiting.take(number);
    }

    /// Records that one queue has the message.
    pub fn ack(&mut self, number: u64) {
        let Some(waiting) = self.waiting.get_mut(number) else { return };
        waiting.stored = true;
        self.resolve(number, true);
    }

    /// Records that a queue did not take the message, and why.
    pub fn nack(&mut self, number: u64, group: GroupId, cause: Cause) {
        let Some(waiting) = self.waiting.get_mut(number) else { return };
        self.resolved.failures.push(Failure { token: waiting.token, group, cause });
        self.resolve(number, false);
    }

    /// Makes a publish wait for `queues` more replies. `mailed`: a mailbox, which does not reply, has the message too.
    pub(super) fn add_targets(&mut self, number: u64, queues: u32, mailed: bool) {
        if let Some(waiting) = self.waiting.get_mut(number) {
            waiting.queues = waiting.queues.saturating_add(queues);
            waiting.stored |= mailed;
        }
    }

    /// Records that a queue is deleted and nothing took its place. If no other queue has or may get the message either,
    /// and it is `mandatory`, it is returned.
    pub(super) fn no_route(&mut self, number: u64, group: GroupId, mandatory: Option<&QueuedMessage>) {
        let Some(waiting) = self.waiting.get_mut(number) else { return };
        let nowhere = !waiting.stored && !waiting.rejected && waiting.queues.get() == 1;
        let Some(message) = mandatory.filter(|_| nowhere) else {
            if !waiting.stored && waiting.queues.get() == 1 {
                self.resolved.failures.push(Failure { token: waiting.token, group, cause: Cause::Deleted });
            }
            return self.resolve(number, true);
        };
        let token = waiting.token;
        let container = [&message.head[..], &message.body].concat().into();
        if let Some(exchange) = waiting.exchange {
            self.by_exchange[exchange.index()].waiting -= 1;
        }
        self.waiting.take(number);
        self.unroutable(Unroutable { token: Some(token), container });
    }

    /// Records a message that is to be returned.
    pub fn unroutable(&mut self, message: Unroutable) {
        self.resolved.unroutable.push(message);
    }

    /// Drops the tokens of all outcomes so far, keeping returned messages. Returns whether any was a rejection.
    pub fn discard_tokens(&mut self) -> bool {
        self.resolved.acks = Vec::new();
        self.by_exchange.iter_mut().for_each(|tally| tally.acks = 0);
        self.resolved.failures = Vec::new();
        self.resolved.unroutable.iter_mut().for_each(|message| message.token = None);
        !std::mem::take(&mut self.resolved.nacks).is_empty()
    }

    /// The number of confirms since the last call, by exchange.
    pub(in crate::session) fn take_acks_by_exchange(&mut self) -> impl Iterator<Item = (ExchangeSlot, u32)> {
        let confirmed = self.by_exchange.iter_mut().enumerate().filter(|(_, tally)| tally.acks > 0);
        confirmed.filter_map(|(index, tally)| Some((ExchangeSlot::new(index)?, std::mem::take(&mut tally.acks))))
    }

    /// Whether confirms may still be reported for this slot.
    pub(in crate::session) fn refers_to(&self, exchange: ExchangeSlot) -> bool {
        self.by_exchange.get(exchange.index()).is_some_and(|tally| tally.waiting > 0 || tally.acks > 0)
    }

    /// The number of publishes without an outcome.
    pub fn unresolved(&self) -> usize {
        self.waiting.len()
    }

    /// The outcomes since the last call, if there are any.
    pub fn take(&mut self) -> Option<Resolved> {
        let Resolved { acks, nacks, unroutable, oldest_unresolved, .. } = &mut self.resolved;
        if acks.is_empty() && nacks.is_empty() && unroutable.is_empty() {
            return None;
        }

        acks.sort_unstable();
        nacks.sort_unstable();
        *oldest_unresolved = self.waiting.get_mut(self.waiting.lowest()).map(|waiting| waiting.token);
        Some(std::mem::take(&mut self.resolved))
    }

    pub(super) fn check_invariants(&self) {
        self.waiting.check_invariants();
        let tallied: usize = self.by_exchange.iter().map(|tally| tally.waiting as usize).sum();
        assert!(tallied <= self.waiting.len(), "an exchange waits for a publish that has its outcome");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_count_for_their_exchange_in_any_order_and_nacks_do_not() {
        let mut c = Confirms::default();
        let [a, b] = [0, 3].map(|index| ExchangeSlot::new(index).unwrap());
        let numbers = [(1, a), (2, b), (3, b)].map(|(token, exchange)| c.track(token, 1, Some(exchange)).unwrap());
        c.track(4, 0, Some(b));
        c.resolve(numbers[2], true);
        c.resolve(numbers[1], false);
        assert!(c.refers_to(b));
        assert_eq!(Vec::from_iter(c.take_acks_by_exchange()), [(b, 2)]);
        assert!(c.refers_to(a) && !c.refers_to(b));
        c.resolve(numbers[0], true);
        assert_eq!(Vec::from_iter(c.take_acks_by_exchange()), [(a, 1)]);
    }

    #[test]
    fn a_publish_is_confirmed_by_its_token_when_every_queue_has_accepted_it() {
        let mut c = Confirms::default();
        let first = c.track(70, 2, None).unwrap();
        let second = c.track(30, 1, None).unwrap();
        c.resolve(first, true);
        c.resolve(second, true);
        assert_eq!(c.take(), Some(Resolved { acks: vec![30], oldest_unresolved: Some(70), ..Resolved::default() }));
        c.resolve(first, true);
        assert_eq!(c.take(), Some(Resolved { acks: vec![70], ..Resolved::default() }));
    }

    #[test]
    fn one_rejection_makes_one_nack_and_no_ack_follows() {
        let mut c = Confirms::default();
        let number = c.track(1, 3, None).unwrap();
        for accepted in [false, true, true] {
            c.resolve(number, accepted);
        }
        assert_eq!(c.take(), Some(Resolved { nacks: vec![1], ..Resolved::default() }));
        assert_eq!(c.take(), None);
    }

    #[test]
    fn a_nack_can_wait_for_all_failures() {
        let mut c = Confirms { all_failures: true, ..Confirms::default() };
        let number = c.track(1, 3, None).unwrap();
        for group in [7, 8] {
            c.nack(number, GroupId(group), Cause::Full);
            assert_eq!(c.take(), None);
        }
        c.ack(number);
        let failures = [7, 8].map(|group| Failure { token: 1, group: GroupId(group), cause: Cause::Full }).into();
        assert_eq!(c.take(), Some(Resolved { nacks: vec![1], failures, ..Resolved::default() }));
    }

    #[test]
    fn a_mandatory_message_is_returned_only_if_all_its_queues_are_deleted() {
        let mut c = Confirms::default();
        let message = QueuedMessage { body: "m".into(), ..QueuedMessage::default() };
        let [nowhere, stored, mailed] = [1, 2, 3].map(|token| c.track(token, 2, None).unwrap());
        c.ack(stored);
        c.add_targets(mailed, 0, true);
        for number in [nowhere, nowhere, stored, mailed, mailed] {
            c.no_route(number, GroupId(8), Some(&message));
        }
        let unroutable = vec![Unroutable { token: Some(1), container: "m".into() }];
        assert_eq!(c.take(), Some(Resolved { acks: vec![2, 3], unroutable, ..Resolved::default() }));
    }

    #[test]
    fn a_publish_without_queues_is_confirmed_at_once() {
        let mut c = Confirms::default();
        assert_eq!(c.track(1, 0, None), None);
        assert_eq!(c.take().unwrap().acks, [1]);
        assert_eq!(c.unresolved(), 0);
    }
}
