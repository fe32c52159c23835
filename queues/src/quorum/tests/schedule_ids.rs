//! Replacing and cancelling delayed messages.

use super::version_6::{delayed, drain, member, message, operate, operate_unchecked, pass, promote};
use super::*;
use crate::put::Put;

fn with_ids(config: Config) -> Member {
    member(config, Options { schedule_ids: true, ..Options::default() })
}

fn id(number: u32) -> Key {
    u128::from(number).to_le_bytes()
}

fn scheduled(schedule: Schedule, size: u32, handling: Handling) -> Scheduled {
    Scheduled { schedule, via: Via::Client, enqueue: message(size), handling }
}

fn send(m: &mut Member, publish: Scheduled) -> Reply {
    operate(m, &Operation::Scheduled(Box::new(publish)))
}

fn replace(m: &mut Member, number: u32, size: u32, handling: Handling) -> Reply {
    send(m, scheduled(Schedule::Replace(id(number)), size, handling))
}

fn cancel(m: &mut Member, number: u32) {
    assert_eq!(send(m, scheduled(Schedule::Cancel(id(number)), 99, Handling::default())), Reply::Ok);
}

/// Whether a new call removes a message.
fn call(m: &mut Member, number: u32) -> bool {
    operate(m, &Operation::CancelScheduled { id: id(number), call: m.index }) == Reply::Purged { count: 1 }
}

#[test]
fn a_publish_replaces_or_cancels_the_message_with_its_id_and_no_other() {
    let mut m = with_ids(Config { dead_letter: dead_letter(false), ..Config::default() });
    for number in 1..=3 {
        replace(&mut m, number, number, delayed(100));
    }
    replace(&mut m, 1, 4, delayed(200));
    cancel(&mut m, 2);
    cancel(&mut m, 7);

    m.attach(&consumer(1, "c"), 10);
    assert_eq!([pass(&mut m, 100), pass(&mut m, 100)], [vec![3], vec![4]]);
    assert!(m.queue.outbox().is_empty() && m.queue.messages.optional().unwrap().ids.is_empty());
}

#[test]
fn a_message_that_is_due_is_untouched_even_before_its_timer_has_fired() {
    let mut m = with_ids(Config::default());
    replace(&mut m, 1, 1, delayed(100));
    m.ts_ms += 100;
    replace(&mut m, 1, 2, delayed(200));
    replace(&mut m, 2, 3, delayed(150));
    m.ts_ms += 50;
    assert_eq!([2, 1, 1].map(|number| call(&mut m, number)), [false, true, false]);
    assert_eq!(drain(&mut m), [1, 3]);
}

#[test]
fn a_resent_cancellation_spares_a_later_message_with_its_id() {
    let mut m = with_ids(Config::default());
    let origin = Some(Origin { session: session(1, 1), seq: 1 });
    let mut by_publish = scheduled(Schedule::Cancel(id(1)), 0, Handling::default());
    by_publish.enqueue.origin = origin;
    let by_call = Operation::CancelScheduled { id: id(2), call: 77 };

    for round in [10, 20] {
        replace(&mut m, 1, round + 1, delayed(100));
        replace(&mut m, 2, round + 2, delayed(100));
        assert_eq!(send(&mut m, by_publish.clone()), Reply::Ok);
        assert_eq!(operate(&mut m, &by_call), Reply::Purged { count: 1 });
    }
    pass(&mut m, 100);
    assert_eq!(drain(&mut m), [21, 22]);
}

#[test]
fn a_full_queue_takes_replacements_and_cancellations_and_refuses_new_messages() {
    let mut m = with_ids(Config { max_length: Some(2), overflow: Overflow::RejectPublish, ..Config::default() });
    let replies = [1, 2, 3, 2].map(|number| replace(&mut m, number, number, delayed(100)));
    assert_eq!(replies, [Reply::Ok, Reply::Ok, Reply::NotFound, Reply::Ok]);

    // A session that was told to stop would refuse the cancellation itself.
    operate(&mut m, &Operation::Put(message(4), Handling::default(), Put::BeyondLimit));
    let registered = m.apply(Command::RegisterEnqueuer { session: session(1, 1) });
    assert!(matches!(registered, Reply::Registered { blocked: false, .. }));
    cancel(&mut m, 1);
    pass(&mut m, 100);
    assert_eq!(drain(&mut m), [4, 2]);
}

#[test]
fn a_moved_message_keeps_a_free_id_and_replaces_nothing() {
    let mut m = with_ids(Config::default());
    replace(&mut m, 1, 1, delayed(100));
    for number in [1, 2] {
        let keep = scheduled(Schedule::Keep(id(number)), 10 + number, delayed(100));
        assert_eq!(send(&mut m, Scheduled { via: Via::Put(Put::WithinLimit), ..keep }), Reply::Ok);
    }
    assert_eq!([1, 1, 2].map(|number| call(&mut m, number)), [true, false, true]);
    pass(&mut m, 100);
    assert_eq!(drain(&mut m), [11]);
}

#[test]
fn a_duplicate_replaces_nothing_and_an_invalid_id_is_refused() {
    let mut m = with_ids(Config::default());
    let deduplication = Some(Deduplication { ttl_ms: 1_000, max_keys: 9 });
    operate(&mut m, &Operation::SetFeatures(Features { deduplication, ..Features::default() }));
    for size in [1, 2] {
        assert_eq!(replace(&mut m, 1, size, Handling { key: Some([5; 16]), ..delayed(100) }), Reply::Ok);
    }
    assert_eq!(send(&mut m, scheduled(Schedule::Invalid, 3, delayed(100))), Reply::NotFound);
    pass(&mut m, 100);
    assert_eq!(drain(&mut m), [1]);
}

#[test]
fn a_group_goes_on_when_its_delayed_messages_are_cancelled() {
    for group_concurrency in [1, 2] {
        let mut m = member(Config::default(), Options { schedule_ids: true, group_concurrency, ..Options::default() });
        for number in [1, 2] {
            replace(&mut m, number, number, Handling { group: Some(7), ..delayed(100) });
        }
        operate(&mut m, &Operation::Enqueue(message(3), Handling { group: Some(7), ..Handling::default() }));
        assert_eq!([2, 1].map(|number| call(&mut m, number)), [true, true]);
        assert_eq!((drain(&mut m), m.queue.message_count()), (vec![3], 0));
    }
}

#[test]
fn ids_outlast_a_promotion_and_count_as_memory() {
    let mut m = with_ids(Config::default());
    operate(&mut m, &Operation::Enqueue(message(1), delayed(100)));
    let without_id = m.queue.delay_and_group_memory_bytes();
    replace(&mut m, 2, 2, delayed(100));
    assert_eq!(m.queue.delay_and_group_memory_bytes(), 2 * without_id + 112);

    promote(&mut m, MovedMessages::default(), 5_000);
    assert!(call(&mut m, 2));
    assert_eq!(m.queue.overview().delayed, 1);
}

#[test]
fn a_cancellation_builds_no_index_of_the_waiting_messages() {
    let mut m = with_ids(Config::default());
    for number in 0..10_000 {
        let handling = Handling { group: Some(u64::from(number % 2)).filter(|odd| *odd == 1), ..delayed(100) };
        let publish = scheduled(Schedule::Replace(id(number)), 1, handling);
        operate_unchecked(&mut m, Operation::Scheduled(Box::new(publish)));
    }

    // Scheduled and blocked ones from the middle. An index would add to the memory.
    for number in 5_000..5_010 {
        let before = m.queue.memory_bytes();
        let publish = scheduled(Schedule::Cancel(id(number)), 0, Handling::default());
        operate_unchecked(&mut m, Operation::Scheduled(Box::new(publish)));
        assert!(m.queue.memory_bytes() < before);
    }
    assert_eq!(m.queue.message_count(), 9_990);
}
