//! The workloads over metadata, on real nodes, with and without one that is killed.

use std::collections::{BTreeMap, BTreeSet};

use crate::loopback::{Break, Run, history};
use serde_json::Value;
use warren_jepsen::check::Verdict;
use warren_jepsen::check::linearizable::{Timed, check};
use warren_jepsen::check::registers::{Access, Part, Registers};
use warren_jepsen::history::{Actor, Kind, Record};

fn text<'a>(record: &'a Record, field: &str) -> &'a str {
    record.value[field].as_str().unwrap_or_default()
}

fn of<'a>(history: &'a [Record], f: &'a str, kind: Kind) -> impl Iterator<Item = &'a Record> {
    history.iter().filter(move |record| record.f == f && record.kind == kind)
}

fn texts(value: &Value) -> BTreeSet<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// What must be listed, may be, and what every node lists, by kind.
fn judge_set(history: &[Record]) {
    let named = |f, kind| -> BTreeSet<(String, String)> {
        of(history, f, kind).map(|record| (text(record, "kind").to_owned(), text(record, "name").to_owned())).collect()
    };
    let (declared, asked) = (named("declare", Kind::Ok), named("declare", Kind::Invoke));
    let (refused, deleted) = (named("declare", Kind::Fail), named("delete", Kind::Ok));
    let unclear = named("delete", Kind::Info);
    assert!(declared.len() > 100 && deleted.len() > 10, "{} {}", declared.len(), deleted.len());
    let lists: Vec<&Record> = of(history, "list", Kind::Ok).collect();
    assert_eq!(lists.len(), 9, "three nodes list three kinds");
    for list in lists {
        let kind = text(list, "kind");
        let listed = texts(&list.value["names"]);
        let of_kind = |set: &BTreeSet<(String, String)>| -> BTreeSet<String> {
            set.iter().filter(|(k, _)| k == kind).map(|(_, name)| name.clone()).collect()
        };
        let must: BTreeSet<String> = &(&of_kind(&declared) - &of_kind(&deleted)) - &of_kind(&unclear);
        let may: BTreeSet<String> = &(&of_kind(&asked) - &of_kind(&deleted)) - &of_kind(&refused);
        assert!(must.is_subset(&listed), "{kind} on {:?}: missing {:?}", list.node, &must - &listed);
        assert!(listed.is_subset(&may), "{kind} on {:?}: too many {:?}", list.node, &listed - &may);
        assert!(!must.is_empty());
    }
}

#[test]
fn what_was_declared_is_listed_by_every_node_and_what_was_deleted_by_none() {
    judge_set(&history(Run::of("meta-set", false)));
}

#[test]
fn the_same_holds_where_a_node_is_killed() {
    let records = history(Run { breaks: Break::Kill(1), seconds: 15, ..Run::of("meta-set", false) });
    let replied = records.iter().filter(|record| record.kind == Kind::Ok && record.node == Some(1));
    let times: Vec<u64> = replied.map(|record| record.time).collect();
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert!(longest > Some(4_000_000_000), "the node was not away: {longest:?}");
    judge_set(&records);
}

#[test]
fn of_ten_clients_one_makes_the_queue_and_the_others_are_told() {
    let history = history(Run { seconds: 10, ..Run::of("unique-create", false) });
    let mut incarnations: BTreeMap<(String, u64), (usize, usize)> = BTreeMap::new();
    for record in history.iter().filter(|record| record.f == "create" && record.kind != Kind::Invoke) {
        let incarnation = record.value["incarnation"].as_u64().unwrap();
        let (made, told) = incarnations.entry((text(record, "name").to_owned(), incarnation)).or_default();
        match record.kind {
            Kind::Ok => *made += 1,
            _ => {
                assert!(record.error.as_deref().unwrap_or_default().starts_with("406 "), "{record:?}");
                *told += 1;
            }
        }
    }
    assert!(incarnations.len() > 10, "{}", incarnations.len());
    assert!(incarnations.values().all(|counts| *counts == (1, 9)), "{incarnations:?}");
}

#[test]
fn an_export_shows_no_binding_without_what_it_binds() {
    let history = history(Run { seconds: 12, ..Run::of("meta-refs", false) });
    let (mut exports, mut bindings) = (0, 0);
    for export in of(&history, "export", Kind::Ok) {
        let names = &texts(&export.value["exchanges"]) | &texts(&export.value["queues"]);
        for binding in export.value["bindings"].as_array().unwrap() {
            for end in [&binding[0], &binding[1]] {
                assert!(names.contains(end.as_str().unwrap()), "{end} is not in {}", export.value);
            }
            bindings += 1;
        }
        exports += 1;
    }
    assert!(exports > 50 && bindings > 100, "{exports} exports with {bindings} bindings");
    for kind in ["exchange", "queue", "binding", "policy"] {
        for f in ["declare", "delete"] {
            assert!(of(&history, f, Kind::Ok).any(|record| text(record, "kind") == kind), "{f} {kind}");
        }
    }
}

/// Names whose owners are gone are listed by no node, the others by every one, and those serve their owners.
fn judge_owners(history: &[Record]) {
    let names =
        |f| -> BTreeSet<String> { of(history, f, Kind::Ok).map(|record| text(record, "name").to_owned()).collect() };
    let (owned, ended, heard) = (names("own"), names("owner_end"), names("heard"));
    assert!(owned.len() >= 6 && owned == ended, "{owned:?} {ended:?}");
    assert!(!heard.is_empty() && of(history, "heard", Kind::Fail).next().is_none(), "{heard:?}");
    for name in &owned {
        let of_name = |record: &&Record| text(record, "name") == name;
        let end = of(history, "owner_end", Kind::Ok).find(of_name).unwrap().time;
        let looks: Vec<&Record> = of(history, "exists", Kind::Ok).filter(of_name).collect();
        assert!(looks.iter().all(|look| look.value["found"] == (look.time < end)), "{looks:?}");
        let living = looks.iter().filter(|look| look.time < end).count();
        assert_eq!((living, looks.len() - living), (if heard.contains(name) { 3 } else { 0 }, 3));
    }
}

#[test]
fn queues_live_as_long_as_their_owners() {
    let history = history(Run { seconds: 12, ..Run::of("exclusive", false) });
    judge_owners(&history);
    assert_eq!(of(&history, "gone", Kind::Ok).count(), 0, "nobody lost a queue");
}

#[test]
fn owners_on_a_node_that_is_killed_are_told_and_their_queues_go() {
    let history = history(Run { breaks: Break::Kill(2), seconds: 15, ..Run::of("exclusive", false) });
    judge_owners(&history);
    let told: Vec<&Record> = of(&history, "gone", Kind::Ok).collect();
    assert!(!told.is_empty() && told.iter().all(|record| record.node == Some(2)), "{told:?}");
}

fn judge_flags(history: &[Record]) {
    let enabled: BTreeSet<String> = of(history, "enable", Kind::Ok).map(|record| text(record, "flag").into()).collect();
    assert!(enabled.len() > 5, "{enabled:?}");
    let mut seen: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    // Lists that overlap can end in either order, so each must have what its node had shown when it was asked for.
    let mut owed: BTreeMap<Actor, BTreeSet<String>> = BTreeMap::new();
    let mut last = Vec::new();
    for list in history.iter().filter(|record| record.f == "flags") {
        let shown = seen.entry(list.value["node"].as_u64().unwrap()).or_default();
        if list.kind == Kind::Invoke {
            owed.insert(list.process, shown.clone());
        } else if list.kind == Kind::Ok {
            let now = texts(&list.value["enabled"]);
            // The final lists have no record of their request.
            let before = owed.remove(&list.process).unwrap_or_else(|| shown.clone());
            assert!(before.is_subset(&now), "enabled no more: {:?}", &before - &now);
            shown.extend(now.iter().cloned());
            if list.value["final"] == true {
                last.push(now);
            }
        } else {
            owed.remove(&list.process);
        }
    }
    assert!(last.len() == 3 && last.iter().all(|flags| *flags == last[0] && enabled.is_subset(flags)), "{last:?}");
}

#[test]
fn flags_that_were_enabled_stay_so_on_all_nodes() {
    judge_flags(&history(Run { seconds: 10, ..Run::of("flag-enable", false) }));
}

#[test]
fn no_flag_is_enabled_while_a_node_is_away() {
    let history = history(Run { breaks: Break::Kill(0), seconds: 24, ..Run::of("flag-enable", false) });
    judge_flags(&history);
    let refused = |record: &&Record| record.error.as_deref().unwrap_or_default().contains("missing_clustered_nodes");
    assert!(of(&history, "enable", Kind::Fail).filter(refused).count() > 3, "{history:?}");
}

/// The calls on each register, and what each of its versions holds where somebody saw it.
fn calls(history: &[Record]) -> BTreeMap<String, Vec<Timed<Access>>> {
    let mut versions: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    for record in history.iter().filter(|record| record.kind == Kind::Ok && record.value["done"] != false) {
        if let (Some(version), Some(value)) = (record.value["version"].as_u64(), record.value["value"].as_u64()) {
            versions.insert((text(record, "key"), version), value);
        }
    }
    let mut open: BTreeMap<Actor, &Record> = BTreeMap::new();
    let mut all: BTreeMap<String, Vec<Timed<Access>>> = BTreeMap::new();
    for record in history.iter().filter(|record| ["read", "write", "cas"].contains(&record.f.as_str())) {
        if record.kind == Kind::Invoke {
            open.insert(record.process, record);
            continue;
        }
        let began = open.remove(&record.process).expect("it was asked for");
        if record.kind != Kind::Fail {
            let replied = (record.kind == Kind::Ok).then_some(record.time);
            let timed = Timed { called: began.time, replied, call: access(record, &versions) };
            all.entry(text(record, "key").to_owned()).or_default().push(timed);
        }
    }
    all
}

fn access(record: &Record, versions: &BTreeMap<(&str, u64), u64>) -> Access {
    let (key, value) = (0, record.value["value"].as_u64());
    match (record.f.as_str(), value) {
        ("read", found) => Access::All(vec![Part::Read { key, found: Some(found) }]),
        ("write", Some(value)) => Access::All(vec![Part::Write { key, value }]),
        ("cas", Some(value)) => {
            let version = record.value["expected_version"].as_u64().unwrap();
            let expected = versions.get(&(text(record, "key"), version)).copied();
            let done = record.value["done"].as_bool();
            match expected {
                None if version > 0 => panic!("nobody saw version {version}: {record:?}"),
                expected => Access::Swap { key, expected, value, done },
            }
        }
        _ => panic!("{record:?}"),
    }
}

fn judge_registers(history: &[Record]) {
    let calls = calls(history);
    assert!(calls.len() >= 4, "{} keys", calls.len());
    for (key, calls) in &calls {
        assert_eq!(check(&Registers, calls, 3_000_000), Verdict::Valid, "{key}: {calls:?}");
        let unknown = calls.iter().filter(|call| call.replied.is_none()).count();
        assert!(calls.len() <= 200 && unknown <= 8, "{key}: {} calls, {unknown} unknown", calls.len());
    }
    for f in ["read", "write", "cas"] {
        assert!(of(history, f, Kind::Ok).count() > 50, "{f}");
    }
    assert!(of(history, "cas", Kind::Ok).any(|record| record.value["done"] == true));
}

#[test]
fn registers_are_linearizable() {
    judge_registers(&history(Run { seconds: 10, ..Run::of("register", true) }));
}

#[test]
fn registers_are_linearizable_where_a_node_is_killed() {
    judge_registers(&history(Run { breaks: Break::Kill(0), seconds: 18, ..Run::of("register", true) }));
}

#[test]
fn a_client_that_reads_locally_sees_nothing_older_than_before_on_the_same_node() {
    let history = history(Run { seconds: 10, ..Run::of("register-local", true) });
    let mut known: BTreeMap<(Actor, Option<usize>, &str), u64> = BTreeMap::new();
    let mut reads = 0;
    for record in history.iter().filter(|record| record.kind == Kind::Ok) {
        let version = record.value["version"].as_u64().expect("all of its records have one");
        let before = known.insert((record.process, record.node, text(record, "key")), version).unwrap_or_default();
        assert!(before <= version, "{before} was seen before: {record:?}");
        assert!(record.f != "read" || record.value["local"] == true);
        reads += usize::from(record.f == "read");
    }
    assert!(reads > 100, "{reads}");
}

/// Every read of a list is a beginning of the longest one, which has what was added, once.
fn judge_lists(history: &[Record]) {
    let mut longest: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut reads: Vec<(&str, Vec<u64>)> = Vec::new();
    let mut added: Vec<(&str, u64)> = Vec::new();
    for transaction in of(history, "txn", Kind::Ok) {
        for part in transaction.value["ops"].as_array().unwrap() {
            let key = part["key"].as_str().unwrap();
            match part["append"].as_u64() {
                Some(value) => added.push((key, value)),
                None => {
                    let found: Vec<u64> = part["read"].as_array().unwrap().iter().filter_map(Value::as_u64).collect();
                    let most = longest.entry(key).or_default();
                    if found.len() > most.len() {
                        *most = found.clone();
                    }
                    reads.push((key, found));
                }
            }
        }
    }
    assert!(added.len() > 200 && reads.len() > 200, "{} {}", added.len(), reads.len());
    for (key, found) in &reads {
        assert!(longest[key].starts_with(found), "{key}: {found:?} is no beginning of {:?}", longest[key]);
    }
    for (key, value) in &added {
        let times = longest[key].iter().filter(|found| *found == value).count();
        assert_eq!(times, 1, "{value} was added to {key}: {:?}", longest[key]);
    }
}

#[test]
fn lists_grow_by_what_was_added_once() {
    judge_lists(&history(Run { seconds: 10, ..Run::of("meta-append", true) }));
}

#[test]
fn lists_grow_by_what_was_added_where_a_node_is_killed() {
    judge_lists(&history(Run { breaks: Break::Kill(1), seconds: 18, ..Run::of("meta-append", true) }));
}

#[test]
fn members_are_in_the_end_who_was_asked_for() {
    let history = history(Run { seconds: 40, spare: 2, ..Run::of("members", false) });
    let last: Vec<&Record> = of(&history, "members", Kind::Ok).collect();
    assert!(last.len() >= 6, "{last:?}");
    for record in last {
        assert_eq!(record.value["members"], record.value["desired"], "{record:?}");
    }
    for what in ["join", "forget", "add", "remove"] {
        assert!(of(&history, "member", Kind::Ok).any(|record| text(record, "what") == what), "no {what}: {history:?}");
    }
}
