//! How long clients waited for an answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::{Map, Value};

use crate::conditions::{Conditions, Period, TICK_NS, tick_of};
use crate::faults::{Fault, Faults};
use crate::record::{Kind, Record};
use crate::spans::{number, text};

/// The count of a checker that has, by the id of a fault, the longest wait on the nodes that it spared, in ms.
pub const BY_FAULT: &str = "longest-wait-ms-by-fault";
/// The count of a checker that lists the ids of the faults during which it would have found an outage.
pub const JUDGED_FAULTS: &str = "judged-faults";

/// A request that fails at once still counts as a wait of this length, which is what its client needs to ask again.
const RETRY_NS: u64 = 500_000_000;

/// A request of a client, with its answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub node: usize,
    pub queue: u64,
    pub asked: &'a Record,
    /// The record of its end, unless the history ends first.
    pub ended: Option<&'a Record>,
    pub is_served: bool,
}

impl Request<'_> {
    pub fn ended_ns(&self) -> u64 {
        self.ended.map_or(u64::MAX, |ended| ended.time)
    }
}

/// The requests with this word, in the order in which they were made. A process may have several open.
pub(crate) fn requests<'a>(records: &[&'a Record], word: &str) -> Vec<Request<'a>> {
    let mut open = BTreeMap::new();
    let mut requests = Vec::new();
    for &record in records.iter().filter(|record| record.f == word) {
        let queue = number(&record.value, "queue").unwrap_or(0);
        let key = (record.process, queue, text(&record.value, "value"));
        let at = *open.entry(key).or_insert_with(|| {
            let node = record.node.unwrap_or(0);
            requests.push(Request { node, queue, asked: record, ended: None, is_served: false });
            requests.len() - 1
        });
        if record.kind != Kind::Invoke {
            open.remove(&key);
            requests[at].ended = Some(record);
            requests[at].is_served = record.kind == Kind::Ok;
        }
    }
    requests
}

/// The first tick of a period in which a request was open on one of its nodes, or else the period's end. No outage can
/// be seen before that, as when all clients wait on the node that a fault has hit.
pub(crate) fn first_asked(requests: &[Request<'_>], period: &Period) -> usize {
    let Range { start, end } = period.ticks;
    requests
        .iter()
        .filter(|request| period.nodes.contains(&request.node))
        .find(|request| tick_of(request.ended_ns().max(request.asked.time + RETRY_NS)) >= start)
        .map_or(end, |request| tick_of(request.asked.time).clamp(start, end))
}

/// A time in which clients asked, and none was served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wait {
    pub from_ns: u64,
    /// Without the time in which the host stalled, or nobody asked.
    pub length_ns: u64,
    /// The first request that waited, by its record's index.
    pub at: u64,
}

impl Wait {
    /// Such as `5.2 s from second 31`.
    pub fn describe(&self) -> String {
        format!("{:.1} s from second {}", self.length_ns as f64 / 1e9, self.from_ns / 1_000_000_000)
    }
}

/// The waits of `limit_ns` or more among those requests that were owed an answer in a period.
pub(crate) fn overdue<'a>(
    requests: impl Iterator<Item = &'a Request<'a>>,
    period: &Period,
    limit_ns: u64,
    conditions: &Conditions,
) -> Vec<Wait> {
    let mut waiting = BTreeMap::new();
    let mut served = BTreeSet::new();
    for request in requests.filter(|request| period.nodes.contains(&request.node)) {
        let mut end_ns = request.ended_ns();
        if request.is_served {
            served.insert(tick_of(end_ns));
        } else {
            end_ns = end_ns.max(request.asked.time + RETRY_NS);
        }
        let first = tick_of(request.asked.time).max(period.ticks.start);
        for tick in first..(tick_of(end_ns) + 1).min(period.ticks.end) {
            waiting.entry(tick).or_insert(request.asked.index);
        }
    }

    let mut waits = Vec::new();
    let mut open: Option<Wait> = None;
    for (tick, at) in waiting {
        if served.contains(&tick) {
            waits.extend(open.take());
        } else if !conditions.is_stalled(tick) {
            open.get_or_insert(Wait { from_ns: tick as u64 * TICK_NS, length_ns: 0, at }).length_ns += TICK_NS;
        }
    }
    waits.extend(open);
    waits.retain(|wait| wait.length_ns >= limit_ns);
    waits
}

/// For each fault, the longest that one request took on the nodes that were owed service for `limit_ns` of it. Stalls
/// are included, but no request whose node another fault hit meanwhile.
pub(crate) fn longest_by_fault(requests: &[Request<'_>], periods: &[Period], limit_ns: u64, faults: &Faults) -> Value {
    let mut longest = Map::new();
    for fault in &faults.all {
        let during = tick_of(fault.start_ns)..tick_of(fault.end_ns());
        let judged = periods.iter().filter(|period| overlap_ns(&period.ticks, &during) >= limit_ns);
        let nodes: BTreeSet<usize> = judged.flat_map(|period| period.nodes.iter().copied()).collect();

        let end_ns = |request: &Request<'_>| request.ended_ns().min(faults.last_ns);
        let overlaps = |request: &Request<'_>, fault: &Fault| {
            request.asked.time < fault.end_ns() && end_ns(request) > fault.asked_ns
        };
        let is_hit_by_another = |request: &Request<'_>| {
            let mut others = faults.all.iter().filter(|other| other.id != fault.id);
            others.any(|other| other.targets.contains(&request.node) && overlaps(request, other))
        };
        let took = requests
            .iter()
            .filter(|request| nodes.contains(&request.node))
            .filter(|request| overlaps(request, fault) && !is_hit_by_another(request))
            .map(|request| (end_ns(request) - request.asked.time) / 1_000_000);
        if let Some(ms) = took.max() {
            longest.insert(fault.id.clone(), ms.into());
        }
    }
    Value::Object(longest)
}

/// The faults that left, without stalls, enough of one period to find a wait of `limit_ns`.
pub(crate) fn judged_faults(periods: &[Period], limit_ns: u64, conditions: &Conditions, faults: &Faults) -> Value {
    let is_judged = |fault: &&Fault| {
        let during = tick_of(fault.start_ns)..tick_of(fault.end_ns());
        periods.iter().any(|period| {
            let ticks = period.ticks.clone().filter(|tick| during.contains(tick) && !conditions.is_stalled(*tick));
            ticks.count() as u64 * TICK_NS >= limit_ns
        })
    };
    faults.all.iter().filter(is_judged).map(|fault| fault.id.as_str()).collect()
}

/// How much two ranges of ticks have in common, in ns.
pub(crate) fn overlap_ns(a: &Range<usize>, b: &Range<usize>) -> u64 {
    a.end.min(b.end).saturating_sub(a.start.max(b.start)) as u64 * TICK_NS
}
