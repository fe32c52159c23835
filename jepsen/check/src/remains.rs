//! What is left when all clients are gone and all queues are empty: little memory, little on the disks, no sessions,
//! and of each queue one group, with the members that it says it has.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::outcome::CheckResult;
use super::spans::{number, text, texts};
use crate::record::Record;

/// The word of the records that tell what a node holds at the end.
pub const WORD: &str = "remains";

/// Memory that a node may use at rest. After runs of some minutes it is 50 to 70 MiB.
const MOST_RESIDENT_BYTES: u64 = 512 << 20;
/// What may lie on its disk, with nothing in its queues. It is about 1 MiB; logs are cut at the latest when they have
/// grown by 64 MiB.
const MOST_DISK_BYTES: u64 = 128 << 20;

fn nodes(history: &[Record]) -> impl Iterator<Item = &Record> {
    history.iter().filter(|record| !record.is_client() && record.f == WORD)
}

/// Whether nodes gave back what clients had cost them.
pub fn leaks(history: &[Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let limits = [("resident_bytes", MOST_RESIDENT_BYTES), ("disk_bytes", MOST_DISK_BYTES), ("connections", 0)];
    for record in nodes(history) {
        let node = number(&record.value, "node").unwrap_or(0) + 1;
        for (what, limit) in limits {
            match number(&record.value, what) {
                None => outcome.unsure(format!("node {node} does not tell its {what}")),
                Some(found) => {
                    outcome.tell(what, outcome.count(what).max(found));
                    if found > limit {
                        let text =
                            format!("node {node} has {what} = {found} when nobody uses it, and may have {limit}");
                        outcome.wrong(text, record.index);
                    }
                }
            }
        }
    }
    if nodes(history).next().is_none() {
        outcome.unsure("nobody looked at what the nodes hold at the end");
    }
    outcome
}

/// A member of a group on a node.
struct Member<'a> {
    at: u64,
    node: &'a str,
    group: u64,
    row: &'a Value,
}

/// Whether every group belongs to a queue, no two to the same, no member works that was removed from its group, and no
/// queue has two workers for its dead letters.
pub fn groups(history: &[Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let all: Vec<Member<'_>> = nodes(history).flat_map(members).collect();
    let mut named: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for Member { at, node, group, row } in &all {
        let name = text(row, "name");
        if name.is_empty() {
            outcome.add("orphans", 1);
            outcome.wrong(format!("{node} has a member of group {group}, whose queue is gone"), *at);
            continue;
        }
        if named.entry(name).or_default().insert(*group) && named[name].len() > 1 {
            outcome.add("same-name", 1);
            outcome.wrong(format!("two groups are called {name}: {:?}", named[name]), *at);
        }
        let leader = all.iter().find(|other| other.group == *group && other.row["role"] == "leader");
        if leader.is_some_and(|leader| !texts(leader.row, "members").contains(node)) {
            outcome.add("removed", 1);
            outcome.wrong(format!("{node} runs a member of {name}, from which it was removed"), *at);
        }
    }
    for (name, workers) in workers(&all) {
        outcome.add("dead-letter-workers", workers);
        if workers > 1 {
            outcome.wrong(format!("{workers} workers carry the dead letters of {name}"), None);
        }
    }
    outcome.tell("groups", named.len());
    if all.is_empty() {
        outcome.unsure("no node told its groups at the end");
    }
    outcome
}

/// How many workers carry the dead letters of each queue, on all nodes together.
fn workers<'a>(members: &[Member<'a>]) -> BTreeMap<&'a str, u64> {
    let mut workers = BTreeMap::new();
    for Member { row, .. } in members {
        *workers.entry(text(row, "name")).or_insert(0) += number(row, "dead_letter_workers").unwrap_or(0);
    }
    workers
}

/// The members of groups on a node. A node that is not in the cluster is none of its business while it knows itself
/// alone.
fn members(record: &Record) -> impl Iterator<Item = Member<'_>> {
    let node = text(&record.value, "name");
    let rows = record.value["groups"].as_array().into_iter().flatten();
    let is_member = record.value["is_member"] == true;
    let is_alone = move |row: &Value| texts(row, "members") == [node];
    rows.filter(move |row| is_member || !is_alone(row)).map(move |row| {
        let group = number(row, "group").unwrap_or(0);
        Member { at: record.index, node, group, row }
    })
}
