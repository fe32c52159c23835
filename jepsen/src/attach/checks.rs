//! The verdict of an attached run: what holds whatever has happened to the nodes.

use serde::{Deserialize, Serialize};

use crate::analysis::Results;
use crate::check::conditions::Conditions;
use crate::check::dead_letter::{self, Strategy};
use crate::check::faults::Faults;
use crate::check::outcome::CheckResult;
use crate::check::undrained::UNDRAINED;
use crate::check::waits::JUDGED_FAULTS;
use crate::check::{commits, queue_records, run_rules};
use crate::history::{Kind, Record};
use crate::options::Options;
use crate::overview::{self, Overview};

/// What `test.json` says of an attached run, beside its options.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Attachment {
    /// Without credentials and query parameters. The `node` of a record is an index into these.
    pub uris: Vec<String>,
    /// Begins the names of the run's queues.
    pub prefix: String,
    /// A longer outage fails the run, in seconds.
    pub max_outage: Option<f64>,
}

/// Judges an attached run.
pub(crate) fn analyse(attachment: &Attachment, options: &Options, history: &[Record]) -> Results {
    let prefix = &attachment.prefix;
    let faults = Faults::of(history);
    let conditions = Conditions::of(0, history, &faults);
    let mut results = Results::default();
    skip(&mut results, "causes of redeliveries", "a client cannot tell what happened to its node");
    skip(&mut results, "the nodes' state", "a client sees neither their replicas nor their logs");

    // A failed command ends the run, and is the reason to give for the faults that then had no turn.
    let has_failed = history.iter().any(|record| record.f == super::faults::COMMAND_FAILED);
    let expected = if has_failed { &[] } else { options.nemesis.as_slice() };
    results.add("nemesis-effect", run_rules::nemesis_effect(expected, history, &faults));
    results.add("duration", run_rules::duration(history, &faults));
    if let Some(limit) = attachment.max_outage {
        results.add("availability", outages_within(limit, prefix, history, &faults, &conditions));
    }

    for workload in &options.workload {
        let records: Vec<&Record> = history.iter().filter(|record| record.workload == *workload).collect();
        if workload == "dead-letter" {
            skip(&mut results, "copies of dead letters", "RabbitMQ may make them");
            let check = || dead_letter::check(&records, Strategy::AtLeastOnce);
            results.add_of_workload(prefix, workload, "dead-letter", if_drained(&records, check));
        } else if matches!(workload.as_str(), "atomic-commit" | "plain-commit") {
            results.add_of_workload(prefix, workload, "commits", if_drained(&records, || commits::check(&records)));
        } else {
            let check = || queue_records::total_queue(&records, &faults);
            results.add_of_workload(prefix, workload, "total-queue", if_drained(&records, check));
            results.add_of_workload(prefix, workload, "redelivery", queue_records::redelivery(&records, &faults));
            results.add_of_workload(prefix, workload, "order", queue_records::order(&records, &faults));
        }
    }

    results.overview = Overview { is_attached: true, ..Overview::of(history, &faults, &conditions, &results) };
    results
}

fn skip(results: &mut Results, what: &str, why: &str) {
    results.skipped.insert(format!("check of {what}"), why.to_owned());
}

/// Looks for losses only in queues that were found empty. Any other queue may still hold what is missing.
fn if_drained(records: &[&Record], check: impl FnOnce() -> CheckResult) -> CheckResult {
    let drain = records.iter().rfind(|record| record.f == "drain");
    if drain.is_some_and(|record| record.kind == Kind::Ok) {
        return check();
    }

    let why = drain.and_then(|record| record.error.as_deref()).unwrap_or("interrupted");
    let mut outcome = CheckResult::new();
    outcome.tell(UNDRAINED, 1);
    outcome.unsure(format!("a queue was not drained, so its losses are unknown ({why})"));
    outcome
}

/// Finds the outages of more than `limit` seconds, not counting time in which the clients' host stalled.
fn outages_within(
    limit: f64,
    prefix: &str,
    history: &[Record],
    faults: &Faults,
    conditions: &Conditions,
) -> CheckResult {
    let running_seconds = |from_ns: u64, to_ns: u64| conditions.unstalled_ns(from_ns, to_ns) as f64 / 1e9;
    let mut outages = overview::outages(history, faults);
    outages.retain(|outage| running_seconds(outage.from_ns, outage.to_ns) > limit);
    outages.sort_by_key(|outage| std::cmp::Reverse(outage.ms()));

    let mut outcome = CheckResult::new();
    for outage in outages {
        let length = outage.ms() as f64 / 1000.0;
        let second = outage.from_ns / 1_000_000_000;
        let later = &history[history.partition_point(|record| record.time < outage.from_ns)..];
        let publish = later.iter().find(|record| record.f == "enqueue" && record.kind == Kind::Invoke);
        let name = |publish: &Record| format!("queue {prefix}{}.{}", publish.workload, publish.value["queue"]);
        let queue = publish.map_or_else(|| "a queue".to_owned(), name);
        let what =
            format!("{queue} confirms nothing for {length:.1} s from second {second}, and --max-outage is {limit}");
        outcome.wrong(what, publish.map(|publish| publish.index));
    }

    let clients = conditions.clients_ns();
    outcome.tell("seconds", running_seconds(clients.start, clients.end) as u64);
    outcome.tell(JUDGED_FAULTS, faults.all.iter().map(|fault| fault.id.as_str()).collect::<Vec<_>>());
    outcome
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::outcome::Validity;
    use crate::history::Actor;

    /// Judges one message that is confirmed after 7 s, and what follows for it.
    fn results(max_outage: Option<f64>, then: &[(Kind, &str)]) -> Results {
        let steps = [(Kind::Invoke, "enqueue"), (Kind::Ok, "enqueue")].into_iter().chain(then.iter().copied());
        let record = |(index, (kind, f)): (u64, (Kind, &str))| Record {
            index,
            time: index * 7_000_000_000,
            workload: "queue".to_owned(),
            ..Record::new(Actor::Process(1), kind, f, json!({"queue": 0, "value": "1-1", "consumer": 2}))
        };
        let history: Vec<Record> = (0..).zip(steps).map(record).collect();
        let attachment = Attachment { uris: Vec::new(), prefix: "jepsen.7.".to_owned(), max_outage };
        analyse(&attachment, &crate::sets::parse("--workload queue"), &history)
    }

    #[test]
    fn an_outage_is_reported_and_fails_only_beyond_a_given_limit() {
        let consumed = [(Kind::Ok, "dequeue"), (Kind::Ok, "ack"), (Kind::Ok, "drain")];
        let unlimited = results(None, &consumed);
        assert_eq!(unlimited.valid, Validity::Valid);
        assert_eq!(unlimited.overview.outages[0].length.ms, 7000);
        assert!(unlimited.verdict().contains("Not evaluated: availability, causes of redeliveries"));

        assert_eq!(results(Some(7.5), &consumed).valid, Validity::Valid);
        assert_eq!(results(Some(6.5), &consumed).summary(), "invalid availability");
    }

    #[test]
    fn a_missing_message_is_lost_only_if_its_queue_was_drained() {
        assert_eq!(results(None, &[(Kind::Ok, "drain")]).overview.lost, 1);
        for undrained in [results(None, &[(Kind::Info, "drain")]), results(None, &[])] {
            assert_eq!(undrained.valid, Validity::Unknown);
            assert!(undrained.verdict().contains("losses are unknown"), "{}", undrained.verdict());
            assert!(undrained.overview.to_string().contains("1 confirmed, losses unknown,"), "{}", undrained.overview);
        }
    }

    #[test]
    fn a_second_copy_fails_the_run() {
        let twice = [(Kind::Ok, "dequeue"), (Kind::Ok, "ack"), (Kind::Ok, "dequeue"), (Kind::Ok, "drain")];
        assert_eq!(results(None, &twice).verdict_of("redelivery"), Some(Validity::Invalid));
    }

    #[test]
    fn findings_name_their_queue() {
        let found = results(Some(1.0), &[(Kind::Ok, "drain")]).to_string();
        assert!(found.contains("queue jepsen.7.queue.0: message 1-1 is lost"), "{found}");
        assert!(found.contains("queue jepsen.7.queue.0 confirms nothing for 7.0 s"), "{found}");
    }
}
