//! The commands that add and remove consumers: attach, dequeue, cancel and remove.

use std::collections::BTreeSet;

use super::Reply;
use super::command::{Attach, Mode};
use super::consumer::{Consumer, ENDLESS_TIMEOUT_MS, Kind, Lifecycle, TimeoutSource, delivered};
use super::effects::{Effect, Effects, TimerKey};
use super::messages::When;
use super::state::{Meta, Queue};
use super::version::MV2;
use crate::checked_out::CheckedOut;
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef};
use crate::consumers::ConsumerCommon;
use crate::effects::DeliverSlot;
use crate::withholding::Withholding;

impl Queue {
    pub(super) fn attach(&mut self, meta: &Meta, attach: &Attach, fx: &mut Effects) -> Reply {
        let default_timeout_ms = self.default_timeout(meta, attach.default_timeout_ms);
        let timeout_ms = attach.timeout_ms.or(self.config.consumer_timeout_ms).or(default_timeout_ms);
        let known = self.consumers.by_id(&attach.consumer).map(|consumer| consumer.common.key);
        let key = match known {
            Some(key) => {
                self.attach_again(key, attach, fx);
                key
            }
            None => {
                let mut consumer =
                    new_consumer(self.key_at(meta.reference), &attach.consumer, Kind::Subscription, attach.mode);
                consumer.common.priority = attach.priority;
                consumer.meta = attach.meta.detached();
                consumer.waiting = self.config.single_active;
                let key = consumer.common.key;
                self.sessions.consumer_added(attach.consumer.session, fx);
                self.consumers.insert(consumer);
                key
            }
        };

        if let Some(consumer) = self.consumers.get_mut(key) {
            consumer.timeout_ms = timeout_ms;
            consumer.timeout_source = TimeoutSource::new(meta.version, attach.timeout_ms, default_timeout_ms);
        }
        self.consumers.reschedule(key);
        self.activate(fx);

        match self.consumers.get(key) {
            Some(consumer) => Reply::Attached {
                key,
                next_msg_id: consumer.held.next_id(),
                credit: consumer.credit(),
                delivery_count: consumer.delivery_count,
                num_checked_out: consumer.held.len(),
                active: !consumer.waiting,
            },
            None => Reply::NotFound,
        }
    }

    /// The timeout of a consumer for which neither it nor its queue has one. `of_node_ms` is its node's setting.
    fn default_timeout(&self, meta: &Meta, of_node_ms: Option<u64>) -> Option<u64> {
        of_node_ms.or(self.has_exact_classic_rules(meta).then_some(ENDLESS_TIMEOUT_MS))
    }

    fn attach_again(&mut self, key: ConsumerKey, attach: &Attach, fx: &mut Effects) {
        let another_active = self.active().is_some_and(|active| active.common.key != key);
        let Some(consumer) = self.consumers.get_mut(key) else { return };
        let was_attached = consumer.attached();

        consumer.kind = Kind::Subscription;
        consumer.granted = 0;
        consumer.drain = false;
        consumer.withholding.end();
        if consumer.mode != attach.mode {
            consumer.delivery_count = attach.mode.initial_delivery_count();
            consumer.unsent = None;
        }
        consumer.mode = attach.mode;
        consumer.meta = attach.meta.detached();

        if !was_attached {
            consumer.lifecycle = Lifecycle::Up;
            // The consumer keeps its unsettled messages, but has to wait if another consumer has become the single
            // active one.
            consumer.waiting = self.config.single_active && another_active;
        }

        // The new subscription will never settle the messages that timed out under the old one.
        consumer.timed_out.clear();
        // Later deliveries must follow the reply to this attach, so they cannot join an earlier effect.
        consumer.common.slot = DeliverSlot::default();
        self.consumers.set_priority(key, attach.priority);
        self.unsuspect(key, fx);
    }

    pub(super) fn dequeue(
        &mut self,
        meta: &Meta,
        id: &ConsumerId,
        settled: bool,
        default_timeout_ms: Option<u64>,
        budget: &mut usize,
        fx: &mut Effects,
    ) -> Reply {
        self.renew(meta);
        if self.config.single_active && self.classic_rules().is_none() {
            return Reply::SingleActive;
        }
        self.pass_time(meta, budget, fx);

        // If this dequeue is a resend, reply with the message that the first attempt took.
        let ready = self.messages.ready();
        if let Some(consumer) = self.consumers.by_id(id) {
            return match (consumer.kind, consumer.held.first()) {
                (Kind::Dequeue, Some((msg_id, message))) => {
                    Reply::Got { key: consumer.common.key, message: delivered(msg_id, message), ready }
                }
                (Kind::Dequeue, None) | (Kind::Subscription, _) => Reply::IdInUse,
            };
        }

        // If the budget is used up, expiry may be incomplete and the next message may be expired, so none is taken.
        let next = if *budget > 0 && self.deliverable() > 0 { self.messages.take(meta.version) } else { None };
        let Some(mut message) = next else {
            return Reply::Empty;
        };
        if let Some(mirror) = &self.mirror {
            mirror.mark(meta, &[], &mut message);
        }

        let key = self.key_at(meta.reference);
        let message = if settled {
            self.messages.release(&message);
            delivered(0, &message)
        } else {
            let default_timeout_ms = self.default_timeout(meta, default_timeout_ms);
            let mut consumer = new_consumer(key, id, Kind::Dequeue, Mode::SimplePrefetch(1));
            consumer.timeout_ms = self.config.consumer_timeout_ms.or(default_timeout_ms);
            consumer.timeout_source = TimeoutSource::new(meta.version, None, default_timeout_ms);
            let timeout = consumer.timeout_ms.filter(|_| meta.version >= MV2);
            let deadline = When::from(timeout.map(|timeout| meta.ts_ms.saturating_add(timeout)));
            let message = consumer.assign(message, deadline);
            self.sessions.consumer_added(id.session, fx);
            self.consumers.insert(consumer);
            self.arm_deadline(deadline, fx);
            message
        };
        Reply::Got { key, message, ready: self.messages.ready() }
    }

    pub(super) fn cancel(&mut self, meta: &Meta, consumer: &ConsumerRef, fx: &mut Effects) -> Reply {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key)) else {
            return Reply::NotFound;
        };

        let was_attached = consumer.attached();
        consumer.lifecycle = Lifecycle::Cancelled;
        consumer.waiting = false;
        consumer.granted = 0;
        consumer.drain = false;
        consumer.timed_out.clear();

        let key = consumer.common.key;
        let num_checked_out = consumer.held.len();
        // A mirrored queue is unused from now on, even if the consumer still holds messages.
        if was_attached && self.has_exact_classic_rules(meta) {
            self.renew(meta);
        }
        self.messages.release_claims(key);
        self.consumers.reschedule(key);
        self.remove_if_finished(meta, key, fx);
        Reply::Cancelled { key, num_checked_out }
    }

    pub(super) fn remove(&mut self, meta: &Meta, consumer: &ConsumerRef, fx: &mut Effects) -> Reply {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key)) else {
            return Reply::NotFound;
        };
        let key = consumer.common.key;
        let num_checked_out = consumer.held.len();
        let rule = self.return_rule(meta, false);
        self.return_all(key, &rule, fx);
        self.remove_consumer(meta, key, fx);
        Reply::Cancelled { key, num_checked_out }
    }

    pub(super) fn remove_if_finished(&mut self, meta: &Meta, key: ConsumerKey, fx: &mut Effects) {
        if self.consumers.get(key).is_some_and(Consumer::finished) {
            self.remove_consumer(meta, key, fx);
        }
    }

    /// Forgets a consumer that holds nothing.
    pub(super) fn remove_consumer(&mut self, meta: &Meta, key: ConsumerKey, fx: &mut Effects) {
        let Some(consumer) = self.consumers.remove(key) else {
            return;
        };
        debug_assert!(consumer.held.is_empty());
        self.messages.forget_claimant(key);
        if consumer.suspected.is_some() {
            fx.push(Effect::Timer { key: TimerKey::ConsumerDisconnected(key), at_ms: None });
        }
        self.sessions.consumer_removed(consumer.common.id.session, fx);
        if consumer.attached() || !self.has_exact_classic_rules(meta) {
            self.renew(meta);
        }
    }
}

pub(super) fn new_consumer(key: ConsumerKey, id: &ConsumerId, kind: Kind, mode: Mode) -> Consumer {
    Consumer {
        common: ConsumerCommon::new(id.detached(), key, 0),
        kind,
        mode,
        meta: ConsumerMeta::default(),
        lifecycle: Lifecycle::Up,
        waiting: false,
        suspected: None,
        timeout_ms: None,
        timeout_source: TimeoutSource::Fixed,
        timed_out: BTreeSet::new(),
        held: CheckedOut::default(),
        granted: 0,
        delivery_count: mode.initial_delivery_count(),
        drain: false,
        unsent: None,
        withholding: Withholding::default(),
        is_exclusive: false,
        isolation: None,
    }
}
