//! What else holds of a queue with a single active consumer: order over all consumers, that it goes on, who is served,
//! and that settlements of a consumer that was replaced come to nothing.
//!
//! A consumer whose node is cut off, killed or stands still keeps the queue for some time, until its node is back or it
//! is replaced. So how long nothing is delivered is judged only where no fault explains it.

use std::collections::{BTreeMap, BTreeSet};

use super::conditions::Conditions;
use super::faults::{Fault, Faults};
use super::history::{Consumer, Event, Value};
use super::order::Order;
use super::outcome::{CheckResult, quantiles_ms};
use super::queue_records::{Step, steps, tell_new};
use super::single_active::AFTERMATH_NS;
use super::spans::{number, text};
use crate::record::{Kind, Record};

/// Longest time for which a queue with messages and a consumer may deliver nothing, in ns.
const STANDSTILL_TIMEOUT_NS: u64 = 10_000_000_000;
/// The same after the end of a consumer, where another one is there and nothing was broken, in ns.
const GAP_NS: u64 = 5_000_000_000;
/// A consumer with a higher priority is served by so long after it came, in ns.
const TAKEOVER_NS: u64 = 1_000_000_000;

/// First deliveries of all consumers together keep each publisher's order.
pub fn order_of_all(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let info: BTreeSet<&str> = records
        .iter()
        .filter(|record| record.f == "enqueue" && record.kind == Kind::Info)
        .map(|record| text(&record.value, "value"))
        .collect();
    for (queue, steps) in steps(records, faults) {
        let mut checker = Order::new();
        for step in steps {
            let Some(operation) = as_one(&step, &info) else { continue };
            let known = checker.violations().1;
            checker.observe(&operation);
            tell_new(queue, known, checker.violations(), step.at, &mut outcome);
        }
        if checker.violation().is_none() {
            outcome.take(checker.verdict(), None);
        }
    }
    outcome
}

fn as_one(step: &Step, exempt: &BTreeSet<&str>) -> Option<super::Operation> {
    let mut operation = step.operation;
    match &mut operation.event {
        Event::Deliver { value, .. } if exempt.contains(value.to_string().as_str()) => return None,
        Event::Deliver { consumer, .. } => *consumer = Consumer(0),
        Event::End { .. } => return None,
        _ => {}
    }
    Some(operation)
}

/// A consumer that is there.
#[derive(Debug, Clone, Copy)]
struct Present {
    priority: i64,
    /// When it came, in ns.
    since_ns: u64,
    /// How long it may hold a message, if that is limited, in ns.
    timeout_ns: u64,
}

/// A queue as its clients know it.
#[derive(Debug, Default)]
struct Known {
    consumers: BTreeMap<u64, Present>,
    late: BTreeSet<u64>,
    held: BTreeMap<u64, BTreeSet<Value>>,
    /// Published or requeued, and not delivered since.
    waiting: BTreeSet<Value>,
    delivered: BTreeSet<Value>,
    /// Since when messages wait, a consumer is there and nothing happens.
    idle_since: Option<u64>,
    /// A consumer that was served ended, and nothing was delivered since: how long that may last, in ns.
    gap_limit: Option<u64>,
}

/// A queue with messages and a consumer goes on, soon after the end of the consumer before, and when all is well again
/// the consumer with the highest priority is served.
pub fn liveness(records: &[&Record], conditions: &Conditions, faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut queues: BTreeMap<u64, Known> = BTreeMap::new();
    let mut gaps = Vec::new();
    let well_since = faults.phase("final").unwrap_or(u64::MAX);
    for record in records.iter().filter(|record| record.is_client()) {
        if record.f == "rank" {
            let why = record.error.as_deref().unwrap_or_default();
            outcome.unsure(format!("consumers of different priorities were not compared: {why}"));
        }
        let Some(number) = number(&record.value, "queue") else { continue };
        let known = queues.entry(number).or_default();
        if let Some(waited) = known.waited(record.time, conditions, faults) {
            let seconds = waited / 1_000_000_000;
            outcome.wrong(
                format!(
                    "queue {number}: nothing is delivered for {seconds} s, though messages and a consumer are there"
                ),
                record.index,
            );
            known.idle_since = Some(record.time);
        }
        if let Some(better) = known.passed_over(record, well_since, conditions) {
            outcome.wrong(
                format!("queue {number}: a message goes past consumer {better}, which has a higher priority"),
                record.index,
            );
        }
        let Some(Gap { since, limit }) = known.take(record) else { continue };
        let gap = record.time.saturating_sub(since);
        let is_explained =
            |fault: &Fault| fault.start_ns < record.time && fault.end_ns().saturating_add(AFTERMATH_NS) > since;
        if faults.all.iter().any(is_explained) {
            continue;
        }
        gaps.push(gap);
        if conditions.unstalled_ns(since, record.time) > limit {
            let seconds = gap as f64 / 1e9;
            let what = format!("queue {number}: {seconds:.1} s pass from the end of a consumer to the next delivery");
            outcome.wrong(what, record.index);
        }
    }
    outcome.tell("gaps", gaps.len()).tell("gap-ms", quantiles_ms(gaps));
    if queues.values().all(|known| known.delivered.is_empty()) {
        outcome.unsure("nothing was delivered");
    }
    outcome
}

/// Nothing was delivered after the end of a consumer, from this time on; and for how long that may be, in ns.
struct Gap {
    since: u64,
    limit: u64,
}

impl Known {
    /// How long nothing was delivered without an excuse.
    fn waited(&self, now: u64, conditions: &Conditions, faults: &Faults) -> Option<u64> {
        if faults.at(now).next().is_some() {
            return None;
        }
        let waited = conditions.unstalled_ns(self.idle_since?.max(faults.last_change(now).unwrap_or(0)), now);
        (waited > STANDSTILL_TIMEOUT_NS).then_some(waited)
    }

    /// The consumer that a delivery should have gone to. One that makes way for a better one gets no more either.
    fn passed_over(&self, record: &Record, well_since: u64, conditions: &Conditions) -> Option<u64> {
        if record.f != "dequeue" || record.kind != Kind::Ok || record.time < well_since {
            return None;
        }
        let served = self.consumers.get(&number(&record.value, "consumer")?)?;
        let better = |(other, present): &(&u64, &Present)| {
            present.priority > served.priority
                && conditions.unstalled_ns(present.since_ns, record.time) > TAKEOVER_NS
                && !self.late.contains(other)
        };
        self.consumers.iter().find(better).map(|(other, _)| *other)
    }

    /// Takes an operation in. Returns the time without deliveries after a consumer's end, where one ends here.
    fn take(&mut self, record: &Record) -> Option<Gap> {
        let of = &record.value;
        let value = super::queue_records::parse(text(of, "value"));
        let mut gap = None;
        match (record.f.as_str(), record.kind, value, number(of, "consumer")) {
            ("enqueue", Kind::Ok, Some(value), _) if !self.delivered.contains(&value) => {
                self.waiting.insert(value);
            }
            ("dequeue", Kind::Ok, Some(value), Some(consumer)) => {
                self.waiting.remove(&value);
                self.delivered.insert(value);
                self.held.entry(consumer).or_default().insert(value);
                let limit = self.gap_limit.take();
                let since = self.idle_since.take();
                gap = limit.zip(since).map(|(limit, since)| Gap { since, limit });
            }
            ("ack" | "reject" | "nack", _, Some(value), Some(consumer)) => {
                self.held.entry(consumer).or_default().remove(&value);
                match record.f.as_str() {
                    "nack" => self.waiting.insert(value),
                    _ => self.waiting.remove(&value),
                };
                self.idle_since = None;
            }
            ("consume", Kind::Ok, _, Some(consumer)) => {
                let priority = of["priority"].as_i64().unwrap_or(0);
                let timeout_ns = number(of, "timeout_ms").unwrap_or(0) * 1_000_000;
                self.consumers.insert(consumer, Present { priority, since_ns: record.time, timeout_ns });
            }
            ("end", Kind::Ok, _, Some(consumer)) => {
                let timeout_ns = self.consumers.remove(&consumer).map_or(0, |present| present.timeout_ns);
                if let Some(held) = self.held.remove(&consumer) {
                    self.waiting.extend(held);
                    self.gap_limit = Some(GAP_NS + timeout_ns);
                }
                self.idle_since = None;
            }
            ("timed_out", Kind::Ok, _, Some(consumer)) => {
                self.late.insert(consumer);
            }
            _ => {}
        }
        let free = self.consumers.keys().any(|consumer| !self.late.contains(consumer));
        let stuck = free && !self.waiting.is_empty() && self.held.values().all(BTreeSet::is_empty);
        match (stuck, self.idle_since) {
            (true, None) => self.idle_since = Some(record.time),
            (false, _) => self.idle_since = None,
            (true, Some(_)) => {}
        }
        gap
    }
}

/// A message that a queue took back from a consumer, and owes to another one.
#[derive(Debug, Clone, Copy)]
struct Owed {
    from: u64,
    /// How often it had been handed out before `from` got it.
    acquired: u64,
    /// The settlement that `from` made too late, by its record's index.
    settled: Option<u64>,
}

/// What consumers hold, and what was taken back from them.
#[derive(Debug, Default)]
struct TakenBack {
    /// By consumer: each message with how often it had been handed out before.
    held: BTreeMap<u64, BTreeMap<Value, u64>>,
    /// Consumers that may lose messages one by one: those that must settle in time.
    hurried: BTreeSet<u64>,
    owed: BTreeMap<Value, Owed>,
    replaced: u64,
}

/// Whoever is replaced because its node seems lost may still settle what it holds, and that changes nothing: the queue
/// has taken all of it back, and delivers it again.
pub fn late_settlements(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut queues: BTreeMap<u64, TakenBack> = BTreeMap::new();
    for record in records.iter().filter(|record| record.is_client()) {
        let of = &record.value;
        let value = super::queue_records::parse(text(&record.value, "value"));
        let (Some(queue), Some(consumer)) = (number(of, "queue"), number(of, "consumer")) else { continue };
        let queue = queues.entry(queue).or_default();
        match (record.f.as_str(), value) {
            ("dequeue", Some(value)) => queue.deliver(value, consumer, number(of, "acquired").unwrap_or(0)),
            ("ack" | "nack" | "reject", Some(value)) => {
                outcome.add("late-answers", u64::from(queue.note_settlement(value, consumer, record.index)));
            }
            ("consume", _) if !of["timeout_ms"].is_null() => drop(queue.hurried.insert(consumer)),
            // Whoever ends by itself is not replaced.
            ("end", _) => drop(queue.held.remove(&consumer)),
            _ => {}
        }
    }
    for (number, queue) in &queues {
        outcome.add("replaced", queue.replaced);
        for (value, Owed { from, settled, .. }) in &queue.owed {
            if let Some(at) = settled {
                let what = format!(
                    "queue {number}: message {value} was taken back from consumer {from}, which answered it afterwards, and is lost"
                );
                outcome.wrong(what, *at);
            }
        }
    }
    outcome
}

impl TakenBack {
    fn deliver(&mut self, value: Value, consumer: u64, acquired: u64) {
        if self.owed.get(&value).is_some_and(|owed| owed.acquired < acquired) {
            self.owed.remove(&value);
        }
        // Whoever got it before and has not settled has been replaced: with this message it lost all others.
        let lost_it = |(other, messages): &(&u64, &BTreeMap<Value, u64>)| {
            **other != consumer && messages.get(&value).is_some_and(|before| *before < acquired)
        };
        let replaced = self.held.iter().find(lost_it).map(|(other, _)| *other);
        if let Some(from) = replaced
            && let Some(mut messages) = self.held.remove(&from)
            && !self.hurried.contains(&from)
        {
            self.replaced += 1;
            messages.remove(&value);
            let owed = |(value, acquired)| (value, Owed { from, acquired, settled: None });
            self.owed.extend(messages.into_iter().map(owed));
        }
        self.held.entry(consumer).or_default().insert(value, acquired);
    }

    /// Whether the settlement comes too late.
    fn note_settlement(&mut self, value: Value, consumer: u64, at: u64) -> bool {
        if let Some(held) = self.held.get_mut(&consumer) {
            held.remove(&value);
        }
        let late = self.owed.get_mut(&value).filter(|owed| owed.from == consumer);
        late.is_some_and(|owed| owed.settled.replace(at).is_none())
    }
}
