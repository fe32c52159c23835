//! Handing ready messages to consumers.

use std::cmp::Reverse;

use super::config::Overflow;
use super::consumer::{Consumer, DeliveryWindow};
use super::event::{Assigned, Event, Events};
use super::state::Machine;
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::consumers::Schedulable;
use crate::quorum::DeadReason;

/// Messages that one call hands out, at most: what is left is [`work_owed`](Machine::work_owed).
const MAX_DELIVERIES: usize = 16_384;

impl Machine {
    /// Does what follows from the last operation and from the time: timeouts, deliveries, expiry and length limits.
    pub fn advance(&mut self, now_ms: u64, fx: &mut Events) {
        if let Some(deduplicator) = &mut self.departures.deduplicator {
            deduplicator.expire(now_ms);
        }
        if now_ms >= self.next_deadline_ms {
            self.time_out_consumers(now_ms, fx);
        }

        if self.config.single_active {
            self.choose_active(fx);
        }
        self.checkout(now_ms, fx);

        // Apply expiry and length limits after all deliveries, so that a message which a consumer can take at once is
        // not dropped.
        self.shrink_allowance();
        if self.messages.ready() == 0 || self.work_owed() {
            return;
        }
        self.expire(now_ms, fx);
        self.shrink_allowance();
        while self.config.overflow == Overflow::DropHead
            && self.exceeds_allowance()
            && let Some(entry) = self.messages.pop()
        {
            self.drops.count_eviction();
            self.departures.dead_letter(&self.config, DeadReason::MaxLen, entry, fx);
            self.expire(now_ms, fx);
        }
        self.shrink_allowance();
    }

    /// Gives messages to consumers that can take one, in turn, until there are no more of either.
    fn checkout(&mut self, now_ms: u64, fx: &mut Events) {
        for _ in 0..MAX_DELIVERIES {
            if !self.work_owed() {
                return;
            }

            // Expire overdue messages, but spare a fresh message that expires in this very millisecond: a time to live
            // of 0 allows one delivery.
            self.expire_if(|entry| entry.expires_at_ms < now_ms.saturating_add(u64::from(entry.redelivered)), fx);
            if self.messages.ready() == 0 {
                return;
            }

            let Some(consumer) = self.consumers.next() else { return };
            let Some(entry) = self.messages.take() else { return };
            let message = consumer.assign(entry, now_ms);
            self.next_deadline_ms = self.next_deadline_ms.min(consumer.timeout.deadline(&self.config, now_ms));

            let can_receive = consumer.can_receive();
            let common = &mut consumer.common;
            let key = common.key;
            fx.deliver(&mut common.slot, key, message, || (common.id.session, common.id.tag.clone()));
            if can_receive {
                self.consumers.reschedule(key);
            }
        }
    }

    /// The active consumer stays so while it can be served. Its successor is the oldest of the highest priority.
    fn choose_active(&mut self, fx: &mut Events) {
        let eligible = |consumer: &Consumer| consumer.attached() && !consumer.cut_off;
        if self.active.and_then(|key| self.consumers.get(key)).is_some_and(eligible) {
            return;
        }

        let candidates = self.consumers.iter().filter(|consumer| eligible(consumer)).map(|consumer| &consumer.common);
        let next = candidates.min_by_key(|common| (Reverse(common.priority), common.key)).map(|common| common.key);

        // Both the former active consumer and its successor change their status.
        for key in std::mem::replace(&mut self.active, next).into_iter().chain(next) {
            if let Some(consumer) = self.consumers.get_mut(key) {
                consumer.waiting = Some(key) != next;
                if matches!(consumer.window, DeliveryWindow::Credit { .. }) {
                    fx.push(Event::ActivityChanged(consumer.common.id.clone()));
                }
                self.consumers.reschedule(key);
            }
        }
    }

    /// The single active consumer, if the queue has one.
    pub fn active_consumer(&self) -> Option<ConsumerKey> {
        self.active
    }

    /// Whether [`advance`](Self::advance) stopped at its bound and has to be called again.
    pub fn work_owed(&self) -> bool {
        self.deliverable() > 0 && !self.consumers.service().is_empty()
    }

    /// The key of a consumer that is attached.
    pub fn subscription(&self, consumer: &ConsumerRef) -> Option<ConsumerKey> {
        self.consumers.key_of(consumer).filter(|key| self.consumers.get(*key).is_some_and(Consumer::attached))
    }

    /// What a consumer holds, from message id `from` on, ascending: for a session that missed a delivery.
    pub fn held(&self, consumer: &ConsumerRef, from: u64) -> impl Iterator<Item = Assigned> {
        let consumer = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key));
        let held = consumer.into_iter().flat_map(move |consumer| consumer.held.iter_from(from));
        held.map(|(msg_id, held)| Assigned { msg_id, entry: held.entry })
    }
}
