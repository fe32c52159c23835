//! Priorities, expiry, length limits, dead letters, single active consumers and consumer timeouts.

use proptest::prelude::*;

use super::*;
use crate::quorum::DeadReason::{self, Expired, MaxLen, Rejected};
use crate::quorum::{Attributes, DeadLetter};

struct Host {
    machine: Machine,
    now_ms: u64,
    fx: Events,
}

impl Host {
    fn new(config: Config) -> Host {
        let to = DeadLetter { exchange: "dlx".into(), routing_key: None, strategy: Default::default() };
        let mut machine = Machine::new(0, 0);
        machine.configure(0, Config { dead_letter: Some(to), ..config });
        Host { machine, now_ms: 0, fx: Events::new() }
    }

    fn act<T>(&mut self, operation: impl FnOnce(&mut Machine, u64, &mut Events) -> T) -> T {
        let result = operation(&mut self.machine, self.now_ms, &mut self.fx);
        self.machine.advance(self.now_ms, &mut self.fx);
        self.machine.check_invariants().unwrap();
        result
    }

    fn at(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.act(|_, _, _| ());
    }

    fn publish(&mut self, size: u32, priority: Option<u8>, ttl_ms: Option<u64>) -> Published {
        self.act(|m, now, fx| {
            m.publish(
                now,
                None,
                Content { head_size: 9, body_size: size, durable: size > 5 },
                &Attributes { priority, ttl_ms, delivery_count: 0 },
                fx,
            )
        })
    }

    fn attach(&mut self, attach: Attach) -> ConsumerKey {
        match self.act(|m, now, fx| m.attach(now, &attach, ConsumerTimeout::default(), fx)) {
            Response::Attached { key, .. } => key,
            other => panic!("{other:?}"),
        }
    }

    fn delivered(&mut self) -> Vec<(ConsumerKey, u64)> {
        let all = self.fx.drain().filter_map(|event| if let Event::Deliver(to) = event { Some(to) } else { None });
        all.flat_map(|to| to.messages.into_iter().map(move |m| (to.key, m.entry.position))).collect()
    }

    fn dead(&mut self) -> Vec<(DeadReason, u64)> {
        let runs = std::iter::from_fn(|| self.machine.take_dead_letters(|_| true));
        runs.flat_map(|(reason, entries)| entries.into_iter().map(move |entry| (reason, entry.position))).collect()
    }
}

#[test]
fn priorities_are_strict_and_capped_and_a_requeued_message_keeps_its_own() {
    let mut h = Host::new(Config { max_priority: 5, ..Config::default() });
    for priority in [Some(1), Some(5), Some(0), Some(9), None] {
        h.publish(1, priority, None);
    }
    let key = h.attach(plain(&consumer(1, "c"), 0));
    let order = [1, 3, 0, 2, 4].map(|position| (key, position));
    assert_eq!(h.delivered(), order);
    h.act(|m, _, fx| m.requeue(&key.into(), &(0..5).rev().collect(), false, fx));
    assert_eq!(h.delivered(), order);
}

#[test]
fn a_message_expires_at_its_deadline_and_never_early() {
    let mut h = Host::new(Config { message_ttl_ms: Some(100), ..Config::default() });
    h.publish(1, None, Some(500));
    h.publish(1, None, Some(10));
    h.at(10);
    assert_eq!((h.dead(), h.machine.next_timer()), (vec![], Some(11)));
    h.at(11);
    assert_eq!((h.dead(), h.machine.next_timer()), (vec![(Expired, 1)], Some(101)));
    h.at(101);
    assert_eq!((h.dead(), h.machine.next_timer()), (vec![(Expired, 0)], None));
}

/// Publishes without a look at the whole state.
fn publish_unchecked(h: &mut Host, ttl_ms: Option<u64>) {
    h.machine.publish(h.now_ms, None, Content::default(), &Attributes { ttl_ms, ..Attributes::default() }, &mut h.fx);
    h.machine.advance(h.now_ms, &mut h.fx);
}

#[test]
fn a_queue_with_one_ttl_is_never_searched() {
    let mut h = Host::new(Config { message_ttl_ms: Some(100), ..Config::default() });
    crate::selection::STEPS.set(0);
    for number in 0..30_000 {
        h.now_ms = number / 100;
        publish_unchecked(&mut h, None);
    }
    assert_eq!((h.machine.overview().ready, crate::selection::STEPS.get()), (10_100, 0));
}

#[test]
fn a_long_backlog_with_mixed_ttls_keeps_exactly_its_live_messages() {
    let ttl_ms = |position: u64| (!position.is_multiple_of(3)).then_some(position * 7919 % 1000);
    let mut h = Host::new(Config::default());
    (0..30_000).for_each(|position| publish_unchecked(&mut h, ttl_ms(position)));

    // These times are multiples of the interval between sweeps.
    for now_ms in [16, 512, 1008] {
        h.at(now_ms);
        let live = (0..30_000).filter(|position| ttl_ms(*position).is_none_or(|ttl_ms| ttl_ms >= now_ms));
        assert!(h.machine.peek().map(|entry| entry.position).eq(live));
    }
}

proptest! {
    #[test]
    fn no_expired_message_stays_ready_and_no_timer_is_late(steps in prop::collection::vec((0..8_u8, 0..60_u64), 1..150)) {
        let mut h = Host::new(Config { max_priority: 1, ..Config::default() });
        let mut deadlines = Vec::new();
        for (kind, number) in steps {
            match kind {
                0..4 => {
                    let ttl_ms = (number < 50).then_some(number + 1);
                    h.publish(1, Some(kind / 3), ttl_ms);
                    deadlines.push(ttl_ms.map_or(u64::MAX, |ttl_ms| h.now_ms + ttl_ms + 1));
                }
                4 => _ = h.attach(plain(&consumer(1, "c"), 1 + number as u32 % 5)),
                5 => _ = h.act(|m, now, fx| m.remove(now, &consumer(1, "c").into(), fx)),
                _ => h.at(h.now_ms + number / 4),
            }

            prop_assert!(h.dead().iter().all(|(_, position)| deadlines[*position as usize] <= h.now_ms));
            let first = h.machine.peek().map(|entry| deadlines[entry.position as usize]).min().unwrap_or(u64::MAX);
            let timer = h.machine.next_timer().unwrap_or(u64::MAX);
            prop_assert!(h.now_ms < timer && timer <= first, "{timer} for {first} at {}", h.now_ms);
        }
    }
}

#[test]
fn a_time_to_live_of_zero_allows_one_immediate_delivery() {
    let mut h = Host::new(Config { message_ttl_ms: Some(0), ..Config::default() });
    h.publish(1, None, None);
    let key = h.attach(plain(&consumer(1, "c"), 0));
    h.publish(1, None, None);
    h.act(|m, _, fx| m.requeue(&key.into(), &0.into(), false, fx));
    assert_eq!((h.delivered(), h.dead()), (vec![(key, 1)], vec![(Expired, 0), (Expired, 1)]));
}

#[test]
fn drop_head_counts_ready_bytes_and_takes_an_oversized_message_too() {
    let mut h = Host::new(Config { max_length_bytes: Some(10), ..Config::default() });
    let key = h.attach(plain(&consumer(1, "c"), 1));
    for size in [50, 6, 4, 1] {
        h.publish(size, None, None);
    }
    assert_eq!(h.machine.dead_letters(), (1, 6));
    assert_eq!((h.dead(), h.machine.dead_letters()), (vec![(MaxLen, 1)], (0, 0)));
    h.publish(11, None, None);
    h.act(|m, _, fx| m.reject(&key.into(), &0.into(), true, fx));
    assert_eq!(h.dead(), [(MaxLen, 2), (MaxLen, 3), (MaxLen, 4), (Rejected, 0)]);
}

#[test]
fn a_resend_of_a_rejected_publish_is_never_confirmed() {
    let mut h = Host::new(Config { max_length: Some(1), overflow: Overflow::RejectPublish, ..Config::default() });
    let send = |h: &mut Host, seq| {
        h.act(|m, now, fx| {
            m.publish(now, Some(Origin { session: session(1, 1), seq }), Content::default(), &Attributes::default(), fx)
        })
    };
    for seq in (1..2000).step_by(2) {
        assert!(matches!(send(&mut h, seq), Published::Enqueued(_)));
        assert_eq!(send(&mut h, seq + 1), Published::Rejected);
        h.machine.purge();
    }
    assert!((2..=2000).step_by(2).all(|seq| send(&mut h, seq) == Published::Rejected));
    assert_eq!((send(&mut h, 1999), h.dead()), (Published::Duplicate, vec![]));
}

#[test]
fn the_next_active_consumer_is_the_oldest_reachable_one_of_the_highest_priority() {
    let mut h = Host::new(Config { single_active: true, ..Config::default() });
    let [first, low, high, later] = [(1, 0), (2, 0), (3, 5), (4, 5)]
        .map(|(node, priority)| h.attach(Attach { priority, ..plain(&consumer(node, "c"), 0) }));
    h.publish(1, None, None);
    h.act(|m, now, fx| m.cancel(now, &first.into(), fx));
    h.publish(1, None, None);
    h.act(|m, now, fx| m.node_down(now, NodeId(3), fx));
    h.act(|m, now, fx| m.remove(now, &later.into(), fx));
    h.act(|m, _, _| m.node_up(NodeId(3)));
    h.publish(1, None, None);
    assert_eq!(h.delivered(), [(first, 0), (high, 1), (later, 1), (low, 1), (low, 2)]);
}

#[test]
fn a_new_consumer_timeout_reaches_messages_that_are_held_already() {
    let mut h = Host::new(Config::default());
    let slow = h.attach(plain(&consumer(1, "slow"), 0));
    h.publish(1, None, None);
    let other = h.attach(plain(&consumer(2, "other"), 0));
    h.act(|m, now, _| m.configure(now, Config { consumer_timeout_ms: Some(50), ..Config::default() }));
    assert_eq!(h.machine.next_timer(), Some(50));
    h.at(50);
    assert!(h.fx.iter().any(|event| matches!(event, Event::TimedOut { key, .. } if *key == slow)));
    assert_eq!((h.delivered(), h.machine.overview().consumers), (vec![(slow, 0), (other, 0)], 1));
}

#[test]
fn a_queue_expires_only_without_consumers_and_counts_from_its_last_use() {
    let mut h = Host::new(Config { expires_ms: Some(100), ..Config::default() });
    h.machine.renew(30);
    assert_eq!(h.machine.expires_at(), Some(131));
    let key = h.attach(plain(&consumer(1, "c"), 0));
    assert_eq!(h.machine.expires_at(), None);
    h.at(500);
    h.act(|m, now, fx| m.cancel(now, &key.into(), fx));
    assert_eq!(h.machine.next_timer(), Some(601));
}

proptest! {
    #[test]
    fn every_stored_message_leaves_exactly_once(
        (max_length, overflow, single_active) in (proptest::option::of(0..6u64), 0..3usize, any::<bool>()),
        steps in proptest::collection::vec((0..11u8, 0..3u64, 0..12u64), 0..150),
    ) {
        let overflow = [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDlx][overflow];
        let config = Config { max_length, overflow, single_active, max_priority: 2, ..Config::default() };
        let mut h = Host::new(Config { consumer_timeout_ms: Some(20), ..config });
        let mut stored = Vec::new();
        for (step, node, n) in steps {
            let id = consumer(node, "c");
            let ids = (0..n).collect();
            match step {
                0 => _ = h.attach(plain(&id, n as u32 % 3)),
                1 => _ = h.act(|m, now, fx| m.cancel(now, &id.into(), fx)),
                2 => h.act(|m, _, fx| m.acknowledge(&id.into(), &ids, fx)),
                3 => h.act(|m, _, fx| m.requeue(&id.into(), &ids, true, fx)),
                4 => h.act(|m, _, fx| m.reject(&id.into(), &ids, true, fx)),
                5 => h.act(|m, now, fx| m.node_down(now, NodeId(node), fx)),
                6 => h.act(|m, _, _| m.node_up(NodeId(node))),
                7 => h.at(h.now_ms + n),
                _ => if let Published::Enqueued(entry) | Published::DeadLettered(entry) =
                    h.publish(n as u32, Some(node as u8), (n < 6).then_some(n))
                {
                    stored.push(entry.position);
                },
            }
            prop_assert!(h.machine.next_timer().is_none_or(|due| due > h.now_ms));
            prop_assert!(overflow != Overflow::DropHead || h.machine.overview().ready <= max_length.unwrap_or(u64::MAX));
        }
        (0..3).for_each(|node| h.act(|m, now, fx| m.node_gone(now, NodeId(node), fx)));
        h.machine.purge();
        let mut left: Vec<u64> = h.dead().into_iter().map(|(_, position)| position).collect();
        left.extend(h.machine.take_removed().runs().iter().flat_map(|run| run.start..run.start + run.count));
        left.sort_unstable();
        prop_assert_eq!(left, stored);
    }
}
