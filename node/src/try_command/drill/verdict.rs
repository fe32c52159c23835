//! Judges from a recording whether a program has recovered.
//!
//! A program has recovered once it has its consumers again and goes on with its activities. Its connections count only
//! through those, since pools and frameworks open an idle connection again only when they next need it.

use std::collections::BTreeMap;

use super::baseline::{Baseline, longest_pause, times_of};
use super::fault::Fault;
use super::recording::{Activity, Ending, Name, Protocol, Recording, Sample};

/// Seconds for which a recovery must last. A node that was frozen needs a moment to find that its clients have left.
pub const HOLD: f64 = 3.0;
/// Seconds that an activity must span after a fault. A single burst may only be what waited in the socket.
const RESUMED_SPAN: f64 = 1.0;
/// Seconds by which an activity's pause must exceed its usual one to count as an effect of the fault.
const NOTABLE_PAUSE: f64 = 2.0;

#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Recovered {
        /// The longest time in seconds for which a consumer was missing or an activity paused.
        interruption: f64,
        /// Connections that did not come back, although all work did.
        idle_connections_lost: usize,
    },
    Failed(Vec<Problem>),
    Unjudged(Doubt),
}

/// A way in which a program has not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    Exited(Ending),
    NotConnected,
    NotSubscribed { queue: Name, protocol: Protocol, before: usize, missing: usize },
    NotResumed(Activity),
}

/// Why a fault says nothing about a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    NoConnections,
    NoConsumers,
    NoPublishing,
    NoHeartbeats,
    /// With the timeout in seconds.
    LongHeartbeat(u64),
    Untouched,
    /// It kept its connections to the frozen node, and so never had to recover.
    FreezeUnnoticed,
    /// It had only idle connections, and did not open them again.
    OnlyIdle,
    EndsByItself,
}

/// Whether the program is whole again after the fault's end, and has been for [`HOLD`].
pub fn has_recovered(recording: &Recording) -> bool {
    is_whole_since(recording, recording.ended_at)
}

/// Whether the program has been whole for [`HOLD`], counting only what it did after the time `since`.
pub fn is_whole_since(recording: &Recording, since: f64) -> bool {
    let baseline = Baseline::of(&recording.before);
    let Some(last) = recording.after.last().filter(|last| last.at >= since + HOLD) else { return false };
    let mut held = recording.after.iter().filter(|sample| sample.at >= last.at - HOLD);
    held.all(|sample| is_complete(&baseline, sample)) && stalled(&baseline, &recording.after, since).is_empty()
}

/// The verdict once the program has recovered, has ended or has run out of time.
pub fn judge(fault: Fault, recording: &Recording) -> Verdict {
    let baseline = Baseline::of(&recording.before);
    let nothing = Sample::default();
    let last = recording.after.last().unwrap_or(&nothing);

    if let Some(ending) = recording.exit {
        if ending == Ending::Status(0)
            && let Some(until_recovery) = recovery_before_exit(&baseline, recording)
        {
            return recovered(&baseline, &recording.before, until_recovery);
        }
        // In many libraries a cancel ends the loop that the program lives in, so name the cause beside the exit.
        let mut problems = if fault == Fault::Cancel { cancelled(&baseline, recording) } else { Vec::new() };
        problems.push(Problem::Exited(ending));
        return Verdict::Failed(problems);
    }

    // A program that subscribes and fails in a loop may happen to be subscribed in the last sample.
    let mut held = recording.after.iter().rev().take_while(|sample| sample.at >= last.at - HOLD);
    let gap = held.find(|sample| !is_complete(&baseline, sample));
    let mut problems = gap.map(|sample| unsubscribed(&baseline, sample)).unwrap_or_default();
    problems.extend(stalled(&baseline, &recording.after, recording.ended_at).into_iter().map(Problem::NotResumed));

    match (problems.is_empty(), gap) {
        (true, None) if fault == Fault::Freeze && baseline.connections.is_subset(&last.connections) => {
            Verdict::Unjudged(Doubt::FreezeUnnoticed)
        }
        (true, None) => recovered(&baseline, &recording.before, &recording.after),
        (true, Some(_)) => Verdict::Unjudged(Doubt::OnlyIdle),
        (false, _) if last.connections.is_empty() && !baseline.connections.is_empty() => {
            Verdict::Failed(vec![Problem::NotConnected])
        }
        (false, _) => Verdict::Failed(problems),
    }
}

/// The activities that have stopped, if a failure consists of nothing else. The program may then just be out of work.
pub fn only_stalled(verdict: &Verdict, recording: &Recording) -> Vec<Activity> {
    let Verdict::Failed(problems) = verdict else { return Vec::new() };
    let baseline = Baseline::of(&recording.before);
    let mut activities = Vec::new();
    for problem in problems {
        match problem {
            Problem::NotResumed(activity) => activities.push(activity.clone()),
            Problem::NotConnected if baseline.consumers.is_empty() => {
                activities.extend(baseline.activities.keys().cloned());
            }
            Problem::NotConnected | Problem::NotSubscribed { .. } | Problem::Exited(_) => return Vec::new(),
        }
    }
    activities
}

/// The samples up to the last one in which a program that then finished was whole again.
fn recovery_before_exit<'a>(baseline: &Baseline, recording: &'a Recording) -> Option<&'a [Sample]> {
    // It may have recovered from one node's absence while the fault went on.
    let first_hit = recording.after.iter().find(|sample| has_lost_any(baseline, sample));
    let since = first_hit.map_or(recording.ended_at, |sample| sample.at.min(recording.ended_at));

    let end = recording.after.iter().rposition(|sample| sample.shows_program() && is_complete(baseline, sample))?;
    let samples = &recording.after[..=end];
    (samples[end].at >= since && stalled(baseline, samples, since).is_empty()).then_some(samples)
}

fn recovered(baseline: &Baseline, before: &[Sample], after: &[Sample]) -> Verdict {
    // The time from a sample with everything to the next such sample, unless nothing was replaced between them.
    let mut outage: f64 = 0.0;
    let mut whole = before.last();
    let mut was_broken = false;
    for sample in after {
        if !is_complete(baseline, sample) {
            was_broken = true;
        } else if let Some(earlier) = whole.replace(sample)
            && (std::mem::take(&mut was_broken) || !earlier.consumers.is_subset(&sample.consumers))
        {
            outage = outage.max(sample.at - earlier.at);
        }
    }

    let extra_pause = |(activity, usual): (&Activity, &f64)| {
        let times: Vec<f64> = times_of(activity, before).pop().into_iter().chain(times_of(activity, after)).collect();
        longest_pause(&times) - usual
    };
    let pause = baseline.activities.iter().map(extra_pause).fold(0.0, f64::max);
    if pause < NOTABLE_PAUSE && !after.iter().any(|sample| has_lost_any(baseline, sample)) {
        return Verdict::Unjudged(Doubt::Untouched);
    }

    let connections = after.last().map_or(0, |last| last.connections.len());
    Verdict::Recovered {
        interruption: outage.max(pause),
        idle_connections_lost: baseline.connections.len().saturating_sub(connections),
    }
}

fn has_lost_any(baseline: &Baseline, sample: &Sample) -> bool {
    !baseline.connections.is_subset(&sample.connections) || !baseline.consumers.is_subset(&sample.consumers)
}

/// Whether a sample has all consumers, or all connections if the program has nothing else.
fn is_complete(baseline: &Baseline, sample: &Sample) -> bool {
    if baseline.has_work() {
        unsubscribed(baseline, sample).is_empty()
    } else {
        sample.connections.len() >= baseline.connections.len()
    }
}

/// The queues that have fewer consumers than before.
fn unsubscribed(baseline: &Baseline, sample: &Sample) -> Vec<Problem> {
    let mut expected: BTreeMap<&Name, (Protocol, usize)> = BTreeMap::new();
    for consumer in &baseline.consumers {
        expected.entry(&consumer.queue).or_insert((consumer.protocol, 0)).1 += 1;
    }

    // A temporary queue comes back under another name, so a consumer of a new queue stands in for one of a lost queue.
    let mut newcomers = sample.consumers.iter().filter(|consumer| !expected.contains_key(&consumer.queue)).count();
    let mut problems = Vec::new();
    let mut by_likeness: Vec<_> = expected.into_iter().collect();
    by_likeness.sort_by_key(|(queue, _)| std::cmp::Reverse(likeness(queue, baseline, sample)));
    for (queue, (protocol, before)) in by_likeness {
        let present = sample.consumers.iter().filter(|consumer| consumer.queue == *queue).count();
        let replaced = if present == 0 { newcomers.min(before) } else { 0 };
        newcomers -= replaced;
        if let missing @ 1.. = before.saturating_sub(present + replaced) {
            problems.push(Problem::NotSubscribed { queue: queue.clone(), protocol, before, missing });
        }
    }
    problems
}

/// The longest beginning that a queue's name shares with a new queue's, as `amq.gen-` does. It decides which of several
/// lost queues the new one replaces.
fn likeness(queue: &Name, baseline: &Baseline, sample: &Sample) -> usize {
    let is_new = |name: &&Name| baseline.consumers.iter().all(|consumer| consumer.queue != **name);
    let shared = |other: &Name| queue.name.bytes().zip(other.name.bytes()).take_while(|(a, b)| a == b).count();
    sample.consumers.iter().map(|consumer| &consumer.queue).filter(is_new).map(shared).max().unwrap_or(0)
}

/// The consumers that a cancel took, and that never came back.
fn cancelled(baseline: &Baseline, recording: &Recording) -> Vec<Problem> {
    let Some(hit) = recording.after.iter().position(|sample| !is_complete(baseline, sample)) else { return Vec::new() };
    let has_returned = recording.after[hit..].iter().any(|sample| is_complete(baseline, sample));
    if has_returned { Vec::new() } else { unsubscribed(baseline, &recording.after[hit]) }
}

/// The activities that have not gone on after the time `since`.
fn stalled(baseline: &Baseline, samples: &[Sample], since: f64) -> Vec<Activity> {
    let has_resumed = |activity: &Activity| {
        let mut times = times_of(activity, samples);
        times.retain(|time| *time >= since);
        times.first().zip(times.last()).is_some_and(|(first, last)| last - first >= RESUMED_SPAN)
    };
    baseline.activities.keys().filter(|activity| !has_resumed(activity)).cloned().collect()
}
