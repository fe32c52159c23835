//! The consumer timeout of a classic queue's consumer that grants credit and has set no timeout of its own.
//!
//! RabbitMQ never times such a consumer out, so its clients do not expect to lose their link. The session therefore
//! keeps the time in place of the queue, and counts from the last settlement instead of from each delivery. A consumer
//! that has *stalled* gives all its deliveries back, and is paused until its client acts again.

use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::Reference;

use super::credit::CreditEvent;
use super::held_input::queue_timeout;
use crate::queue_rpc::protocol::QueueRequest;
use crate::queue_rpc::router::QueueRouter;
use crate::session::consume::Consuming;
use crate::session::consume::deliver::Output;
use crate::session::driver::Driver;

/// The timeout that the queue is given: ten years. It is finite because a mirrored queue computes the age of a delivery
/// from its deadline.
pub(super) const UNREACHED_TIMEOUT_MS: u64 = 10 * 365 * 24 * 3_600_000;
/// The least time for which a silent client is paused, so that a short timeout does not fill it with copies.
const MIN_PAUSE: Duration = Duration::from_secs(60);
/// Matching the policies at every tick would be costly on a node with many slow consumers.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How often a paused consumer gives up its turn as the single active one. It stays attached, so that its queue is not
/// deleted as unused, and cannot tell when another consumer starts to wait behind it.
const YIELD_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, Default)]
enum State {
    /// The client holds nothing, or has settled a delivery since the last tick.
    #[default]
    Working,
    /// The client has held deliveries since this time, and has settled none.
    Silent(Instant),
    /// The consumer stalled at `since`, and last gave up its turn at `yielded`.
    Paused { since: Instant, yielded: Instant },
    /// The client has acted during its pause, which the next tick ends.
    Resuming,
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Pause,
    Yield,
    Resume,
}

/// Tells when one consumer is to be paused and resumed. A settlement reads no clock; only ticks do.
#[derive(Debug, Default)]
pub(in crate::session) struct StallTimer {
    state: State,
    timeout: Duration,
    /// When `timeout` was last read from the queue's settings.
    refreshed: Option<Instant>,
}

impl StallTimer {
    pub fn is_paused(&self) -> bool {
        matches!(self.state, State::Paused { .. } | State::Resuming)
    }

    pub fn settled(&mut self) {
        self.state = if self.is_paused() { State::Resuming } else { State::Working };
    }

    /// A grant ends a pause, but does not postpone the timeout: some libraries grant credit while their program hangs.
    pub fn granted(&mut self) {
        if self.is_paused() {
            self.state = State::Resuming;
        }
    }

    /// Leaves out of the client's silence a time in which the broker has `held` its input.
    pub fn postpone(&mut self, held: Duration, now: Instant) {
        if let State::Silent(since) = &mut self.state {
            *since = (*since + held).min(now);
        }
    }

    /// Follows changes of the queue's policies while the timer runs.
    fn refresh_timeout(&mut self, now: Instant, router: &QueueRouter, queue: &QueueTarget) {
        if !matches!(self.state, State::Silent(_)) || self.refreshed.is_some_and(|at| now - at < REFRESH_INTERVAL) {
            return;
        }
        self.refreshed = Some(now);
        self.timeout = queue_timeout(router, queue);
    }

    fn tick(&mut self, now: Instant, unsettled: usize, credit: u32) -> Option<Action> {
        let (state, action) = match self.state {
            State::Working | State::Silent(_) if unsettled == 0 => (State::Working, None),
            State::Working => (State::Silent(now), None),
            State::Silent(since) if now - since >= self.timeout => {
                (State::Paused { since: now, yielded: now }, Some(Action::Pause))
            }
            // A client with credit left may be well: it may have forgotten one delivery, or wait to fill a batch. It
            // would then never act again without another message.
            State::Paused { since, .. } if credit > 0 && now - since >= self.timeout.max(MIN_PAUSE) => {
                (State::Working, Some(Action::Resume))
            }
            State::Paused { since, yielded } if now - yielded >= YIELD_INTERVAL => {
                (State::Paused { since, yielded: now }, Some(Action::Yield))
            }
            State::Resuming => (State::Working, Some(Action::Resume)),
            State::Silent(_) | State::Paused { .. } => return None,
        };
        self.state = state;
        action
    }
}

impl Consuming {
    /// Pauses the consumers that have stalled, and resumes those whose pause is over.
    pub fn check_stalls(&mut self, driver: &mut Driver, now: Instant, out: &mut Vec<Output>) {
        let mut due = Vec::new();
        for (number, consumer) in self.consumers.iter_mut().filter(|(_, c)| !c.cancelled && !c.cancelling) {
            let Some(credit) = &mut consumer.credit else { continue };
            let remaining = credit.remaining();
            if let Some(timer) = &mut credit.stall_timer
                && let Some(stream) = driver.streams.get(&consumer.group)
            {
                timer.refresh_timeout(now, &driver.router, stream.target());
                due.extend(timer.tick(now, consumer.unsettled, remaining).map(|action| (number as u32, action)));
            }
        }

        for (number, action) in due {
            let consumer = &self.consumers[number as usize];
            let takes_turns = consumer.credit.as_ref().is_some_and(|credit| credit.is_single_active());
            match action {
                Action::Pause => self.pause_stalled(driver, number, out),
                // Wait for the last attach, or commands would pile up for a queue that is unavailable.
                Action::Yield if takes_turns && consumer.attaching.is_none() => self.rejoin(driver, number, out),
                Action::Yield => {}
                // The new attach restores the consumer's own priority.
                Action::Resume if takes_turns => self.rejoin(driver, number, out),
                Action::Resume => self.credit_due.push(number),
            }
        }
    }

    fn pause_stalled(&mut self, driver: &mut Driver, number: u32, out: &mut Vec<Output>) {
        let mut delivery_tags = Vec::new();
        self.unacked.retain(|tag, delivery| {
            delivery_tags.extend((delivery.consumer == number).then_some(tag));
            true
        });
        let tag = self.consumers[number as usize].tag.clone();
        out.push(Output::Credit { tag, event: CreditEvent::Released { delivery_tags } });
        self.rejoin(driver, number, out);
    }

    /// Replaces the consumer at its queue with one that has no credit. Removing the old consumer also requeues the
    /// deliveries that have not reached the session, and leaves late settlements without effect.
    fn rejoin(&mut self, driver: &mut Driver, number: u32, out: &mut Vec<Output>) {
        let tag = self.consumers[number as usize].tag.clone();
        let new_tag = self.unique_tag(&tag);
        let number = self.replace_consumer(driver, number);
        let consumer = &mut self.consumers[number as usize];
        let group = consumer.group;
        let old_tag = std::mem::replace(&mut consumer.handle.tag, new_tag.clone());
        consumer.handle.key = Reference::default();
        if let Some(QueueRequest::Attach { tag, .. }) = consumer.attach.as_deref_mut() {
            *tag = new_tag;
        }
        if let Some(event) = consumer.credit.as_mut().and_then(|credit| credit.removed()) {
            out.push(Output::Credit { tag, event });
        }

        // Attach first, or an auto-delete queue would go with its last consumer.
        self.reattach(driver, number);
        driver.command(group, QueueRequest::Remove { tag: old_tag });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    /// A timer whose consumer has stalled at the returned time.
    fn paused() -> (StallTimer, Instant) {
        let mut timer = StallTimer { timeout: TIMEOUT, ..StallTimer::default() };
        let start = Instant::now();
        assert_eq!(timer.tick(start, 1, 0), None);
        timer.granted();
        assert_eq!(timer.tick(start + TIMEOUT, 1, 0), Some(Action::Pause));
        (timer, start + TIMEOUT)
    }

    #[test]
    fn a_consumer_that_keeps_settling_or_holds_nothing_never_stalls() {
        let mut timer = StallTimer { timeout: TIMEOUT, ..StallTimer::default() };
        let start = Instant::now();
        for second in 0..100 {
            let unsettled = if second < 50 { 100 } else { 0 };
            if unsettled > 0 && second % 3 == 0 {
                timer.settled();
            }
            assert_eq!(timer.tick(start + Duration::from_secs(second), unsettled, 0), None);
        }
    }

    #[test]
    fn a_settlement_or_a_grant_ends_a_pause() {
        for act in [StallTimer::settled, StallTimer::granted] {
            let (mut timer, now) = paused();
            act(&mut timer);
            assert_eq!(timer.tick(now, 0, 0), Some(Action::Resume));
            assert!(!timer.is_paused());
        }
    }

    #[test]
    fn a_silent_client_is_tried_again_only_if_it_has_credit() {
        let (mut timer, now) = paused();
        assert_eq!(timer.tick(now + TIMEOUT, 0, 1), Some(Action::Yield));
        assert_eq!(timer.tick(now + MIN_PAUSE, 0, 0), Some(Action::Yield));
        assert_eq!(timer.tick(now + MIN_PAUSE, 0, 0), None);
        assert_eq!(timer.tick(now + MIN_PAUSE, 0, 1), Some(Action::Resume));
    }
}
