//! Messages that leave a queue without being consumed arrive in another one, exactly once.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;

use super::outcome::CheckResult;
use super::queue_records::parse;
use super::spans::{number, text};
use super::undrained::Undrained;
use super::{Value, total_queue::Loss};
use crate::record::{Kind, Record};

/// How often a message may be requeued to the queue that it was published to.
pub const DELIVERY_LIMIT: usize = 3;

/// What became of a message.
#[derive(Debug, Default)]
struct MessageTrace {
    asked_at: u64,
    confirmed: bool,
    refused: bool,
    /// Deliveries by the queue that it was published to.
    at_source: u64,
    rejected: bool,
    settled: bool,
    /// Deliveries by another queue.
    at_target: u64,
    /// For each of those, how often that queue had handed the message out before. One copy has each count once.
    counts_at_target: BTreeSet<u64>,
    /// The history of deaths that the first of those had.
    deaths: Option<Json>,
    settled_at_target: bool,
}

/// What a queue promises of its dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Each arrives once. With `khepri_db` both strategies promise this, between replicated queues that have a route
    /// and room.
    ExactlyOnce,
    /// Without that flag: it keeps them until they have arrived, and copies are only counted.
    AtLeastOnce,
    /// Without that flag: it publishes them once, and losses are only counted.
    AtMostOnce,
}

/// Every confirmed message is delivered by the queue that it was published to or by one for dead letters, as far as
/// that is promised, and what a dead letter tells of itself is right.
pub fn check(records: &[&Record], strategy: Strategy) -> CheckResult {
    let mut outcome = CheckResult::new();
    let sources: BTreeSet<u64> = records
        .iter()
        .filter(|record| record.f == "enqueue")
        .filter_map(|record| number(&record.value, "queue"))
        .collect();
    let mut traces: BTreeMap<Value, MessageTrace> = BTreeMap::new();
    // When consumers of the sources ended.
    let mut ends = Vec::new();
    for record in records.iter().filter(|record| record.is_client()) {
        let queue = number(&record.value, "queue").unwrap_or(0);
        if record.f == "end" && sources.contains(&queue) {
            ends.push(record.index);
        }
        let Some(value) = parse(text(&record.value, "value")) else { continue };
        let known = traces.contains_key(&value);
        if !known && record.f == "dequeue" {
            outcome.add("unexpected", 1);
            outcome.wrong(format!("message {value} is delivered and was never published"), record.index);
            continue;
        }
        let trace = traces.entry(value).or_default();
        take(record, sources.contains(&queue), trace);
        if record.f == "dequeue" && record.kind == Kind::Ok && !sources.contains(&queue) {
            let ended = ends.len() - ends.partition_point(|end| *end < trace.asked_at);
            death(record, value, trace, ended, &mut outcome);
            if is_copy(record, trace) {
                outcome.add("copies", 1);
                if strategy == Strategy::ExactlyOnce {
                    outcome.wrong(format!("message {value} arrives as a dead letter twice"), record.index);
                }
            }
        }
    }
    check_traces(&traces, strategy, Undrained::of(records), &mut outcome);
    depth(records, &mut outcome);
    outcome
}

fn take(record: &Record, is_source: bool, trace: &mut MessageTrace) {
    match (record.f.as_str(), record.kind) {
        ("enqueue", Kind::Invoke) => trace.asked_at = record.index,
        ("enqueue", Kind::Ok) => trace.confirmed = true,
        ("enqueue", Kind::Fail) => trace.refused = true,
        ("dequeue", Kind::Ok) if is_source => trace.at_source += 1,
        ("dequeue", Kind::Ok) => trace.at_target += 1,
        ("reject", _) if is_source => trace.rejected = true,
        ("ack", _) if is_source => trace.settled = true,
        ("ack", _) => trace.settled_at_target = true,
        _ => {}
    }
}

/// Whether a delivery by the target is of another copy than the earlier ones, rather than a redelivery.
fn is_copy(delivery: &Record, trace: &mut MessageTrace) -> bool {
    let count = if delivery.value["redelivered"] == true { number(&delivery.value, "acquired") } else { Some(0) };
    let repeats_a_count = count.is_some_and(|count| !trace.counts_at_target.insert(count));

    let deaths = &delivery.value["deaths"];
    let died_otherwise = trace.deaths.get_or_insert_with(|| deaths.clone()) != deaths;
    repeats_a_count || died_otherwise
}

/// A dead letter left its queue once, for a reason that there was. Each of the consumers that have `ended` since it was
/// published may have given it back without reading it.
fn death(record: &Record, value: Value, trace: &MessageTrace, ended: usize, outcome: &mut CheckResult) {
    let deaths: Vec<&Json> = record.value["deaths"].as_array().into_iter().flatten().collect();
    if deaths.is_empty() {
        outcome.add("without-death", 1);
        return outcome.wrong(format!("message {value} is a dead letter and does not say why"), record.index);
    }
    for death in deaths {
        let reason = text(death, "reason");
        let count = number(death, "count").unwrap_or(0);
        outcome.add(&format!("died-{reason}"), 1);
        if count != 1 {
            outcome.add("wrong-count", 1);
            outcome.wrong(
                format!("message {value} left its queue {count} times ({reason}), and can only once"),
                record.index,
            );
        }
        let there_was = match reason {
            "rejected" => trace.rejected,
            "delivery_limit" | "delivery-limit" => trace.at_source > 0 || ended > DELIVERY_LIMIT,
            "maxlen" => false,
            _ => true,
        };
        if !there_was {
            outcome.add("wrong-reason", 1);
            outcome.wrong(
                format!("message {value} says that it left its queue for {reason}, which did not happen"),
                record.index,
            );
        }
    }
}

fn check_traces(
    traces: &BTreeMap<Value, MessageTrace>,
    strategy: Strategy,
    undrained: Option<Undrained<'_>>,
    outcome: &mut CheckResult,
) {
    let is_missing = |trace: &MessageTrace| trace.confirmed && !trace.settled && !trace.settled_at_target;
    if let Some(undrained) = undrained {
        let owed = traces.values().filter(|trace| is_missing(trace) && strategy != Strategy::AtMostOnce);
        undrained.report(owed.count() as u64, outcome);
    }

    let mut last: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for (value, _) in traces.iter().filter(|(_, trace)| trace.at_source + trace.at_target > 0) {
        let ends = last.entry(value.process.0).or_insert((value.counter, value.counter));
        ends.1 = value.counter;
    }
    for (value, trace) in traces {
        let found = trace.at_source + trace.at_target > 0;
        if trace.refused && found {
            outcome.add("aborted", 1);
            outcome.wrong(format!("message {value} is delivered and was refused"), trace.asked_at);
        }
        if is_missing(trace) && undrained.is_none() {
            outcome.add("lost", 1);
            if strategy != Strategy::AtMostOnce {
                let place = place(*value, &last);
                let seen = match (trace.at_source, trace.at_target) {
                    (0, 0) => "is in neither queue",
                    (_, 0) => "was seen in its queue and left it for nowhere",
                    _ => "was given back as a dead letter, and is lost",
                };
                let what = format!("message {value} {seen} ({})", format!("{place:?}").to_lowercase());
                outcome.wrong(what, trace.asked_at);
            }
        }
        outcome.add("attempts", 1);
        outcome.add("oks", u64::from(trace.confirmed));
        outcome.add("settled-in-source", u64::from(trace.settled));
        outcome.add("in-target", u64::from(trace.at_target > 0));
        outcome.add("in-both", u64::from(trace.at_target > 0 && trace.settled));
    }
    if outcome.count("oks") == 0 {
        outcome.unsure("no publish was confirmed");
    } else if outcome.count("in-target") == 0 {
        outcome.unsure("no dead letter was seen");
    }
}

fn place(value: Value, ends: &BTreeMap<u64, (u64, u64)>) -> Loss {
    match ends.get(&value.process.0) {
        Some((first, _)) if value.counter < *first => Loss::Prefix,
        Some((_, last)) if value.counter < *last => Loss::Middle,
        _ => Loss::Postfix,
    }
}

fn depth(records: &[&Record], outcome: &mut CheckResult) {
    let mut told = false;
    for record in records.iter().filter(|record| record.f == "drain" && record.kind == Kind::Ok) {
        told = true;
        for depth in ["messages_ready", "messages_unacknowledged"] {
            let messages = number(&record.value, depth).unwrap_or(0);
            if messages > 0 {
                let queue = number(&record.value, "queue").unwrap_or(0);
                outcome.wrong(format!("queue {queue} ends with {depth} = {messages}"), record.index);
            }
        }
    }
    if !told {
        outcome.unsure("no node told how many messages its queues have at the end");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::record::Actor;

    #[test]
    fn an_unread_message_reaches_its_delivery_limit_only_through_enough_consumers() {
        for (consumers, wrong) in [(DELIVERY_LIMIT, 1), (DELIVERY_LIMIT + 1, 0)] {
            let mut steps = vec![(Kind::Invoke, "enqueue", json!({"queue": 0, "value": "1-1"}))];
            steps.extend(vec![(Kind::Ok, "end", json!({"queue": 0})); consumers]);
            let deaths = json!([{"reason": "delivery_limit", "count": 1}]);
            steps.push((Kind::Ok, "dequeue", json!({"queue": 1, "value": "1-1", "deaths": deaths})));
            let record = |(index, (kind, f, value))| Record { index, ..Record::new(Actor::Process(1), kind, f, value) };
            let records: Vec<_> = (0..).zip(steps).map(record).collect();
            let outcome = check(&records.iter().collect::<Vec<_>>(), Strategy::AtLeastOnce);
            assert_eq!(outcome.count("wrong-reason"), wrong);
        }
    }
}
