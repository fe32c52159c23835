//! What holds of every run, whatever its clients do: it recovers, its faults have effects, and its nodes go on
//! without panic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::conditions::Conditions;
use super::faults::{Fault, Faults};
use super::outcome::CheckResult;
use super::spans::{number, text};
use crate::record::{Kind, Record};

const SECOND_NS: u64 = 1_000_000_000;
/// Time after a fault's begin or end for which publishers may have to wait, in ns.
const ELECTION_NS: u64 = 12 * SECOND_NS;

/// Whether the healed cluster was well again in time.
pub fn recovery(history: &[Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let gate = history.iter().rev().find(|record| record.f == "gate" && !record.is_client());
    match gate {
        None => outcome.unsure("the run ended before the recovery gate"),
        Some(gate) => {
            outcome.tell("seconds", gate.value["seconds"].clone());
            if gate.value["stalled"] == true {
                outcome
                    .unsure(format!("the host stalled too long to judge the recovery: {}", text(&gate.value, "why")));
            } else if gate.value["passed"] != true {
                outcome.wrong(format!("not well when the time was over: {}", text(&gate.value, "why")), gate.index);
            }
            digests(gate, &mut outcome);
        }
    }
    for record in history.iter().filter(|record| !record.is_client() && record.f == "healed") {
        let missing = record.value["not_ready"].as_array().map_or(0, Vec::len);
        if record.value["stalled"] == true {
            outcome.unsure(format!("the host stalled too long to judge the return of {}", record.value["not_ready"]));
        } else if missing > 0 {
            outcome.wrong(format!("nodes {} did not come back", record.value["not_ready"]), record.index);
        }
    }
    outcome
}

/// Members of a group that passed the gate with different states.
fn digests(gate: &Record, outcome: &mut CheckResult) {
    for (group, nodes) in gate.value["digests"].as_object().into_iter().flatten() {
        let different: BTreeSet<String> =
            nodes.as_object().into_iter().flatten().map(|(_, digest)| digest.to_string()).collect();
        outcome.add("groups", 1);
        if different.len() > 1 {
            outcome.wrong(format!("{group} has different states on its nodes: {nodes}"), gate.index);
        }
    }
}

/// Whether each fault that was asked for happened, and did what it was to do.
pub fn nemesis_effect(asked: &[String], history: &[Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    for name in asked.iter().filter(|name| *name != "none" && *name != "all") {
        // What follows a colon says which nodes it is aimed at.
        let nemesis = name.split(':').next().unwrap_or(name);
        if !faults.all.iter().any(|fault| fault.nemesis == nemesis) {
            outcome.unsure(format!("{name} never happened"));
        }
    }
    if asked.iter().any(|name| name == "all") && faults.all.is_empty() {
        outcome.unsure("nothing was broken");
    }
    for fault in faults.all.iter().filter(|fault| fault.effective == Some(false)) {
        outcome.add("without-effect", 1);
        outcome.unsure(format!("{} had no effect: {}", fault.id, fault.why));
    }
    for record in history
        .iter()
        .filter(|record| record.f == "nemesis-broken" || record.f.ends_with("-broken") && !record.is_client())
    {
        outcome.unsure(format!("{}: {}", record.f, text(&record.value, "why")));
    }
    for record in
        history.iter().filter(|record| !record.is_client() && (record.f == "stuck" || record.f == "unfinished"))
    {
        outcome.unsure(format!("the harness is {}: {}", record.f, record.value));
    }
    outcome.tell("faults", faults.all.len());
    outcome
}

/// A line of a node's log that must not be there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The node's directory.
    pub node: String,
    /// The line.
    pub text: String,
}

/// Whether no node panicked. Where something is to go wrong this is only told.
pub fn logs(lines: &[LogLine], is_control: bool) -> CheckResult {
    let mut outcome = CheckResult::new();
    outcome.tell("lines", lines.len());
    for line in lines.iter().filter(|_| !is_control) {
        outcome.wrong(format!("{}: {}", line.node, line.text), None);
    }
    outcome
}

/// How long what took, and how much was done.
pub fn duration(history: &[Record], faults: &Faults) -> CheckResult {
    let mut outcome = CheckResult::new();
    outcome.tell("seconds", faults.last_ns as f64 / SECOND_NS as f64);
    outcome.tell("records", history.len());
    for kind in [Kind::Ok, Kind::Fail, Kind::Info] {
        let count = history.iter().filter(|record| record.is_client() && record.kind == kind).count();
        outcome.tell(&format!("{kind:?}").to_lowercase(), count);
    }
    let mut phases: Vec<(&String, &u64)> = faults.phases.iter().collect();
    phases.sort_by_key(|(_, begin)| **begin);
    for (place, (name, begin)) in phases.iter().enumerate() {
        let end = phases.get(place + 1).map_or(faults.last_ns, |(_, next)| **next);
        outcome.tell(&format!("seconds-{name}"), end.saturating_sub(**begin) as f64 / SECOND_NS as f64);
    }
    outcome
}

/// Whether each queue confirms publishes again within a limit, while faults whose names begin so are there: with one
/// node at a time away, a new leader serves. Silence that another fault or a stall of the host explains is passed over.
pub fn served_within(
    limit: Duration,
    nemesis: &str,
    records: &[&Record],
    conditions: &Conditions,
    faults: &Faults,
) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut queues: BTreeMap<u64, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.f == "enqueue" && record.kind == Kind::Ok) {
        queues.entry(number(&record.value, "queue").unwrap_or(0)).or_default().push(record);
    }
    if queues.is_empty() {
        outcome.unsure("nothing was published");
    }
    let stop = faults.clients_stop_ns();
    let others = |from: u64, to: u64| {
        let other = |fault: &&Fault| !fault.nemesis.starts_with(nemesis);
        faults
            .all
            .iter()
            .filter(other)
            .any(|fault| fault.start_ns < to && fault.end_ns().saturating_add(ELECTION_NS) > from)
    };
    let mut longest = 0;
    for fault in faults.all.iter().filter(|fault| fault.nemesis.starts_with(nemesis)) {
        let end = fault.end_ns().min(stop);
        outcome.add("faults", 1);
        for (queue, confirmed) in &queues {
            let within = confirmed.iter().map(|record| record.time).filter(|at| (fault.start_ns..end).contains(at));
            let moments: Vec<u64> = std::iter::once(fault.start_ns).chain(within).chain([end]).collect();
            for pair in moments.windows(2).filter(|pair| !others(pair[0], pair[1])) {
                let silence = Duration::from_nanos(pair[1].saturating_sub(pair[0]));
                longest = longest.max(silence.as_millis() as u64);
                if Duration::from_nanos(conditions.unstalled_ns(pair[0], pair[1])) > limit {
                    let at = records.iter().find(|record| record.time >= pair[0]).map(|record| record.index);
                    outcome.wrong(format!("queue {queue} confirms nothing for {silence:.1?} of {}", fault.id), at);
                }
            }
        }
    }
    outcome.tell("longest-ms", longest);
    outcome
}

/// Whether no fault explains a delay between these times.
pub(crate) fn is_settled(nodes: usize, from_ns: u64, to_ns: u64, faults: &Faults) -> bool {
    (from_ns / SECOND_NS..=to_ns / SECOND_NS).all(|second| !excused(nodes, second, faults))
}

/// Whether the fault's nodes do not work.
pub(crate) fn stops(fault: &Fault) -> bool {
    effect(fault) == Effect::Stops
}

/// Whether the fault may slow everything down, so that no time is promised for a confirm.
pub(crate) fn slows(fault: &Fault) -> bool {
    effect(fault) == Effect::Slows
}

/// Whether a second may pass without a confirm.
fn excused(nodes: usize, second: u64, faults: &Faults) -> bool {
    let begin = second * SECOND_NS;
    let end = (second + 1) * SECOND_NS;
    let recent = faults.last_change(end).is_some_and(|change| change.saturating_add(ELECTION_NS) > begin);
    let mut gone: BTreeSet<usize> = BTreeSet::new();
    let mut slow = false;
    for fault in faults.at(begin) {
        match effect(fault) {
            Effect::Stops => gone.extend(&fault.targets),
            Effect::Slows => slow = true,
            Effect::Cuts => {}
        }
    }
    recent || slow || gone.len() * 2 >= nodes || overlapping_cuts(faults, begin)
}

/// What a fault does to those who publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// Its nodes do not work.
    Stops,
    /// Everything is slow.
    Slows,
    /// A majority is left, or nothing is lost.
    Cuts,
}

fn effect(fault: &Fault) -> Effect {
    let name = fault.nemesis.as_str();
    let stops = ["kill", "pause", "power-loss", "disk-full", "disk-stall", "disk-eio", "wipe"];
    // The other nodes set the pace, as they do without that node.
    let is_one_slow_disk = name == "disk-slow" && fault.targets.len() == 1;
    if is_one_slow_disk || stops.iter().any(|stop| name.starts_with(stop)) {
        Effect::Stops
    } else if ["packet", "slow-net", "disk-slow", "partition-blip", "partition-client", "clock"].contains(&name)
        || name.starts_with("rolling")
    {
        Effect::Slows
    } else {
        Effect::Cuts
    }
}

/// Several faults at once may leave no majority that hears itself.
fn overlapping_cuts(faults: &Faults, at_ns: u64) -> bool {
    faults.at(at_ns).filter(|fault| fault.nemesis.starts_with("partition") || effect(fault) == Effect::Stops).count()
        > 1
}
