//! Finds the new queues that stand in for lost temporary ones, which often come back under other names.
//!
//! A stand-in takes its predecessor's name, and so has to show that queue's consumers, bindings and activities. An
//! unrelated queue that is taken for one therefore hides no failure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::baseline::Baseline;
use super::recording::{Activity, Consumer, Name, Queue, Sample};

/// How much a new queue resembles a lost one. An earlier field outweighs all later ones.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Likeness {
    has_same_exchanges: bool,
    same_bindings: usize,
    same_activities: usize,
    has_as_many_consumers: bool,
    /// The length of what both names begin with, such as `amq.gen-`.
    same_prefix: usize,
}

/// The samples, with each stand-in under the name of the queue that it replaces.
pub fn rename(baseline: &Baseline, samples: &[Sample]) -> Vec<Sample> {
    let activities: BTreeSet<&Activity> = samples.iter().flat_map(|sample| &sample.activities).collect();
    samples.iter().map(|sample| renamed(sample, &pair(baseline, sample, &activities))).collect()
}

/// The name of the lost queue by that of its stand-in. `activities` are those of all samples.
fn pair<'a>(
    baseline: &'a Baseline,
    sample: &'a Sample,
    activities: &BTreeSet<&Activity>,
) -> BTreeMap<&'a Name, &'a Name> {
    let consumers = baseline.consumers_by_queue();
    let mut candidates = Vec::new();
    for old in baseline.queues.values().filter(|old| old.is_temporary) {
        // A queue may outlast its consumers, until it expires or its frozen node wakes up.
        let had_consumers = consumers.get(&old.name).map_or(0, |(_, count)| *count);
        let serves = |queue: &Queue| had_consumers == 0 || sample.consumers_of(&queue.name) > 0;
        if sample.queue(&old.name).is_some_and(serves) {
            continue;
        }

        let is_new = |new: &&Queue| new.name.vhost == old.name.vhost && !baseline.queues.contains_key(&new.name);
        for new in sample.queues.iter().filter(is_new).filter(|new| new.is_temporary && serves(new)) {
            let same_keys = |(exchange, keys): (&String, &BTreeSet<String>)| {
                new.bindings.get(exchange).map_or(0, |others| keys.intersection(others).count())
            };
            let own = baseline.activities.keys().filter(|activity| activity.queue() == Some(&old.name));
            let likeness = Likeness {
                has_same_exchanges: old.bindings.keys().eq(new.bindings.keys()),
                same_bindings: old.bindings.iter().map(same_keys).sum(),
                same_activities: own.filter(|activity| activities.contains(&activity.with_queue(&new.name))).count(),
                has_as_many_consumers: sample.consumers_of(&new.name) == had_consumers,
                same_prefix: old.name.name.bytes().zip(new.name.name.bytes()).take_while(|(a, b)| a == b).count(),
            };
            candidates.push((Reverse(likeness), &new.name, &old.name));
        }
    }

    candidates.sort();
    let mut pairs = BTreeMap::new();
    let mut replaced = BTreeSet::new();
    for (_, new, old) in candidates {
        if !pairs.contains_key(new) && replaced.insert(old) {
            pairs.insert(new, old);
        }
    }
    pairs
}

fn renamed(sample: &Sample, pairs: &BTreeMap<&Name, &Name>) -> Sample {
    let name = |queue: &Name| pairs.get(queue).copied().unwrap_or(queue).clone();
    // What is left of a replaced queue, such as the messages that still reach it, must not pass for its stand-in's.
    let is_kept = |queue: &Name| !pairs.values().any(|old| *old == queue);

    let queues = sample.queues.iter().filter(|queue| is_kept(&queue.name));
    let activities = sample.activities.iter().filter_map(|activity| match activity.queue() {
        Some(queue) => is_kept(queue).then(|| activity.with_queue(&name(queue))),
        None => Some(activity.clone()),
    });
    Sample {
        at: sample.at,
        connections: sample.connections.clone(),
        consumers: sample.consumers.iter().map(|old| Consumer { queue: name(&old.queue), ..old.clone() }).collect(),
        queues: queues.map(|queue| Queue { name: name(&queue.name), ..queue.clone() }).collect(),
        activities: activities.collect(),
        dropping: sample.dropping.clone(),
    }
}
