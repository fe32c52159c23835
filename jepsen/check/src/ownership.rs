//! Queues that live as long as their owners.

use std::collections::BTreeMap;

use super::conditions::Conditions;
use super::outcome::CheckResult;
use super::spans::text;
use crate::record::{Kind, Record};

/// Time within which an owner must be told that its queue is gone, in ns.
const TOLD_NS: u64 = 30_000_000_000;
/// Time for which a name may stay taken when its owner is gone, in ns.
const FREE_NS: u64 = 60_000_000_000;
/// Replies take their time: so much is not counted, in ns.
const SLACK_NS: u64 = 2_000_000_000;

/// A queue as its owner knows it.
#[derive(Debug, Default)]
struct Owned {
    owned: bool,
    ended_ns: Option<u64>,
    told_ns: Option<u64>,
    /// First seen to be missing while its owner lived: when, and by which record.
    missing: Option<(u64, u64)>,
}

/// Whether queues lived as long as their owners, and served them.
pub fn check(records: &[&Record], conditions: &Conditions) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut queues: BTreeMap<&str, Owned> = BTreeMap::new();
    let last_ns = records.last().map_or(0, |record| record.time);
    for record in records.iter().filter(|record| record.kind != Kind::Invoke) {
        let name = text(&record.value, "name");
        let queue = queues.entry(name).or_default();
        match (record.f.as_str(), record.kind) {
            ("own", Kind::Ok) => *queue = Owned { owned: true, ..Owned::default() },
            ("own", Kind::Fail | Kind::Info) => queue.ended_ns = Some(record.time),
            ("gone", Kind::Ok) => queue.told_ns = Some(record.time),
            ("owner_end", _) => queue.ended_ns = queue.ended_ns.or(Some(record.time)),
            ("heard", Kind::Fail) => outcome.wrong(format!("{name} does not serve its owner"), record.index),
            ("exists", Kind::Ok) => exists(name, queue, record, conditions, &mut outcome),
            _ => {}
        }
        if (record.f.as_str(), record.kind) == ("own", Kind::Ok) {
            outcome.add("owned", 1);
        }
    }
    queues.iter().for_each(|(name, queue)| was_told(name, queue, last_ns, conditions, &mut outcome));
    if outcome.count("owned") == 0 {
        outcome.unsure("nobody owned a queue");
    } else if outcome.count("looks") == 0 {
        outcome.unsure("no node was asked which queues there are");
    }
    outcome
}

fn exists(name: &str, queue: &mut Owned, record: &Record, conditions: &Conditions, outcome: &mut CheckResult) {
    outcome.add("looks", 1);
    let over = [queue.ended_ns, queue.told_ns].into_iter().flatten().min();
    let found = record.value["found"] == true;
    match over {
        None if !found && queue.owned => {
            queue.missing.get_or_insert((record.time, record.index));
        }
        Some(over) if found && record.time >= over.saturating_add(FREE_NS - SLACK_NS) => {
            let seconds = (record.time - over) / 1_000_000_000;
            if conditions.unstalled_ns(over, record.time) < FREE_NS - SLACK_NS {
                return outcome.unsure(format!("{name} outlasts its owner, but the host stalled meanwhile"));
            }
            outcome.add("stays", 1);
            outcome.wrong(format!("{name} is there {seconds} s after its owner ended"), record.index);
        }
        _ => {}
    }
}

fn was_told(name: &str, queue: &Owned, last_ns: u64, conditions: &Conditions, outcome: &mut CheckResult) {
    let Some((missed_ns, at)) = queue.missing else { return };
    outcome.add("vanished", 1);
    let limit = TOLD_NS + SLACK_NS;
    match queue.told_ns {
        Some(told) if conditions.unstalled_ns(missed_ns, told) <= limit => {}
        None if queue.ended_ns.is_none() && conditions.unstalled_ns(missed_ns, last_ns) < limit => {
            outcome.unsure(format!("{name} vanished, and the history ends before its owner must be told"));
        }
        _ => outcome.wrong(format!("{name} vanished while its owner lived, and the owner was not told"), at),
    }
}
