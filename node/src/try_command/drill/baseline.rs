//! What a program did steadily before a fault, and is therefore expected to do again.
//!
//! Whatever came and went, such as a reply queue or the publishes of a start-up, is left out: its absence after a fault
//! would be a false alarm.

use std::collections::{BTreeMap, BTreeSet};

use super::recording::{Activity, Connection, Consumer, Name, Queue, Sample};

/// Seconds for which a connection or a consumer must have lasted.
pub const WINDOW: f64 = 5.0;
/// Seconds after which a program that keeps changing, or does nothing, is taken as it is.
pub const MAX_SETTLING: f64 = 15.0;
/// The same for a program with [slow work](Baseline::slow_work). Three rounds fit in only if they are at most
/// [`MAX_SETTLING`] apart, which is the longest pause that a [control](super::control) run allows.
const MAX_SLOW_SETTLING: f64 = 2.0 * MAX_SETTLING;
/// An activity is steady once it shows in this many samples, over this many seconds.
const STEADY_SAMPLES: usize = 3;
const STEADY_SPAN: f64 = 3.0;

#[derive(Debug, Default)]
pub struct Baseline {
    pub connections: BTreeSet<Connection>,
    pub consumers: BTreeSet<Consumer>,
    /// Each steady activity with its longest pause in seconds.
    pub activities: BTreeMap<Activity, f64>,
    /// The queues of those consumers and activities, with the bindings that have lasted.
    pub queues: BTreeMap<Name, Queue>,
    /// The acknowledgements and polls that are not steady although their queues' messages are, as with a worker that
    /// takes its messages in batches. They are not expected again.
    pub slow_work: BTreeSet<Activity>,
    /// The default exchanges that dropped messages in the window, and so may go on doing that.
    pub dropping: BTreeSet<Name>,
}

impl Baseline {
    pub fn of(samples: &[Sample]) -> Self {
        let Some(last) = samples.last() else { return Baseline::default() };
        let mut connections = last.connections.clone();
        let mut consumers = last.consumers.clone();
        for sample in window(samples) {
            connections.retain(|connection| sample.connections.contains(connection));
            consumers.retain(|consumer| sample.consumers.contains(consumer));
        }

        let steady = |activity: &Activity| {
            let times = times_of(activity, samples);
            let (first, latest) = (times.first()?, times.last()?);
            let pause = longest_pause(&times);
            let goes_on = last.at - latest <= pause * 1.5;
            let is_steady = times.len() >= STEADY_SAMPLES && latest - first >= STEADY_SPAN && goes_on;
            is_steady.then(|| (activity.clone(), pause))
        };
        let activities: BTreeMap<Activity, f64> = activities(samples).into_iter().filter_map(steady).collect();

        let consumed = consumers.iter().map(|consumer| &consumer.queue);
        let used: BTreeSet<&Name> = consumed.chain(activities.keys().filter_map(Activity::queue)).collect();
        let queues = used.into_iter().filter_map(|name| last.queue(name));
        let queues = queues.map(|queue| (queue.name.clone(), with_lasting_bindings(queue, samples))).collect();

        let has_backlog = |queue: &Name| window(samples).any(|sample| sample.has_messages_in(queue));
        let is_acknowledged = |queue: &Name| consumers.iter().any(|of| of.queue == *queue && of.acknowledges);
        let follow_up = |activity: &Activity| match activity {
            Activity::Receiving(queue) if is_acknowledged(queue) && has_backlog(queue) => {
                Some(Activity::Acknowledging(queue.clone()))
            }
            Activity::Routing(queue) => {
                Some(Activity::Polling(queue.clone())).filter(|polling| !times_of(polling, samples).is_empty())
            }
            _ => None,
        };
        let slow_work = activities.keys().filter_map(follow_up).filter(|work| !activities.contains_key(work)).collect();
        let dropping = window(samples).flat_map(|sample| sample.dropping.iter().cloned()).collect();
        Baseline { connections, consumers, activities, queues, slow_work, dropping }
    }

    /// The longest pause of any steady activity, in seconds.
    pub fn slowest_pace(&self) -> f64 {
        self.activities.values().copied().fold(0.0, f64::max)
    }

    /// For each queue, one of its consumers and the number of its consumers.
    pub fn consumers_by_queue(&self) -> BTreeMap<&Name, (&Consumer, usize)> {
        let mut queues = BTreeMap::new();
        for consumer in &self.consumers {
            queues.entry(&consumer.queue).or_insert((consumer, 0)).1 += 1;
        }
        queues
    }

    /// Whether the program does anything but hold connections.
    pub fn has_work(&self) -> bool {
        !self.consumers.is_empty() || !self.activities.is_empty()
    }

    /// The index of the node that the program relies on most.
    pub fn busiest_node(&self) -> usize {
        let load = |node: &usize| {
            let consumers = self.consumers.iter().filter(|consumer| consumer.node == *node).count();
            (consumers, self.connections.iter().filter(|connection| connection.node == *node).count())
        };
        // A program without lasting connections probably uses `AMQP_URL`, which names the first node.
        self.connections.iter().map(|connection| connection.node).max_by_key(load).unwrap_or(0)
    }
}

/// Whether these samples, since the program started or recovered, are enough for a baseline.
pub fn is_settled(samples: &[Sample]) -> bool {
    let (Some(first), Some(last)) = (samples.iter().find(|sample| sample.shows_program()), samples.last()) else {
        return false;
    };
    let baseline = Baseline::of(samples);
    if !baseline.slow_work.is_empty() {
        return last.at - first.at >= MAX_SLOW_SETTLING;
    }

    let is_unchanged = |sample: &Sample| sample.connections == last.connections && sample.consumers == last.consumers;
    let is_steady = baseline.has_work()
        && window(samples).all(is_unchanged)
        && baseline.activities.len() == activities(samples).len();
    last.at - first.at >= if is_steady { WINDOW } else { MAX_SETTLING }
}

/// Leaves out the exchanges that the queue was not bound to throughout the window. Where its routing keys come and go,
/// one of them stands for all.
fn with_lasting_bindings(queue: &Queue, samples: &[Sample]) -> Queue {
    let earlier: Vec<&Queue> = window(samples).filter_map(|sample| sample.queue(&queue.name)).collect();
    let mut queue = queue.clone();
    queue.bindings.retain(|exchange, _| earlier.iter().all(|then| then.bindings.contains_key(exchange)));
    for (exchange, keys) in &mut queue.bindings {
        if earlier.iter().any(|then| then.bindings.get(exchange) != Some(&*keys)) {
            *keys = keys.pop_first().into_iter().collect();
        }
    }
    queue
}

fn window(samples: &[Sample]) -> impl Iterator<Item = &Sample> {
    let start = samples.last().map_or(0.0, |last| last.at - WINDOW);
    samples.iter().filter(move |sample| sample.at >= start)
}

fn activities(samples: &[Sample]) -> BTreeSet<&Activity> {
    samples.iter().flat_map(|sample| &sample.activities).collect()
}

/// The times of the samples that show an activity.
pub fn times_of(activity: &Activity, samples: &[Sample]) -> Vec<f64> {
    samples.iter().filter(|sample| sample.activities.contains(activity)).map(|sample| sample.at).collect()
}

pub fn longest_pause(times: &[f64]) -> f64 {
    times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}
