//! Handing ready messages to consumers, and credit.

use warren_proto::table::TableRef;

use super::consumer::Consumer;
use super::effects::{CreditReply, Effect, Effects};
use super::messages::{Message, When};
use super::moved::MOVER_ARGUMENT;
use super::state::{Meta, Queue};
use super::version::MV2;
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::consumers::Schedulable;
use crate::credit::CreditState;
use crate::defect::{Defect, broken};
use crate::effects::DeliverSlot;

/// Messages that one apply moves, at most: what is left is [`work_owed`](Queue::work_owed), or due at once.
pub(super) const MAX_WORK: usize = 16_384;

impl Queue {
    /// Gives messages to consumers that can take one, in turn, until there are no more of either. No message is handed
    /// out that has expired. Takes from `budget` what it moves.
    pub(super) fn checkout(&mut self, meta: &Meta, budget: &mut usize, fx: &mut Effects) {
        self.checkout_claimed(meta, budget, fx);
        while *budget > 0 && self.deliverable() > 0 {
            let Some(consumer) = self.consumers.next() else {
                return;
            };
            // A message on its last try must not join a suspect, whose crash would take it beyond the delivery limit.
            if consumer.isolated_until().is_some()
                && self.messages.requeued_heads().any(|message| self.config.is_last_try(message))
            {
                consumer.reset_window();
                continue;
            }

            let Some(mut message) = self.messages.take(meta.version) else {
                return;
            };
            if let Some(mirror) = &self.mirror {
                mirror.mark(meta, &consumer.meta.args, &mut message);
            }

            *budget -= 1;
            let timeout = consumer.timeout_ms.filter(|_| meta.version >= MV2);
            let deadline = When::from(timeout.map(|timeout| meta.ts_ms.saturating_add(timeout)));
            let key = consumer.common.key;
            let followers = self.messages.followers(&message);
            // No message crashes a shovel, which may hold one without a route for good.
            let is_mover = || TableRef::new(&consumer.meta.args).get(MOVER_ARGUMENT).is_some();
            let isolation_ms = self.config.isolation_ms(&message).filter(|_| !is_mover());
            if isolation_ms.is_some() && self.config.is_last_try(&message) {
                consumer.reset_window();
            }
            deliver(consumer, message, deadline, fx);

            let isolated_until = When::from(isolation_ms.map(|ms| meta.ts_ms.saturating_add(ms)));
            if isolation_ms.is_some() {
                consumer.isolate(isolated_until);
            }

            // Deliver later messages of the same group to this consumer too, up to the batch size and the consumer's
            // credit.
            if let Some((group, most)) = followers {
                for _ in 0..usize::from(most).min(consumer.credit() as usize).min(*budget) {
                    let Some(follower) = self.messages.take_follower(group) else { break };
                    *budget -= 1;
                    deliver(consumer, follower, deadline, fx);
                }
            }

            if consumer.can_receive() {
                self.consumers.reschedule(key);
            }
            self.arm_deadline(deadline, fx);
            self.arm_deadline(isolated_until, fx);

            // Another message is at the head now, and it may have expired.
            if !broken(Defect::ExpiredServed) {
                self.expire(meta, budget, fx);
            }
        }
    }

    /// Whether an apply stopped at its bound: the leader then proposes [`Command::Continue`](super::Command::Continue).
    /// Any other command goes on with the work as well.
    pub fn work_owed(&self) -> bool {
        self.deliveries_owed() || self.drops_owed()
    }

    /// Whether a message could be delivered and a consumer could take it.
    pub fn deliveries_owed(&self) -> bool {
        self.has_demand() && !self.is_stopped()
    }

    /// Whether a consumer could take a ready or claimed message, unless the queue holds deliveries back.
    #[inline]
    pub(super) fn has_demand(&self) -> bool {
        (self.messages.ready() > 0 && !self.consumers.service().is_empty()) || self.next_claimed().is_some()
    }

    /// Where a consumer stands; `None` unless it is attached and grants credit.
    pub fn credit_state(&self, key: ConsumerKey) -> Option<CreditState> {
        let consumer = self.consumers.get(key).filter(|c| c.attached() && c.mode.window().is_none())?;
        Some(CreditState {
            next_msg_id: consumer.held.next_id(),
            delivery_count: consumer.delivery_count,
            credit: consumer.granted,
            available: if consumer.waiting { 0 } else { self.deliverable_to(key) },
            active: !consumer.waiting,
        })
    }

    /// Grants credit. Returns the consumer, if it takes any.
    pub(super) fn credit(
        &mut self,
        consumer: &ConsumerRef,
        credit: u32,
        delivery_count: u32,
        drain: bool,
    ) -> Option<ConsumerKey> {
        let consumer = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key))?;
        if !consumer.attached() || consumer.mode.window().is_some() {
            return None;
        }

        consumer.granted = granted(credit, delivery_count, consumer.delivery_count);
        consumer.drain = drain;
        let key = consumer.common.key;
        self.consumers.reschedule(key);
        Some(key)
    }

    /// After the deliveries of a grant: gives up what a draining consumer could not use, and tells where it stands.
    pub(super) fn report_credit(&mut self, key: ConsumerKey, fx: &mut Effects) {
        let available = self.deliverable_to(key);
        let Some(consumer) = self.consumers.get_mut(key) else {
            return;
        };
        if consumer.drain && consumer.can_receive() && available > 0 {
            // This command used up its work budget while messages are still ready. Postpone the reply, so that they are
            // delivered before the drain discards the remaining credit.
            return;
        }

        let drain = std::mem::take(&mut consumer.drain);
        if drain && !broken(Defect::DrainNotCounted) {
            consumer.delivery_count = consumer.delivery_count.wrapping_add(consumer.granted);
        }
        if drain {
            consumer.granted = 0;
        }

        let active = !consumer.waiting;
        // Later deliveries must follow this reply, so they cannot join an earlier effect.
        consumer.common.slot = DeliverSlot::default();
        fx.push(Effect::CreditReply(CreditReply {
            session: consumer.common.id.session,
            tag: consumer.common.id.tag.clone(),
            key,
            delivery_count: consumer.delivery_count,
            credit: consumer.granted,
            available: if active { available } else { 0 },
            drain,
            active,
        }));
        self.consumers.reschedule(key);
    }

    /// Replies to the drains that an apply left at its bound, where nothing more can be handed out.
    pub(super) fn finish_drains(&mut self, fx: &mut Effects) {
        let pending = self.consumers.iter().filter(|c| c.drain);
        let pending: Vec<_> = pending.map(|c| c.common.key).collect();
        pending.into_iter().for_each(|key| self.report_credit(key, fx));
    }
}

#[inline]
pub(super) fn deliver(consumer: &mut Consumer, message: Message, deadline: When, fx: &mut Effects) {
    let message = consumer.assign(message, deadline);
    let common = &mut consumer.common;
    fx.deliver(&mut common.slot, common.key, message, || (common.id.session, common.id.tag.clone()));
}

/// What is left of `credit` that was granted after `seen` deliveries, when there were `sent` (serial numbers, RFC
/// 1982).
fn granted(credit: u32, seen: u32, sent: u32) -> u32 {
    if broken(Defect::CreditDoesNotWrap) {
        return seen.saturating_add(credit).saturating_sub(sent);
    }
    match sent.wrapping_sub(seen) as i32 {
        in_flight @ 0.. => credit.saturating_sub(in_flight as u32),
        behind => credit.saturating_add(behind.unsigned_abs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_counts_from_what_the_receiver_has_seen() {
        assert_eq!(granted(5, 10, 10), 5);
        assert_eq!(granted(5, 10, 13), 2);
        assert_eq!(granted(5, 10, 17), 0);
        assert_eq!(granted(5, 12, 10), 7);
        assert_eq!(granted(5, 0xffff_fffe, 1), 2);
        assert_eq!(granted(5, 1, 0xffff_fffe), 8);
        assert_eq!(granted(u32::MAX, 7, 9), u32::MAX - 2);
        assert_eq!(granted(u32::MAX, 9, 7), u32::MAX);
    }
}
