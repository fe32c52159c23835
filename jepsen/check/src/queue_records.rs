//! Recorded histories of queues, as the checkers of queues take them.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::Faults;
use super::history::{Consumer, Event, Operation, Process, Queue, Value};
use super::order::Order;
use super::outcome::{CheckResult, quantiles_ms};
use super::redelivery::Redelivery;
use super::single_active::{SingleActive, ends_when_they_may_have_been};
use super::spans::{number, text};
use super::total_queue::{Counts, TotalQueue, Until};
use super::undrained::Undrained;
use super::verdict::Verdict;
use crate::record::{Actor, Kind, Record, Settle};

/// A message's identity as records have it, `PROCESS-COUNTER`.
pub fn parse(value: &str) -> Option<Value> {
    let (process, counter) = value.split_once('-')?;
    Some(Value::new(process.parse().ok()?, counter.parse().ok()?))
}

/// An operation at a queue, and the record that it comes from.
#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// The record's index.
    pub at: u64,
    /// The operation.
    pub operation: Operation,
}

impl AsRef<Operation> for Step {
    fn as_ref(&self) -> &Operation {
        &self.operation
    }
}

impl AsMut<Operation> for Step {
    fn as_mut(&mut self) -> &mut Operation {
        &mut self.operation
    }
}

/// What happened at queues, of one workload's records. While a fault is there, every operation stands behind a mark of
/// it.
pub fn steps(records: &[&Record], faults: &Faults) -> BTreeMap<u64, Vec<Step>> {
    let mut queues: BTreeMap<u64, Vec<Step>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.is_client()) {
        let (Some(queue), Some(event)) = (number(&record.value, "queue"), event(record)) else { continue };
        let process = match record.process {
            Actor::Process(process) => Process(process),
            Actor::Nemesis => continue,
        };
        let step = |at_ns, event| Step {
            at: record.index,
            operation: Operation { at_ns, process, queue: Queue(queue), event },
        };
        let steps = queues.entry(queue).or_default();
        if faults.at(record.time).next().is_some() {
            steps.push(step(record.time, Event::Fault));
        } else if let Some(ended) = faults.last_change(record.time) {
            steps.push(step(ended, Event::Fault));
        }
        steps.push(step(record.time, event));
    }
    queues
}

fn event(record: &Record) -> Option<Event> {
    let of = &record.value;
    let value = || parse(text(of, "value"));
    let consumer = || number(of, "consumer").map(Consumer);
    let f = record.f.as_str();
    let kind = record.kind;
    Some(match (f, kind) {
        ("enqueue", Kind::Invoke) => Event::Publish {
            value: value()?,
            priority: number(of, "priority").and_then(|priority| u8::try_from(priority).ok()),
            may_expire: of["may_expire"].as_bool().unwrap_or(false),
        },
        ("enqueue", Kind::Ok) => Event::Confirm { value: value()? },
        ("enqueue", Kind::Fail) => Event::Refuse { value: value()? },
        ("dequeue", Kind::Ok) => Event::Deliver {
            value: value()?,
            consumer: consumer()?,
            redelivered: of["redelivered"].as_bool().unwrap_or(false),
            acquired: number(of, "acquired").and_then(|acquired| u32::try_from(acquired).ok()),
            got: of["got"].as_bool().unwrap_or(false),
        },
        ("ack", _) => Event::Settle {
            value: value()?,
            consumer: consumer()?,
            proven: kind == Kind::Ok && record.settle == Some(Settle::Proven),
        },
        ("nack", _) => Event::Return { value: value()?, consumer: consumer()? },
        ("reject", _) => Event::Reject { value: value()?, consumer: consumer()? },
        ("end", Kind::Ok) => Event::End { consumer: consumer()? },
        ("active", Kind::Ok) => Event::Activate { consumer: consumer()? },
        ("inactive", Kind::Ok) => Event::Deactivate { consumer: consumer()? },
        ("timed_out", Kind::Ok) => Event::TimedOut { consumer: consumer()? },
        _ => return None,
    })
}

/// A delivery that carries no identity, which no publisher can have sent.
fn nameless(record: &&&Record) -> bool {
    record.f == "dequeue" && record.kind == Kind::Ok && parse(text(&record.value, "value")).is_none()
}

/// What goes in comes out: nothing is lost, nothing comes from nowhere, and in the end the queues are empty.
pub fn total_queue(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    for record in records.iter().filter(nameless) {
        outcome.add("unexpected", 1);
        outcome.wrong("a delivery has no identity", record.index);
    }
    let undrained = Undrained::of(records);
    let emptied = depths(records, &mut outcome);
    let all = steps(records, faults);
    let enqueued = || all.values().filter(|steps| steps.iter().any(|step| is_publish(&step.operation)));
    if enqueued().next().is_none() {
        outcome.unsure("nothing was enqueued");
    }
    for (queue, steps) in &all {
        one_queue(*queue, steps, emptied.contains(queue), undrained, &mut outcome);
    }
    outcome.tell("confirm-latency-ms", quantiles_ms(confirm_latencies(records)));
    outcome
}

fn is_publish(operation: &Operation) -> bool {
    matches!(operation.event, Event::Publish { .. })
}

fn one_queue(queue: u64, steps: &[Step], emptied: bool, undrained: Option<Undrained<'_>>, outcome: &mut CheckResult) {
    let mut checker = TotalQueue::new(Until::Delivered);
    let mut settled: BTreeSet<Value> = BTreeSet::new();
    for step in steps {
        let known = checker.violations().1;
        checker.observe(&step.operation);
        if let (kept, now) = checker.violations()
            && now > known
        {
            let what = kept.get(known as usize).map_or_else(String::new, |violation| violation.to_string());
            outcome.wrong(format!("queue {queue}: {what}"), step.at);
        }
        if let Event::Settle { value, .. } | Event::Reject { value, .. } = step.operation.event {
            settled.insert(value);
        }
    }

    let counts = checker.final_counts();
    if let Some(undrained) = undrained.filter(|undrained| undrained.most_held(queue) > 0) {
        let missing = counts.lost();
        let held = undrained.most_held(queue);
        if missing > held {
            outcome.add("lost", missing - held);
            let what = format!("queue {queue} holds {held} of {missing} missing messages, and the rest is lost");
            outcome.wrong(what, None);
        }
        undrained.report(missing, outcome);
        return tell(outcome, &Counts { lost_prefix: 0, lost_middle: 0, lost_postfix: 0, ..counts });
    }

    let asked = places(steps);
    for value in checker.lost() {
        outcome.wrong(format!("queue {queue}: message {value} is lost"), asked.get(&value).copied());
    }
    if emptied {
        abandoned(queue, steps, &settled, outcome);
    }
    tell(outcome, &counts);
    if let Verdict::Unknown(why) = checker.verdict() {
        outcome.unsure(format!("queue {queue}: {why}"));
    }
}

fn tell(outcome: &mut CheckResult, counts: &Counts) {
    let explained = counts.duplicated - counts.after_proven_settle.min(counts.duplicated);
    for (name, count) in [
        ("attempts", counts.attempts),
        ("oks", counts.confirmed),
        ("delivered", counts.delivered),
        ("lost", counts.lost()),
        ("lost-prefix", counts.lost_prefix),
        ("lost-middle", counts.lost_middle),
        ("lost-postfix", counts.lost_postfix),
        ("unexpected", counts.unexpected),
        ("aborted", counts.aborted),
        ("contradicted", counts.contradicted),
        ("recovered", counts.recovered),
        ("duplicated", counts.duplicated),
        ("duplicated-explained", explained),
        ("duplicated-after-proven-settle", counts.after_proven_settle),
        ("expired", counts.excused),
    ] {
        outcome.add(name, count);
    }
}

/// Where each message was published.
fn places(steps: &[Step]) -> BTreeMap<Value, u64> {
    let publish = |step: &Step| match step.operation.event {
        Event::Publish { value, .. } => Some((value, step.at)),
        _ => None,
    };
    steps.iter().filter_map(publish).collect()
}

/// Messages that reached consumers which never settled, and are nowhere: an empty queue has lost them. Queues whose
/// consumers settle nothing at all have consumers that need not.
fn abandoned(queue: u64, steps: &[Step], settled: &BTreeSet<Value>, outcome: &mut CheckResult) {
    if settled.is_empty() {
        return;
    }
    let mut confirmed = BTreeSet::new();
    let mut delivered = BTreeMap::new();
    let mut excused = BTreeSet::new();
    for step in steps {
        match step.operation.event {
            Event::Confirm { value } => drop(confirmed.insert(value)),
            Event::Deliver { value, .. } => drop(delivered.insert(value, step.at)),
            Event::Publish { value, may_expire: true, .. } => drop(excused.insert(value)),
            _ => {}
        }
    }
    for (value, at) in delivered.iter().filter(|(value, _)| confirmed.contains(*value) && !settled.contains(*value)) {
        if !excused.contains(value) {
            outcome.add("abandoned", 1);
            let what = format!("queue {queue}: message {value} was given back by a consumer that ended, and is lost");
            outcome.wrong(what, *at);
        }
    }
}

/// Looks at the depths that nodes told at the end; returns the queues that were empty everywhere.
fn depths(records: &[&Record], outcome: &mut CheckResult) -> BTreeSet<u64> {
    let mut told = BTreeSet::new();
    let mut left = BTreeSet::new();
    let last: BTreeMap<_, _> = records
        .iter()
        .filter(|record| record.f == "drain" && record.kind == Kind::Ok)
        .filter_map(|record| Some(((number(&record.value, "queue")?, number(&record.value, "node")), *record)))
        .collect();
    for ((queue, node), record) in last {
        told.insert(queue);
        let node = node.map_or_else(String::new, |node| format!(" on node {}", node + 1));
        for depth in ["messages_ready", "messages_unacknowledged"] {
            let messages = number(&record.value, depth).unwrap_or(0);
            if messages > 0 {
                left.insert(queue);
                outcome.wrong(format!("queue {queue} ends with {depth} = {messages}{node}"), record.index);
            }
        }
    }
    if told.is_empty() && Undrained::of(records).is_none() {
        outcome.unsure("no node told how many messages its queues have at the end");
    }
    &told - &left
}

fn confirm_latencies(records: &[&Record]) -> Vec<u64> {
    let mut asked = BTreeMap::new();
    let mut latencies = Vec::new();
    for record in records.iter().filter(|record| record.f == "enqueue") {
        let key = (number(&record.value, "queue"), text(&record.value, "value"));
        match record.kind {
            Kind::Invoke => drop(asked.insert(key, record.time)),
            Kind::Ok => latencies.extend(asked.remove(&key).map(|time| record.time - time)),
            Kind::Fail | Kind::Info => {}
        }
    }
    latencies
}

/// First deliveries keep each publisher's order.
pub fn order(records: &[&Record], faults: &Faults) -> CheckResult {
    let exempt = unconfirmed(records);
    let mut outcome = CheckResult::new();
    for (queue, steps) in steps(records, faults) {
        let mut checker = Order::new();
        for step in &steps {
            if matches!(step.operation.event, Event::Deliver { value, .. } if exempt.contains(&value)) {
                continue;
            }
            let known = checker.violations().1;
            checker.observe(&step.operation);
            tell_new(queue, known, checker.violations(), step.at, &mut outcome);
        }
        if checker.violation().is_none() {
            outcome.take(checker.verdict(), None);
        }
    }
    outcome.tell("exempt", exempt.len());
    outcome
}

/// Messages of which nobody knows whether they were published when the publisher went on.
fn unconfirmed(records: &[&Record]) -> BTreeSet<Value> {
    let info = |record: &&&Record| record.f == "enqueue" && record.kind == Kind::Info;
    records.iter().filter(info).filter_map(|record| parse(text(&record.value, "value"))).collect()
}

pub(super) fn tell_new<V: ToString>(queue: u64, known: u64, now: (&[V], u64), at: u64, outcome: &mut CheckResult) {
    if now.1 > known {
        let what = now.0.get(known as usize).map_or_else(|| "and more".to_owned(), ToString::to_string);
        outcome.wrong(format!("queue {queue}: {what}"), at);
    }
}

/// A delivery says whether it is the first.
pub fn redelivery(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    for (queue, steps) in steps(records, faults) {
        let mut checker = Redelivery::new();
        for step in &steps {
            let known = checker.violations().1;
            checker.observe(&step.operation);
            tell_new(queue, known, checker.violations(), step.at, &mut outcome);
        }
        if checker.violation().is_none() {
            outcome.take(checker.verdict(), None);
        }
    }
    let deliveries = records.iter().filter(|record| record.f == "dequeue" && record.kind == Kind::Ok);
    let marked = deliveries.filter(|record| record.value["redelivered"] == true).count();
    outcome.tell("redelivered", marked);
    outcome
}

/// One consumer at a time is served.
pub fn single_active(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut overlap_ns = 0;
    for (queue, mut steps) in steps(records, faults) {
        let mut checker = SingleActive::new();
        ends_when_they_may_have_been(&mut steps);
        for step in &steps {
            let known = checker.violations().1;
            checker.observe(&step.operation);
            tell_new(queue, known, checker.violations(), step.at, &mut outcome);
        }
        overlap_ns += checker.overlapped_ns();
        if checker.violation().is_none() {
            outcome.take(checker.verdict(), None);
        }
    }
    outcome.tell("overlap-ms", overlap_ns / 1_000_000);
    outcome
}
