//! Feature flags: once enabled they stay so, on all nodes, and none is enabled while a node cannot hear of it.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::{Fault, Faults};
use super::outcome::CheckResult;
use super::spans::{Span, number, spans, texts};
use crate::record::{Kind, Record};

/// What the nodes told in the end, by node.
type Last<'a> = BTreeMap<u64, (&'a Record, BTreeSet<&'a str>)>;

/// Whether flags were enabled as they must be.
pub fn check(records: &[&Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    let calls = spans(records, &["enable"]);
    let looks: Vec<Span<'_>> = spans(records, &["flags"]).into_iter().filter(Span::is_ok).collect();
    never_back(&looks, &mut outcome);
    let last = last(&looks);
    for call in calls.iter().filter(|call| call.is_ok()) {
        let flag = call.text("flag");
        outcome.add("oks", 1);
        for (node, (record, enabled)) in &last {
            if !enabled.contains(flag) {
                outcome.add("lost", 1);
                outcome.wrong(format!("{flag} was enabled and is not on node {}", node + 1), record.index);
            }
        }
        while_cut_off(call, &calls, &looks, faults, &mut outcome);
    }
    agree(&last, &mut outcome);
    outcome.tell("attempts", calls.len());
    if last.is_empty() {
        outcome.unsure("no node told its flags at the end");
    } else if outcome.count("oks") == 0 {
        outcome.unsure("no flag was enabled");
    }
    outcome
}

fn node_of(span: &Span<'_>) -> Option<u64> {
    number(&span.last().value, "node")
}

/// On one node a flag that was seen enabled is not seen otherwise by somebody who asks later.
fn never_back(looks: &[Span<'_>], outcome: &mut CheckResult) {
    let mut seen: BTreeMap<(u64, &str), &Span<'_>> = BTreeMap::new();
    for look in looks {
        let Some(node) = node_of(look) else { continue };
        let enabled: BTreeSet<&str> = texts(&look.last().value, "enabled").into_iter().collect();
        let gone = |((of, flag), before): &(&(u64, &str), &&Span<'_>)| {
            *of == node && !enabled.contains(flag) && before.precedes(look)
        };
        for ((_, flag), _) in seen.iter().filter(gone) {
            outcome.add("disabled", 1);
            outcome.wrong(format!("{flag} was enabled on node {} and is not any more", node + 1), look.last().index);
        }
        for flag in enabled {
            let first = seen.entry((node, flag)).or_insert(look);
            if look.end() < first.end() {
                *first = look;
            }
        }
    }
}

fn last<'a>(looks: &[Span<'a>]) -> Last<'a> {
    let told = looks.iter().filter(|look| look.last().value["final"] == true);
    let of = |look: &Span<'a>| {
        let record = look.last();
        Some((node_of(look)?, (record, texts(&record.value, "enabled").into_iter().collect())))
    };
    told.filter_map(of).collect()
}

fn agree(last: &Last<'_>, outcome: &mut CheckResult) {
    let Some((first, (_, flags))) = last.first_key_value() else { return };
    for (node, (record, others)) in last {
        let differing: Vec<&&str> = flags.symmetric_difference(others).take(3).collect();
        if !differing.is_empty() {
            outcome.add("different", 1);
            outcome.wrong(format!("nodes {} and {} differ in {differing:?}", first + 1, node + 1), record.index);
        }
        let changing = texts(&record.value, "changing");
        if !changing.is_empty() {
            outcome.add("stuck", 1);
            outcome.wrong(format!("node {} is still changing {changing:?}", node + 1), record.index);
        }
    }
}

/// Faults that keep a node from hearing of anything.
fn cuts_off(fault: &Fault) -> bool {
    let whole = [
        "partition-halves",
        "partition-random-halves",
        "partition-random-node",
        "partition-leader",
        "partition-meta-leader",
    ];
    let part = ["kill", "kill-all", "pause", "pause-leader"];
    (whole.contains(&fault.nemesis.as_str()) || part.contains(&fault.nemesis.as_str()))
        && fault.effective != Some(false)
}

/// A call that begins and ends while a node is cut off must not be what enables a flag.
fn while_cut_off(call: &Span<'_>, calls: &[Span<'_>], looks: &[Span<'_>], faults: &Faults, outcome: &mut CheckResult) {
    let flag = call.text("flag");
    let begin = call.asked.time;
    let end = call.last().time;
    let Some(fault) =
        faults.all.iter().find(|fault| cuts_off(fault) && fault.start_ns <= begin && end <= fault.end_ns())
    else {
        return;
    };
    let others = |other: &&Span<'_>| other.text("flag") == flag && other.begin() < call.last().index;
    let tried_before = calls.iter().filter(others).any(|other| other.begin() != call.begin() && other.may_be());
    let seen_before =
        looks.iter().any(|look| look.end() < call.end() && texts(&look.last().value, "enabled").contains(&flag));
    if tried_before || seen_before {
        return;
    }
    outcome.add("while-cut-off", 1);
    outcome.wrong(
        format!("{flag} is enabled during {}, while not all nodes hear of it", fault.nemesis),
        call.last().index,
    );
}

/// Calls that were refused because a node was missing.
pub fn refused(records: &[&Record]) -> u64 {
    let missing = |record: &&&Record| {
        record.f == "enable"
            && record.kind == Kind::Fail
            && record.error.as_deref().unwrap_or("").contains("missing_clustered_nodes")
    };
    records.iter().filter(missing).count() as u64
}
