//! The first stage: finds the targets of letters, and decides what becomes of those without any.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;
use warren_queues::outbox::{Letter, Outbox};

use super::Worker;
use crate::dead_letter::{DropCause, Treatment, WARNING_INTERVAL};
use crate::outbox::fence::Fence;
use crate::outbox::link::BATCH;
use crate::outbox::outgoing::{Outgoing, Route};
use crate::outbox::pipeline::Pipeline;
use crate::outbox::reader::CHUNK;
use crate::outbox::source::Strategy;
use crate::symptoms::UnroutablePublishes;

impl Worker {
    /// Reads and routes the next letters. Returns whether there were any.
    pub(super) async fn route_letters(&mut self) -> bool {
        // Routing waits for targets that keep up, so that their messages need not be read twice.
        let back_pressure: usize = self.pipelines.values().map(Pipeline::back_pressure).sum();
        if self.intake.is_empty() || self.link.is_full() || back_pressure >= BATCH {
            return false;
        }

        // A held message must follow the bindings that exist when it is due. A route from stale metadata could miss one
        // without any sign, so the metadata has to catch up first.
        let is_release = matches!(self.outbox.config.strategy, Strategy::Release(_));
        if is_release && !self.fence.pass(self.cx.router.metadata(), self.cx.group).await {
            if self.is_warning_due() {
                let name = &self.cx.name;
                tracing::warn!(queue = %name.queue, vhost = %name.vhost, "due messages wait for a metadata leader");
            }
            return false;
        }

        // Wait until this node has all binding changes that were acknowledged to clients. The intake gets no new
        // letters meanwhile, so each letter is routed by bindings at least as new as its death.
        self.cx.router.metadata().route_barrier(&self.cx.name.vhost).pass().await;
        self.refresh_strategy();

        let letters: Vec<Letter> = self.intake.letters().take(CHUNK).cloned().collect();
        let is_busy = self.link.is_routing() || self.pipelines.values().any(Pipeline::is_flowing);
        let contents = self.reader.read(&self.cx, &self.outbox, &letters, is_busy).await;
        let has_read = !contents.is_empty();

        for content in contents {
            let Some((id, letter)) = self.intake.pop() else { break };
            match content {
                Some(content) => self.route_letter(id, &letter, content).await,
                None => {
                    self.count_death(&letter, Treatment::Disabled);
                    self.link.route(id, &[]);
                }
            }
            // Check after every letter, because one letter can have thousands of targets.
            if self.link.is_full() {
                break;
            }
        }
        has_read
    }

    /// Gives a letter its targets, or else parks or drops it.
    async fn route_letter(&mut self, id: u64, letter: &Letter, content: Arc<Outgoing>) {
        // Read the generation before routing, so that a metadata change in between makes the worker retry the letters
        // that found no route.
        let generation = self.cx.router.metadata().projections().generation();
        let mut route = self.route_of(&content);

        if let Err(cause) = route.queues {
            if self.try_park(id, letter, &content, cause, generation) {
                return;
            }

            // Let the metadata catch up and decide again before dropping the letter. Its binding may just have been
            // declared, or `at-most-once` removed, through another node.
            if self.fence != Fence::Passed {
                if !self.fence.pass(self.cx.router.metadata(), self.cx.group).await {
                    return self.intake.park(id, None, Instant::now());
                }
                self.refresh_strategy();
                route = self.route_of(&content);
                if route.queues.as_ref().is_err_and(|cause| self.try_park(id, letter, &content, *cause, generation)) {
                    return;
                }
            }
        }

        let message = content.message();
        self.cx.router.history.record(&route.history, message.head(), message.body());
        match route.queues {
            Ok(queues) if self.is_overloaded(&queues) => {
                self.link.route(id, &[]);
                self.count_death(letter, Treatment::Disabled);
                self.cx.dropped(&self.outbox, DropCause::Overload, 1);
            }
            Ok(queues) => {
                let targets: SmallVec<GroupId, 4> = queues.iter().map(|queue| queue.group).collect();
                let is_kept = self.strategy() == Strategy::Wait;
                self.count_death(letter, if is_kept { Treatment::AtLeastOnce } else { Treatment::AtMostOnce });
                self.link.route(id, &targets);
                self.link.keep(letter.position, content);
            }
            Err(cause) => {
                // Do not report the message as unroutable if a recent-history exchange has stored it.
                if route.history.exchanges.is_empty() {
                    self.report_unroutable(message);
                }
                self.drop_unroutable(id, letter, cause);
            }
        }
    }

    /// Whether an `at-most-once` quorum queue has so many letters that it keeps no more for stalled targets.
    fn is_overloaded(&self, targets: &[Arc<QueueTarget>]) -> bool {
        let is_stalled = |target: &Arc<QueueTarget>| {
            self.pipelines.get(&target.group).is_some_and(|pipeline| pipeline.stalled_since().is_some())
        };
        self.outbox.len > Outbox::MAX_AT_MOST_ONCE
            && self.outbox.config.kind == QueueKind::Quorum
            && self.strategy() == Strategy::AtMostOnce
            && targets.iter().all(is_stalled)
    }

    fn route_of(&self, content: &Outgoing) -> Route {
        content.route(&self.cx.router, &self.cx.name, &self.outbox.address.exchange)
    }

    /// Records a result or a released message without a route as an unroutable publish to its exchange.
    fn report_unroutable(&self, message: &Message) {
        let vhost = self.cx.name.vhost.as_str();
        let holder = self.outbox.address.exchange.as_str();
        let is_holding =
            || self.cx.router.metadata().exchange(vhost, holder).is_some_and(|record| record.hold().is_some());
        let exchange = match self.outbox.config.strategy {
            Strategy::Result => message.exchange(),
            // Report only for delayed and deduplicating exchanges. Other exchanges hold only MQTT's delayed publishes,
            // and an MQTT topic without subscribers is normal.
            Strategy::Release(_) if is_holding() => holder,
            Strategy::Release(_) | Strategy::Wait | Strategy::AtMostOnce | Strategy::AtLeastOnce => return,
        };

        let keys = vec![message.routing_key_lossy().to_string()];
        self.cx.router.stats.totals::<UnroutablePublishes>().add(&Arc::from(vhost), &Arc::from(exchange), 1, keys);
    }

    fn drop_unroutable(&mut self, id: u64, letter: &Letter, cause: DropCause) {
        self.link.route(id, &[]);
        if matches!(self.outbox.config.strategy, Strategy::Release(_)) {
            self.cx.totals.unroutable.fetch_add(1, Ordering::Relaxed);
            return;
        }

        let treatment = if cause == DropCause::NoExchange { Treatment::Disabled } else { Treatment::AtMostOnce };
        self.count_death(letter, treatment);
        self.cx.dropped(&self.outbox, cause, 1);
    }

    /// Counts the copies that were dropped with their deleted target.
    pub(super) fn count_orphaned(&mut self, count: u64) {
        if matches!(self.outbox.config.strategy, Strategy::Release(_)) {
            self.cx.totals.unroutable.fetch_add(count, Ordering::Relaxed);
            return;
        }

        self.cx.dropped(&self.outbox, DropCause::Unroutable, count);
        if count > 0 && self.outbox.config.strategy == Strategy::Result && self.is_warning_due() {
            let name = &self.cx.name;
            tracing::warn!(queue = %name.queue, vhost = %name.vhost, count, "dropping results for a deleted queue");
        }
    }

    /// Counts a dead letter whose treatment is known only after routing. A queue whose letters count towards its limits
    /// counts them itself, when they die.
    fn count_death(&self, letter: &Letter, treatment: Treatment) {
        if self.outbox.config.strategy == Strategy::Wait {
            self.cx.node.count(self.outbox.config.kind, letter.reason, treatment, 1);
        }
    }

    pub(super) fn warn_of_no_route(&mut self, content: &Outgoing, cause: DropCause) {
        if self.is_warning_due() {
            tracing::warn!(
                queue = self.cx.name.queue.as_str(),
                vhost = self.cx.name.vhost.as_str(),
                exchange = content.message().exchange(),
                routing_key = &*content.message().routing_key_lossy(),
                cause = cause.name(),
                "dead letters have no route; keeping them"
            );
        }
    }

    fn is_warning_due(&mut self) -> bool {
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }
}
