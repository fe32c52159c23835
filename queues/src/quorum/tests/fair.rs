//! Fair queues: groups that take turns without an order.

use super::version_6::{delayed, drain, member, message, operate, operate_unchecked, pass, promote, sizes};
use super::*;

fn fair(group_concurrency: u32, config: Config) -> Member {
    member(config, Options { group_concurrency, ..Options::default() })
}

/// A message's group is the first digit of its size.
fn grouped(size: u32) -> Handling {
    Handling { group: Some(u64::from(size / 10)), ..Handling::default() }
}

fn send(m: &mut Member, sizes: impl IntoIterator<Item = u32>) {
    for size in sizes {
        assert_eq!(operate(m, &Operation::Enqueue(message(size), grouped(size))), Reply::Ok);
    }
}

#[test]
fn one_group_keeps_all_consumers_busy_and_delays_another_by_one_message() {
    let mut m = fair(0, Config::default());
    for _ in 0..100_000 {
        operate_unchecked(&mut m, Operation::Enqueue(message(10), grouped(10)));
    }
    let mut keys = Vec::new();
    for tag in ["a", "b", "c"] {
        operate_unchecked(&mut m, Operation::Command(attach(&consumer(1, tag), 10, 0)));
        assert_eq!(sizes(&m), [10; 10]);
        keys.push(m.delivered()[0].0);
    }

    operate_unchecked(&mut m, Operation::Enqueue(message(20), grouped(20)));
    let settle = Command::Settle { consumer: keys[0].into(), ids: (0..3).collect() };
    operate_unchecked(&mut m, Operation::Command(settle));
    assert_eq!(sizes(&m), [10, 20, 10]);
    assert_eq!(m.queue.overview().ready, 100_000 - 32);
    assert!(m.queue.delay_and_group_memory_bytes() > 50 * 100_000);
}

#[test]
fn a_group_has_no_more_messages_with_consumers_than_its_concurrency() {
    let mut m = fair(2, Config::default());
    send(&mut m, [11, 12, 13, 14, 21]);
    let key = m.attach(&consumer(1, "c"), 10);
    assert_eq!(sizes(&m), [11, 21, 12]);
    m.settle(key, [1]);
    assert!(sizes(&m).is_empty());
    m.settle(key, [2]);
    assert_eq!(sizes(&m), [13]);
}

#[test]
fn groups_take_turns_within_a_priority_and_priorities_count_within_a_group() {
    let mut m = fair(0, Config::default());
    send(&mut m, [11, 12, 13, 21]);
    for size in [15, 16, 25] {
        operate(&mut m, &Operation::Enqueue(Enqueue { priority: Some(9), ..message(size) }, grouped(size)));
    }
    operate(&mut m, &Operation::Enqueue(message(1), Handling::default()));
    assert_eq!(drain(&mut m), [15, 25, 16, 11, 21, 1, 12, 13]);
    assert_eq!(m.queue.gate_counts(), GateCounts::default());
}

#[test]
fn a_requeued_message_waits_for_the_turn_of_its_group() {
    let mut m = fair(0, Config::default());
    send(&mut m, [11, 21, 22]);
    let key = m.attach(&consumer(1, "c"), 1);
    m.requeue(key, [0], true);
    assert_eq!(sizes(&m), [21]);
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    m.settle(key, [1]);
    assert_eq!((sizes(&m), m.delivered()[0].1.delivery_count), (vec![11], 1));
}

#[test]
fn delays_and_retries_hold_up_no_other_message_of_their_group() {
    let delayed_retry = Some(DelayedRetry { on: RetryOn::All, min_ms: 100, max_ms: 100 });
    let mut m = fair(2, Config { delayed_retry, ..Config::default() });
    operate(&mut m, &Operation::Enqueue(message(10), Handling { group: Some(1), ..delayed(50) }));
    send(&mut m, [11, 12, 13, 14]);
    let key = m.attach(&consumer(1, "c"), 10);
    assert_eq!(sizes(&m), [11, 12]);
    m.requeue(key, [0, 1], true);
    assert_eq!(sizes(&m), [13, 14]);

    // Once they are due, they count for the concurrency again.
    assert!(pass(&mut m, 100).is_empty());
    m.settle(key, [2, 3]);
    assert_eq!(sizes(&m), [10, 11]);
}

#[test]
fn a_full_queue_drops_the_oldest_blocked_message_of_its_longest_group() {
    let mut m = fair(0, Config { max_length: Some(5), ..Config::default() });
    send(&mut m, [21, 22, 11, 12, 13, 14, 15, 16]);
    assert_eq!(drain(&mut m), [21, 11, 22, 15, 16]);
    assert_eq!(m.queue.drops().evicted, 3);
}

#[test]
fn from_version_7_a_limit_in_bytes_drops_from_the_group_with_the_most_bytes() {
    for (version, left) in [(MV6, vec![11, 91, 13, 93, 14]), (MV7, vec![11, 91, 12, 93, 13, 14])] {
        let mut m = Member { version, ..fair(0, Config { max_length_bytes: Some(240), ..Config::default() }) };
        send(&mut m, [11, 12, 13, 14, 91, 92, 93]);
        assert_eq!(drain(&mut m), left);
    }
}

#[test]
fn a_lone_message_that_is_larger_than_every_backlog_is_dropped_first() {
    let mut m = Member { version: MV7, ..fair(0, Config { max_length_bytes: Some(100), ..Config::default() }) };
    send(&mut m, [11, 12, 13, 91]);
    assert_eq!(drain(&mut m), [11, 12, 13]);
}

#[test]
fn blocked_messages_expire_on_time_and_can_be_listed_deleted_and_purged() {
    let mut m = fair(2, Config::default());
    send(&mut m, [11, 12, 13, 14, 21, 22, 31]);
    operate(&mut m, &Operation::Enqueue(Enqueue { ttl_ms: Some(5), ..message(15) }, grouped(15)));
    let (key, _) = m.get("held");
    pass(&mut m, 5);

    let largest = |m: &Member, count| {
        Vec::from_iter(m.queue.largest_groups(count).iter().map(|group| (group.sample.size / 10, group.messages)))
    };
    assert_eq!((largest(&m, 1), largest(&m, 9)), (vec![(1, 4)], vec![(1, 4), (2, 2)]));
    let page = m.queue.page(0..u64::MAX, 9);
    assert!(page.iter().map(|message| message.size).eq([12, 13, 14, 21, 22, 31]));

    let delete = Operation::Delete([0, 1, 4].into_iter().map(|at| page[at].reference.0).collect());
    assert_eq!(operate(&mut m, &delete), Reply::Purged { count: 3 });
    assert!(m.queue.peek().map(|message| message.size).eq([21, 31, 14]));
    assert_eq!(m.apply(Command::Purge), Reply::Purged { count: 3 });
    m.settle(key, [0]);
    assert_eq!(m.queue.gate_counts(), GateCounts::default());
}

#[test]
fn a_promotion_returns_held_and_moved_messages_to_their_groups() {
    let mut m = fair(2, Config::default());
    send(&mut m, [11, 12, 13, 14, 15]);
    m.get("held");
    let mut moved = MovedMessages::default();
    m.queue.record_moves();
    let selection = m.queue.page(0..u64::MAX, 2).iter().map(|message| message.reference.0).collect();
    operate_unchecked(&mut m, Operation::Delete(selection));
    m.queue.keep_moved(&mut moved, m.ts_ms);

    promote(&mut m, moved, 7_000);
    m.attach(&consumer(2, "c"), 10);
    assert_eq!((sizes(&m).len(), m.queue.overview().ready), (2, 3));
}
