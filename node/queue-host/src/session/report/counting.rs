//! What a client's session adds to the node's statistics.

use std::sync::Arc;

use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, SessionRef};

use super::Reporting;
use super::symptoms::Symptoms;
use crate::route::Route;
use crate::session::PublishOptions;
use crate::session::publish::confirms::{Confirms, Resolved, UNREPORTED};
use crate::stats::{ExchangeSlot, Metric, Protocol, Recorder, Stats};

impl Reporting {
    /// Starts to count the traffic of a client's session.
    pub fn count_as(&mut self, stats: &Arc<Stats>, session: SessionRef, protocol: Protocol, vhost: &Arc<str>) {
        self.symptoms = Symptoms::of_client(protocol, vhost);
        if !stats.is_enabled() {
            return;
        }
        let recorder = Recorder::new(stats, protocol, vhost, protocol.has_channels().then_some(session.id));
        self.recorder = Some(Box::new(recorder));
    }

    pub fn count_as_consumer(&mut self, consumes: bool) {
        self.counted_consumers = Some(consumes);
    }

    pub fn count_publishers(&mut self, publishers: usize) {
        if let Some(recorder) = &mut self.recorder {
            recorder.set_publishers(publishers);
        }
    }

    /// Counts a publish. Returns the exchange to count its confirm for, if the client wants a confirm.
    #[inline]
    pub fn count_publish(&mut self, route: &Route, size: usize, options: PublishOptions) -> Option<ExchangeSlot> {
        let recorder = self.recorder.as_mut()?;
        let exchange = route.exchange.as_ref().and_then(|name| recorder.exchange(name));
        let (outcome, count) = match route.queues.len() + route.replies.len() {
            0 if route.in_doubt().is_some() => (Metric::Routed, 0),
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

    /// Counts the confirms in `resolved`, which was just taken from `confirms`.
    pub fn count_confirms(&mut self, confirms: &mut Confirms, resolved: &Resolved) {
        if let Some(recorder) = &mut self.recorder {
            confirms.take_acks_by_exchange().for_each(|(exchange, acks)| recorder.confirmed_at(exchange, acks));
            recorder.add(Metric::Confirm, resolved.acks.partition_point(|token| *token < UNREPORTED) as u64);
            recorder.flush();
        }
    }

    /// Counts deliveries, fetches or acknowledgements.
    #[inline]
    pub fn count(&mut self, queue: &QueueTarget, metric: Metric, count: u64) {
        if let Some(recorder) = self.recorder.as_mut().filter(|_| count > 0) {
            recorder.add_at(queue, metric, count);
        }
    }

    /// Frees the counters of a deleted queue.
    pub fn forget(&mut self, group: GroupId) {
        if let Some(recorder) = &mut self.recorder {
            recorder.forget(group);
        }
    }

    /// Adds what was counted to the node's statistics. An exchange keeps its slot while `confirms` refers to it.
    pub fn flush_counts(&mut self, stats: &Stats, consumers: usize, confirms: &Confirms) {
        self.symptoms.flush(stats);
        if let Some(recorder) = &mut self.recorder {
            recorder.set_consumers(self.counted_consumers.map_or(consumers, usize::from));
            recorder.flush();
            recorder.trim(|exchange| confirms.refers_to(exchange));
        }
    }
}
