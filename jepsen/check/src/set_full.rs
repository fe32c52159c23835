//! Objects that come and go: what was declared is on every node at the end, what was deleted is on none, and all nodes
//! list the same.
//!
//! When a node is taken out of the cluster for good, the classic queues that have their only copy there are deleted with
//! it. Replicated queues stay.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::{Departure, Faults};
use super::outcome::{CheckResult, quantiles_ms};
use super::spans::{Span, number, spans, text, texts};
use crate::record::{Kind, Record};

/// The `type` of a declared classic queue with one copy.
pub const LOCAL_CLASSIC: &str = "classic";
/// The `type` of a declared classic queue that must have replicas.
pub const REPLICATED_CLASSIC: &str = "replicated-classic";
/// The `type` of a declared classic queue that has replicas or not, as the run's settings decide.
pub const CONFIGURED_CLASSIC: &str = "configured-classic";

/// A kind of object and a name.
type Object<'a> = (&'a str, &'a str);

/// Something that made an object be there, or not be there any more.
#[derive(Debug, Clone, Copy)]
struct Change {
    makes: bool,
    /// Whether it certainly happened.
    is_certain: bool,
    /// The records between which it happened, by their indexes; the end is the largest where nobody knows.
    begin: u64,
    end: u64,
}

/// What must be true of an object when nothing happens any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Must {
    Be,
    NotBe,
    Either,
}

/// What one node listed last: the record, and the names.
type Listed<'a> = (&'a Record, BTreeSet<&'a str>);

/// Whether the lists at the end agree with the replies, and with each other.
pub fn check(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut objects: BTreeMap<Object<'_>, Vec<Span<'_>>> = BTreeMap::new();
    for span in spans(records, &["declare", "delete"]) {
        objects.entry((span.text("kind"), span.text("name"))).or_default().push(span);
    }
    let lists = final_lists(records);
    for ((kind, name), all) in &objects {
        let must = must(&changes(all, &faults.departures));
        outcome.add("attempts", all.len() as u64);
        outcome.add("oks", all.iter().filter(|span| span.is_ok()).count() as u64);
        let Some(of_kind) = lists.get(kind) else {
            outcome.unsure(format!("no node listed its {kind}s at the end"));
            continue;
        };
        for (node, (record, names)) in of_kind {
            one_node((kind, name), all, must, (*node, names.contains(name)), record.index, &mut outcome);
        }
    }
    differences(&lists, &mut outcome);
    let kept = |all: &Vec<Span<'_>>| must(&changes(all, &faults.departures)) == Must::Be;
    objects.retain(|_, all| kept(all));
    stale(records, &objects, &mut outcome);
    if outcome.count("oks") == 0 {
        outcome.unsure("nothing was declared");
    }
    outcome
}

fn one_node(
    (kind, name): Object<'_>,
    all: &[Span<'_>],
    must: Must,
    (node, found): (u64, bool),
    at: u64,
    outcome: &mut CheckResult,
) {
    let tried = all.iter().any(|span| span.asked.f == "declare" && span.may_be());
    let (count, what) = match (must, found) {
        (Must::Be, false) => ("lost", "was declared and is missing"),
        (Must::NotBe, true) if tried => ("resurrected", "was deleted and is there"),
        (Must::NotBe, true) => ("aborted", "is there, and all that declared it were refused"),
        _ => return,
    };
    outcome.add(count, 1);
    outcome.add(&format!("{count}-on-node-{}", node + 1), 1);
    outcome.wrong(format!("{kind} {name} {what} on node {}", node + 1), at);
}

/// What happened to one object: its declares and deletes, and the end of the node that a classic queue was declared on.
fn changes(all: &[Span<'_>], departures: &[Departure]) -> Vec<Change> {
    let asked = all.iter().filter(|span| span.may_be()).map(|span| Change {
        makes: span.asked.f == "declare",
        is_certain: span.is_ok(),
        begin: span.begin(),
        end: span.end(),
    });
    let departed = departures.iter().filter_map(|departure| {
        let was_declared_there = |queue_type| {
            all.iter().any(|span| span.text("type") == queue_type && span.asked.node == Some(departure.node))
        };
        let is_local = was_declared_there(LOCAL_CLASSIC);
        (is_local || was_declared_there(CONFIGURED_CLASSIC)).then(|| Change {
            makes: false,
            is_certain: is_local && departure.end.is_some(),
            begin: departure.begin,
            end: departure.end.unwrap_or(u64::MAX),
        })
    });
    asked.chain(departed).collect()
}

/// What follows from all that happened to one object.
fn must(changes: &[Change]) -> Must {
    let that = |makes: bool| changes.iter().filter(move |change| change.makes == makes);
    let has_last_word =
        |makes| that(makes).any(|last| last.is_certain && that(!makes).all(|other| other.end < last.begin));
    if has_last_word(true) {
        Must::Be
    } else if has_last_word(false) || that(true).next().is_none() {
        Must::NotBe
    } else {
        Must::Either
    }
}

/// The last list that each node gave at the end, by kind and node.
fn final_lists<'a>(records: &[&'a Record]) -> BTreeMap<&'a str, BTreeMap<u64, Listed<'a>>> {
    let mut lists: BTreeMap<&str, BTreeMap<u64, Listed<'_>>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.f == "list" && record.kind == Kind::Ok) {
        if record.value["final"] == true
            && let Some(node) = number(&record.value, "node")
        {
            let names = texts(&record.value, "names").into_iter().collect();
            lists.entry(text(&record.value, "kind")).or_default().insert(node, (record, names));
        }
    }
    lists
}

fn differences(lists: &BTreeMap<&str, BTreeMap<u64, Listed<'_>>>, outcome: &mut CheckResult) {
    for (kind, of_kind) in lists {
        let Some((first, (_, names))) = of_kind.first_key_value() else { continue };
        for (node, (record, others)) in of_kind.iter().skip(1) {
            let here: Vec<&&str> = names.difference(others).take(3).collect();
            let there: Vec<&&str> = others.difference(names).take(3).collect();
            if !here.is_empty() || !there.is_empty() {
                let a = first + 1;
                let b = node + 1;
                outcome.add("different-lists", 1);
                outcome.wrong(
                    format!("{kind}s differ: only node {a} has {here:?}, only node {b} has {there:?}"),
                    record.index,
                );
            }
        }
    }
}

/// How long after its declare got a reply an object that nobody deleted was still missing somewhere, from lists of the
/// time of the run.
fn stale(records: &[&Record], objects: &BTreeMap<Object<'_>, Vec<Span<'_>>>, outcome: &mut CheckResult) {
    let mut missing: BTreeMap<(Object<'_>, u64), u64> = BTreeMap::new();
    let known: Vec<(Object<'_>, &Record)> =
        objects.iter().filter_map(|(object, all)| Some((*object, declared(all)?))).collect();
    for list in spans(records, &["list"]).iter().filter(|span| span.is_ok()) {
        let names: BTreeSet<&str> = texts(&list.last().value, "names").into_iter().collect();
        let kind = list.text("kind");
        let node = number(&list.last().value, "node").unwrap_or(0);
        for ((of, name), declared) in &known {
            if *of == kind && declared.index < list.begin() && !names.contains(name) {
                missing.insert(((of, name), node), list.asked.time.saturating_sub(declared.time));
            }
        }
    }
    outcome.tell("stale", missing.len());
    outcome.tell("stale-ms", quantiles_ms(missing.into_values().collect()));
}

/// When an object was there for certain.
fn declared<'a>(all: &[Span<'a>]) -> Option<&'a Record> {
    all.iter().filter(|span| span.asked.f == "declare" && span.is_ok()).find_map(|span| span.ended)
}
