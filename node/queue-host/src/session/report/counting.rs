//! What a client's session adds to the node's statistics.

use std::sync::Arc;

use warren_metastore::projections::QueueTarget;

use super::symptoms::Symptoms;
use crate::route::Route;
use crate::session::publish::confirms::UNREPORTED;
use crate::session::{PublishOptions, Session};
use crate::stats::{ExchangeSlot, Metric, Protocol, Recorder};

impl Session {
    /// Counts the session's traffic from now on. The broker's own sessions are not counted.
    pub fn count_as(&mut self, protocol: Protocol, vhost: &Arc<str>) {
        self.symptoms = Symptoms::of_client(protocol, vhost);
        if !self.router.stats.is_enabled() {
            return;
        }
        let recorder =
            Recorder::new(&self.router.stats, protocol, vhost, protocol.has_channels().then_some(self.me.id));
        self.recorder = Some(Box::new(recorder));
    }

    /// Counts the client as one consumer or as none from the next flush on, however many queues it consumes.
    pub fn count_as_consumer(&mut self, consumes: bool) {
        self.counted_consumers = Some(consumes);
    }

    /// Reports how many publishers share the session.
    pub fn count_publishers(&mut self, publishers: usize) {
        if let Some(recorder) = &mut self.recorder {
            recorder.set_publishers(publishers);
        }
    }

    /// Returns the exchange that the message's confirm counts for.
    #[inline]
    pub(in crate::session) fn count_publish(
        &mut self,
        route: &Route,
        size: usize,
        options: PublishOptions,
    ) -> Option<ExchangeSlot> {
        let recorder = self.recorder.as_mut()?;
        let exchange = route.exchange.as_ref().and_then(|name| recorder.exchange(name));
        let (outcome, count) = match route.queues.len() + route.replies.len() {
            0 if options.mandatory => (Metric::ReturnUnroutable, 1),
            0 => (Metric::DropUnroutable, 1),
            copies => (Metric::Routed, copies as u32),
        };
        recorder.published(exchange, size as u64, outcome, count);

        let wants_confirm = options.token.is_some_and(|token| token < UNREPORTED);
        recorder.add(Metric::PublishWithConfirm, wants_confirm.into());
        for queue in route.queues.iter() {
            recorder.routed(exchange, queue);
        }
        exchange.filter(|_| wants_confirm)
    }

    pub(in crate::session) fn flush_counts(&mut self) {
        self.symptoms.flush(&self.router.stats);
        if let Some(recorder) = &mut self.recorder {
            recorder.set_consumers(self.counted_consumers.map_or(self.by_tag.len(), usize::from));
            recorder.flush();
            recorder.trim(|exchange| self.confirms.refers_to(exchange));
        }
    }
}

/// Counts one delivery, fetch or acknowledgement.
#[inline]
pub(in crate::session) fn count(
    recorder: &mut Option<Box<Recorder>>,
    queue: &QueueTarget,
    metric: Metric,
    redelivered: bool,
) {
    count_many(recorder, queue, metric, 1);
    count_many(recorder, queue, Metric::Redeliver, redelivered.into());
}

#[inline]
pub(in crate::session) fn count_many(
    recorder: &mut Option<Box<Recorder>>,
    queue: &QueueTarget,
    metric: Metric,
    count: u64,
) {
    if let Some(recorder) = recorder.as_mut().filter(|_| count > 0) {
        recorder.add_at(queue, metric, count);
    }
}
