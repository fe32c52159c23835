//! How a classic queue stores a message that is moved or restored: see [`Put`].

use super::config::Overflow;
use super::event::Events;
use super::publish::{Publish, Published};
use super::state::Machine;
use crate::enqueuer::Origin;
use crate::put::{Allowance, Put};

impl Machine {
    /// Stores a message that is moved or restored, or returns `Rejected`.
    pub fn put(&mut self, now_ms: u64, mut publish: Publish, put: Put, fx: &mut Events) -> Published {
        if put == Put::Retried {
            return self.enqueue_retried(now_ms, publish, fx);
        }

        // A put is never dropped as a duplicate, so a known key is ignored. A new key is recorded as usual.
        if let Some(deduplicator) = &mut self.departures.deduplicator {
            publish.handling.key.take_if(|key| deduplicator.knows(now_ms, key));
        }
        if put == Put::Overflowing {
            return self.enqueue(now_ms, publish, fx);
        }

        let origin = publish.origin.take();
        if let Some(outcome) = origin.and_then(|origin| self.admit(origin, fx)) {
            return outcome;
        }
        let previous_was_refused =
            origin.and_then(Origin::previous).is_some_and(|previous| self.was_rejected(previous));
        if put.is_refused(self.exceeds_limits_with(1, publish.content.body_size), previous_was_refused) {
            if let Some(origin) = origin {
                self.rejections.entry(origin.session).or_default().add(origin.seq);
            }
            return Published::Rejected;
        }

        // The sequence number and the limits were checked above, so the message is enqueued with the limits lifted.
        let max_length = self.config.max_length.take();
        let max_length_bytes = self.config.max_length_bytes.take();
        let message_ttl_ms = self.config.message_ttl_ms;
        if put == Put::BeyondLimitAndTtl {
            self.config.message_ttl_ms = None;
        }
        let outcome = self.enqueue(now_ms, publish, fx);
        self.config.max_length = max_length;
        self.config.max_length_bytes = max_length_bytes;
        self.config.message_ttl_ms = message_ttl_ms;

        self.allowance = self.needed_allowance();
        outcome
    }

    fn enqueue_retried(&mut self, now_ms: u64, publish: Publish, fx: &mut Events) -> Published {
        let overflow = self.config.overflow;
        if overflow == Overflow::RejectPublishDlx {
            self.config.overflow = Overflow::RejectPublish;
        }
        let outcome = self.enqueue(now_ms, publish, fx);
        self.config.overflow = overflow;
        outcome
    }

    fn ready_length(&self) -> (u64, u64) {
        let totals = self.messages.totals();
        (totals.ready.messages, totals.ready.bytes)
    }

    fn needed_allowance(&self) -> Allowance {
        Allowance::of(self.ready_length(), self.config.max_length, self.config.max_length_bytes)
    }

    #[inline]
    pub(super) fn shrink_allowance(&mut self) {
        if !self.allowance.is_none() {
            let needed = self.needed_allowance();
            self.allowance.shrink_to(needed);
        }
    }

    #[inline]
    pub(super) fn exceeds_allowance(&self) -> bool {
        self.allowance.is_exceeded(self.ready_length(), self.config.max_length, self.config.max_length_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::classic::{Config, Overflow};

    #[test]
    fn a_put_evicts_nothing_under_any_overflow() {
        for overflow in [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDlx] {
            let mut queue = Machine::new(1, 0);
            queue.configure(1, Config { max_length: Some(1), overflow, ..Config::default() });

            let refused = [Put::WithinLimit, Put::WithinLimit, Put::BeyondLimit].map(|put| {
                let outcome = queue.put(1, Publish::default(), put, &mut Events::default());
                queue.advance(1, &mut Events::default());
                outcome == Published::Rejected
            });
            assert_eq!((refused, queue.extent()), ([false, true, false], (2, 2)));

            queue.enqueue(1, Publish::default(), &mut Events::default());
            queue.advance(1, &mut Events::default());
            assert_eq!(queue.extent().0, 2);
        }
    }
}
