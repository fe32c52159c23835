//! Judges from a recording whether a program has recovered.
//!
//! A program has recovered once none of its work is [missing]. Its connections count only through that work, since
//! pools and frameworks open an idle connection again only when they next need it.

use std::collections::BTreeSet;

use super::baseline::{Baseline, longest_pause, times_of};
use super::fault::Fault;
use super::missing::{self, RESUMED_SPAN};
use super::recording::{Activity, Ending, Name, Protocol, Recording, Sample};
use super::stand_ins;

/// Seconds for which a recovery must last. A node that was frozen needs a moment to find that its clients have left.
pub const HOLD: f64 = 3.0;
/// Seconds by which an activity's pause must exceed its usual one to count as an effect of the fault.
const NOTABLE_PAUSE: f64 = 2.0;

#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Recovered {
        /// The longest time in seconds for which a consumer was missing or an activity paused.
        interruption: f64,
        /// Connections that did not come back, although all work did.
        idle_connections_lost: usize,
        /// The queues whose consumers got no steady deliveries, so that only their subscriptions were judged.
        quiet_queues: BTreeSet<Name>,
        /// The acknowledgements and polls that were too rare to be judged.
        slow_work: BTreeSet<Activity>,
    },
    Failed(Vec<Problem>),
    Unjudged(Doubt),
}

/// A way in which a program has not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    Exited(Ending),
    NotConnected,
    NotSubscribed {
        queue: Name,
        protocol: Protocol,
        before: usize,
        missing: usize,
    },
    /// The queue has fewer bindings to the exchange than before. The protocol is that of its consumers.
    NotBound {
        queue: Name,
        exchange: Name,
        protocol: Option<Protocol>,
    },
    NotResumed(Activity),
    /// This default exchange drops messages, which it did not do before.
    NotRouted(Name),
}

impl Problem {
    fn queue(&self) -> Option<&Name> {
        match self {
            Problem::Exited(_) | Problem::NotConnected | Problem::NotRouted(_) => None,
            Problem::NotSubscribed { queue, .. } | Problem::NotBound { queue, .. } => Some(queue),
            Problem::NotResumed(activity) => activity.queue(),
        }
    }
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
    let (baseline, after) = comparable(recording);
    after.last().is_some_and(|last| last.at >= since + HOLD)
        && latest_gap(&baseline, &after).is_none()
        && missing::activities(&baseline, &after, since, HOLD).is_empty()
        && missing::routes(&baseline, &after).is_empty()
}

/// The verdict once the program has recovered, has ended or has run out of time. It is provisional if the program has
/// ended with status 0 or if work is missing, since either may happen without a fault too.
pub fn judge(fault: Fault, recording: &Recording) -> Verdict {
    let (baseline, after) = comparable(recording);
    if let Some(ending) = recording.exit {
        if ending == Ending::Status(0)
            && let Some(until_recovery) = recovery_before_exit(&baseline, &after, recording.ended_at)
        {
            return recovered(&baseline, &recording.before, until_recovery);
        }
        // In many libraries a cancel ends the loop that the program lives in, so name the cause beside the exit.
        let mut problems = if fault == Fault::Cancel { cancelled(&baseline, &after) } else { Vec::new() };
        problems.push(Problem::Exited(ending));
        return Verdict::Failed(problems);
    }

    let problems = missing_work(recording);
    let has_same_connections = |last: &Sample| baseline.connections.is_subset(&last.connections);
    if !problems.is_empty() {
        failure(recording, problems)
    } else if latest_gap(&baseline, &after).is_some() {
        Verdict::Unjudged(Doubt::OnlyIdle)
    } else if fault == Fault::Freeze && after.last().is_some_and(has_same_connections) {
        Verdict::Unjudged(Doubt::FreezeUnnoticed)
    } else {
        recovered(&baseline, &recording.before, &after)
    }
}

/// Every subscription, binding and activity that is not back at the end of the recording.
pub fn missing_work(recording: &Recording) -> Vec<Problem> {
    let (baseline, after) = comparable(recording);
    let gap = latest_gap(&baseline, &after);
    let mut problems = gap.map(|sample| missing::subscriptions(&baseline, sample)).unwrap_or_default();
    let stalled = missing::activities(&baseline, &after, recording.ended_at, RESUMED_SPAN);
    problems.extend(stalled.into_iter().map(Problem::NotResumed));
    problems.extend(missing::routes(&baseline, &after));
    problems
}

/// The verdict for [missing work](missing_work). It names causes, and leaves out what follows from them.
pub fn failure(recording: &Recording, mut problems: Vec<Problem>) -> Verdict {
    let has_none = recording.after.last().is_none_or(|last| last.connections.is_empty());
    if has_none && !Baseline::of(&recording.before).connections.is_empty() {
        return Verdict::Failed(vec![Problem::NotConnected]);
    }

    let mut named = BTreeSet::new();
    let is_alone = problems.iter().all(|problem| matches!(problem, Problem::NotRouted(_)));
    problems.retain(|problem| match problem {
        Problem::NotRouted(_) => is_alone,
        // A lack of new messages is no reason to leave the waiting ones alone, so it hides no other problem.
        Problem::NotResumed(Activity::Routing(queue)) => !named.contains(queue),
        _ => problem.queue().is_none_or(|queue| named.insert(queue.clone())),
    });
    Verdict::Failed(problems)
}

/// The baseline, and the later samples with the names that their queues had in it.
fn comparable(recording: &Recording) -> (Baseline, Vec<Sample>) {
    let baseline = Baseline::of(&recording.before);
    let after = stand_ins::rename(&baseline, &recording.after);
    (baseline, after)
}

/// The latest incomplete sample within [`HOLD`]. A program that subscribes and fails in a loop may happen to be
/// subscribed in the last sample.
fn latest_gap<'a>(baseline: &Baseline, samples: &'a [Sample]) -> Option<&'a Sample> {
    let since = samples.last()?.at - HOLD;
    samples.iter().rev().take_while(|sample| sample.at >= since).find(|sample| !is_complete(baseline, sample))
}

/// The samples up to the last one in which a program that then finished was whole again.
fn recovery_before_exit<'a>(baseline: &Baseline, after: &'a [Sample], ended_at: f64) -> Option<&'a [Sample]> {
    // It may have recovered from one node's absence while the fault went on.
    let first_hit = after.iter().find(|sample| has_lost_any(baseline, sample));
    let since = first_hit.map_or(ended_at, |sample| sample.at.min(ended_at));

    let end = after.iter().rposition(|sample| sample.shows_program() && is_complete(baseline, sample))?;
    let samples = &after[..=end];
    (samples[end].at >= since && missing::activities(baseline, samples, since, RESUMED_SPAN).is_empty())
        .then_some(samples)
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
    let is_quiet = |queue: &Name| !baseline.activities.contains_key(&Activity::Receiving(queue.clone()));
    Verdict::Recovered {
        quiet_queues: baseline.consumers.iter().map(|consumer| consumer.queue.clone()).filter(is_quiet).collect(),
        slow_work: baseline.slow_work.clone(),
        interruption: outage.max(pause),
        idle_connections_lost: baseline.connections.len().saturating_sub(connections),
    }
}

fn has_lost_any(baseline: &Baseline, sample: &Sample) -> bool {
    !baseline.connections.is_subset(&sample.connections) || !baseline.consumers.is_subset(&sample.consumers)
}

/// Whether a sample has all consumers and bindings, or all connections if the program has nothing else.
fn is_complete(baseline: &Baseline, sample: &Sample) -> bool {
    if baseline.has_work() {
        missing::subscriptions(baseline, sample).is_empty()
    } else {
        sample.connections.len() >= baseline.connections.len()
    }
}

/// The consumers that a cancel took, and that never came back.
fn cancelled(baseline: &Baseline, after: &[Sample]) -> Vec<Problem> {
    let Some(hit) = after.iter().position(|sample| !is_complete(baseline, sample)) else { return Vec::new() };
    let has_returned = after[hit..].iter().any(|sample| is_complete(baseline, sample));
    if has_returned { Vec::new() } else { missing::subscriptions(baseline, &after[hit]) }
}
