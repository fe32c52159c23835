//! Compares the work that was missing after a fault with a new start of the program that meets no fault.

use super::baseline::{Baseline, MAX_SETTLING, WINDOW};
use super::recording::{Activity, Recording, Sample};
use super::verdict::{self, Problem};
use super::{missing, stand_ins};

/// What the samples of the new start say about one piece of missing work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    StopsByItself,
    CausedByFault,
    Undecided,
}

pub struct Control {
    baseline: Baseline,
    problems: Vec<Problem>,
    /// The time from which the new start is too old for the end of any work to explain what was missing.
    deadline: f64,
}

impl Control {
    pub fn new(recording: &Recording, deadline: f64) -> Self {
        Control { baseline: Baseline::of(&recording.before), problems: verdict::missing_work(recording), deadline }
    }

    /// Whether further samples of the new start would change nothing. That is so soon after the deadline at the latest.
    pub fn is_decided(&self, samples: &[Sample]) -> bool {
        self.findings(samples).iter().all(|(_, finding)| *finding != Finding::Undecided)
    }

    /// The problems that the new start has not shown too.
    pub fn caused_by_fault(&self, samples: &[Sample]) -> Vec<Problem> {
        let findings = self.findings(samples).into_iter();
        findings.filter(|(_, finding)| *finding != Finding::StopsByItself).map(|(problem, _)| problem.clone()).collect()
    }

    fn findings(&self, samples: &[Sample]) -> Vec<(&Problem, Finding)> {
        let samples = stand_ins::rename(&self.baseline, samples);
        self.problems.iter().map(|problem| (problem, self.finding(problem, &samples))).collect()
    }

    fn finding(&self, problem: &Problem, samples: &[Sample]) -> Finding {
        let Some(now) = samples.last() else { return Finding::Undecided };
        let Some(connected) = samples.iter().find(|sample| sample.shows_program()) else {
            return if now.at < self.deadline + MAX_SETTLING { Finding::Undecided } else { Finding::CausedByFault };
        };

        if let Problem::NotRouted(exchange) = problem
            && samples.iter().any(|sample| sample.at > connected.at + WINDOW && sample.dropping.contains(exchange))
        {
            return Finding::StopsByItself;
        }

        let latest = samples.iter().rfind(|sample| self.has_work(problem, sample)).map(|sample| sample.at);
        if latest.is_some_and(|latest| latest >= self.deadline) {
            return Finding::CausedByFault;
        }

        // A steady activity can pause for a while. Work that has not begun yet may still do so until the deadline.
        let activity = if let Problem::NotResumed(activity) = problem { Some(activity) } else { None };
        let pause = if activity.is_some() { MAX_SETTLING } else { WINDOW };
        if now.at < latest.map_or(self.deadline.max(connected.at + pause), |latest| latest + pause) {
            return Finding::Undecided;
        }

        // After the fault there were messages to work on. Running out of them does not explain leaving them alone.
        let is_out_of_messages = activity.and_then(Activity::source).is_some_and(|queue| !now.has_messages_in(queue));
        if is_out_of_messages { Finding::CausedByFault } else { Finding::StopsByItself }
    }

    /// Whether a sample has the work whose absence is this problem.
    fn has_work(&self, problem: &Problem, sample: &Sample) -> bool {
        match problem {
            Problem::NotSubscribed { queue, before, missing, .. } => sample.consumers_of(queue) > before - missing,
            Problem::NotBound { queue, .. } => {
                sample.queue(queue).is_some() && !missing::subscriptions(&self.baseline, sample).contains(problem)
            }
            Problem::NotResumed(activity) => sample.activities.contains(activity),
            Problem::NotConnected | Problem::NotRouted(_) | Problem::Exited(_) => sample.shows_program(),
        }
    }
}
