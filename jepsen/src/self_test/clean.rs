//! Small models of what is tested, which leave histories that are in order.

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::Case;
use super::book::Book;
use crate::history::{Kind, Record};
use crate::random::Streams;
use crate::workload::REPLICAS;

/// The workloads, one for each number of a clean history.
pub(super) const WORKLOADS: [&str; 27] = [
    "queue",
    "queue-multi",
    "queue-order",
    "sac",
    "dead-letter",
    "register",
    "register-local",
    "meta-append",
    "meta-set",
    "unique-create",
    "meta-refs",
    "exclusive",
    "flag-enable",
    "members",
    "queue",
    "sac",
    "dead-letter",
    "register",
    "meta-append",
    "meta-set",
    "dead-letter-once",
    "dead-letter-default",
    "classic",
    "classic-local",
    "log",
    "shovel",
    "mqtt",
];

/// A history of a number, the same each time.
pub(super) fn case(seed: u64) -> Case {
    let workload = WORKLOADS[seed as usize % WORKLOADS.len()];
    let mut random = Streams::new(seed).stream("self-test");
    Case { workload, seed, history: history(workload, &mut random) }
}

fn history(workload: &'static str, random: &mut ChaCha8Rng) -> Vec<Record> {
    let mut book = Book::new(workload);
    match workload {
        "queue-multi" => queues(&mut book, random, 3, false),
        "sac" => queues(&mut book, random, 1, true),
        "queue" | "queue-order" | "classic-local" => queues(&mut book, random, 1, false),
        "classic" => {
            book.client(0, Kind::Ok, REPLICAS, json!({"count": 3}));
            queues(&mut book, random, 1, false);
        }
        "dead-letter" | "dead-letter-once" | "dead-letter-default" => dead_letters(&mut book, random),
        "log" => stream(&mut book),
        "shovel" => shovel(&mut book),
        "mqtt" => mqtt(&mut book),
        "register" => registers(&mut book, random, false),
        "register-local" => registers(&mut book, random, true),
        "meta-append" => lists(&mut book, random),
        "meta-set" => objects(&mut book, random),
        "unique-create" => names(&mut book, random),
        "meta-refs" => exports(&mut book, random),
        "exclusive" => owners(&mut book, random),
        "flag-enable" => flags(&mut book, random),
        _ => members(&mut book, random),
    }
    book.finish()
}

/// A queue: returned messages come first.
#[derive(Default)]
struct Model {
    ready: VecDeque<(String, u64)>,
    held: VecDeque<(String, u64)>,
    consumer: u64,
}

fn queues(book: &mut Book, random: &mut ChaCha8Rng, count: u64, single: bool) {
    let mut queues: Vec<Model> = (0..count).map(|queue| Model { consumer: queue * 1000, ..Model::default() }).collect();
    let mut counters: BTreeMap<u64, u64> = BTreeMap::new();
    (0..count).for_each(|queue| consume(book, queue, queue * 1000));
    for step in 0..400 {
        if step % 20 == 0 {
            book.bystanders();
        }
        let queue = random.random_range(0..count);
        let model = &mut queues[queue as usize];
        match random.random_range(0..20) {
            0..8 => publish(book, random, queue, model, &mut counters),
            8..14 => deliver(book, queue, model),
            14..18 => settle_held(book, queue, model, "ack"),
            18 => settle_held(book, queue, model, "nack"),
            _ => change(book, queue, model),
        }
    }
    book.healed();
    for (queue, model) in (0..).zip(&mut queues) {
        drain(book, queue, model);
        if single {
            book.wait_ms(11_000);
            publish(book, random, queue, model, &mut counters);
            drain(book, queue, model);
        }
        let depth = json!({"queue": queue, "messages_ready": 0, "messages_unacknowledged": 0, "node": 0});
        book.client(90, Kind::Ok, "drain", depth);
    }
}

fn drain(book: &mut Book, queue: u64, model: &mut Model) {
    while !model.ready.is_empty() || !model.held.is_empty() {
        deliver(book, queue, model);
        settle_held(book, queue, model, "ack");
    }
}

fn consume(book: &mut Book, queue: u64, consumer: u64) {
    book.client(50, Kind::Ok, "consume", json!({"queue": queue, "consumer": consumer, "priority": 0}));
}

fn publish(book: &mut Book, random: &mut ChaCha8Rng, queue: u64, model: &mut Model, counters: &mut BTreeMap<u64, u64>) {
    let publisher = random.random_range(1..4);
    let counter = counters.entry(publisher).or_default();
    *counter += 1;
    let value = format!("{publisher}-{counter}");
    let asked = json!({"queue": queue, "value": value});
    book.client(publisher, Kind::Invoke, "enqueue", asked.clone());
    match random.random_range(0..30) {
        0 => book.failed(publisher, "enqueue", asked, "refused"),
        1 => {
            book.client(publisher, Kind::Info, "enqueue", asked);
            model.ready.push_back((value, 0));
        }
        2 => book.client(publisher, Kind::Info, "enqueue", asked),
        _ => {
            book.client(publisher, Kind::Ok, "enqueue", asked);
            model.ready.push_back((value, 0));
        }
    }
}

fn deliver(book: &mut Book, queue: u64, model: &mut Model) {
    let Some((value, acquired)) = model.ready.pop_front() else { return };
    let told = json!({
        "queue": queue, "value": value, "consumer": model.consumer, "redelivered": acquired > 0, "acquired": acquired,
        "delivery_count": null, "got": false,
    });
    book.client(50, Kind::Ok, "dequeue", told);
    model.held.push_back((value, acquired));
}

fn settle_held(book: &mut Book, queue: u64, model: &mut Model, f: &str) {
    let requeues = f == "nack";
    let Some((value, acquired)) = (if requeues { model.held.pop_back() } else { model.held.pop_front() }) else {
        return;
    };
    book.client(50, Kind::Ok, f, json!({"queue": queue, "value": value, "consumer": model.consumer}));
    if requeues {
        model.ready.push_front((value, acquired + 1));
    }
}

fn change(book: &mut Book, queue: u64, model: &mut Model) {
    book.client(50, Kind::Ok, "end", json!({"queue": queue, "consumer": model.consumer}));
    model.consumer += 1;
    consume(book, queue, model.consumer);
    while let Some((value, acquired)) = model.held.pop_back() {
        model.ready.push_front((value, acquired + 1));
    }
}

fn dead_letters(book: &mut Book, random: &mut ChaCha8Rng) {
    for counter in 1..120 {
        let value = format!("1-{counter}");
        let asked = json!({"queue": 0, "value": value});
        book.done(1, "enqueue", asked.clone(), asked);
        let reason = ["rejected", "expired", "delivery_limit", "none"][random.random_range(0..4)];
        let delivery = |queue: u64| json!({"queue": queue, "value": value, "consumer": queue, "redelivered": false, "acquired": 0});
        let settle_held = |queue: u64| json!({"queue": queue, "value": value, "consumer": queue});
        if reason != "expired" {
            book.client(2, Kind::Ok, "dequeue", delivery(0));
            book.client(2, Kind::Ok, if reason == "none" { "ack" } else { "reject" }, settle_held(0));
        }
        if reason != "none" {
            let mut dead = delivery(1);
            dead["deaths"] = json!([{"queue": "jepsen.queue.0", "reason": reason, "count": 1}]);
            book.client(3, Kind::Ok, "dequeue", dead);
            book.client(3, Kind::Ok, "ack", settle_held(1));
        }
    }
    book.healed();
    for queue in 0..2 {
        book.client(
            90,
            Kind::Ok,
            "drain",
            json!({"queue": queue, "messages_ready": 0, "messages_unacknowledged": 0, "node": 0}),
        );
    }
}

fn stream(book: &mut Book) {
    let mut entries = Vec::new();
    for offset in 0..20 {
        let value = format!("1-{offset}");
        let asked = json!({"queue": 0, "value": value});
        book.done(1, "enqueue", asked.clone(), asked);
        entries.push(json!([offset, value]));
    }
    book.healed();
    book.client(2, Kind::Ok, "replay", json!({"entries": entries}));
}

fn shovel(book: &mut Book) {
    for counter in 0..20 {
        let at = |queue: u64| json!({"queue": queue, "value": format!("1-{counter}")});
        book.done(1, "enqueue", at(0), at(0));
        book.client(2, Kind::Ok, "dequeue", at(1));
    }
    book.healed();
}

fn mqtt(book: &mut Book) {
    for counter in 0..20 {
        for f in ["publish", "acknowledged", "receive"] {
            book.client(1, Kind::Ok, f, json!({"message": format!("1-{counter}"), "qos": 1 + counter % 2}));
        }
    }
    book.healed();
    book.client(1, Kind::Ok, "drained", json!({}));
}

fn registers(book: &mut Book, random: &mut ChaCha8Rng, local: bool) {
    let mut held: BTreeMap<String, (Value, u64)> = BTreeMap::new();
    let mut versions = 10;
    for count in 0..300u64 {
        let process = random.random_range(0..5);
        let key = format!("r{}", count / 100);
        let now = held.entry(key.clone()).or_insert((Value::Null, 0));
        versions += 1;
        match random.random_range(0..10) {
            0..5 => {
                let asked = json!({"key": key, "value": null, "local": local});
                book.done(
                    process,
                    "read",
                    asked,
                    json!({"key": key, "value": now.0, "version": now.1, "local": local}),
                );
            }
            5..8 => {
                *now = (json!(count), versions);
                let asked = json!({"key": key, "value": count});
                book.done(process, "write", asked, json!({"key": key, "value": count, "version": versions}));
            }
            _ => {
                let (expected, done) = if random.random() { (now.1, true) } else { (now.1 + 1_000_000, false) };
                let mut asked = json!({"key": key, "expected_version": expected, "value": count});
                book.client(process, Kind::Invoke, "cas", asked.clone());
                if done {
                    *now = (json!(count), versions);
                }
                (asked["done"], asked["version"]) = (json!(done), json!(now.1));
                book.client(process, Kind::Ok, "cas", asked);
            }
        }
    }
    book.healed();
}

fn lists(book: &mut Book, random: &mut ChaCha8Rng) {
    let mut held: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut next = 0;
    for _ in 0..200 {
        let process = random.random_range(0..4);
        let mut asked = Vec::new();
        let mut replied = Vec::new();
        let failed = random.random_range(0..20) == 0;
        let before = held.clone();
        for _ in 0..random.random_range(1..5) {
            let key = ["a", "b", "c"][random.random_range(0..3)];
            let list = held.entry(key.to_owned()).or_default();
            if random.random() {
                next += 1;
                list.push(next);
                asked.push(json!({"append": next, "key": key}));
                replied.push(json!({"append": next, "key": key}));
            } else {
                asked.push(json!({"read": null, "key": key}));
                replied.push(json!({"read": list, "key": key}));
            }
        }
        if failed {
            held = before;
            book.client(process, Kind::Invoke, "txn", json!({"ops": asked}));
            book.failed(process, "txn", json!({"ops": asked}), "aborted");
        } else {
            book.done(process, "txn", json!({"ops": asked}), json!({"ops": replied}));
        }
    }
    let reads: Vec<Value> = held.iter().map(|(key, list)| json!({"read": list, "key": key})).collect();
    book.done(0, "txn", json!({"ops": reads}), json!({"ops": reads}));
    book.healed();
}

fn objects(book: &mut Book, random: &mut ChaCha8Rng) {
    let mut there: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for count in 0..150 {
        let kind = ["queue", "exchange", "binding"][random.random_range(0..3)];
        let names = there.entry(kind).or_default();
        let process = random.random_range(0..4);
        if random.random_range(0..3) > 0 || names.is_empty() {
            let of = json!({"kind": kind, "name": format!("x{count}")});
            names.push(format!("x{count}"));
            book.done(process, "declare", of.clone(), of);
        } else {
            let name = names.swap_remove(random.random_range(0..names.len()));
            let of = json!({"kind": kind, "name": name});
            book.done(process, "delete", of.clone(), of);
        }
    }
    book.healed();
    for node in 0..3 {
        for (kind, names) in &there {
            let asked = json!({"node": node, "kind": kind, "names": null, "final": true});
            book.done(9, "list", asked, json!({"node": node, "kind": kind, "names": names, "final": true}));
        }
    }
}

fn names(book: &mut Book, random: &mut ChaCha8Rng) {
    for incarnation in 0..20 {
        let name = format!("n{}", incarnation / 4);
        let of = |slot: u64| json!({"name": name, "arguments": format!("a{slot}"), "incarnation": incarnation});
        let winner = random.random_range(0..5);
        for slot in 0..5 {
            book.client(slot, Kind::Invoke, "create", of(slot));
        }
        book.client(winner, Kind::Ok, "create", of(winner));
        for slot in (0..5).filter(|slot| *slot != winner) {
            book.failed(slot, "create", of(slot), "PRECONDITION_FAILED (406)");
        }
        let destroyed = json!({"name": name, "incarnation": incarnation});
        book.done(0, "destroy", destroyed.clone(), destroyed);
    }
    book.healed();
}

fn exports(book: &mut Book, random: &mut ChaCha8Rng) {
    for _ in 0..40 {
        let count = random.random_range(1..5);
        let names = |letter: &str| (0..count).map(|number| format!("{letter}{number}")).collect::<Vec<_>>();
        let exchanges = names("x");
        let queues = names("q");
        let bindings: Vec<Value> = exchanges.iter().zip(&queues).map(|(x, q)| json!([x, q, "k"])).collect();
        let auto = json!({"kind": "exchange", "name": "x0", "auto_delete": true});
        book.done(1, "declare", auto.clone(), auto);
        let bound = json!({"kind": "binding", "name": "x0->q0"});
        book.done(1, "declare", bound.clone(), bound);
        book.done(1, "export", json!({}), json!({"exchanges": exchanges, "queues": queues, "bindings": bindings}));
    }
    book.healed();
}

fn owners(book: &mut Book, random: &mut ChaCha8Rng) {
    for owner in 0..10u64 {
        let name = format!("e{owner}");
        let of = json!({"name": name, "node": owner % 3, "exclusive": true});
        book.client(owner, Kind::Ok, "own", of.clone());
        for node in 0..3 {
            book.client(owner, Kind::Ok, "exists", json!({"name": name, "node": node, "found": true}));
        }
        book.done(owner, "heard", of.clone(), of.clone());
        if random.random() {
            book.client(owner, Kind::Ok, "gone", of.clone());
        }
        book.client(owner, Kind::Ok, "owner_end", of);
    }
    book.healed();
    book.wait_ms(61_000);
    for owner in 0..10 {
        book.client(20, Kind::Ok, "exists", json!({"name": format!("e{owner}"), "node": 0, "found": false}));
    }
}

fn flags(book: &mut Book, random: &mut ChaCha8Rng) {
    let mut enabled: Vec<String> = Vec::new();
    let look = |book: &mut Book, node: u64, enabled: &[String], last: bool| {
        let told = json!({"node": node, "enabled": enabled, "changing": [], "final": last});
        book.done(node, "flags", json!({"node": node}), told);
    };
    for count in 0..12 {
        let of = json!({"flag": format!("f{count}")});
        book.client(5, Kind::Invoke, "enable", of.clone());
        if random.random_range(0..4) == 0 {
            book.failed(5, "enable", of, "missing_clustered_nodes");
        } else {
            book.client(5, Kind::Ok, "enable", of);
            enabled.push(format!("f{count}"));
        }
        look(book, random.random_range(0..3), &enabled, false);
    }
    book.healed();
    (0..3).for_each(|node| look(book, node, &enabled, true));
}

fn members(book: &mut Book, random: &mut ChaCha8Rng) {
    for _ in 0..10 {
        let what = ["join", "forget", "add", "remove"][random.random_range(0..4)];
        let of = json!({"what": what, "node": random.random_range(0..5)});
        book.done(0, "member", of.clone(), of);
    }
    book.healed();
    for queue in 0..3 {
        let told = json!({"queue": format!("q{queue}"), "members": ["n1", "n2", "n3"], "desired": ["n3", "n2", "n1"], "final": true});
        book.client(0, Kind::Ok, "members", told);
    }
}
