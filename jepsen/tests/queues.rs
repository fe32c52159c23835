//! The workloads over queues, on real nodes, with and without one that is killed.

use std::collections::{BTreeMap, BTreeSet};

use crate::loopback::{Break, Run, history};
use serde_json::Value;
use warren_jepsen::check::Verdict;
use warren_jepsen::check::history::{Consumer, Event, Operation, Process, Queue, Value as Message};
use warren_jepsen::check::total_queue::{TotalQueue, Until};
use warren_jepsen::check::{order, redelivery, single_active};
use warren_jepsen::history::{Actor, Kind, Record};

fn number(value: &Value, key: &str) -> u64 {
    value[key].as_u64().unwrap_or_else(|| panic!("{key} in {value}"))
}

fn message(value: &Value) -> Message {
    let (process, counter) = value["value"].as_str().and_then(|text| text.split_once('-')).expect("a value");
    Message::new(process.parse().unwrap(), counter.parse().unwrap())
}

fn event(record: &Record) -> Option<Event> {
    let told = &record.value;
    let consumer = || Consumer(number(told, "consumer"));
    Some(match (record.f.as_str(), record.kind) {
        ("enqueue", Kind::Invoke) => Event::Publish { value: message(told), priority: None, may_expire: false },
        ("enqueue", Kind::Ok) => Event::Confirm { value: message(told) },
        ("enqueue", Kind::Fail) => Event::Refuse { value: message(told) },
        ("dequeue", Kind::Ok) => Event::Deliver {
            value: message(told),
            consumer: consumer(),
            redelivered: told["redelivered"].as_bool().unwrap(),
            acquired: told["acquired"].as_u64().map(|count| count as u32),
            got: told["got"].as_bool().unwrap(),
        },
        ("ack", Kind::Ok) => Event::Settle { value: message(told), consumer: consumer(), proven: false },
        ("nack", Kind::Ok) => Event::Return { value: message(told), consumer: consumer() },
        ("reject", Kind::Ok) => Event::Reject { value: message(told), consumer: consumer() },
        ("end", Kind::Ok) => Event::End { consumer: consumer() },
        ("timed_out", Kind::Ok) => Event::TimedOut { consumer: consumer() },
        _ => return None,
    })
}

/// The operations on each queue.
fn operations(history: &[Record]) -> BTreeMap<u64, Vec<Operation>> {
    let mut all: BTreeMap<u64, Vec<Operation>> = BTreeMap::new();
    for record in history {
        let (Some(event), Actor::Process(process)) = (event(record), record.process) else { continue };
        let queue = number(&record.value, "queue");
        let operation = Operation { at_ns: record.time, process: Process(process), queue: Queue(queue), event };
        all.entry(queue).or_default().push(operation);
    }
    all
}

/// Every node says of every queue that it is empty.
fn assert_drained(history: &[Record], queues: usize) {
    let drains: Vec<&Record> = history.iter().filter(|record| record.f == "drain").collect();
    assert_eq!(drains.len(), 3 * queues, "{drains:?}");
    for drain in drains {
        assert_eq!(drain.kind, Kind::Ok, "{drain:?}");
        let depth = (number(&drain.value, "messages_ready"), number(&drain.value, "messages_unacknowledged"));
        assert_eq!(depth, (0, 0), "{drain:?}");
    }
}

/// What was confirmed came out, and what came out says whether it did before.
fn assert_nothing_lost(history: &[Record], queues: usize, at_least: u64) {
    let all = operations(history);
    assert_eq!(all.len(), queues);
    let mut confirmed = 0;
    for (queue, operations) in &all {
        let mut checker = TotalQueue::new(Until::Delivered);
        operations.iter().for_each(|operation| checker.observe(operation));
        assert_eq!(checker.verdict(), Verdict::Valid, "queue {queue}");
        assert_eq!(redelivery::check(operations), Verdict::Valid, "queue {queue}");
        confirmed += checker.counts().confirmed;
    }
    assert!(confirmed > at_least, "{confirmed} confirmed");
}

fn count(history: &[Record], f: &str, kind: Kind) -> usize {
    history.iter().filter(|record| record.f == f && record.kind == kind).count()
}

/// A process whose operation nobody knows the end of does nothing after the replies that were still to come.
fn assert_processes_replaced(history: &[Record]) {
    let mut unknown = BTreeSet::new();
    for record in history.iter().filter(|record| record.f == "enqueue") {
        match record.kind {
            Kind::Info => drop(unknown.insert(record.process)),
            Kind::Invoke => assert!(!unknown.contains(&record.process), "{record:?}"),
            Kind::Ok | Kind::Fail => {}
        }
    }
}

#[test]
fn what_goes_into_a_queue_comes_out() {
    let history = history(Run::of("queue", false));
    assert_nothing_lost(&history, 1, 200);
    assert_drained(&history, 1);
    assert_eq!(count(&history, "enqueue", Kind::Info) + count(&history, "enqueue", Kind::Fail), 0);
    let nodes: BTreeSet<_> = history.iter().filter(|record| record.f == "enqueue").map(|record| record.node).collect();
    assert_eq!(nodes.len(), 3);
    for word in ["nack", "consume", "end"] {
        assert!(count(&history, word, Kind::Ok) > 0, "no {word}");
    }
    // Both kinds of consumers got some: the clients work for eight seconds, what comes later is the drain's.
    for gets in [true, false] {
        let before_drain = history.iter().filter(|record| record.time < 8_000_000_000);
        assert!(before_drain.filter(|record| record.value["got"] == gets).count() > 0, "{gets}");
    }
}

#[test]
fn the_same_holds_where_a_node_is_killed() {
    let kinds: [&'static [&'static str]; 2] =
        [&["--pipeline", "8", "--consumer", "polling"], &["--pipeline", "8", "--consumer", "async"]];
    for (node, options) in kinds.into_iter().enumerate() {
        let run = Run { breaks: Break::Kill(node), seconds: 12, options, ..Run::of("queue", false) };
        let history = history(run);
        assert_nothing_lost(&history, 1, 200);
        assert_drained(&history, 1);
        assert_processes_replaced(&history);
        let on_node = history.iter().filter(|record| record.node == Some(node)).map(|record| record.time);
        let times: Vec<u64> = on_node.collect();
        let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
        assert!(longest > Some(3_000_000_000), "the node was not away: {longest:?}");
    }
}

#[test]
fn twenty_queues_lose_nothing() {
    let run = Run { breaks: Break::Kill(2), seconds: 12, ..Run::of("queue-multi", false) };
    let history = history(run);
    assert_nothing_lost(&history, 20, 200);
    assert_drained(&history, 20);
}

#[test]
fn each_publishers_messages_come_in_order() {
    let history = history(Run { breaks: Break::Kill(0), seconds: 12, ..Run::of("queue-order", false) });
    assert_nothing_lost(&history, 2, 200);
    assert_drained(&history, 2);
    for (queue, operations) in operations(&history) {
        assert_eq!(order::check(&operations), Verdict::Valid, "queue {queue}");
    }
}

#[test]
fn dead_letters_are_in_one_of_two_queues() {
    let run = Run { seconds: 12, breaks: Break::Kill(1), ..Run::of("dead-letter", false) };
    let history = history(run);
    assert_drained(&history, 2);
    let mut done = BTreeSet::new();
    let mut reasons = BTreeMap::<String, usize>::new();
    for record in history.iter().filter(|record| matches!(record.f.as_str(), "ack" | "dequeue")) {
        if record.f == "ack" || record.value["queue"] == 1 {
            done.insert(message(&record.value));
        }
        let deaths = record.value["deaths"].as_array().into_iter().flatten();
        deaths.for_each(|death| *reasons.entry(death["reason"].as_str().unwrap().to_owned()).or_default() += 1);
    }
    let confirmed = history.iter().filter(|record| record.f == "enqueue" && record.kind == Kind::Ok);
    let confirmed: BTreeSet<_> = confirmed.map(|record| message(&record.value)).collect();
    let lost: Vec<_> = confirmed.difference(&done).collect();
    assert!(lost.is_empty() && confirmed.len() > 200, "{} of {} are lost: {lost:?}", lost.len(), confirmed.len());
    for reason in ["expired", "rejected", "delivery_limit"] {
        assert!(reasons.contains_key(reason), "{reasons:?}");
    }
    assert!(history.iter().any(|record| record.value["counted"] == true));
}

#[test]
fn one_consumer_at_a_time_gets_messages() {
    let history = history(Run { seconds: 25, ..Run::of("sac", false) });
    assert_nothing_lost(&history, 1, 400);
    assert_drained(&history, 1);
    let mut operations = operations(&history).remove(&0).unwrap();
    single_active::ends_when_they_may_have_been(&mut operations);
    assert_eq!(single_active::check(&operations), Verdict::Valid);
    let served = operations.iter().filter_map(|operation| match operation.event {
        Event::Deliver { consumer, got: false, .. } => Some(consumer),
        _ => None,
    });
    let served: BTreeSet<Consumer> = served.collect();
    assert!(served.len() > 3, "{served:?}");
}
