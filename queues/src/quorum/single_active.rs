//! Single active consumer: one is served, the others wait.

use std::cmp::Reverse;

use super::consumer::{Consumer, Lifecycle};
use super::effects::{Effect, Effects};
use super::state::Queue;
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::defect::{Defect, broken};

/// Ranks the waiting consumers. The lowest takes over first.
fn succession_rank(consumer: &Consumer, by_credit: bool) -> (bool, Reverse<i32>, Reverse<u32>, ConsumerKey) {
    let can_receive = consumer.lifecycle == Lifecycle::Up && consumer.is_responsive();
    (
        !can_receive,
        Reverse(consumer.common.priority),
        Reverse(if by_credit { consumer.credit() } else { 0 }),
        consumer.common.key,
    )
}

impl Queue {
    /// Makes the right consumer the active one. Does nothing in a queue that serves all.
    pub(super) fn activate(&mut self, fx: &mut Effects) {
        if !self.config.single_active {
            return;
        }
        self.retire_quiesced(fx);

        let Some(first) = self.first_waiting() else { return };
        let active = self.active().map(|c| (c.common.key, c.lifecycle, c.common.priority, c.held.is_empty()));
        match active {
            None => {
                self.supersede(fx);
                self.make_active(first.key, fx);
            }
            Some(_) if broken(Defect::TwoActive) => self.make_active(first.key, fx),
            // A higher priority takes over only once the active consumer holds nothing.
            Some((key, Lifecycle::Up, priority, idle))
                if first.priority > priority && self.classic_rules().is_none() =>
            {
                if idle {
                    self.set_waiting(key, fx);
                    self.make_active(first.key, fx);
                } else if let Some(consumer) = self.consumers.get_mut(key) {
                    consumer.lifecycle = Lifecycle::Quiescing;
                    self.consumers.reschedule(key);
                }
            }
            Some(_) => {}
        }
    }

    /// Whether a consumer is served and nothing that it holds is late.
    pub(super) fn is_active_consumer(&self, consumer: &ConsumerRef) -> bool {
        let consumer = self.consumers.key_of(consumer).and_then(|key| self.consumers.get(key));
        consumer.is_some_and(|c| c.lifecycle == Lifecycle::Up && c.attached() && !c.waiting && c.timed_out.is_empty())
    }

    /// Puts consumers that have made way for another back among the waiting ones, once they hold no messages.
    fn retire_quiesced(&mut self, fx: &mut Effects) {
        let done: Vec<_> = self
            .consumers
            .iter()
            .filter(|c| c.lifecycle == Lifecycle::Quiescing && c.held.is_empty())
            .map(|c| c.common.key)
            .collect();
        for key in done {
            self.set_waiting(key, fx);
        }
    }

    /// Makes the consumers that held messages too long give way to another, once they have settled the rest.
    fn supersede(&mut self, fx: &mut Effects) {
        let served = self.consumers.iter().filter(|c| c.attached() && !c.waiting);
        let served: Vec<_> = served.map(|c| (c.common.key, c.held.is_empty())).collect();
        for (key, idle) in served {
            if idle {
                self.set_waiting(key, fx);
            } else if let Some(consumer) = self.consumers.get_mut(key) {
                consumer.lifecycle = Lifecycle::Quiescing;
                self.consumers.reschedule(key);
            }
        }
    }

    /// The active consumer, or else a quiescing one whose deliveries must be settled before another takes over.
    pub(super) fn active(&self) -> Option<&Consumer> {
        let candidates = || self.consumers.iter().filter(|c| c.attached() && !c.waiting && c.timed_out.is_empty());
        candidates().find(|c| c.lifecycle == Lifecycle::Up).or_else(|| candidates().next())
    }

    /// The one that takes over next, if one can.
    fn first_waiting(&self) -> Option<Waiting> {
        let waiting = self.consumers.iter().filter(|c| c.waiting);
        let first = waiting
            .min_by_key(|c| succession_rank(c, self.classic_rules().is_none()))
            .filter(|c| c.lifecycle == Lifecycle::Up && c.is_responsive())?;
        Some(Waiting { key: first.common.key, priority: first.common.priority })
    }

    fn make_active(&mut self, key: ConsumerKey, fx: &mut Effects) {
        if let Some(consumer) = self.consumers.get_mut(key) {
            consumer.waiting = false;
            fx.push(activity_effect(consumer, true));
            self.consumers.reschedule(key);
        }
    }

    /// A consumer is not the active one any more.
    pub(super) fn set_waiting(&mut self, key: ConsumerKey, fx: &mut Effects) {
        if let Some(consumer) = self.consumers.get_mut(key)
            && !consumer.waiting
        {
            consumer.lifecycle = Lifecycle::Up;
            consumer.waiting = true;
            fx.push(activity_effect(consumer, false));
            self.consumers.reschedule(key);
        }
    }
}

struct Waiting {
    key: ConsumerKey,
    priority: i32,
}

fn activity_effect(consumer: &Consumer, active: bool) -> Effect {
    let id = &consumer.common.id;
    Effect::ConsumerActive { session: id.session, tag: id.tag.clone(), key: consumer.common.key, active }
}
