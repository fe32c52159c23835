//! Recorded histories of metadata.

use std::time::Duration;

use serde_json::{Value as Json, json};

use super::recorded::{conditions, refs, told, told_by};
use crate::faults::Faults;
use crate::outcome::{CheckResult, Validity};
use crate::record::{Kind, Record};
use crate::{append, flags, membership, ownership, references, register_records, set_full, unique_create};

/// Transactions one after the other, each by a process of its own; a read is `(key, list)`, an append `(key, value)`.
fn txn(ops: Json) -> Vec<(Kind, &'static str, Json)> {
    vec![(Kind::Invoke, "txn", json!({"ops": ops})), (Kind::Ok, "txn", json!({"ops": ops}))]
}

fn add(key: &str, value: u64) -> Json {
    json!({"append": value, "key": key})
}

fn read(key: &str, list: &[u64]) -> Json {
    json!({"read": list, "key": key})
}

fn one_by_one(txns: &[Json]) -> CheckResult {
    let history = told(&txns.iter().flat_map(|ops| txn(ops.clone())).collect::<Vec<_>>());
    append::check(&refs(&history))
}

/// All at the same time, each by another process: only what they saw orders them.
fn at_once(txns: &[Json]) -> CheckResult {
    let of = |kind| (1..).zip(txns).map(move |(process, ops)| (process, kind, "txn", json!({"ops": ops})));
    let history = told_by(&of(Kind::Invoke).chain(of(Kind::Ok)).collect::<Vec<_>>());
    append::check(&refs(&history))
}

#[test]
fn transactions_that_saw_each_other_in_one_order_are_serializable() {
    let txns = [json!([add("a", 1)]), json!([read("a", &[1]), add("b", 2)]), json!([read("b", &[2]), read("a", &[1])])];
    assert_eq!(one_by_one(&txns).valid, Validity::Valid);
    assert_eq!(at_once(&txns).valid, Validity::Valid);
}

#[test]
fn a_cycle_of_writes_is_g0() {
    let txns = [
        json!([add("a", 1), add("b", 1)]),
        json!([add("a", 2), add("b", 2)]),
        json!([read("a", &[1, 2]), read("b", &[2, 1])]),
    ];
    assert_eq!(at_once(&txns).count("G0"), 1);
}

#[test]
fn two_that_read_what_the_other_added_are_g1c() {
    let txns = [json!([add("a", 1), read("b", &[2])]), json!([add("b", 2), read("a", &[1])])];
    assert_eq!(at_once(&txns).count("G1c"), 1);
}

#[test]
fn one_missed_write_in_a_cycle_is_g_single() {
    let txns = [json!([add("a", 1), add("b", 1)]), json!([read("a", &[1]), read("b", &[])]), json!([read("b", &[1])])];
    let outcome = at_once(&txns);
    assert_eq!((outcome.count("G-single"), outcome.count("G1c"), outcome.count("G2")), (1, 0, 0));
}

#[test]
fn two_that_missed_each_other_are_g2() {
    let txns = [
        json!([read("a", &[]), add("b", 1)]),
        json!([read("b", &[]), add("a", 1)]),
        json!([read("a", &[1]), read("b", &[1])]),
    ];
    let outcome = at_once(&txns);
    assert_eq!((outcome.count("G2"), outcome.count("G-single")), (1, 0));
}

#[test]
fn what_fails_or_is_half_done_must_not_be_read() {
    let failed =
        vec![(Kind::Invoke, "txn", json!({"ops": [add("a", 1)]})), (Kind::Fail, "txn", json!({"ops": [add("a", 1)]}))];
    let history = told(&[failed, txn(json!([add("a", 2)])), txn(json!([read("a", &[1, 2])]))].concat());
    let outcome = append::check(&refs(&history));
    assert_eq!((outcome.count("G1a"), outcome.count("dirty-update")), (1, 1));
    assert_eq!(at_once(&[json!([add("a", 1), add("a", 2)]), json!([read("a", &[1])])]).count("G1b"), 1);
}

#[test]
fn lists_that_cannot_be_are_found() {
    let duplicate = one_by_one(&[json!([add("a", 1)]), json!([read("a", &[1, 1])])]);
    assert_eq!(duplicate.count("duplicates"), 1);
    assert_eq!(one_by_one(&[json!([read("a", &[7])])]).count("unexpected"), 1);
    let orders = [json!([add("a", 1)]), json!([add("a", 2)]), json!([read("a", &[1, 2])]), json!([read("a", &[2])])];
    assert!(at_once(&orders).count("incompatible-order") > 0);
    assert_eq!(one_by_one(&[json!([add("a", 1), read("a", &[])])]).count("internal"), 1);
    assert_eq!(
        one_by_one(&[json!([add("a", 1)]), json!([read("a", &[1]), add("a", 2), read("a", &[1])])]).count("internal"),
        1
    );
}

#[test]
fn a_stale_read_breaks_only_real_time_and_a_process_its_own_order() {
    let stale = [json!([add("a", 1)]), json!([read("a", &[])]), json!([read("a", &[1])])];
    let one = |process, ops: &Json| {
        [(process, Kind::Invoke, "txn", json!({"ops": ops})), (process, Kind::Ok, "txn", json!({"ops": ops}))]
    };
    let verdict_for = |processes: [u64; 3]| {
        let history =
            told_by(&processes.iter().zip(&stale).flat_map(|(process, ops)| one(*process, ops)).collect::<Vec<_>>());
        append::check(&refs(&history))
    };
    assert_eq!(verdict_for([1, 2, 3]).count("G-single-realtime"), 1);
    assert_eq!(verdict_for([1, 1, 3]).count("G-single-process"), 1);
    assert_eq!(at_once(&stale).valid, Validity::Valid);
}

#[test]
fn an_append_that_is_in_no_later_list_is_lost() {
    let outcome = one_by_one(&[json!([add("a", 1)]), json!([add("a", 2)]), json!([read("a", &[1])])]);
    assert_eq!(outcome.valid, Validity::Invalid);
    assert!(outcome.examples[0].what.starts_with("G-single-"), "{outcome:?}");
}

fn object(kind: Kind, f: &'static str, name: &str) -> (Kind, &'static str, Json) {
    (kind, f, json!({"kind": "queue", "name": name}))
}

fn listed(node: u64, names: &[&str]) -> (Kind, &'static str, Json) {
    (Kind::Ok, "list", json!({"node": node, "kind": "queue", "names": names, "final": true}))
}

fn objects(records: &[(Kind, &'static str, Json)], names: [&[&str]; 2]) -> CheckResult {
    let history = told(&[records, &[listed(0, names[0]), listed(1, names[1])]].concat());
    set_full::check(&refs(&history), &Faults::of(&history))
}

#[test]
fn what_was_declared_is_on_every_node_and_what_was_deleted_on_none() {
    let declared = [object(Kind::Invoke, "declare", "a"), object(Kind::Ok, "declare", "a")];
    let deleted = [object(Kind::Invoke, "delete", "a"), object(Kind::Ok, "delete", "a")];
    assert_eq!(objects(&declared, [&["a"], &["a"]]).valid, Validity::Valid);
    let missing = objects(&declared, [&["a"], &[]]);
    assert_eq!((missing.count("lost-on-node-2"), missing.count("different-lists")), (1, 1));
    let both = [declared.clone(), deleted].concat();
    assert_eq!(objects(&both, [&[], &[]]).valid, Validity::Valid);
    assert_eq!(objects(&both, [&["a"], &["a"]]).count("resurrected"), 2);
    assert_eq!(set_full::check(&refs(&told(&declared)), &Faults::default()).valid, Validity::Unknown);
}

#[test]
fn a_classic_queue_goes_with_the_node_that_it_lives_on_and_no_other_queue_does() {
    let declare = |on: u64, queue_type: &str| {
        let value = json!({"kind": "queue", "name": "a", "type": queue_type});
        [(on, Kind::Invoke, "declare", value.clone()), (on, Kind::Ok, "declare", value)]
    };
    let forget = |f| (99, Kind::Info, f, json!({"node": 2}));
    let verdict_for = |before: &[(u64, Kind, &'static str, Json)], names: &[&str]| {
        let lists = [0, 1].map(|node| (node, listed(node, names))).map(|(by, (kind, f, value))| (by, kind, f, value));
        let history = told_by(&[before, &lists].concat());
        set_full::check(&refs(&history), &Faults::of(&history))
    };
    let gone = [forget("forgetting"), forget("forgetting"), forget("forgotten")];
    let there = |home, queue_type| [&declare(home, queue_type)[..], &gone].concat();
    assert_eq!(verdict_for(&there(2, "classic"), &[]).valid, Validity::Valid);
    assert_eq!(verdict_for(&there(2, "classic"), &["a"]).count("resurrected"), 2);
    assert_eq!(verdict_for(&there(1, "classic"), &[]).count("lost"), 2);
    assert_eq!(verdict_for(&there(2, "quorum"), &[]).count("lost"), 2);
    assert_eq!(verdict_for(&there(2, set_full::REPLICATED_CLASSIC), &[]).count("lost"), 2);
    assert_eq!(verdict_for(&there(1, set_full::CONFIGURED_CLASSIC), &[]).count("lost"), 2);
    // It may have been declared while the node left, or the cluster may not have heard that it is to leave.
    let [asked, replied] = declare(2, "classic");
    let during = [asked, gone[0].clone(), replied.clone(), gone[2].clone()];
    let pending = [&declare(2, "classic")[..], &gone[..1]].concat();
    // The run's settings may have given it replicas.
    let configured = there(2, set_full::CONFIGURED_CLASSIC);
    for unclear in [&during[..], &pending, &configured] {
        assert_eq!([&[][..], &["a"]].map(|names| verdict_for(unclear, names).valid), [Validity::Valid; 2]);
    }
    // The node came back, empty.
    let again = [&gone[..], &declare(2, "classic")].concat();
    assert_eq!(verdict_for(&again, &["a"]).valid, Validity::Valid);
    assert_eq!(verdict_for(&again, &[]).count("lost"), 2);
}

#[test]
fn an_object_of_which_nobody_knows_may_be_there_or_not_and_a_refused_one_not() {
    let open = [object(Kind::Invoke, "declare", "a"), object(Kind::Info, "declare", "a")];
    let other = [object(Kind::Invoke, "declare", "b"), object(Kind::Ok, "declare", "b")];
    let both = [open, other.clone()].concat();
    assert_eq!(objects(&both, [&["a", "b"], &["a", "b"]]).valid, Validity::Valid);
    assert_eq!(objects(&both, [&["b"], &["b"]]).valid, Validity::Valid);
    let refused = [[object(Kind::Invoke, "declare", "a"), object(Kind::Fail, "declare", "a")], other].concat();
    assert_eq!(objects(&refused, [&["a", "b"], &["a", "b"]]).count("aborted"), 2);
}

#[test]
fn one_set_of_arguments_wins_in_each_life_and_losers_are_told() {
    let create = |kind, arguments: &str, error: Option<&str>| {
        let value = json!({"name": "n", "arguments": arguments, "incarnation": 1});
        let end = Record { error: error.map(str::to_owned), ..told(&[(kind, "create", value.clone())]).remove(0) };
        [told(&[(Kind::Invoke, "create", value)]).remove(0), end]
    };
    let verdict_for = |all: Vec<[Record; 2]>| {
        let mut history = all.concat();
        (0..).zip(&mut history).for_each(|(index, record)| record.index = index);
        unique_create::check(&refs(&history))
    };
    let won = |arguments| create(Kind::Ok, arguments, None);
    let lost = |error| create(Kind::Fail, "b", Some(error));
    assert_eq!(verdict_for(vec![won("a"), won("a"), lost("406")]).valid, Validity::Valid);
    assert_eq!(verdict_for(vec![won("a"), won("b")]).count("two-winners"), 1);
    assert_eq!(verdict_for(vec![won("a"), lost("541")]).count("not-told"), 1);
    assert_eq!(verdict_for(vec![lost("406")]).count("lost-to-nobody"), 1);
    let destroy = told(&[(Kind::Invoke, "destroy", json!({"name": "n"})), (Kind::Ok, "destroy", json!({"name": "n"}))]);
    let destroy: [Record; 2] = destroy.try_into().unwrap();
    assert_eq!(verdict_for(vec![won("a"), destroy, won("b")]).valid, Validity::Valid);
}

#[test]
fn an_export_shows_both_ends_of_its_bindings() {
    let export = |exchanges: &[&str], queues: &[&str], bindings: Json| {
        let value = json!({"exchanges": exchanges, "queues": queues, "bindings": bindings});
        references::check(&refs(&told(&[(Kind::Ok, "export", value)]))).valid
    };
    assert_eq!(export(&["x"], &["q"], json!([["x", "q", "k"], ["amq.topic", "q", ""]])), Validity::Valid);
    assert_eq!(export(&[], &["q"], json!([["x", "q", "k"]])), Validity::Invalid);
    assert_eq!(export(&["x"], &[], json!([["x", "q", "k"]])), Validity::Invalid);
    assert_eq!(export(&["x"], &["q"], json!([])), Validity::Unknown);
}

#[test]
fn a_queue_lives_as_long_as_its_owner_or_the_owner_is_told() {
    let of = json!({"name": "e", "node": 0});
    let seen = |found| (Kind::Ok, "exists", json!({"name": "e", "node": 0, "found": found}));
    let idle = |seconds| vec![(Kind::Ok, "nothing", json!({"name": "other"})); seconds];
    let verdict_for = |parts: Vec<Vec<(Kind, &'static str, Json)>>| {
        let own = vec![(Kind::Ok, "own", of.clone())];
        let history = told(&[own, parts.concat()].concat());
        ownership::check(&refs(&history), &conditions(&history))
    };
    let event = |f| vec![(Kind::Ok, f, of.clone())];
    assert_eq!(
        verdict_for(vec![vec![seen(true)], event("owner_end"), idle(61), vec![seen(false)]]).valid,
        Validity::Valid
    );
    assert_eq!(verdict_for(vec![event("owner_end"), idle(61), vec![seen(true)]]).count("stays"), 1);
    assert_eq!(verdict_for(vec![vec![seen(false)], idle(20), event("gone")]).valid, Validity::Valid);
    assert_eq!(verdict_for(vec![vec![seen(false)], idle(40), event("gone")]).valid, Validity::Invalid);
    assert_eq!(verdict_for(vec![vec![seen(false)], event("owner_end")]).valid, Validity::Invalid);
}

#[test]
fn flags_stay_enabled_everywhere_and_wait_for_nodes_that_are_away() {
    let look =
        |enabled: &[&str], last: bool| (1, Kind::Ok, "flags", json!({"node": 1, "enabled": enabled, "final": last}));
    let enable = |kind| (2, kind, "enable", json!({"flag": "f"}));
    let fault = |f| (99, Kind::Info, f, json!({"id": "0", "targets": [0], "effective": true}));
    let verdict_for = |records: &[(u64, Kind, &str, Json)]| {
        let history = told_by(records);
        flags::check(&refs(&history), &Faults::of(&history))
    };
    let asked = enable(Kind::Invoke);
    let ok = enable(Kind::Ok);
    assert_eq!(verdict_for(&[asked.clone(), ok.clone(), look(&["f"], true)]).valid, Validity::Valid);
    assert_eq!(verdict_for(&[asked.clone(), ok.clone(), look(&[], true)]).count("lost"), 1);
    assert_eq!(verdict_for(&[asked.clone(), ok.clone(), look(&["f"], false), look(&[], false)]).count("disabled"), 1);
    let cut = [
        fault("partition-halves-start"),
        asked.clone(),
        ok.clone(),
        fault("partition-halves-stop"),
        look(&["f"], true),
    ];
    assert_eq!(verdict_for(&cut).count("while-cut-off"), 1);
    let before = [look(&["f"], false), cut[0].clone(), asked, ok, cut[3].clone(), look(&["f"], true)];
    assert_eq!(verdict_for(&before).valid, Validity::Valid);
}

#[test]
fn groups_end_with_the_members_that_were_asked_for() {
    let verdict_for = |members: Json| {
        let value = json!({"queue": "q", "members": members, "desired": ["a", "b"], "final": true});
        membership::check(&refs(&told(&[(Kind::Ok, "members", value)]))).valid
    };
    assert_eq!((verdict_for(json!(["b", "a"])), verdict_for(json!(["a"]))), (Validity::Valid, Validity::Invalid));
    assert_eq!(membership::check(&[]).valid, Validity::Unknown);
}

fn write(process: u64, kind: Kind, value: u64, version: Option<u64>) -> (u64, Kind, &'static str, Json) {
    (process, kind, "write", json!({"key": "r", "value": value, "version": version}))
}

fn found(value: u64, version: u64, local: bool) -> [(u64, Kind, &'static str, Json); 2] {
    let of = |value: Json, version: Json| json!({"key": "r", "value": value, "version": version, "local": local});
    [(1, Kind::Invoke, "read", of(Json::Null, Json::Null)), (1, Kind::Ok, "read", of(json!(value), json!(version)))]
}

#[test]
fn a_write_without_a_reply_may_be_found_later_under_a_version_that_nobody_was_told() {
    let begin = [
        write(1, Kind::Invoke, 5, None),
        write(1, Kind::Ok, 5, Some(10)),
        write(2, Kind::Invoke, 6, None),
        write(2, Kind::Info, 6, None),
    ];
    let verdict_for = |reads: &[[(u64, Kind, &'static str, Json); 2]]| {
        let history = told_by(&[&begin[..], &reads.concat()].concat());
        register_records::linearizable(&refs(&history))
    };
    assert_eq!(verdict_for(&[found(5, 10, false), found(6, 12, false), found(6, 12, false)]).valid, Validity::Valid);
    assert_eq!(verdict_for(&[found(6, 9, false)]).valid, Validity::Invalid);
    assert_eq!(verdict_for(&[found(6, 12, false), found(6, 13, false)]).valid, Validity::Invalid);
    let back = verdict_for(&[found(6, 12, false), found(5, 10, false)]);
    assert!(back.examples[0].what.contains("the longest order: ["), "{back:?}");
}

#[test]
fn a_condition_holds_for_the_version_that_it_names_alone() {
    let swap = |expected: u64, done: bool| {
        let of = |done: Json, version: Json| json!({"key": "r", "expected_version": expected, "value": 7, "done": done, "version": version});
        [
            (2, Kind::Invoke, "cas", of(Json::Null, Json::Null)),
            (2, Kind::Ok, "cas", of(json!(done), json!(if done { 20 } else { 10 }))),
        ]
    };
    let verdict_for = |swap: [(u64, Kind, &'static str, Json); 2]| {
        let history =
            told_by(&[&[write(1, Kind::Invoke, 5, None), write(1, Kind::Ok, 5, Some(10))][..], &swap].concat());
        register_records::linearizable(&refs(&history)).valid
    };
    assert_eq!([verdict_for(swap(10, true)), verdict_for(swap(9, false))], [Validity::Valid; 2]);
    assert_eq!([verdict_for(swap(9, true)), verdict_for(swap(10, false))], [Validity::Invalid; 2]);
}

#[test]
fn a_search_that_takes_too_long_makes_its_key_unknown() {
    // Writes at the same time without replies, and a read that none of their orders explains.
    let writes: Vec<_> = (0..26).map(|n| write(100 + n, Kind::Invoke, n, None)).collect();
    let history = told_by(&[writes, found(99, 1, false).to_vec()].concat());
    let outcome = register_records::linearizable_within(&refs(&history), Duration::from_millis(1));
    assert_eq!((outcome.valid, outcome.count("unknown-keys")), (Validity::Unknown, 1));
}

#[test]
fn local_reads_do_not_go_back_and_show_what_their_node_acknowledged() {
    let verdict_for = |records: &[(u64, Kind, &str, Json)]| register_records::local(&refs(&told_by(records)));
    let wrote = [write(1, Kind::Invoke, 5, None), write(1, Kind::Ok, 5, Some(10))];
    assert_eq!(verdict_for(&[found(4, 8, true), found(5, 10, true)].concat()).valid, Validity::Valid);
    assert_eq!(verdict_for(&[found(5, 10, true), found(4, 8, true)].concat()).valid, Validity::Invalid);
    assert_eq!(verdict_for(&[&wrote[..], &found(4, 8, true)].concat()).valid, Validity::Invalid);
    let other = [write(2, Kind::Invoke, 5, None), write(2, Kind::Ok, 5, Some(10))];
    let stale = verdict_for(&[&other[..], &found(4, 8, true)].concat());
    assert_eq!((stale.valid, stale.count("stale-reads")), (Validity::Valid, 1));
}
