//! The work of a baseline that later samples lack. Their queues must have [the baseline's names](super::stand_ins).

use std::collections::BTreeSet;

use super::baseline::{Baseline, times_of};
use super::recording::{Activity, Name, Sample};
use super::verdict::{HOLD, Problem};

/// Seconds that an activity must span after a fault. A single burst may only be what waited in the socket.
pub const RESUMED_SPAN: f64 = 1.0;

/// The queues that have fewer consumers than before, and then those that have fewer bindings.
pub fn subscriptions(baseline: &Baseline, sample: &Sample) -> Vec<Problem> {
    let consumers = baseline.consumers_by_queue();
    let mut problems = Vec::new();
    for (&queue, &(consumer, before)) in &consumers {
        if let missing @ 1.. = before.saturating_sub(sample.consumers_of(queue)) {
            problems.push(Problem::NotSubscribed {
                queue: queue.clone(),
                protocol: consumer.protocol,
                before,
                missing,
            });
        }
    }

    // A queue that is gone shows by its missing consumers or activities.
    for (then, now) in baseline.queues.values().filter_map(|then| Some((then, sample.queue(&then.name)?))) {
        for (exchange, keys) in &then.bindings {
            // Only count the keys, since a key may be the name of a temporary queue or a client's id.
            if now.bindings.get(exchange).map_or(0, BTreeSet::len) < keys.len() {
                problems.push(Problem::NotBound {
                    queue: then.name.clone(),
                    exchange: Name { vhost: then.name.vhost.clone(), name: exchange.clone() },
                    protocol: consumers.get(&then.name).map(|(consumer, _)| consumer.protocol),
                });
            }
        }
    }
    problems
}

/// The activities that have not gone on for `span` seconds after the time `since`, or that have stopped again.
/// Deliveries and acknowledgements are expected only of a queue that has messages or keeps getting them.
pub fn activities(baseline: &Baseline, samples: &[Sample], since: f64, span: f64) -> Vec<Activity> {
    let Some(now) = samples.last() else { return baseline.activities.keys().cloned().collect() };
    let goes_on = |activity: &Activity, usual_pause: f64, span: f64| {
        let mut times = times_of(activity, samples);
        times.retain(|time| *time >= since);
        let ends = times.first().zip(times.last());
        ends.is_some_and(|(first, latest)| latest - first >= span && now.at - latest <= 2.0 * usual_pause + HOLD)
    };

    let mut stalled = Vec::new();
    for (activity, &usual_pause) in &baseline.activities {
        let is_possible = activity.source().is_none_or(|queue| {
            now.has_messages_in(queue) || goes_on(&Activity::Routing(queue.clone()), usual_pause, span)
        });
        if is_possible && !goes_on(activity, usual_pause, span) {
            stalled.push(activity.clone());
        }
    }
    stalled
}

/// The default exchanges that routed all their steady publishes before the fault, and still drop some. Direct replies
/// reach no queue, so this is the only sign that they go to an address which no longer exists.
pub fn routes(baseline: &Baseline, samples: &[Sample]) -> Vec<Problem> {
    let Some(now) = samples.last() else { return Vec::new() };
    let dropping = baseline.activities.iter().filter_map(|(activity, usual_pause)| {
        let exchange = activity.default_exchange()?;
        let mut recent = samples.iter().filter(|sample| now.at - sample.at <= HOLD.max(2.0 * usual_pause));
        let is_new = !baseline.dropping.contains(exchange);
        (is_new && recent.any(|sample| sample.dropping.contains(exchange))).then(|| exchange.clone())
    });
    dropping.map(Problem::NotRouted).collect()
}
