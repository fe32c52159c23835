//! What the faults of a run cost its clients.

use std::collections::HashSet;
use std::time::Duration;

use crate::analysis::Results;
use crate::check::faults::Faults;
use crate::check::spans::{number, text};
use crate::history::{Kind, Record};

/// Figures that mean the same for any broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impact {
    /// Publishes that were confirmed.
    pub confirmed: usize,
    /// Confirmed messages that no consumer settled, and that the final drain did not find.
    pub lost: u64,
    /// Acknowledgements of a message beyond its first: work that consumers did again.
    pub repeated: usize,
    /// The longest time in which no publisher got a confirm, from the phase of faults until the clients stop.
    pub unavailable: Duration,
    /// Whether that time lasted until the clients stopped, so that it is only a lower bound.
    pub still_unavailable: bool,
}

impl Impact {
    /// Measures a judged history.
    pub fn of(history: &[Record], results: &Results) -> Impact {
        let lost = results.checkers.values().map(|outcome| outcome.count("lost") + outcome.count("abandoned")).sum();

        let mut acknowledged = HashSet::new();
        let mut repeated = 0;
        for record in history.iter().filter(|record| record.f == "ack") {
            let message = (&record.workload, number(&record.value, "queue"), text(&record.value, "value"));
            repeated += usize::from(!acknowledged.insert(message));
        }

        repeated +=
            results.checkers.values().map(|outcome| outcome.count("repeated-with-qos-1") as usize).sum::<usize>();

        let faults = Faults::of(history);
        let stop = faults.clients_stop_ns();
        // A fault is recorded only once its effect is verified, and a quick failover is over by then.
        let start = faults.phase("faults").unwrap_or(0);
        let confirms = history.iter().filter(|record| record.f == "enqueue" && record.kind == Kind::Ok);
        let times: Vec<u64> = confirms.map(|record| record.time).collect();

        let mut previous = times.iter().copied().rfind(|time| *time < start).unwrap_or(start);
        let mut longest = 0;
        for time in times.iter().copied().filter(|time| (start..stop).contains(time)) {
            longest = longest.max(time - previous);
            previous = time;
        }
        let last = stop.saturating_sub(previous);
        let unavailable = Duration::from_nanos(longest.max(last));
        let over_mqtt = history.iter().filter(|record| record.f == "acknowledged").count();
        Impact { confirmed: times.len() + over_mqtt, lost, repeated, unavailable, still_unavailable: last > longest }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::Actor;

    fn impact(steps: &[(u64, &str)]) -> Impact {
        let record = |&(time, f): &(u64, &str)| {
            let actor = if matches!(f, "enqueue" | "ack") { Actor::Process(1) } else { Actor::Nemesis };
            let (f, phase) = if f == "faults" { ("phase", f) } else { (f, "stop") };
            Record { time, ..Record::new(actor, Kind::Ok, f, json!({"phase": phase, "queue": 0, "value": "1-1"})) }
        };
        let mut results = Results::default();
        results.checkers.entry("queue/total-queue".to_owned()).or_default().tell("lost", 2).tell("abandoned", 1);
        Impact::of(&steps.iter().map(record).collect::<Vec<_>>(), &results)
    }

    #[test]
    fn an_outage_runs_from_the_last_confirm_before_the_fault() {
        let over = impact(&[
            (0, "enqueue"),
            (50, "enqueue"),
            (51, "faults"),
            (52, "kill-start"),
            (57, "enqueue"),
            (58, "phase"),
        ]);
        assert_eq!((over.unavailable.as_nanos(), over.still_unavailable), (7, false));
        let open = impact(&[(50, "enqueue"), (51, "faults"), (52, "kill-start"), (58, "phase"), (70, "enqueue")]);
        assert_eq!((open.unavailable.as_nanos(), open.still_unavailable), (8, true));
    }

    #[test]
    fn an_outage_that_ends_before_its_fault_is_recorded_counts() {
        let brief = impact(&[(1, "faults"), (2, "enqueue"), (10, "enqueue"), (11, "partition-start"), (12, "phase")]);
        assert_eq!(brief.unavailable.as_nanos(), 8);
    }

    #[test]
    fn losses_and_further_acknowledgements_are_counted() {
        let counted = impact(&[(1, "enqueue"), (2, "ack"), (3, "ack"), (4, "ack")]);
        assert_eq!((counted.confirmed, counted.lost, counted.repeated), (1, 3, 2));
    }
}
