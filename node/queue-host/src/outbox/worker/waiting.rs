//! Letters that cannot leave: which of them wait, when they are tried again, and how an operator discards them.

use std::sync::Arc;

use warren_env::time::Instant;
use warren_queues::outbox::{Letter, Outbox, Step};
use warren_queues::quorum::DeadReason;
use warren_queues::{MsgIds, Run};

use super::Worker;
use crate::dead_letter::{DropCause, Share, Usage};
use crate::outbox::missing_routes::{MissingRoute, MissingRoutes, Origin};
use crate::outbox::outgoing::Outgoing;
use crate::outbox::registry::Discard;
use crate::outbox::source::Strategy;

/// The worker's state for the letters that wait.
pub(super) struct Waiting {
    /// Whether the queue's owner has written `at-most-once`. A deleted queue keeps the last value that was read.
    is_at_most_once: bool,
    /// The metadata generation in which `is_at_most_once` was read.
    generation: Option<u64>,
    missing_routes: MissingRoutes,
    /// The route that the first letter parked since the last sweep began lacks.
    first_missing: Option<Arc<MissingRoute>>,
    /// Whether `first_missing` is from before the last sweep began, and only stands in until a letter is parked again.
    is_first_outdated: bool,
    share: Share,
    discard: Option<DiscardState>,
}

/// How far an operator's request has come.
enum DiscardState {
    Requested(Discard),
    /// The steps that drop this many copies are on their way to the source.
    Sent(Discard, u64),
}

/// How long a letter without a route is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retention {
    Never,
    /// While the node's limit for the letters of a TTL or a length limit has room.
    WithinLimit,
    UntilRouted,
}

impl Retention {
    /// For a dead letter whose queue has no strategy that decides otherwise.
    fn of(reason: DeadReason) -> Self {
        match reason {
            DeadReason::Expired | DeadReason::MaxLen => Retention::WithinLimit,
            DeadReason::Rejected | DeadReason::DeliveryLimit => Retention::UntilRouted,
        }
    }
}

impl Waiting {
    pub fn new(share: Share) -> Self {
        Waiting {
            is_at_most_once: false,
            generation: None,
            missing_routes: MissingRoutes::default(),
            first_missing: None,
            is_first_outdated: true,
            share,
            discard: None,
        }
    }

    pub fn missing_route(&self) -> Option<Arc<MissingRoute>> {
        self.first_missing.clone()
    }

    /// Whether the worker can take a request to discard. It serves one at a time.
    pub fn takes_discard(&self) -> bool {
        self.discard.is_none()
    }

    pub fn request_discard(&mut self, request: Discard) {
        self.discard = Some(DiscardState::Requested(request));
    }

    /// Forgets what is known of the parked letters, which are about to be tried again or dropped.
    fn reset(&mut self) {
        self.missing_routes = MissingRoutes::default();
        self.is_first_outdated = true;
        self.share.begin_recount();
    }
}

impl Worker {
    /// The source's strategy, or `at-most-once` if its owner has written that.
    pub(super) fn strategy(&self) -> Strategy {
        match self.outbox.config.strategy {
            Strategy::Wait if self.waiting.is_at_most_once => Strategy::AtMostOnce,
            strategy => strategy,
        }
    }

    /// Reads the owner's choice again if the metadata has changed.
    pub(super) fn refresh_strategy(&mut self) {
        let metadata = self.cx.router.metadata();
        let generation = Some(metadata.projections().generation());
        if self.waiting.generation != generation
            && let Some(settings) = metadata.quorum_settings(self.cx.group)
        {
            self.waiting.generation = generation;
            self.waiting.is_at_most_once = settings.drops_dead_letters;
        }
    }

    /// Parks a letter that has no route in the metadata at `generation`, unless it is to be dropped. Returns whether it
    /// was parked.
    pub(super) fn try_park(
        &mut self,
        id: u64,
        letter: &Letter,
        content: &Outgoing,
        cause: DropCause,
        generation: u64,
    ) -> bool {
        let waits = match self.retention(letter, content, cause) {
            Retention::Never => false,
            Retention::WithinLimit => {
                let limit = self.unroutable_limit();
                self.waiting.share.admit(content.message().encoded_len() as u64, limit)
            }
            Retention::UntilRouted => true,
        };
        if !waits {
            return false;
        }

        let probe = content.probe();
        if std::mem::take(&mut self.waiting.is_first_outdated) {
            let message = content.message();
            let exchange = if probe.is_some() { &self.outbox.address.exchange } else { message.exchange() };
            let routing_key = message.routing_key().to_vec().into();
            self.waiting.first_missing =
                Some(Arc::new(MissingRoute { exchange: exchange.to_owned(), routing_key, cause }));
        }
        self.waiting.missing_routes.add(probe);
        self.intake.park(id, Some(generation), Instant::now());
        self.warn_of_no_route(content, cause);
        true
    }

    fn retention(&self, letter: &Letter, content: &Outgoing, cause: DropCause) -> Retention {
        if self.outbox.config.is_deleted {
            return Retention::Never;
        }
        if letter.awaits_route && matches!(cause, DropCause::NoExchange | DropCause::Unroutable) {
            return Retention::UntilRouted;
        }

        match (self.strategy(), content.released()) {
            (Strategy::AtLeastOnce, _) => Retention::UntilRouted,
            (Strategy::Wait, _) => Retention::of(letter.reason),
            (_, Some(released)) if released.is_mandatory => Retention::UntilRouted,
            // A dead letter that a delayed or deduplicating exchange has held is still on its way to its target.
            (_, Some(released)) => match released.last_death() {
                Some((queue, reason)) if !self.is_at_most_once_in(&queue) => Retention::of(reason),
                Some(_) | None => Retention::Never,
            },
            (Strategy::AtMostOnce | Strategy::Release(_) | Strategy::Result, None) => Retention::Never,
        }
    }

    /// Whether the owner of another queue in the source's virtual host has written `at-most-once`.
    fn is_at_most_once_in(&self, queue: &str) -> bool {
        let metadata = self.cx.router.metadata();
        let group = metadata.queue_target(&self.cx.name.vhost, queue).map(|queue| queue.group);
        group.and_then(|group| metadata.quorum_settings(group)).is_some_and(|settings| settings.drops_dead_letters)
    }

    /// The node's limit for the letters of a TTL or a length limit. Small letters would exhaust the memory long before
    /// the disk, so they may also take no more than half of the memory for outboxes.
    fn unroutable_limit(&self) -> Usage {
        let router = &self.cx.router;
        let memory = router.sessions().budget().classic_outboxes.limit() as u64 / 2;
        Usage { letters: memory / Outbox::LETTER_BYTES, bytes: router.settings.unroutable_limit }
    }

    /// Tries the parked letters again if the metadata may have changed their fate. No query may be under way.
    pub(super) fn sweep_if_due(&mut self, now: Instant) {
        if !self.intake.is_sweeping() {
            self.waiting.share.end_recount();
        }
        if self.fence.is_backing_off() {
            return;
        }

        // Read the generation before the strategy and the routes, so that a change in between is examined later.
        let generation = self.cx.router.metadata().projections().generation();
        self.refresh_strategy();
        let strategy = self.strategy();
        let origin = Origin {
            node: self.cx.router.me(),
            vhost: &self.cx.name.vhost,
            exchange: &self.outbox.address.exchange,
            hold: if let Strategy::Release(hold) = strategy { Some(hold) } else { None },
        };
        let may_leave = || {
            let view = self.cx.router.metadata().projections().peek();
            matches!(strategy, Strategy::AtMostOnce | Strategy::Result)
                || self.waiting.missing_routes.may_exist(&view, &origin)
        };
        if self.intake.is_sweep_due(generation, now, may_leave) {
            self.sweep();
        }
    }

    /// Tries the parked letters again. No query may be under way.
    pub(super) fn sweep(&mut self) {
        self.intake.sweep();
        self.waiting.reset();
    }

    /// Adds the steps for an operator's request to discard, once every letter has been tried. They must go into the very
    /// next call, so that its page does not return the dropped envelopes.
    pub(super) fn discard_if_requested(&mut self) {
        let is_due =
            |state: &mut DiscardState| matches!(state, DiscardState::Requested(_)) && self.intake.has_caught_up();
        let Some(DiscardState::Requested(request)) = self.waiting.discard.take_if(is_due) else { return };
        if request.is_closed() || self.outbox.config.strategy == Strategy::Result {
            return;
        }

        // The steps that route the other letters below this position come first, so only the parked ones remain.
        let mut count = self.intake.forget_parked();
        if count > 0 {
            self.link.drop_unrouted(below(self.intake.position()));
            self.waiting.reset();
        }

        for (target, (len, next_seq)) in &self.outbox.backlogs {
            if let Some(pipeline) = self.pipelines.get(target).filter(|pipeline| pipeline.stalled_since().is_some()) {
                count += len.saturating_sub(pipeline.settled_len());
                self.link.push(Step::Settle { target: *target, seqs: below(*next_seq) });
                self.pipelines.remove(target);
            }
        }
        self.waiting.discard = Some(DiscardState::Sent(request, count));
        self.is_outdated = true;
    }

    /// Replies to the operator, now that the source has answered a call. Returns how many copies that call discarded.
    pub(super) fn finish_discard(&mut self) -> u64 {
        let is_sent = |state: &mut DiscardState| matches!(state, DiscardState::Sent(..));
        let Some(DiscardState::Sent(request, count)) = self.waiting.discard.take_if(is_sent) else { return 0 };
        self.cx.dropped(&self.outbox, DropCause::Discarded, count);
        let _ = request.send(count);
        count
    }
}

/// All ids or numbers below `end`.
fn below(end: u64) -> MsgIds {
    let mut ids = MsgIds::new();
    ids.push_run(Run { start: 0, count: end });
    ids
}
