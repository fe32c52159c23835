//! The delivery rate.

use super::version_6::{START_MS, drain, member, message, operate, operate_unchecked, pass, promote, sizes};
use super::*;

fn rate(messages: u64, period_ms: u64) -> Options {
    Options { delivery_rate: DeliveryRate::new(messages, period_ms), ..Options::default() }
}

/// Fires the queue's timer for a while, each time `lag_ms` after it is due. Returns the time of each delivery.
fn follow_timer(m: &mut Member, for_ms: u64, lag_ms: u64) -> Vec<u64> {
    let end_ms = m.ts_ms + for_ms;
    let mut times = vec![m.ts_ms - START_MS; m.delivered().len()];
    while let Some(at_ms) = m.queue.armed_expiry.map(|at| at.max(m.ts_ms) + lag_ms).filter(|at| *at < end_ms) {
        m.ts_ms = at_ms;
        operate_unchecked(m, Operation::Command(Command::Timeout(TimerKey::ExpireMessages)));
        times.extend(m.delivered().iter().map(|_| at_ms - START_MS));
    }
    times
}

#[test]
fn a_low_rate_is_spread_over_its_period_and_shared_by_all_consumers() {
    let mut m = member(Config::default(), rate(5, 60_000));
    for tag in ["a", "b"] {
        m.attach(&consumer(1, tag), 10);
    }
    m.publish(10);
    assert_eq!((m.queue.overview().unacked, m.queue.work_owed()), (1, false));
    assert_eq!(follow_timer(&mut m, 60_000, 0), [12_000, 24_000, 36_000, 48_000]);
}

#[test]
fn a_high_rate_is_reached_although_timers_are_late() {
    for lag_ms in [0, 7, 40] {
        let mut m = member(Config::default(), rate(1_000, 1_000));
        m.fill(3_000);
        m.attach(&consumer(1, "c"), 3_000);
        assert_eq!(m.delivered().len(), 50);
        let times = follow_timer(&mut m, 2_000, lag_ms);
        assert!((2_000..=2_050).contains(&times.len()), "{} with a lag of {lag_ms}", times.len());
    }
}

#[test]
fn gets_redeliveries_and_the_batches_of_groups_count() {
    let mut m = member(Config::default(), rate(1, 1_000));
    operate(&mut m, &Operation::SetFeatures(Features { group_followers: 5, ..Features::default() }));
    for size in 1..=4 {
        operate(&mut m, &Operation::Enqueue(message(size), Handling { group: Some(1), ..Handling::default() }));
    }
    assert_eq!(drain(&mut m), [1]);

    let key = m.attach(&consumer(1, "c"), 10);
    assert_eq!([pass(&mut m, 999), pass(&mut m, 1)], [vec![], vec![2]]);
    m.requeue(key, [0], false);
    assert_eq!([sizes(&m), pass(&mut m, 1_000)], [vec![], vec![2]]);
}

#[test]
fn neither_idle_time_nor_a_new_leader_nor_a_promotion_grants_a_burst() {
    let mut m = member(Config::default(), rate(10, 1_000));
    m.publish(10);
    m.ts_ms += 60_000;
    m.attach(&consumer(1, "c"), 10);
    assert_eq!(sizes(&m).len(), 1);

    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    m.fx.clear();
    m.queue.become_leader(&mut m.fx);
    assert!(m.effects().contains(&Effect::Timer { key: TimerKey::ExpireMessages, at_ms: Some(m.ts_ms + 100) }));
    assert!(pass(&mut m, 99).is_empty());

    promote(&mut m, MovedMessages::default(), 5_000);
    assert!(drain(&mut m).is_empty());
    m.ts_ms += 1;
    assert_eq!(drain(&mut m).len(), 1);
}

#[test]
fn a_new_rate_counts_from_the_last_delivery() {
    let mut m = member(Config::default(), rate(1, 3_600_000));
    m.ts_ms += 3_600_000;
    m.publish(4);
    m.attach(&consumer(1, "c"), 10);
    operate(&mut m, &Operation::SetOptions(rate(1, 200)));
    assert_eq!((sizes(&m).len(), m.queue.throttled_until()), (0, Some(m.ts_ms + 200)));
    assert_eq!(pass(&mut m, 200).len(), 1);
    operate(&mut m, &Operation::SetOptions(Options::default()));
    assert_eq!(sizes(&m).len(), 2);
}

#[test]
fn a_queue_without_waiting_consumers_sets_no_timer_and_lets_jobs_take_all() {
    let mut m = member(Config::default(), rate(1, 1_000));
    m.publish(5);
    m.get("held");
    assert_eq!(m.queue.armed_expiry, None);
    let all = m.queue.page(0..u64::MAX, 9).iter().map(|message| message.reference.0).collect();
    assert_eq!(operate(&mut m, &Operation::Delete(all)), Reply::Purged { count: 4 });
}
