//! A replicated queue delivers a message again only after its consumer has returned it, timed out or closed, or after
//! something has happened to that consumer's node.

use std::collections::{BTreeMap, BTreeSet};

use crate::conditions::Conditions;
use crate::outcome::CheckResult;
use crate::record::{Kind, Record};
use crate::spans::{number, text};

/// A consumer records its end this much later than its queue may act on it, if its node ended it, in ns.
const END_DELAY_NS: u64 = 1_000_000_000;
/// A delivery can reach its consumer this long after a fault has made the queue take it back, in ns.
const AFTERMATH_NS: u64 = 12_000_000_000;

/// Finds the redeliveries that nothing explains, at queues of so many replicas.
pub fn check(records: &[&Record], replicas: usize, conditions: &Conditions) -> CheckResult {
    let consumer_of = |record: &Record| (number(&record.value, "queue"), number(&record.value, "consumer"));
    let mut ends = BTreeMap::new();
    let mut with_timeout = BTreeSet::new();
    for record in records {
        match record.f.as_str() {
            "end" => drop(ends.entry(consumer_of(record)).or_insert(record.time)),
            "consume" if !record.value["timeout_ms"].is_null() => drop(with_timeout.insert(consumer_of(record))),
            _ => {}
        }
    }
    let is_explained = |held: &Record, again: &Record| {
        let holder = consumer_of(held);
        let since_ns = held.time.saturating_sub(AFTERMATH_NS);
        with_timeout.contains(&holder)
            || ends.get(&holder).is_some_and(|end| *end <= again.time + END_DELAY_NS)
            || conditions.standstill_ns(held.time, again.time + END_DELAY_NS) >= END_DELAY_NS
            || !conditions.kept_majority(held.node.unwrap_or(0), replicas, since_ns, again.time)
    };

    // The latest delivery of each message, unless its consumer has returned it. Consumers record deliveries in their own
    // time, so the latest is the one that was handed out most often before.
    // A classic queue gives no count, so only its mark tells the first delivery from the later ones.
    let mut holders: BTreeMap<_, &Record> = BTreeMap::new();
    let count =
        |record: &Record| number(&record.value, "acquired").unwrap_or(u64::from(record.value["redelivered"] == true));
    let mut outcome = CheckResult::new();
    for &record in records.iter().filter(|record| record.kind == Kind::Ok) {
        let queue = number(&record.value, "queue").unwrap_or(0);
        let value = text(&record.value, "value");
        let held = holders.get(&(queue, value)).copied();
        match (record.f.as_str(), held) {
            ("nack", Some(held)) if consumer_of(held) == consumer_of(record) => drop(holders.remove(&(queue, value))),
            ("dequeue", None) => drop(holders.insert((queue, value), record)),
            ("dequeue", Some(held)) if count(record) > count(held) => {
                holders.insert((queue, value), record);
                outcome.add("taken-back", 1);
                if !is_explained(held, record) {
                    let what = format!("queue {queue}: message {value} comes again, though its consumer is well");
                    outcome.wrong(what, record.index);
                }
            }
            _ => {}
        }
    }
    outcome
}
