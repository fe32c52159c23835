//! Transactions that add to lists and read them: whether they took effect one after the other.
//!
//! Lists tell the order of everything that was added to them, so what each transaction saw says which other ones came
//! before it and which after. A cycle of such statements is an anomaly, and its kind says what was violated (Adya;
//! Kingsbury and Alvaro's Elle): *ww* one added behind the other, *wr* one read what the other added, *rw* one did not
//! see what the other added. Cycles that need the order of one process, or of real time, count as violations of the
//! stronger models.

mod graph;
mod lists;

use serde_json::Value;

use super::outcome::CheckResult;
use super::spans::{Span, spans, text};
use crate::record::Record;
use graph::{Edge, Found, Graph};
use lists::Lists;

/// Cycles of one kind that are told.
const MOST_CYCLES: usize = 8;

/// A part of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Part<'a> {
    Append {
        key: &'a str,
        value: u64,
    },
    /// `None` where no reply came.
    Read {
        key: &'a str,
        found: Option<Vec<u64>>,
    },
}

/// A transaction.
#[derive(Debug)]
struct Txn<'a> {
    span: Span<'a>,
    parts: Vec<Part<'a>>,
}

impl Txn<'_> {
    fn at(&self) -> u64 {
        self.span.last().index
    }

    /// The values that it adds to a list, in order.
    fn appends(&self, to: &str) -> Vec<u64> {
        let append = |part: &Part<'_>| match part {
            Part::Append { key, value } if *key == to => Some(*value),
            _ => None,
        };
        self.parts.iter().filter_map(append).collect()
    }
}

fn parts<'a>(span: &Span<'a>) -> Vec<Part<'a>> {
    let replied = span.is_ok();
    let of = if replied { &span.last().value["ops"] } else { &span.asked.value["ops"] };
    let numbers = |list: &Value| list.as_array().map(|list| list.iter().filter_map(Value::as_u64).collect());
    let part = |op: &'a Value| match op["append"].as_u64() {
        Some(value) => Part::Append { key: text(op, "key"), value },
        None => Part::Read { key: text(op, "key"), found: if replied { numbers(&op["read"]) } else { None } },
    };
    of.as_array().into_iter().flatten().map(part).collect()
}

/// Whether the transactions are strictly serializable.
pub fn check(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let txns: Vec<Txn<'_>> =
        spans(records, &["txn"]).into_iter().map(|span| Txn { parts: parts(&span), span }).collect();
    outcome.tell("txns", txns.len());
    outcome.tell("oks", txns.iter().filter(|txn| txn.span.is_ok()).count());
    let lists = Lists::of(&txns, &mut outcome);
    if outcome.count("oks") == 0 || outcome.count("reads") == 0 {
        outcome.unsure("no list was read");
    }
    let graph = edges(&txns, &lists);
    for found in graph.anomalies(MOST_CYCLES) {
        outcome.add(&found.name, 1);
        outcome.wrong(described(&txns, &found), found.cycle.first().map(|(txn, _)| txns[*txn].at()));
    }
    outcome
}

fn described(txns: &[Txn<'_>], found: &Found) -> String {
    let steps: Vec<String> =
        found.cycle.iter().map(|(txn, edge)| format!("{} -{}->", shown(&txns[*txn]), edge.word())).collect();
    let first = found.cycle.first().map_or_else(String::new, |(txn, _)| format!("[{}]", txns[*txn].span.begin()));
    format!("{}: {} {first}", found.name, steps.join(" "))
}

fn shown(txn: &Txn<'_>) -> String {
    let part = |part: &Part<'_>| match part {
        Part::Append { key, value } => format!("{key}+{value}"),
        Part::Read { key, found: Some(found) } => format!("{key}={}", tail(found)),
        Part::Read { key, found: None } => format!("{key}=?"),
    };
    let parts: Vec<String> = txn.parts.iter().map(part).collect();
    format!("[{}] {}", txn.span.begin(), parts.join(" "))
}

/// The end of a list.
fn tail(list: &[u64]) -> String {
    let shown: Vec<String> = list[list.len().saturating_sub(6)..].iter().map(u64::to_string).collect();
    let more = if list.len() > shown.len() { "..," } else { "" };
    format!("({more}{})", shown.join(","))
}

/// What follows from lists, processes and time.
fn edges(txns: &[Txn<'_>], lists: &Lists<'_>) -> Graph {
    let mut graph = Graph::new(txns.len());
    lists.edges(txns, &mut graph);
    let mut last = std::collections::BTreeMap::new();
    for (at, txn) in txns.iter().enumerate().filter(|(_, txn)| txn.span.is_ok()) {
        if let Some(before) = last.insert(txn.span.asked.process, at) {
            graph.add(before, at, Edge::Process);
        }
    }
    real_time(txns, lists, &mut graph);
    graph
}

/// From each transaction to those that began after its reply, without those that follow from others.
fn real_time(txns: &[Txn<'_>], lists: &Lists<'_>, graph: &mut Graph) {
    let happened = |at: &usize| txns[*at].span.is_ok() || lists.was_seen(*at);
    let mut moments: Vec<(u64, bool, usize)> = Vec::new();
    for at in (0..txns.len()).filter(happened) {
        moments.push((txns[at].span.begin(), false, at));
        if txns[at].span.is_ok() {
            moments.push((txns[at].span.end(), true, at));
        }
    }
    moments.sort_unstable();
    let mut newest: Vec<usize> = Vec::new();
    for (_, is_end, at) in moments {
        if is_end {
            newest.retain(|before| !txns[*before].span.precedes(&txns[at].span));
            newest.push(at);
        } else {
            newest.iter().for_each(|before| graph.add(*before, at, Edge::RealTime));
        }
    }
}
