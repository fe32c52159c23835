//! The commands that add and remove consumers: attach, dequeue, cancel and remove.

use super::Response;
use super::command::Attach;
use super::config::ConsumerTimeout;
use super::consumer::{Consumer, DeliveryWindow, Kind, Lifecycle};
use super::event::{Assigned, Event, Events};
use super::state::Machine;
use crate::checked_out::CheckedOut;
use crate::consumer::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef};
use crate::consumers::ConsumerCommon;
use crate::effects::DeliverSlot;
use crate::withholding::Withholding;

impl Machine {
    /// Attaches a consumer, or attaches one again with other properties. Returns `Attached` or `ExclusiveUse`.
    pub fn attach(&mut self, now_ms: u64, attach: &Attach, timeout: ConsumerTimeout, fx: &mut Events) -> Response {
        if attach.exclusive && self.config.single_active {
            return Response::ExclusiveUse;
        }
        if self.exclusive_conflict(attach) && !self.displace_absent(now_ms, attach, fx) {
            return Response::ExclusiveUse;
        }

        let window = DeliveryWindow::new(attach.prefetch, attach.meta.ack);
        let key = match self.consumers.by_id_mut(&attach.consumer) {
            Some(consumer) => {
                // Later deliveries must follow the reply to this attach, so they cannot join an earlier effect.
                consumer.common.slot = DeliverSlot::default();
                self.attached += u64::from(!consumer.attached());
                // Keep the consumer's unsent count or credit, because deliveries in flight still count against its
                // window.
                consumer.window = match (window, consumer.window) {
                    (DeliveryWindow::Unsent(_), DeliveryWindow::Unsent(unsent)) => DeliveryWindow::Unsent(unsent),
                    (_, credit @ DeliveryWindow::Credit { .. }) => credit,
                    (window, _) => window,
                };
                consumer.kind = Kind::Subscription;
                consumer.lifecycle = Lifecycle::Up;
                consumer.cut_off = false;
                consumer.withholding.end();
                consumer.prefetch = attach.prefetch;
                consumer.exclusive = attach.exclusive;
                consumer.meta = attach.meta.detached();
                let key = consumer.common.key;
                self.consumers.set_priority(key, attach.priority);
                key
            }
            None => {
                let key = self.new_key();
                let mut consumer = new_consumer(&attach.consumer, key, Kind::Subscription, window);
                consumer.common.priority = attach.priority;
                consumer.prefetch = attach.prefetch;
                consumer.exclusive = attach.exclusive;
                consumer.meta = attach.meta.detached();
                self.sessions.consumer_added(attach.consumer.session, fx);
                self.consumers.insert(consumer);
                self.attached += 1;
                key
            }
        };

        if let Some(consumer) = self.consumers.get_mut(key) {
            consumer.timeout = timeout;
            consumer.waiting = self.config.single_active && self.active != Some(key);
        }
        self.consumers.reschedule(key);

        match self.consumers.get(key) {
            Some(consumer) => Response::Attached {
                key,
                next_msg_id: consumer.held.next_id(),
                credit: consumer.credit(),
                delivery_count: 0,
                num_checked_out: consumer.held.len(),
                active: !consumer.waiting || self.active.is_none(),
            },
            None => Response::NotFound,
        }
    }

    /// Whether this attach would leave an exclusive consumer beside another consumer.
    fn exclusive_conflict(&self, attach: &Attach) -> bool {
        let same = self.consumers.by_id(&attach.consumer).is_some_and(Consumer::attached);
        let others = self.attached - u64::from(same);
        // An exclusive consumer is alone, so the search is needed only if exactly one is attached.
        others > 0
            && (attach.exclusive || self.attached == 1 && self.consumers.iter().any(|c| c.attached() && c.exclusive))
    }

    /// Removes the other consumers if all of them are cut off; they are told when their nodes are back. Returns false,
    /// and removes none, if any is reachable.
    fn displace_absent(&mut self, now_ms: u64, attach: &Attach, fx: &mut Events) -> bool {
        let others = self.consumers.iter().filter(|c| c.attached() && c.common.id != attach.consumer);
        let others: Option<Vec<_>> = others.map(|c| c.cut_off.then_some(c.common.key)).collect();
        let absent = others.is_some();
        for key in others.into_iter().flatten() {
            self.drop_consumer(now_ms, key, true, fx);
        }
        absent
    }

    /// Takes one message (`basic.get`); unless it is `settled` at once, a temporary consumer `id` holds it. Returns
    /// `Got` or `Empty`, and the same message again for as long as `id` holds it.
    pub fn dequeue(
        &mut self,
        now_ms: u64,
        id: &ConsumerId,
        settled: bool,
        timeout: ConsumerTimeout,
        fx: &mut Events,
    ) -> Response {
        self.renew(now_ms);
        self.expire(now_ms, fx);

        // If this dequeue is a resend, reply with the message that the first attempt took.
        let ready = self.messages.ready();
        if let Some(consumer) = self.consumers.by_id_mut(id) {
            return match (consumer.kind, consumer.held.first()) {
                (Kind::Dequeue, Some((msg_id, held))) => {
                    Response::Got { key: consumer.common.key, message: Assigned { msg_id, entry: held.entry }, ready }
                }
                (Kind::Dequeue, None) | (Kind::Subscription, _) => Response::IdInUse,
            };
        }

        if self.pause.is_paused() {
            return Response::Empty;
        }
        let Some(entry) = self.messages.take() else {
            return Response::Empty;
        };

        let key = self.new_key();
        let message = if settled {
            self.messages.release(&entry);
            self.departures.remove(entry.position);
            Assigned { msg_id: 0, entry }
        } else {
            let mut consumer = new_consumer(id, key, Kind::Dequeue, DeliveryWindow::Held(1));
            consumer.timeout = timeout;
            self.next_deadline_ms = self.next_deadline_ms.min(timeout.deadline(&self.config, now_ms));
            let message = consumer.assign(entry, now_ms);
            self.sessions.consumer_added(id.session, fx);
            self.consumers.insert(consumer);
            message
        };
        Response::Got { key, message, ready: self.messages.ready() }
    }

    /// Stops deliveries; what the consumer holds stays with it. Returns `Cancelled` or `NotFound`.
    pub fn cancel(&mut self, now_ms: u64, consumer: &ConsumerRef, fx: &mut Events) -> Response {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key)) else {
            return Response::NotFound;
        };

        let was_attached = consumer.attached();
        consumer.lifecycle = Lifecycle::Cancelled;
        consumer.exclusive = false;
        let key = consumer.common.key;
        let num_checked_out = consumer.held.len();

        self.consumers.reschedule(key);
        self.detached(now_ms, was_attached, fx);
        self.forget_if_finished(key, fx);
        Response::Cancelled { key, num_checked_out }
    }

    /// Stops deliveries and requeues what the consumer holds. Returns `Cancelled` or `NotFound`.
    pub fn remove(&mut self, now_ms: u64, consumer: &ConsumerRef, fx: &mut Events) -> Response {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key)) else {
            return Response::NotFound;
        };
        let key = consumer.common.key;
        let num_checked_out = consumer.held.len();
        self.drop_consumer(now_ms, key, false, fx);
        Response::Cancelled { key, num_checked_out }
    }

    /// Removes a consumer, and requeues the messages that it holds.
    pub(super) fn drop_consumer(&mut self, now_ms: u64, key: ConsumerKey, failed: bool, fx: &mut Events) {
        let Some(mut consumer) = self.consumers.remove(key) else {
            return;
        };
        consumer.held.take_all(|held| self.messages.requeue(held.entry, failed));
        self.detached(now_ms, consumer.attached(), fx);
        self.sessions.consumer_removed(consumer.common.id.session, fx);
    }

    pub(super) fn forget_if_finished(&mut self, key: ConsumerKey, fx: &mut Events) {
        if self.consumers.get(key).is_some_and(Consumer::finished)
            && let Some(consumer) = self.consumers.remove(key)
        {
            self.sessions.consumer_removed(consumer.common.id.session, fx);
        }
    }

    /// A consumer gets no more messages; it may have been the last.
    fn detached(&mut self, now_ms: u64, was_attached: bool, fx: &mut Events) {
        if was_attached {
            self.last_active_ms = now_ms;
            self.attached -= 1;
            if self.attached == 0 {
                fx.push(Event::LastConsumerGone);
            }
        }
    }
}

pub(super) fn new_consumer(id: &ConsumerId, key: ConsumerKey, kind: Kind, window: DeliveryWindow) -> Consumer {
    Consumer {
        common: ConsumerCommon::new(id.detached(), key, 0),
        kind,
        window,
        prefetch: 0,
        exclusive: false,
        meta: ConsumerMeta::default(),
        lifecycle: Lifecycle::Up,
        cut_off: false,
        waiting: false,
        withholding: Withholding::default(),
        timeout: ConsumerTimeout::default(),
        held: CheckedOut::default(),
    }
}
