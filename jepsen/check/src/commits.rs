//! A job's acknowledgement and its result commit together: either the job stays in its queue, or the next queue gets
//! its result once.
//!
//! Jobs are published to queue 0, and workers pass them on from queue to queue under the same value. Each result names
//! the `commit` that made it. Workers record a `commit`, and only clients that make no result record an `ack`.

use std::collections::{BTreeMap, BTreeSet};

use crate::outcome::CheckResult;
use crate::record::{Kind, Record};
use crate::spans::{number, text};
use crate::undrained::Undrained;

/// How many commits take a job to the last queue, and so that queue's number.
pub const STAGES: usize = 2;

/// What is known of a job, or of its result, in one queue.
#[derive(Default)]
struct Stay<'a> {
    /// The commits that have put it there.
    commits: BTreeSet<&'a str>,
    /// For each delivery, its commit and how often the queue had delivered it before. One copy has each count once.
    deliveries: BTreeSet<(&'a str, u64)>,
    is_acknowledged: bool,
}

#[derive(Default)]
struct Job<'a> {
    /// The index of its publish.
    at: u64,
    is_confirmed: bool,
    stays: [Stay<'a>; STAGES + 1],
}

/// Finds jobs that have no result, several results, or a result although they stayed in their queue.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let jobs = follow(records, &mut outcome);
    for (value, job) in &jobs {
        check_results(value, job, &mut outcome);
    }

    let missing = jobs.iter().filter(|(_, job)| job.is_confirmed && job.stays.iter().all(|stay| !stay.is_acknowledged));
    if let Some(undrained) = Undrained::of(records) {
        undrained.report(missing.count() as u64, &mut outcome);
    } else {
        for (value, job) in missing {
            outcome.add("lost", 1);
            outcome.wrong(format!("job {value} or its result is lost"), job.at);
        }
    }

    if outcome.count("completed") == 0 {
        outcome.unsure("no job passed both stages");
    }
    outcome
}

/// Collects what happened to each job. Reports unknown messages and second copies on the way.
fn follow<'a>(records: &[&'a Record], outcome: &mut CheckResult) -> BTreeMap<&'a str, Job<'a>> {
    let mut jobs = BTreeMap::new();
    for &record in records {
        let value = text(&record.value, "value");
        let commit = text(&record.value, "commit");
        let queue = (number(&record.value, "queue").unwrap_or(0) as usize).min(STAGES);
        if record.f == "enqueue" && record.kind == Kind::Invoke {
            jobs.insert(value, Job { at: record.index, ..Job::default() });
        }

        match (record.f.as_str(), record.kind, jobs.get_mut(value)) {
            ("enqueue", Kind::Ok, Some(job)) => job.is_confirmed = true,
            ("commit", Kind::Ok, Some(job)) if queue < STAGES => _ = job.stays[queue + 1].commits.insert(commit),
            ("commit", Kind::Info, _) => outcome.add("interrupted", 1),
            ("ack", _, Some(job)) => job.stays[queue].is_acknowledged = true,
            ("dequeue", _, Some(job)) => {
                let stay = &mut job.stays[queue];
                stay.commits.insert(commit);

                let count =
                    if record.value["redelivered"] == true { number(&record.value, "acquired") } else { Some(0) };
                if count.is_some_and(|count| !stay.deliveries.insert((commit, count))) {
                    outcome.add("copies", 1);
                    outcome.wrong(format!("queue {queue} has a second copy of message {value}"), record.index);
                }
            }
            ("dequeue", _, None) => {
                outcome.wrong(format!("message {value} is delivered and was never published"), record.index);
            }
            _ => {}
        }
    }
    jobs
}

fn check_results(value: &str, job: &Job<'_>, outcome: &mut CheckResult) {
    outcome.add("completed", u64::from(job.stays[STAGES].is_acknowledged));

    // Only the first faulty stage is reported, since the next one passes each duplicate on.
    for target in 1..=STAGES {
        let source = target - 1;
        let what = match job.stays[target].commits.len() {
            results @ 2.. => format!("queue {target} got {results} results of job {value}"),
            1 if job.stays[source].is_acknowledged => format!("queue {source} kept job {value}, which has a result"),
            _ => continue,
        };
        outcome.add("duplicated", 1);
        return outcome.wrong(what, job.at);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Validity;
    use crate::record::Actor;

    /// A record's kind, word, queue and commit, and the earlier deliveries of its message.
    type Step = (Kind, &'static str, u64, &'static str, u64);

    /// A job passes both stages. Its first commit fails without effect, and the reply to its last one is lost.
    const COMPLETED: [Step; 10] = [
        (Kind::Invoke, "enqueue", 0, "", 0),
        (Kind::Ok, "enqueue", 0, "", 0),
        (Kind::Ok, "dequeue", 0, "", 0),
        (Kind::Info, "commit", 0, "a", 0),
        (Kind::Ok, "dequeue", 0, "", 1),
        (Kind::Ok, "commit", 0, "b", 0),
        (Kind::Ok, "dequeue", 1, "b", 0),
        (Kind::Info, "commit", 1, "c", 0),
        (Kind::Ok, "dequeue", 2, "c", 0),
        (Kind::Ok, "ack", 2, "", 0),
    ];

    fn outcome(first: &[Step], then: &[Step]) -> CheckResult {
        let record = |&(kind, f, queue, commit, acquired): &Step| {
            let is_redelivered = acquired > 0;
            let value = json!({
                "queue": queue, "value": "1-1", "commit": commit, "redelivered": is_redelivered, "acquired": acquired
            });
            Record::new(Actor::Process(1), kind, f, value)
        };
        let history: Vec<Record> = first.iter().chain(then).map(record).collect();
        check(&history.iter().collect::<Vec<_>>())
    }

    #[test]
    fn interrupted_commits_and_redeliveries_are_valid() {
        assert_eq!(outcome(&COMPLETED, &[(Kind::Ok, "dequeue", 2, "c", 1)]).valid, Validity::Valid);
    }

    #[test]
    fn a_second_result_a_second_copy_and_half_a_commit_are_found() {
        for (step, count) in [
            ((Kind::Ok, "dequeue", 1, "a", 1), "duplicated"),
            ((Kind::Ok, "commit", 1, "d", 0), "duplicated"),
            ((Kind::Ok, "ack", 1, "", 0), "duplicated"),
            ((Kind::Ok, "dequeue", 2, "c", 0), "copies"),
        ] {
            let found = outcome(&COMPLETED, &[step]);
            assert_eq!((found.valid, found.count(count)), (Validity::Invalid, 1), "{step:?}");
        }
    }

    #[test]
    fn a_job_without_a_result_is_lost_unless_it_stayed_in_its_queue() {
        assert_eq!(outcome(&COMPLETED[..8], &[]).count("lost"), 1);
        assert_eq!(outcome(&COMPLETED[..8], &[(Kind::Ok, "ack", 1, "", 0)]).wrong, 0);
    }
}
