//! What nodes may hold when nobody uses them any more.

use serde_json::{Value as Json, json};

use super::recorded::told_by;
use crate::outcome::{CheckResult, Validity};
use crate::record::{Kind, Record};
use crate::remains::{WORD, groups, leaks};

/// A group on a node: its number, whose it is, whether it leads there, and who its members are.
fn group(number: u64, name: &str, leads: bool, members: &[&str]) -> Json {
    json!({"group": number, "name": name, "role": if leads { "leader" } else { "follower" }, "members": members})
}

fn node(name: &str, groups: &[Json]) -> Json {
    json!({
        "node": 0, "name": name, "is_member": true, "resident_bytes": 1000, "disk_bytes": 1000, "connections": 0,
        "groups": groups,
    })
}

fn history(nodes: &[Json]) -> Vec<Record> {
    told_by(&nodes.iter().map(|node| (99, Kind::Info, WORD, node.clone())).collect::<Vec<_>>())
}

#[test]
fn nodes_that_nobody_uses_hold_little_and_no_sessions() {
    let verdict_for = |what: &str, found: Json| {
        let mut node = node("a", &[]);
        node[what] = found;
        leaks(&history(&[node])).valid
    };
    assert_eq!(verdict_for("connections", json!(0)), Validity::Valid);
    assert_eq!(verdict_for("connections", json!(1)), Validity::Invalid);
    assert_eq!(verdict_for("resident_bytes", json!(3u64 << 30)), Validity::Invalid);
    assert_eq!(verdict_for("disk_bytes", json!(1u64 << 30)), Validity::Invalid);
    assert_eq!(verdict_for("disk_bytes", json!(null)), Validity::Unknown);
    assert_eq!(leaks(&[]).valid, Validity::Unknown);
}

#[test]
fn a_queue_has_one_group_whose_members_are_those_that_its_leader_knows() {
    let both = ["a", "b"];
    let verdict_for = |second: Json| -> CheckResult {
        groups(&history(&[node("a", &[group(1, "/q", true, &both)]), node("b", &[second])]))
    };
    assert_eq!(verdict_for(group(1, "/q", false, &both)).valid, Validity::Valid);
    assert_eq!(verdict_for(group(2, "/q", false, &both)).count("same-name"), 1);
    assert_eq!(verdict_for(group(3, "", false, &both)).count("orphans"), 1);
    let left = node("a", &[group(1, "/q", true, &["a"])]);
    assert_eq!(groups(&history(&[left.clone(), node("b", &[group(1, "/q", false, &both)])])).count("removed"), 1);
    assert_eq!(groups(&[]).valid, Validity::Unknown);
    let with_worker = |mut group: Json| {
        group["dead_letter_workers"] = json!(1);
        group
    };
    let first = node("a", &[with_worker(group(1, "/q", true, &both))]);
    let second = group(1, "/q", false, &both);
    let verdict_for = |second: Json| groups(&history(&[first.clone(), node("b", &[second])])).valid;
    assert_eq!((verdict_for(second.clone()), verdict_for(with_worker(second))), (Validity::Valid, Validity::Invalid));

    // A node that asked in vain whether it may join is a cluster of its own; one that was forgotten may not go on as
    // before.
    let outside = |members: &[&str]| {
        let mut node = node("b", &[group(1, "/q", members.len() == 1, members)]);
        node["is_member"] = json!(false);
        groups(&history(&[left.clone(), node])).valid
    };
    assert_eq!((outside(&["b"]), outside(&both)), (Validity::Valid, Validity::Invalid));
}
