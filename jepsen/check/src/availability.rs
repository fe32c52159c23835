//! A publisher whose node is with a majority gets its confirms.
//!
//! After a fault begins or a node returns, it may wait for a failover. Once nothing has changed for a while, some
//! publisher gets a confirm in every second.

use std::collections::{BTreeMap, BTreeSet};

use crate::conditions::{Conditions, Period, TICK_NS, tick_of};
use crate::faults::Faults;
use crate::outcome::CheckResult;
use crate::record::{Kind, Record};
use crate::run_rules::{is_settled, slows};
use crate::spans::number;
use crate::waits::{self, Request};

const SECOND_NS: u64 = 1_000_000_000;
/// A wait of this length is an outage that no failover explains, in ns.
pub const FAILOVER_NS: u64 = 5 * SECOND_NS;
/// The count that has the longest outage of publishers whose nodes were with a majority, in ms. Stalls are included.
pub const MAJORITY_OUTAGE: &str = "longest-outage-with-majority-ms";

/// What is known of the queues that are judged.
#[derive(Debug, Clone, Copy)]
pub struct Queues {
    /// How many replicas each has.
    pub replicas: usize,
    /// Whether they have a length limit at which they refuse publishes, so that a refusal is an answer too.
    pub may_refuse: bool,
}

/// Judges a workload that has several publishers and exists to keep them publishing. It is inconclusive if nothing
/// after the first fault could be judged.
pub fn check(records: &[&Record], queues: Queues, conditions: &Conditions, faults: &Faults) -> CheckResult {
    let mut outcome = failovers(records, queues, conditions, faults);
    match records.iter().find(|record| record.f == "enqueue" && record.kind == Kind::Invoke) {
        Some(first) => silent_seconds(first.time, records, conditions, faults, &mut outcome),
        None => outcome.unsure("nothing was published"),
    }

    // Stalls are left out here: they say nothing about the schedule, and the report names them.
    let broken = faults.all.iter().map(|fault| fault.start_ns).find(|start| *start < faults.clients_stop_ns());
    let has_time_after = |broken: u64| {
        let later = tick_of(broken)..usize::MAX;
        let periods = conditions.majority_periods(queues.replicas);
        periods.iter().any(|period| waits::overlap_ns(&period.ticks, &later) >= FAILOVER_NS)
    };
    if broken.is_some_and(|broken| !has_time_after(broken)) {
        outcome
            .unsure("after the first fault no node was with a majority for 5 s: clients need more time between faults");
    }
    outcome
}

/// Finds the waits for a confirm that outlast a failover: of one publish, of one node's publishers, or of all.
pub fn failovers(records: &[&Record], queues: Queues, conditions: &Conditions, faults: &Faults) -> CheckResult {
    let mut requests = waits::requests(records, "enqueue");
    let mut by_queue: BTreeMap<u64, Vec<Request<'_>>> = BTreeMap::new();
    for request in &mut requests {
        request.is_served |= queues.may_refuse && request.ended.is_some_and(|ended| ended.kind == Kind::Fail);
        by_queue.entry(request.queue).or_default().push(*request);
    }

    let mut outcome = CheckResult::new();
    let mut periods = conditions.majority_periods(queues.replicas);
    for period in &mut periods {
        period.ticks.start = waits::first_asked(&requests, period);
    }
    periods.retain(|period| period.ticks.len() as u64 * TICK_NS >= FAILOVER_NS);
    for period in &periods {
        for (queue, requests) in &by_queue {
            judge_queue(*queue, requests, period, conditions, &mut outcome);
        }
    }

    let seconds_from = |first: usize| {
        let ticks = periods.iter().flat_map(|period| period.ticks.clone());
        ticks.filter(|tick| *tick >= first && !conditions.is_stalled(*tick)).count() as u64 * TICK_NS / SECOND_NS
    };
    let broken = faults.all.first().map_or(usize::MAX, |fault| tick_of(fault.start_ns));
    outcome.tell("seconds", seconds_from(0)).tell("seconds-after-the-first-fault", seconds_from(broken));
    outcome.tell(waits::JUDGED_FAULTS, waits::judged_faults(&periods, FAILOVER_NS, conditions, faults));
    outcome.tell(waits::BY_FAULT, waits::longest_by_fault(&requests, &periods, FAILOVER_NS, faults));
    if let Some(ns) = longest_majority_outage_ns(&requests, queues.replicas, conditions, faults) {
        outcome.tell(MAJORITY_OUTAGE, ns / 1_000_000);
    }
    outcome
}

/// Only a publish whose node kept its majority until the reply begins such an outage, and any confirm ends it.
fn longest_majority_outage_ns(
    requests: &[Request<'_>],
    replicas: usize,
    conditions: &Conditions,
    faults: &Faults,
) -> Option<u64> {
    // A rolling restart or a slow network counts all its nodes as away although a majority runs, so the figure would
    // leave out the very outages that it is meant to show.
    if faults.all.iter().any(slows) {
        return None;
    }

    let owed = requests
        .iter()
        .filter(|request| conditions.kept_majority(request.node, replicas, request.asked.time, request.ended_ns()));
    let mut records: Vec<&Record> = owed.map(|request| request.asked).collect();
    records.extend(requests.iter().filter_map(|request| request.ended));
    records.sort_by_key(|record| record.time);

    let outages = outages(records.into_iter(), faults);
    outages.iter().map(|outage| conditions.longest_majority_ns(replicas, outage.from_ns, outage.to_ns)).max()
}

fn judge_queue(
    queue: u64,
    requests: &[Request<'_>],
    period: &Period,
    conditions: &Conditions,
    outcome: &mut CheckResult,
) {
    let known = outcome.wrong;
    for node in &period.nodes {
        let of_node = requests.iter().filter(|request| request.node == *node);
        for wait in waits::overdue(of_node, period, FAILOVER_NS, conditions) {
            let through = node + 1;
            let length = wait.describe();
            outcome.wrong(
                format!("queue {queue} confirms nothing through node {through} for {length}, though it has a majority"),
                wait.at,
            );
        }
    }

    // A publisher that gives up tries another node, so an outage can be spread over several.
    if outcome.wrong == known {
        for wait in waits::overdue(requests.iter(), period, FAILOVER_NS, conditions) {
            let length = wait.describe();
            outcome.wrong(format!("queue {queue} confirms nothing for {length}, though it has a majority"), wait.at);
        }
    }

    // The confirms of other publishers must not hide a channel that is stuck.
    if outcome.wrong == known {
        for request in requests.iter().filter(|request| request.ended_ns() - request.asked.time >= FAILOVER_NS) {
            for wait in waits::overdue(std::iter::once(request), period, FAILOVER_NS, conditions) {
                let through = request.node + 1;
                let length = wait.describe();
                outcome.wrong(format!("queue {queue} leaves a publish through node {through} unanswered for {length}, though it confirms others"), wait.at);
            }
        }
    }
}

/// Counts the seconds without any confirm, and finds those long after a fault began or ended.
fn silent_seconds(
    first_ns: u64,
    records: &[&Record],
    conditions: &Conditions,
    faults: &Faults,
    outcome: &mut CheckResult,
) {
    let confirms = records.iter().filter(|record| record.f == "enqueue" && record.kind == Kind::Ok);
    let confirmed: BTreeSet<u64> = confirms.map(|record| record.time / SECOND_NS).collect();
    let seconds = first_ns / SECOND_NS + 1..faults.clients_stop_ns() / SECOND_NS;
    let mut silent: Vec<u64> = seconds.filter(|second| !confirmed.contains(second)).collect();
    outcome.tell("unavailable-seconds", silent.len());

    silent.retain(|second| {
        let begin = second * SECOND_NS;
        let is_stalled = conditions.stalled_ns(begin, begin + SECOND_NS) * 2 >= SECOND_NS;
        !is_stalled && is_settled(conditions.nodes(), begin, begin, faults)
    });
    outcome.tell("unexplained-seconds", silent.len());
    for run in silent.chunk_by(|a, b| a + 1 == *b) {
        let from = run[0];
        let to = from + run.len() as u64;
        let at = records.iter().find(|record| record.time >= from * SECOND_NS).map(|record| record.index);
        outcome.wrong(format!("no publish is confirmed from second {from} to {to}, and no fault explains it"), at);
    }
}

/// A time in which a queue confirmed nothing to any of its publishers, whatever the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// When the first publish after a confirm was made, in ns.
    pub from_ns: u64,
    /// When the next confirm came or the clients stopped, in ns.
    pub to_ns: u64,
    /// Whether the clients stopped first, so that its length is only a lower bound.
    pub is_open: bool,
}

impl Outage {
    /// Its length in ms.
    pub fn ms(&self) -> u64 {
        (self.to_ns - self.from_ns) / 1_000_000
    }
}

/// The outages of all queues while clients worked, down to the usual time from a publish to its confirm.
pub fn outages<'a>(records: impl Iterator<Item = &'a Record>, faults: &Faults) -> Vec<Outage> {
    let stop_ns = faults.clients_stop_ns();
    let clients = faults.phase("quiet").unwrap_or(0)..stop_ns;
    let mut since = BTreeMap::new();
    let mut outages = Vec::new();
    for record in records.filter(|record| record.f == "enqueue" && clients.contains(&record.time)) {
        let queue = (&record.workload, number(&record.value, "queue"));
        match record.kind {
            Kind::Invoke => drop(since.entry(queue).or_insert(record.time)),
            Kind::Ok => {
                outages.extend(since.remove(&queue).map(|from_ns| Outage {
                    from_ns,
                    to_ns: record.time,
                    is_open: false,
                }));
            }
            Kind::Fail | Kind::Info => {}
        }
    }
    outages.extend(since.into_values().map(|from_ns| Outage { from_ns, to_ns: stop_ns, is_open: true }));
    outages
}
