//! Recorded histories of queues, and what holds of every run.

use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::conditions::{Conditions, STALL};
use crate::dead_letter::Strategy;
use crate::faults::Faults;
use crate::outcome::{CheckResult, Validity};
use crate::record::{Actor, Kind, Record};
use crate::run_rules::{LogLine, logs, nemesis_effect, recovery, served_within};
use crate::{dead_letter, queue_records, single_active_rules};

/// Records of clients, a second apart; process 0 asks and gets a reply.
pub(super) fn told(records: &[(Kind, &str, Json)]) -> Vec<Record> {
    told_by(&records.iter().map(|(kind, f, value)| (0, *kind, *f, value.clone())).collect::<Vec<_>>())
}

/// The same by several processes. The process 99 is the nemesis.
pub(super) fn told_by(records: &[(u64, Kind, &str, Json)]) -> Vec<Record> {
    let record = |(index, (process, kind, f, value)): (u64, &(u64, Kind, &str, Json))| {
        let actor = if *process == 99 { Actor::Nemesis } else { Actor::Process(*process) };
        let node = (*process != 99).then_some(*process as usize);
        let record = Record::new(actor, *kind, f, value.clone());
        Record { index, time: index * 1_000_000_000, node, ..record }
    };
    (0..).zip(records).map(record).collect()
}

pub(super) fn refs(records: &[Record]) -> Vec<&Record> {
    records.iter().collect()
}

pub(super) fn conditions(history: &[Record]) -> Conditions {
    Conditions::of(3, history, &Faults::of(history))
}

/// The host has stalled for the last so many seconds.
fn stall(seconds: u64) -> (u64, Kind, &'static str, Json) {
    (99, Kind::Info, STALL, json!({"ms": seconds * 1000}))
}

fn message(n: u64) -> Json {
    json!({"queue": 0, "value": format!("1-{n}"), "consumer": 5, "redelivered": false, "acquired": 0})
}

fn enqueued(n: u64) -> Vec<(Kind, &'static str, Json)> {
    vec![(Kind::Invoke, "enqueue", message(n)), (Kind::Ok, "enqueue", message(n))]
}

fn consumed(n: u64) -> Vec<(Kind, &'static str, Json)> {
    vec![(Kind::Ok, "dequeue", message(n)), (Kind::Ok, "ack", message(n))]
}

fn drained() -> Vec<(Kind, &'static str, Json)> {
    let depth = json!({"queue": 0, "messages_ready": 0, "messages_unacknowledged": 0, "node": 0});
    vec![(Kind::Ok, "drain", depth)]
}

fn total(records: Vec<(Kind, &str, Json)>) -> CheckResult {
    let history = told(&records);
    queue_records::total_queue(&refs(&history), &Faults::of(&history))
}

#[test]
fn what_is_confirmed_delivered_and_drained_is_valid_and_counted() {
    let open = vec![(Kind::Invoke, "enqueue", message(3)), (Kind::Info, "enqueue", message(3))];
    let outcome = total([enqueued(1), enqueued(2), open, consumed(1), consumed(2), consumed(3), drained()].concat());
    assert_eq!(outcome.valid, Validity::Valid, "{outcome:?}");
    let counts = ["attempts", "oks", "recovered", "lost"].map(|name| outcome.count(name));
    assert_eq!(counts, [3, 2, 1, 0]);
}

#[test]
fn lost_messages_are_counted_by_where_they_lie_and_examples_name_the_publish() {
    let there = [2, 4].into_iter().flat_map(consumed).collect();
    let outcome = total([(1..=5).flat_map(enqueued).collect(), there, drained()].concat());
    let counts = ["lost-prefix", "lost-middle", "lost-postfix", "lost"].map(|name| outcome.count(name));
    assert_eq!((outcome.valid, counts), (Validity::Invalid, [1, 1, 1, 3]));
    assert_eq!(outcome.examples[1].at, Some(4));
}

#[test]
fn a_message_that_a_consumer_never_settled_is_lost_with_an_empty_queue() {
    let pending = vec![(Kind::Ok, "dequeue", message(2))];
    let begin = [enqueued(1), enqueued(2), consumed(1), pending].concat();
    assert_eq!(total([begin.clone(), drained()].concat()).count("abandoned"), 1);
    assert_eq!(total([begin, consumed(2), drained()].concat()).valid, Validity::Valid);
    let without_replies = [enqueued(1), vec![(Kind::Ok, "dequeue", message(1))], drained()].concat();
    assert_eq!(total(without_replies).valid, Validity::Valid);
}

#[test]
fn a_queue_that_nobody_looked_at_is_unknown_and_one_that_is_not_empty_invalid() {
    assert_eq!(total([enqueued(1), consumed(1)].concat()).valid, Validity::Unknown);
    let left =
        vec![(Kind::Ok, "drain", json!({"queue": 0, "messages_ready": 0, "messages_unacknowledged": 3, "node": 1}))];
    let outcome = total([enqueued(1), consumed(1), left].concat());
    assert!(outcome.examples[0].what.contains("messages_unacknowledged = 3 on node 2"));
}

#[test]
fn a_dead_letter_arrives_once_for_a_reason_that_there_was() {
    let dead = |reason: &str, count: u64| {
        let deaths = json!([{"queue": "q", "reason": reason, "count": count}]);
        vec![
            (Kind::Ok, "dequeue", json!({"queue": 1, "value": "1-1", "consumer": 6, "deaths": deaths})),
            (Kind::Ok, "ack", json!({"queue": 1, "value": "1-1", "consumer": 6})),
        ]
    };
    let rejected = vec![(Kind::Ok, "dequeue", message(1)), (Kind::Ok, "reject", message(1))];
    let verdict_for = |parts: Vec<Vec<(Kind, &'static str, Json)>>| {
        let history = told(&[enqueued(1), parts.concat(), drained()].concat());
        dead_letter::check(&refs(&history), Strategy::AtLeastOnce)
    };
    assert_eq!(verdict_for(vec![rejected.clone(), dead("rejected", 1)]).valid, Validity::Valid);
    assert_eq!(verdict_for(vec![dead("expired", 1)]).valid, Validity::Valid);
    assert_eq!(verdict_for(vec![dead("rejected", 1)]).count("wrong-reason"), 1);
    assert_eq!(verdict_for(vec![dead("expired", 2)]).count("wrong-count"), 1);
    assert_eq!(verdict_for(vec![rejected]).count("lost"), 1);
    assert_eq!(verdict_for(vec![]).count("lost"), 1);

    // One of two messages arrived: only the default strategy of an older release promises no more.
    let history = told(&[enqueued(1), enqueued(2), dead("expired", 1), drained()].concat());
    let verdict_with = |strategy| dead_letter::check(&refs(&history), strategy);
    assert_eq!(verdict_with(Strategy::AtLeastOnce).valid, Validity::Invalid);
    assert_eq!(verdict_with(Strategy::ExactlyOnce).valid, Validity::Invalid);
    let once = verdict_with(Strategy::AtMostOnce);
    assert_eq!((once.valid, once.count("lost")), (Validity::Valid, 1));
    assert_eq!(verdict_for(vec![consumed(1)]).valid, Validity::Unknown);
}

#[test]
fn a_second_copy_of_a_dead_letter_is_told_from_a_redelivery() {
    let dead = |acquired: u64, reason: &str| {
        let deaths = json!([{"queue": "q", "reason": reason, "count": 1}]);
        let told =
            json!({"queue": 1, "value": "1-1", "redelivered": acquired > 0, "acquired": acquired, "deaths": deaths});
        (Kind::Ok, "dequeue", told)
    };
    let result = |deliveries: Vec<(Kind, &'static str, Json)>, strategy| {
        let rejected = vec![(Kind::Ok, "dequeue", message(1)), (Kind::Ok, "reject", message(1))];
        let ack = vec![(Kind::Ok, "ack", json!({"queue": 1, "value": "1-1"}))];
        let history = told(&[enqueued(1), rejected, deliveries, ack, drained()].concat());
        let outcome = dead_letter::check(&refs(&history), strategy);
        (outcome.valid, outcome.count("copies"))
    };
    assert_eq!(result(vec![dead(0, "expired"), dead(1, "expired")], Strategy::ExactlyOnce), (Validity::Valid, 0));
    for copies in [
        vec![dead(0, "expired"), dead(0, "expired")],
        vec![dead(1, "expired"), dead(1, "expired")],
        vec![dead(0, "expired"), dead(1, "rejected")],
    ] {
        assert_eq!(result(copies.clone(), Strategy::ExactlyOnce), (Validity::Invalid, 1));
        assert_eq!(result(copies, Strategy::AtLeastOnce), (Validity::Valid, 1));
    }
}

/// A consumer of queue 0 that is there, with some more that is known of it.
fn consumer(number: u64, more: Json) -> (u64, Kind, &'static str, Json) {
    let mut told = json!({"queue": 0, "consumer": number});
    more.as_object().into_iter().flatten().for_each(|(name, value)| told[name] = value.clone());
    (1, Kind::Ok, "consume", told)
}

/// What a consumer does with a message, or its end.
fn does(number: u64, f: &'static str, n: u64, acquired: u64) -> (u64, Kind, &'static str, Json) {
    let told = json!({"queue": 0, "consumer": number, "value": format!("1-{n}"), "acquired": acquired});
    (1, Kind::Ok, f, told)
}

fn publishes(numbers: std::ops::RangeInclusive<u64>) -> Vec<(u64, Kind, &'static str, Json)> {
    numbers.flat_map(enqueued).map(|(kind, f, value)| (1, kind, f, value)).collect()
}

/// Seconds in which nothing happens.
fn idle(seconds: usize) -> Vec<(u64, Kind, &'static str, Json)> {
    vec![(1, Kind::Ok, "nothing", json!({})); seconds]
}

fn lively(parts: &[&[(u64, Kind, &'static str, Json)]]) -> CheckResult {
    let history = told_by(&parts.concat());
    single_active_rules::liveness(&refs(&history), &conditions(&history), &Faults::of(&history))
}

#[test]
fn a_queue_with_a_consumer_does_not_stand_still() {
    let there = [consumer(5, json!({}))];
    let waits = |seconds| lively(&[&there, &publishes(1..=1), &idle(seconds), &[does(5, "dequeue", 1, 0)]]).valid;
    assert_eq!((waits(5), waits(11)), (Validity::Valid, Validity::Invalid));
    // A message that was requeued waits as well.
    let returned = [does(5, "dequeue", 1, 0), does(5, "nack", 1, 0)];
    let waits =
        |seconds| lively(&[&there, &publishes(1..=1), &returned, &idle(seconds), &[does(5, "dequeue", 1, 1)]]).valid;
    assert_eq!((waits(5), waits(12)), (Validity::Valid, Validity::Invalid));
    // A fault may stop it, and some time passes until it is over.
    let [start, stop] = fault(true);
    let waits = |broken, seconds| {
        let broken = [vec![start.clone()], idle(broken), vec![stop.clone()]].concat();
        lively(&[&there, &publishes(1..=1), &broken, &idle(seconds), &[does(5, "dequeue", 1, 0)]]).valid
    };
    assert_eq!((waits(30, 8), waits(30, 12)), (Validity::Valid, Validity::Invalid));
}

#[test]
fn the_next_consumer_is_served_soon_after_the_end_of_one() {
    let begin = |first: Json| {
        let both = vec![consumer(5, first), consumer(6, json!({}))];
        [both, publishes(1..=2), vec![does(5, "dequeue", 1, 0), does(5, "end", 0, 0)]].concat()
    };
    let gap = |first: Json, seconds| lively(&[&begin(first), &idle(seconds), &[does(6, "dequeue", 1, 1)]]);
    assert_eq!((gap(json!({}), 3).valid, gap(json!({}), 6).valid), (Validity::Valid, Validity::Invalid));
    // One that settles nothing keeps the queue until its time is over.
    let ignores = || json!({"timeout_ms": 3000});
    assert_eq!((gap(ignores(), 6).valid, gap(ignores(), 9).valid), (Validity::Valid, Validity::Invalid));
    assert_eq!(gap(json!({}), 3).count("gaps"), 1);
    let broken = lively(&[&fault(true), &begin(json!({})), &idle(6), &[does(6, "dequeue", 1, 1)]]);
    assert_eq!((broken.valid, broken.count("gaps")), (Validity::Valid, 0));
}

#[test]
fn when_all_is_well_the_consumer_with_the_highest_priority_is_served() {
    let well = [(99, Kind::Info, "phase", json!({"phase": "final"}))];
    let both = [consumer(5, json!({"priority": 1})), consumer(6, json!({"priority": 3}))];
    let served = |by| [&idle(2)[..], &publishes(1..=1), &[does(by, "dequeue", 1, 0)]].concat();
    assert_eq!(lively(&[&well, &both, &served(6)]).valid, Validity::Valid);
    assert_eq!(lively(&[&well, &both, &served(5)]).valid, Validity::Invalid);
    // Nobody looks at it while things are broken, and the best one may be gone.
    assert_eq!(lively(&[&both, &served(5)]).valid, Validity::Valid);
    assert_eq!(lively(&[&well, &both, &[does(6, "end", 0, 0)], &served(5)]).valid, Validity::Valid);
}

#[test]
fn what_a_replaced_consumer_settles_is_delivered_again() {
    let verdict_for = |parts: &[&[(u64, Kind, &'static str, Json)]]| {
        single_active_rules::late_settlements(&refs(&told_by(&parts.concat())))
    };
    let first = [does(5, "dequeue", 1, 0), does(5, "dequeue", 2, 0)];
    // The queue gives the first message to another consumer: it has taken both back.
    let replaced = [does(6, "dequeue", 1, 1), does(5, "ack", 2, 0)];
    let lost = verdict_for(&[&first, &replaced]);
    assert_eq!((lost.valid, lost.count("replaced"), lost.count("late-answers")), (Validity::Invalid, 1, 1));
    assert_eq!(verdict_for(&[&first, &replaced, &[does(6, "dequeue", 2, 1)]]).valid, Validity::Valid);
    // A delivery that was on its way to the replaced one says nothing.
    let on_its_way = [does(6, "dequeue", 2, 1), does(5, "dequeue", 2, 0), does(6, "ack", 2, 1)];
    assert_eq!(verdict_for(&[&first[..1], &on_its_way]).count("replaced"), 0);
    // One that was cancelled keeps what it holds, and one that must settle in time loses only what it holds too long.
    let cancelled = [does(5, "end", 0, 0), does(6, "dequeue", 1, 1), does(5, "ack", 2, 0)];
    assert_eq!(verdict_for(&[&first, &cancelled]).valid, Validity::Valid);
    assert_eq!(verdict_for(&[&[consumer(5, json!({"timeout_ms": 9}))], &first, &replaced]).valid, Validity::Valid);
}

#[test]
fn order_holds_over_all_consumers_of_one_after_the_other() {
    let second = |n| vec![(Kind::Ok, "dequeue", json!({"queue": 0, "value": format!("1-{n}"), "consumer": 6}))];
    let verdict_for = |parts: Vec<Vec<(Kind, &'static str, Json)>>| {
        let history = told(&[enqueued(1), enqueued(2), parts.concat()].concat());
        single_active_rules::order_of_all(&refs(&history), &Faults::of(&history)).valid
    };
    assert_eq!(verdict_for(vec![consumed(1), second(2)]), Validity::Valid);
    assert_eq!(verdict_for(vec![consumed(2), second(1)]), Validity::Invalid);
}

#[test]
fn a_consumer_may_hear_of_its_end_a_moment_after_the_next_one_is_served() {
    let verdict_for = |late_ns: u64| {
        let second = json!({"queue": 0, "value": "1-2", "consumer": 6});
        let end = json!({"queue": 0, "consumer": 5});
        let served = vec![(Kind::Ok, "dequeue", message(1)), (Kind::Ok, "dequeue", second), (Kind::Ok, "end", end)];
        let mut history = told(&[enqueued(1), enqueued(2), served].concat());
        history[6].time = history[5].time + late_ns;
        queue_records::single_active(&refs(&history), &Faults::of(&history)).valid
    };
    assert_eq!((verdict_for(200_000_000), verdict_for(900_000_000)), (Validity::Valid, Validity::Invalid));
}

fn fault(effective: bool) -> [(u64, Kind, &'static str, Json); 2] {
    let value = json!({"id": "kill-0", "targets": [0], "effective": effective, "why": "it lives"});
    [(99, Kind::Info, "kill-start", value.clone()), (99, Kind::Info, "kill-stop", value)]
}

#[test]
fn a_fault_without_effect_or_that_never_came_makes_a_run_unknown() {
    let verdict_for =
        |asked: &str, history: &[Record]| nemesis_effect(&[asked.to_owned()], history, &Faults::of(history)).valid;
    assert_eq!(verdict_for("kill", &told_by(&fault(true))), Validity::Valid);
    assert_eq!(verdict_for("kill:leader", &told_by(&fault(true))), Validity::Valid);
    assert_eq!(verdict_for("kill", &told_by(&fault(false))), Validity::Unknown);
    assert_eq!(
        (verdict_for("pause", &told_by(&fault(true))), verdict_for("none", &[])),
        (Validity::Unknown, Validity::Valid)
    );
}

#[test]
fn a_gate_that_was_not_passed_and_states_that_differ_are_found() {
    let verdict_for = |value| recovery(&told_by(&[(99, Kind::Info, "gate", value)])).valid;
    assert_eq!(
        verdict_for(json!({"passed": true, "seconds": 2, "digests": {"q": {"0": "a", "1": "a"}}})),
        Validity::Valid
    );
    assert_eq!(verdict_for(json!({"passed": true, "digests": {"q": {"0": "a", "1": "b"}}})), Validity::Invalid);
    assert_eq!(verdict_for(json!({"passed": false, "why": "no leader"})), Validity::Invalid);
    assert_eq!(verdict_for(json!({"passed": false, "why": "no leader", "stalled": true})), Validity::Unknown);
    assert_eq!(recovery(&[]).valid, Validity::Unknown);
}

#[test]
fn a_panic_is_found_except_in_a_negative_control() {
    let lines = [LogLine { node: "1".to_owned(), text: "thread panicked at".to_owned() }];
    assert_eq!((logs(&lines, false).valid, logs(&lines, true).valid), (Validity::Invalid, Validity::Valid));
}

#[test]
fn a_connected_node_that_routes_by_old_bindings_is_found() {
    // Node 2 is asked `wait` seconds after a change that node 0 confirmed.
    let verdict_for = |cut: &Json, change: &'static str, wait, routed: bool| {
        let key = json!({"key": "k"});
        let parts = [
            vec![(99, Kind::Info, "partition-start", json!({"id": "partition-0", "cut": cut}))],
            idle(14),
            vec![(1, Kind::Invoke, change, key.clone()), (1, Kind::Ok, change, key.clone())],
            idle(wait),
            vec![(2, Kind::Invoke, "route", key), (2, Kind::Ok, "route", json!({"key": "k", "routed": routed}))],
        ];
        let mut history = told_by(&parts.concat());
        history.iter_mut().for_each(|record| record.node = Some(if record.f == "route" { 2 } else { 0 }));
        crate::propagation::check(&refs(&history), &conditions(&history), &Faults::of(&history)).valid
    };
    let bridge = json!([[0, 2], [2, 0]]);
    let isolated = json!([[0, 2], [1, 2]]);
    assert_eq!([verdict_for(&bridge, "bind", 2, true), verdict_for(&bridge, "unbind", 2, false)], [Validity::Valid; 2]);
    assert_eq!(
        [verdict_for(&bridge, "bind", 2, false), verdict_for(&bridge, "unbind", 2, true)],
        [Validity::Invalid; 2]
    );
    assert_eq!(
        [verdict_for(&isolated, "bind", 2, false), verdict_for(&bridge, "bind", 0, false)],
        [Validity::Unknown; 2]
    );
}

#[test]
fn a_queue_that_is_not_served_again_in_time_while_nodes_restart_is_found() {
    let restart = |kind: &'static str| (99, Kind::Info, kind, json!({"id": "rolling-restart-0", "targets": [0, 1, 2]}));
    let ok = |n| vec![(1, Kind::Ok, "enqueue", message(n))];
    let verdict_for = |parts: Vec<Vec<(u64, Kind, &str, Json)>>| {
        let history = told_by(&parts.concat());
        let limit = Duration::from_secs(10);
        let faults = Faults::of(&history);
        served_within(limit, "rolling", &refs(&history), &Conditions::of(3, &history, &faults), &faults).valid
    };
    let start = vec![restart("rolling-restart-start")];
    let stop = vec![restart("rolling-restart-stop")];
    let parts = |idle_s| vec![ok(1), start.clone(), idle(6), ok(2), idle(idle_s), ok(3), stop.clone(), idle(20), ok(4)];
    assert_eq!((verdict_for(parts(6)), verdict_for(parts(12))), (Validity::Valid, Validity::Invalid));
    let stall = vec![(99, Kind::Info, STALL, json!({"ms": 6000}))];
    assert_eq!(verdict_for(vec![ok(1), start.clone(), idle(12), stall, ok(2), stop.clone()]), Validity::Valid);
    let excused = vec![ok(1), start.clone(), fault(true).to_vec(), idle(12), ok(2), stop.clone()];
    assert_eq!((verdict_for(excused), verdict_for(vec![start, stop])), (Validity::Valid, Validity::Unknown));
}

#[test]
fn a_stall_excuses_only_its_own_length_of_a_consumers_wait() {
    let verdict_for = |stalled| {
        let served = [stall(stalled), does(5, "dequeue", 1, 0)];
        lively(&[&[consumer(5, json!({}))], &publishes(1..=1), &idle(14), &served]).valid
    };
    assert_eq!((verdict_for(8), verdict_for(2)), (Validity::Valid, Validity::Invalid));
}

#[test]
fn a_stall_excuses_only_its_own_length_of_a_late_binding() {
    let verdict_for = |stalled| {
        let call = |f| [Kind::Invoke, Kind::Ok].map(|kind| (1, kind, f, json!({"key": "k", "routed": false}))).to_vec();
        let history = told_by(&[call("bind"), idle(3), vec![stall(stalled)], call("route")].concat());
        crate::propagation::check(&refs(&history), &conditions(&history), &Faults::of(&history)).valid
    };
    assert_eq!((verdict_for(4), verdict_for(1)), (Validity::Unknown, Validity::Invalid));
}

#[test]
fn a_stall_excuses_only_its_own_length_of_an_owners_wait() {
    let verdict_for = |stalled| {
        let event = |f| (1, Kind::Ok, f, json!({"name": "e", "found": false}));
        let parts = [vec![event("own"), event("exists")], idle(40), vec![stall(stalled), event("gone")]];
        let history = told_by(&parts.concat());
        crate::ownership::check(&refs(&history), &conditions(&history)).valid
    };
    assert_eq!((verdict_for(20), verdict_for(5)), (Validity::Valid, Validity::Invalid));
}
