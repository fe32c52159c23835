//! One thing wrong each.

use serde_json::{Value, json};

use super::book::renumber;
use super::guarantees::{
    abandon_dead_letter, copy_dead_letter, hold_up, remove, repeat, take_back, truncate_replay, turn_away,
};
use crate::check::neighbours::ROUND_TRIP;
use crate::history::{Actor, Kind, Record, Settle};

/// A change of a history that is in order.
pub(super) struct Mutation {
    pub name: &'static str,
    pub workloads: &'static [&'static str],
    /// Who has to find it.
    pub checker: &'static str,
    /// Makes the change, another one for another number. False where there is nothing to change.
    pub change: fn(&mut Vec<Record>, usize) -> bool,
}

const QUEUES: &[&str] = &["queue", "queue-multi", "queue-order", "sac"];

macro_rules! mutations {
    ($($name:literal, $workloads:expr, $checker:literal, $change:expr;)*) => {
        &[$(Mutation { name: $name, workloads: $workloads, checker: $checker, change: $change }),*]
    };
}

/// All of them.
pub(super) const ALL: &[Mutation] = mutations! {
    "a message reaches nobody", QUEUES, "total-queue", lose;
    "a message comes from nowhere", QUEUES, "total-queue", |all, n| copy_delivery(all, n, |value| value["value"] = json!("77-1"));
    "a refused message is delivered", QUEUES, "total-queue", deliver_refused;
    "a message comes again after a proven settle", QUEUES, "total-queue", again_after_proof;
    "a message is left in a queue", QUEUES, "total-queue", |all, _| set_last(all, "drain", "messages_ready", json!(1));
    "a message is held for ever", QUEUES, "total-queue", |all, _| set_last(all, "drain", "messages_unacknowledged", json!(2));
    "a message that was given back is lost", &["queue", "queue-multi"], "total-queue", abandon;
    "a message is confirmed that was refused", QUEUES, "total-queue", confirm_refused;
    "two first deliveries change places", &["queue", "queue-order"], "order", |all, n| swap_firsts(all, n);
    "a delivery comes twice without a mark", QUEUES, "redelivery", |all, n| copy_delivery(all, n, |_| {});
    "a first delivery is marked", QUEUES, "redelivery", |all, n| change_first(all, n, |value| value["redelivered"] = json!(true));
    "two consumers hold messages", &["sac"], "single-active", |all, n| change_first(all, n, |value| value["consumer"] = json!(999)) ;
    "a consumer that ended is served", &["sac"], "single-active", serve_ended;
    "order breaks across consumers", &["sac"], "order-of-all", |all, n| swap_firsts(all, n);
    "nothing is delivered for 20 s", &["sac"], "liveness", |all, n| stand_still(all, n);
    "a better consumer is passed over", &["sac"], "liveness", pass_over;
    "nobody can publish for 5 s", QUEUES, "availability", |all, _| silence(all);
    "a dead letter is in neither queue", &["dead-letter"], "dead-letter", lose_dead;
    "a dead letter does not say why", &["dead-letter"], "dead-letter", |all, n| change_nth(all, n, |r| r.value["deaths"].is_array(), |r| r.value["deaths"] = json!(null));
    "a dead letter died twice", &["dead-letter"], "dead-letter", |all, n| change_nth(all, n, |r| r.value["deaths"].is_array(), |r| r.value["deaths"][0]["count"] = json!(2));
    "a stale read", &["register"], "linearizable", |all, n| stale_read(all, n);
    "a read of what was never written", &["register"], "linearizable", |all, n| change_nth(all, n, is_read, |r| r.value["value"] = json!(99_999));
    "a condition that did not hold", &["register"], "linearizable", |all, n| cas_on_wrong_version(all, n);
    "a local read goes back", &["register-local"], "register-local", |all, n| go_back(all, n);
    "a lost append", &["meta-append"], "append", |all, n| lose_append(all, n);
    "an aborted read", &["meta-append"], "append", |all, n| aborted_read(all, n);
    "a value twice in a list", &["meta-append"], "append", |all, n| change_list(all, n, |list| { let first = list[0].clone(); list.push(first); });
    "two orders of one list", &["meta-append"], "append", |all, n| change_list(all, n, |list| list.swap(0, 1));
    "a read of the past", &["meta-append"], "append", |all, n| change_list(all, n + 5, |list| { list.truncate(1); });
    "a declared object is missing on one node", &["meta-set"], "set-full", |all, n| missing_object(all, n);
    "a deleted object is back", &["meta-set"], "set-full", |all, n| resurrect(all, n);
    "a node lists something else", &["meta-set"], "set-full", |all, n| change_nth(all, n % 9, is_list, |r| push(&mut r.value["names"], json!("nobodys")));
    "two winners", &["unique-create"], "unique-create", |all, n| two_winners(all, n);
    "a loser is not told", &["unique-create"], "unique-create", |all, n| change_nth(all, n, |r| r.f == "create" && r.kind == Kind::Fail, |r| r.error = Some("INTERNAL_ERROR (541)".into()));
    "a binding to nothing", &["meta-refs"], "references", |all, n| change_nth(all, n, is_export, |r| r.value["queues"] = json!([]));
    "a binding from nothing", &["meta-refs"], "references", |all, n| change_nth(all, n, is_export, |r| r.value["exchanges"] = json!([]));
    "an auto-delete exchange that should be gone", &["meta-refs"], "references", |all, n| change_nth(all, n, is_export, |r| { r.value["bindings"] = json!([]); });
    "a queue vanishes under its owner", &["exclusive"], "ownership", |all, n| vanish(all, n);
    "a queue outlives its owner", &["exclusive"], "ownership", |all, _| set_last(all, "exists", "found", json!(true));
    "an owner hears nothing", &["exclusive"], "ownership", |all, n| change_nth(all, n, |r| r.f == "heard" && r.kind == Kind::Ok, |r| r.kind = Kind::Fail);
    "a flag is disabled again", &["flag-enable"], "flags", |all, _| change_last(all, |r| r.f == "flags" && r.value["final"] == false && r.kind == Kind::Ok, |r| r.value["enabled"] = json!([]));
    "a flag is missing on one node", &["flag-enable"], "flags", |all, _| set_last(all, "flags", "enabled", json!([]));
    "a flag is enabled while a node is away", &["flag-enable"], "flags", enable_cut_off;
    "a group keeps a member too many", &["members"], "membership", |all, _| set_last(all, "members", "members", json!(["n1", "n2", "n3", "n4"]));
    "a node keeps a session", &["queue", "meta-set"], "leaks", |all, _| set_last(all, "remains", "connections", json!(1));
    "a removed member works", &["members"], "groups", |all, n| change_nth(all, n, is_leading, |r| r.value["groups"][1]["members"] = json!(["n1", "n2"]));
    "a queue has two groups", &["queue", "members"], "groups", |all, _| change_last(all, |r| r.f == "remains", |r| r.value["groups"][1]["group"] = json!(77));
    "the cluster does not recover", &["queue", "register"], "recovery", |all, _| set_last(all, "gate", "passed", json!(false));
    "a publisher with a majority waits for 7 s during a fault", QUEUES, "availability", |all, n| hold_up(all, n, "enqueue");
    "a source of dead letters confirms nothing for 7 s", &["dead-letter"], "availability", |all, n| hold_up(all, n, "enqueue");
    "a bystander waits for another node", QUEUES, "neighbours", |all, n| hold_up(all, n, ROUND_TRIP);
    "a bystander is turned away", QUEUES, "neighbours", |all, _| turn_away(all);
    "a message is taken from a consumer that is well", &["queue"], "repeats", take_back;
    "a dead letter arrives twice", &["dead-letter"], "dead-letter", copy_dead_letter;
    "a dead letter arrives twice with another strategy", &["dead-letter-once", "dead-letter-default"], "dead-letter", copy_dead_letter;
    "one dead letter is lost with another strategy", &["dead-letter-once", "dead-letter-default"], "dead-letter", lose_dead;
    "a dead letter that was given back is lost", &["dead-letter"], "dead-letter", abandon_dead_letter;
    "a classic queue loses a message", &["classic", "classic-local"], "total-queue", lose;
    "a replicated classic queue changes the order", &["classic"], "order", |all, n| swap_firsts(all, n);
    "a replicated classic queue repeats without a mark", &["classic"], "redelivery", |all, n| copy_delivery(all, n, |_| {}) && drop_counts(all);
    "a replicated classic queue takes a message from a consumer that is well", &["classic"], "repeats", |all, n| take_back(all, n) && drop_counts(all);
    "a replicated classic queue confirms nothing for 7 s", &["classic"], "availability", |all, n| hold_up(all, n, "enqueue");
    "a stream loses its tail", &["log"], "offsets", |all, _| truncate_replay(all);
    "a shovel loses a message", &["shovel"], "shovel", |all, n| remove(all, n, |r| r.f == "dequeue");
    "an MQTT session loses a message", &["mqtt"], "delivery", |all, n| remove(all, n, |r| r.f == "receive");
    "a message with QoS 2 comes twice", &["mqtt"], "delivery", |all, n| repeat(all, n, |r| r.f == "receive" && r.value["qos"] == 2);
};

/// Makes the deliveries those of a classic queue, which do not say how often their message was handed out.
fn drop_counts(all: &mut [Record]) -> bool {
    let deliveries = all.iter_mut().filter(|record| record.f == "dequeue");
    deliveries.map(|record| record.value["acquired"].take()).count() > 0
}

fn is_read(record: &Record) -> bool {
    record.f == "read" && record.kind == Kind::Ok
}

fn is_list(record: &Record) -> bool {
    record.f == "list" && record.kind == Kind::Ok
}

fn is_export(record: &Record) -> bool {
    record.f == "export" && record.kind == Kind::Ok
}

/// What a node holds at the end that leads its groups.
fn is_leading(record: &Record) -> bool {
    record.value["groups"][1]["role"] == "leader"
}

fn is_first(record: &Record) -> bool {
    record.f == "dequeue" && record.value["redelivered"] == false && record.value["deaths"].is_null()
}

fn places(all: &[Record], is_it: impl Fn(&Record) -> bool) -> Vec<usize> {
    (0..all.len()).filter(|at| is_it(&all[*at])).collect()
}

/// One of these places, another one for another number.
pub(super) fn nth(all: &[Record], number: usize, is_it: impl Fn(&Record) -> bool) -> Option<usize> {
    let places = places(all, is_it);
    (!places.is_empty()).then(|| places[(number * 7 + places.len() / 3) % places.len()])
}

fn change_nth(
    all: &mut [Record],
    number: usize,
    is_it: impl Fn(&Record) -> bool,
    change: impl Fn(&mut Record),
) -> bool {
    let Some(at) = nth(all, number, is_it) else { return false };
    change(&mut all[at]);
    true
}

fn change_last(all: &mut [Record], is_it: impl Fn(&Record) -> bool, change: impl Fn(&mut Record)) -> bool {
    let Some(record) = all.iter_mut().rev().find(|record| is_it(record)) else { return false };
    change(record);
    true
}

fn set_last(all: &mut [Record], f: &str, name: &str, value: Value) -> bool {
    change_last(all, |record| record.f == f && record.kind != Kind::Invoke, |record| record.value[name] = value.clone())
}

fn push(list: &mut Value, value: Value) {
    if let Some(list) = list.as_array_mut() {
        list.push(value);
    }
}

pub(super) fn insert(all: &mut Vec<Record>, at: usize, record: Record) -> bool {
    all.insert(at, record);
    renumber(all);
    true
}

fn same_message(a: &Record, b: &Record) -> bool {
    a.value["value"] == b.value["value"] && a.value["queue"] == b.value["queue"]
}

fn confirmed(all: &[Record], delivery: &Record) -> bool {
    all.iter().any(|record| record.f == "enqueue" && record.kind == Kind::Ok && same_message(record, delivery))
}

fn lose(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| is_first(record) && confirmed(all, record)) else { return false };
    let lost = all[at].clone();
    all.retain(|record| record.f == "enqueue" || record.value["value"].is_null() || !same_message(record, &lost));
    renumber(all);
    true
}

fn copy_delivery(all: &mut Vec<Record>, number: usize, change: impl Fn(&mut Value)) -> bool {
    let Some(at) = nth(all, number, is_first) else { return false };
    let mut copy = all[at].clone();
    change(&mut copy.value);
    insert(all, at + 1, copy)
}

fn change_first(all: &mut [Record], number: usize, change: impl Fn(&mut Value)) -> bool {
    // Another consumer makes two holders only where the one before still holds something.
    let holding = |at: usize| at > 0 && all[at - 1].f == "dequeue" && is_first(&all[at]);
    let both: Vec<usize> = (0..all.len()).filter(|at| holding(*at)).collect();
    let Some(at) = both.get(number % both.len().max(1)) else { return false };
    change(&mut all[*at].value);
    true
}

fn refused(all: &[Record], number: usize) -> Option<usize> {
    nth(all, number, |record| record.f == "enqueue" && record.kind == Kind::Fail)
}

fn deliver_refused(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = refused(all, number) else { return false };
    let Some(mut delivery) = all.iter().find(|record| is_first(record)).cloned() else { return false };
    delivery.value["value"] = all[at].value["value"].clone();
    delivery.value["queue"] = all[at].value["queue"].clone();
    insert(all, at + 1, delivery)
}

fn confirm_refused(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = refused(all, number) else { return false };
    let mut confirm = all[at].clone();
    confirm.kind = Kind::Ok;
    insert(all, at + 1, confirm)
}

fn again_after_proof(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.f == "ack" && confirmed(all, record)) else { return false };
    all[at].settle = Some(Settle::Proven);
    let delivery = all.iter().rev().find(|record| record.f == "dequeue" && same_message(record, &all[at])).cloned();
    let Some(mut delivery) = delivery else { return false };
    delivery.value["redelivered"] = json!(true);
    delivery.value["acquired"] = json!(9);
    insert(all, at + 1, delivery)
}

/// A message comes once, its consumer ends, and it never comes again.
fn abandon(all: &mut Vec<Record>, number: usize) -> bool {
    let once = |record: &Record| {
        is_first(record)
            && confirmed(all, record)
            && all.iter().filter(|other| other.f == "dequeue" && same_message(other, record)).count() == 1
    };
    let Some(at) = nth(all, number, once) else { return false };
    let lost = all[at].clone();
    all.retain(|record| record.f != "ack" || !same_message(record, &lost));
    renumber(all);
    true
}

fn process_of(record: &Record) -> Option<String> {
    record.value["value"].as_str()?.split_once('-').map(|(process, _)| process.to_owned())
}

/// Two first deliveries of one publisher's to one consumer.
fn swap_firsts(all: &mut [Record], number: usize) -> bool {
    let firsts = places(all, |record| is_first(record) && confirmed(all, record));
    let pair = |a: usize, b: usize| {
        process_of(&all[a]) == process_of(&all[b])
            && all[a].value["consumer"] == all[b].value["consumer"]
            && all[a].value["queue"] == all[b].value["queue"]
    };
    let pairs: Vec<(usize, usize)> =
        firsts.iter().flat_map(|a| firsts.iter().filter(|b| *b > a && pair(*a, **b)).map(|b| (*a, *b))).collect();
    let Some((a, b)) = pairs.get(number % pairs.len().max(1)).copied() else { return false };
    let value = all[a].value["value"].take();
    all[a].value["value"] = all[b].value["value"].take();
    all[b].value["value"] = value;
    true
}

fn serve_ended(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.f == "end") else { return false };
    let Some(mut delivery) = all[..at].iter().find(|record| is_first(record)).cloned() else { return false };
    delivery.value["consumer"] = all[at].value["consumer"].clone();
    delivery.value["redelivered"] = json!(true);
    delivery.value["acquired"] = json!(7);
    insert(all, at + 1, delivery)
}

/// A message waits for 20 s before it is delivered to a consumer that holds nothing.
fn stand_still(all: &mut [Record], _: usize) -> bool {
    let last = places(all, |record| record.f == "enqueue" && record.kind == Kind::Ok).pop();
    let Some(at) = last else { return false };
    for record in &mut all[at + 1..] {
        record.time += 20_000_000_000;
    }
    true
}

fn pass_over(all: &mut Vec<Record>, _: usize) -> bool {
    let Some(consume) = all.iter().find(|record| record.f == "consume").cloned() else { return false };
    let Some(at) = all.iter().position(|record| record.value["phase"] == "final") else { return false };
    let mut better = consume;
    better.value["consumer"] = json!(998);
    better.value["priority"] = json!(5);
    better.time = all[at].time;
    insert(all, at + 1, better)
}

/// Five seconds pass in the middle of the run.
fn silence(all: &mut [Record]) -> bool {
    let Some(heal) = all.iter().position(|record| record.value["phase"] == "heal") else { return false };
    for record in &mut all[heal / 2..] {
        record.time += 5_000_000_000;
    }
    true
}

fn lose_dead(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.value["deaths"].is_array()) else { return false };
    let lost = all[at].value["value"].clone();
    all.retain(|record| record.value["value"] != lost || record.value["queue"] != 1);
    renumber(all);
    true
}

/// A read finds what an earlier one of its key found, though something was written since.
fn stale_read(all: &mut [Record], number: usize) -> bool {
    let older = |all: &[Record], at: usize| {
        let earlier = |record: &&Record| {
            is_read(record)
                && record.value["key"] == all[at].value["key"]
                && record.value["version"] != all[at].value["version"]
        };
        all[..at].iter().find(earlier).map(|record| (record.value["value"].clone(), record.value["version"].clone()))
    };
    let snapshot = all.to_owned();
    let Some(at) = nth(all, number, |record| is_read(record) && older(&snapshot, record.index as usize).is_some())
    else {
        return false;
    };
    let Some((value, version)) = older(all, at) else { return false };
    (all[at].value["value"], all[at].value["version"]) = (value, version);
    true
}

fn cas_on_wrong_version(all: &mut [Record], number: usize) -> bool {
    let failed = |record: &Record| record.f == "cas" && record.kind == Kind::Ok && record.value["done"] == false;
    change_nth(all, number, failed, |record| record.value["done"] = json!(true))
}

fn go_back(all: &mut [Record], number: usize) -> bool {
    let later = |all: &[Record], at: usize| {
        let before = |record: &Record| {
            is_read(record) && record.process == all[at].process && record.value["key"] == all[at].value["key"]
        };
        is_read(&all[at]) && all[..at].iter().any(|record| before(record) && record.value["version"].as_u64() > Some(0))
    };
    let snapshot = all.to_owned();
    change_nth(
        all,
        number,
        |record| later(&snapshot, record.index as usize),
        |record| record.value["version"] = json!(1),
    )
}

fn is_txn(record: &Record, kind: Kind) -> bool {
    record.f == "txn" && record.kind == kind
}

/// What was added is in no list.
fn lose_append(all: &mut [Record], number: usize) -> bool {
    let ops = |record: &Record| record.value["ops"].as_array().cloned().unwrap_or_default();
    let appends: Vec<(String, u64)> = all
        .iter()
        .filter(|record| is_txn(record, Kind::Ok))
        .flat_map(ops)
        .filter_map(|op| Some((op["key"].as_str()?.to_owned(), op["append"].as_u64()?)))
        .collect();
    let Some((key, value)) = appends.get(appends.len() / 3 + number % 20) else { return false };
    for record in all.iter_mut().filter(|record| is_txn(record, Kind::Ok)) {
        for op in record.value["ops"].as_array_mut().into_iter().flatten().filter(|op| op["key"] == **key) {
            if let Some(list) = op["read"].as_array_mut() {
                list.retain(|found| found != value);
            }
        }
    }
    true
}

/// A read that ends a list, with something behind it that a failed transaction added.
fn aborted_read(all: &mut [Record], number: usize) -> bool {
    let appends = |record: &Record| {
        let ops = record.value["ops"].as_array().into_iter().flatten();
        ops.filter_map(|op| Some((op["key"].as_str()?.to_owned(), op["append"].as_u64()?))).next()
    };
    let failed = nth(all, number, |record| is_txn(record, Kind::Fail) && appends(record).is_some());
    let Some((key, value)) = failed.and_then(|at| appends(&all[at])) else { return false };
    let last = all.iter_mut().rev().find(|record| is_txn(record, Kind::Ok));
    let ops = last.and_then(|record| record.value["ops"].as_array_mut());
    let Some(op) = ops.and_then(|ops| ops.iter_mut().find(|op| op["key"] == *key)) else { return false };
    push(&mut op["read"], json!(value));
    true
}

/// Changes the list that one read found, where it has at least three values.
fn change_list(all: &mut [Record], number: usize, change: impl Fn(&mut Vec<Value>)) -> bool {
    let long = |op: &Value| op["read"].as_array().is_some_and(|list| list.len() > 2);
    let reads = |record: &Record| {
        is_txn(record, Kind::Ok) && record.value["ops"].as_array().is_some_and(|ops| ops.iter().any(long))
    };
    let Some(at) = nth(all, number, reads) else { return false };
    let ops = all[at].value["ops"].as_array_mut().into_iter().flatten();
    let lists = ops.filter(|op| long(op)).filter_map(|op| op["read"].as_array_mut());
    lists.take(1).for_each(change);
    true
}

fn missing_object(all: &mut [Record], number: usize) -> bool {
    change_nth(
        all,
        number % 9,
        |record| is_list(record) && record.value["names"][0].is_string(),
        |record| {
            if let Some(names) = record.value["names"].as_array_mut() {
                names.remove(0);
            }
        },
    )
}

/// On all nodes, so that only the delete tells.
fn resurrect(all: &mut [Record], number: usize) -> bool {
    let Some(at) = nth(all, number, |record| record.f == "delete" && record.kind == Kind::Ok) else { return false };
    let deleted = all[at].value.clone();
    for record in all.iter_mut().filter(|record| is_list(record) && record.value["kind"] == deleted["kind"]) {
        push(&mut record.value["names"], deleted["name"].clone());
    }
    true
}

fn two_winners(all: &mut [Record], number: usize) -> bool {
    change_nth(all, number, |record| record.f == "create" && record.kind == Kind::Fail, |record| record.kind = Kind::Ok)
}

fn vanish(all: &mut [Record], number: usize) -> bool {
    let told = |all: &[Record], of: &Record| {
        all.iter().any(|record| record.f == "gone" && record.value["name"] == of.value["name"])
    };
    let snapshot = all.to_owned();
    let lives = |record: &Record| record.f == "exists" && record.value["found"] == true && !told(&snapshot, record);
    change_nth(all, number, lives, |record| record.value["found"] = json!(false))
}

/// A node is alone from before a call until after its reply.
fn enable_cut_off(all: &mut Vec<Record>, number: usize) -> bool {
    let Some(ok) = nth(all, number, |record| record.f == "enable" && record.kind == Kind::Ok) else { return false };
    let fault = |f: &str| {
        let value = json!({"id": "partition-random-node-0", "targets": [1], "effective": true});
        Record { time: 0, ..Record::new(Actor::Nemesis, Kind::Info, f, value) }
    };
    let start = fault("partition-random-node-start");
    let stop = fault("partition-random-node-stop");
    all.insert(ok + 1, stop);
    all.insert(ok - 1, start);
    renumber(all);
    true
}
