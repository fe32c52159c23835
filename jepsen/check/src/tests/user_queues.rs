//! What imported queues may lose.

use serde_json::json;

use super::recorded::{refs, told_by};
use crate::faults::Faults;
use crate::outcome::Validity;
use crate::record::Kind;
use crate::user_queues::{self, Limits, UserQueue};

fn replicated(replicas: usize) -> UserQueue {
    UserQueue { durable: true, replicas, load: Some(0), ..UserQueue::default() }
}

fn classic(durable: bool) -> UserQueue {
    UserQueue { durable, is_plain_classic: true, syncs_classic: true, ..replicated(1) }
}

/// The verdict and the number of losses if the queue's only message is missing after a fault, three seconds later.
fn loses(queue: UserQueue, fault: &str) -> (Validity, u64) {
    let message = json!({"queue": 0, "value": "1-1"});
    let history = told_by(&[
        (1, Kind::Invoke, "enqueue", message.clone()),
        (1, Kind::Ok, "enqueue", message),
        (99, Kind::Info, &format!("{fault}-start"), json!({"id": 1, "targets": [0]})),
        (1, Kind::Ok, "drain", json!({"queue": 0})),
    ]);
    let outcome = user_queues::check(&[queue], &refs(&history), &Faults::of(&history));
    (outcome.valid, outcome.count("lost"))
}

#[test]
fn a_loss_is_counted_and_fails_unless_the_queues_type_allows_it() {
    assert_eq!(loses(replicated(3), "power-loss"), (Validity::Invalid, 1));
    assert_eq!(loses(replicated(1), "power-loss"), (Validity::Invalid, 1));
    assert_eq!(loses(classic(true), "kill"), (Validity::Invalid, 1));
    assert_eq!(loses(classic(true), "power-loss"), (Validity::Invalid, 1));
    assert_eq!(loses(UserQueue { syncs_classic: false, ..classic(true) }, "power-loss"), (Validity::Valid, 1));
    assert_eq!(loses(classic(false), "kill"), (Validity::Valid, 1));
    assert_eq!(loses(replicated(1), "wipe"), (Validity::Valid, 1));
}

#[test]
fn a_limit_excuses_only_what_it_could_have_removed() {
    let with = |limits| loses(UserQueue { limits, ..replicated(3) }, "kill");
    assert_eq!(with(Limits { age_ms: Some(1000), ..Limits::default() }), (Validity::Valid, 0));
    assert_eq!(with(Limits { length: Some(0), ..Limits::default() }), (Validity::Valid, 0));
    let far = Limits { age_ms: Some(60_000), length: Some(10), deliveries: Some(20), ..Limits::default() };
    assert_eq!(with(far), (Validity::Invalid, 1));
}

/// The lost and the unjudged messages of a queue whose first message is passed after 6 s, and that is drained after 9.
fn passes_a_message(limits: Limits, before: &str, last: &str) -> (u64, u64) {
    let message = |queue: u64, value| json!({"queue": queue, "value": value});
    let history = told_by(&[
        (1, Kind::Invoke, "enqueue", message(0, "1-1")),
        (1, Kind::Ok, "enqueue", message(0, "1-1")),
        (2, Kind::Ok, before, json!({"queue": 0})),
        (3, Kind::Invoke, "enqueue", message(1, "3-1")),
        (1, Kind::Invoke, "enqueue", message(0, "1-2")),
        (1, Kind::Ok, "enqueue", message(0, "1-2")),
        (2, Kind::Ok, "dequeue", message(0, "1-2")),
        (2, Kind::Ok, "ack", message(0, "1-2")),
        (1, Kind::Invoke, "enqueue", message(0, "1-3")),
        (2, Kind::Ok, last, json!({"queue": 0})),
    ]);
    let outcome = user_queues::check(&[UserQueue { limits, ..replicated(3) }], &refs(&history), &Faults::of(&history));
    (outcome.count("lost"), outcome.count(&user_queues::unjudged_count(0)))
}

#[test]
fn a_limit_that_was_reached_after_a_message_had_gone_does_not_excuse_it() {
    for limits in [Limits { age_ms: Some(8000), ..Limits::default() }, Limits { length: Some(2), ..Limits::default() }]
    {
        assert_eq!(passes_a_message(limits.clone(), "ack", "drain"), (1, 0));
        assert_eq!(passes_a_message(limits.clone(), "end", "drain"), (0, 1));
        assert_eq!(passes_a_message(Limits { delays_retries: true, ..limits }, "ack", "drain"), (0, 1));
    }
}

#[test]
fn what_an_undrained_queue_has_not_delivered_is_counted() {
    assert_eq!(passes_a_message(Limits::default(), "ack", "end"), (0, 1));
}

#[test]
fn a_queue_needs_three_replicas_to_outlast_a_node() {
    assert!(classic(false).risk().unwrap().contains("transient"));
    assert!([classic(true), replicated(1), replicated(2)].iter().all(|queue| queue.risk().is_some()));
    assert_eq!((replicated(3).risk(), UserQueue { named_replicas: Some(3), ..classic(true) }.risk()), (None, None));
}
