//! Random histories with the options of version 6, judged by what they promise.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::gate_histories::{operation, queued};
use super::ops::{OP_BYTES, Op, op, some_config};
use super::version_6::{member, operate};
use super::*;

fn options([concurrency, rate, overflow]: [u8; 3]) -> Options {
    Options {
        group_concurrency: u32::from(concurrency % 4),
        delivery_rate: DeliveryRate::new(u64::from(rate % 3), 100),
        schedule_ids: true,
        dead_letters_rejected: overflow < 80,
        requeues_to_back: overflow % 2 == 1,
        atomic_commit: false,
    }
}

/// Half of the publishes name one of three ids.
fn scheduling(op: &Op, m: &Member) -> Operation {
    let Operation::Enqueue(enqueue, handling) = operation(op, m) else { return operation(op, m) };
    let id = [op.0[9] % 3; 16];
    let schedule = match op.0[8] % 8 {
        0 | 1 => Schedule::Replace(id),
        2 => Schedule::Keep(id),
        3 => Schedule::Cancel(id),
        _ => return Operation::Enqueue(enqueue, handling),
    };
    Operation::Scheduled(Box::new(Scheduled { schedule, via: Via::Client, enqueue, handling }))
}

/// How many messages the last operation says were settled, purged or have died.
fn departures(operation: &Operation, reply: &Reply, m: &Member, dead_before: u64) -> u64 {
    let died = m.fx.iter().map(|effect| match effect {
        Effect::Dropped { count, .. } | Effect::Kept { count, .. } => *count,
        _ => 0,
    });
    let consumed = match (operation, reply) {
        (Operation::Command(Command::Settle { ids, .. }), _) => ids.runs().iter().map(|run| run.count).sum(),
        (Operation::Command(Command::Dequeue { .. }), Reply::Got { message, .. }) => {
            u64::from(!queued(&m.queue).contains(&message.reference))
        }
        (_, Reply::Purged { count }) => count - dead_before,
        _ => 0,
    };
    died.sum::<u64>() + consumed
}

/// Checks a history on a member that never restarts, and on one that does after each step. Returns the first.
fn run(config: Config, options: Options, ops: &[Op]) -> Queue {
    let mut m = member(config.clone(), options);
    let mut straight = Queue::new(config);
    straight.apply_operation(&m.meta(), Operation::SetOptions(options), &mut Effects::new());
    let mut published = BTreeMap::<Reference, Handling>::new();
    let mut ids = BTreeMap::<Key, Reference>::new();
    let mut delivery_times = Vec::new();

    for op in ops {
        m.ts_ms += u64::from(op.0[11] % 16);
        let operation = scheduling(op, &m);
        let mut expected = queued(&m.queue);
        let dead_before = m.queue.overview().dead;
        let reply = operate(&mut m, &operation);
        assert_eq!(straight.apply_operation(&m.meta(), operation.clone(), &mut Effects::new()), reply);
        assert_eq!(straight.encode_state(), m.queue.encode_state());
        straight.check_invariants().unwrap();

        // A publish removes the message that waits under its id, and nothing else leaves without being reported.
        let reference = m.meta().reference;
        let (handling, schedule) = match &operation {
            Operation::Enqueue(_, handling) => (Some(*handling), None),
            Operation::Scheduled(publish) => (Some(publish.handling), Some(publish.schedule)),
            _ => (None, None),
        };
        ids.retain(|_, named| expected.contains(named) && published[named].not_before_ms > Some(m.ts_ms));
        if let Some(Schedule::Replace(id) | Schedule::Cancel(id)) = schedule
            && let Some(removed) = ids.remove(&id)
        {
            expected.remove(&removed);
        }
        let is_stored = reply == Reply::Ok || options.dead_letters_rejected;
        if let Some(handling) = handling.filter(|_| is_stored && !matches!(schedule, Some(Schedule::Cancel(_)))) {
            published.insert(reference, handling);
            expected.insert(reference);
            if let Some(id) = schedule.and_then(Schedule::own_id) {
                ids.entry(id).or_insert(reference);
            }
        }
        let after = queued(&m.queue);
        assert!(after.is_subset(&expected), "{operation:?}");
        assert_eq!((expected.len() - after.len()) as u64, departures(&operation, &reply, &m, dead_before));

        // No group exceeds its concurrency, and no span of time its share of the rate.
        let held = m.queue.consumers.iter().flat_map(|c| c.held.iter()).map(|(_, held)| published[&held.reference]);
        let held = Vec::from_iter(held.filter_map(|handling| handling.group));
        let most = held.iter().map(|group| held.iter().filter(|other| *other == group).count()).max().unwrap_or(0);
        assert!(options.group_concurrency == 0 || most <= options.group_concurrency as usize);
        for (_, message) in m.delivered() {
            assert!(published[&message.reference].not_before_ms <= Some(m.ts_ms));
            delivery_times.push(m.ts_ms);
        }
        if let Some(rate) = options.delivery_rate {
            let mut later = delivery_times.iter().rev().zip(0..);
            assert!(later.all(|(at, count)| count * rate.interval_ns() <= (m.ts_ms - at + 50) * 1_000_000));
        }

        let mut inventory: Vec<_> = m.queue.inventory().map(|listed| (listed.id, listed.size)).collect();
        inventory.sort_unstable();
        assert!(m.queue.live_messages().map(|(reference, size)| (reference.0, size)).eq(inventory));
    }
    straight
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn the_options_keep_their_promises(
        config in proptest::option::of(any::<[u8; OP_BYTES]>()),
        drawn: [u8; 3],
        ops in vec(op(), 1..150),
    ) {
        run(config.as_ref().map(some_config).unwrap_or_default(), options(drawn), &ops);
    }

    #[test]
    fn a_damaged_state_is_refused_or_sound(drawn: [u8; 3], ops in vec(op(), 1..60), at in 0usize..120, byte: u8) {
        let mut state = run(Config::default(), options(drawn), &ops).encode_state();
        let at = at % state.len();
        state[at] = byte;
        if let Ok(queue) = Queue::decode_state(&state) {
            let index = queue.applied().index().min(1 << 40);
            let mut m = Member { index, queue, ts_ms: 2_000_000, ..Member::new(MV6) };
            m.apply(attach(&consumer(9, "c"), 5, 0));
            m.apply(Command::Purge);
        }
    }
}
