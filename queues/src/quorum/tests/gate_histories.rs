//! Random histories of version 4, judged by what they promise: nothing early, once for each key, in order within a
//! group, and nothing lost.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::model::Model;
use super::ops::{OP_BYTES, Op, command, op, some_config};
use super::version_4::operate;
use super::*;

const WINDOW_MS: u64 = 60;

/// What an operation is for this member. Every publish has a handling.
pub(super) fn operation(Op(b): &Op, m: &Member) -> Operation {
    let consumers: Vec<ConsumerKey> = m.queue.consumers.iter().map(|consumer| consumer.common.key).collect();
    let consumer = by_key(consumers.get(usize::from(b[1]) % consumers.len().max(1)).copied().unwrap_or(ConsumerKey(0)));
    let ids: MsgIds = m.queue.held(&consumer, 0).skip(usize::from(b[2] % 2)).take(2).map(|held| held.msg_id).collect();
    Operation::Command(match command(&Op(*b), &Model::new(Config::default()), m.ts_ms) {
        Command::Enqueue(enqueue) => {
            let handling = Handling {
                not_before_ms: (b[7] < 80).then(|| m.ts_ms + u64::from(b[7])),
                key: (b[8] < 128).then_some([b[8] % 6; 16]),
                key_ttl_ms: (b[9] < 60).then_some(b[9].into()),
                group: (b[10] < 180).then_some(u64::from(b[10] % 3)),
            };
            return Operation::Enqueue(Enqueue { origin: None, ..enqueue }, handling);
        }
        Command::Settle { .. } | Command::Credit { .. } => Command::Settle { consumer, ids },
        Command::Return { failed, .. } => Command::Return { consumer, ids, failed },
        Command::Discard { .. } => Command::Discard { consumer, ids },
        Command::Modify(modify) => Command::Modify(Box::new(Modify { consumer, ids, ..*modify })),
        Command::Remove { .. } => Command::Remove { consumer },
        Command::Continue => Command::SetPriorityMode(PriorityMode::Fair),
        other => other,
    })
}

pub(super) fn queued(queue: &Queue) -> BTreeSet<Reference> {
    &queue.references().collect::<BTreeSet<_>>() - &queue.dead_references().collect()
}

/// How many messages the last operation says have left the queue.
fn departures(operation: &Operation, reply: &Reply, fx: &Effects, before: &Overview) -> u64 {
    let died = fx.iter().map(|effect| match effect {
        Effect::Dropped { count, .. } | Effect::Kept { count, .. } => *count,
        Effect::DeadLetter { messages, .. } => messages.len() as u64,
        _ => 0,
    });
    let consumed = match (operation, reply) {
        (Operation::Command(Command::Settle { ids, .. }), _) => ids.runs().iter().map(|run| run.count).sum(),
        (_, Reply::Purged { count }) => count - before.dead,
        _ => 0,
    };
    died.sum::<u64>() + consumed
}

/// Checks a history on a member that never restarts, and on one that does after each step. Returns the first.
fn run(config: Config, group_followers: u16, ops: &[Op]) -> Queue {
    let mut m = Member::with(MV4, config.clone());
    let mut straight = Queue::new(config);
    let deduplication = Some(Deduplication { ttl_ms: WINDOW_MS, max_keys: 100 });
    let features = Operation::SetFeatures(Features { deduplication, group_followers, ..Features::default() });
    operate(&mut m, &features);
    straight.apply_operation(&m.meta(), features, &mut Effects::new());
    // Each with the end of its key's window.
    let mut accepted = BTreeMap::<Reference, (Handling, u64)>::new();
    for op in ops {
        m.ts_ms += u64::from(op.0[11] % 16);
        let operation = operation(op, &m);
        let mut before = queued(&m.queue);
        let counts = m.queue.overview();
        let reply = operate(&mut m, &operation);
        assert_eq!(straight.apply_operation(&m.meta(), operation.clone(), &mut Effects::new()), reply);
        assert_eq!(straight.encode_state(), m.queue.encode_state());
        straight.check_invariants().unwrap();

        if let Operation::Enqueue(_, handling) = &operation {
            let mut same = accepted.iter().filter(|(_, (other, _))| other.key.is_some() && other.key == handling.key);
            if !same.any(|(reference, (_, until))| before.contains(reference) || *until > m.ts_ms) {
                accepted.insert(m.meta().reference, (*handling, m.ts_ms + handling.key_ttl_ms.unwrap_or(WINDOW_MS)));
                before.insert(m.meta().reference);
            }
        }
        let after = queued(&m.queue);
        let got = if let Reply::Got { message, .. } = &reply { Some(message.reference) } else { None };
        let left =
            departures(&operation, &reply, &m.fx, &counts) + u64::from(got.is_some_and(|got| !after.contains(&got)));
        assert!(after.is_subset(&before), "a duplicate is in the queue: {operation:?}");
        assert_eq!((before.len() - after.len()) as u64, left, "{operation:?}");
        for reference in m.delivered().iter().map(|(_, message)| message.reference).chain(got) {
            let Handling { not_before_ms, group, .. } = accepted[&reference].0;
            assert!(not_before_ms <= Some(m.ts_ms), "{reference:?} is early");
            let in_group = |other: &Reference| group.is_some() && accepted[other].0.group == group;
            let older: Vec<_> = after.range(..reference).copied().filter(in_group).collect();
            let delivered = m.delivered().into_iter().map(|(_, message)| message.reference);
            let batch: Vec<_> = delivered.take_while(|other| *other != reference).filter(in_group).collect();
            assert!(older.len() <= group_followers.into() && batch.starts_with(&older), "{reference:?} overtakes");
            let holders = m.queue.consumers.iter().filter(|c| c.held.iter().any(|(_, held)| in_group(&held.reference)));
            assert!(holders.count() <= 1, "two consumers work on the group of {reference:?}");
        }
        let mut inventory: Vec<_> = m.queue.inventory().map(|listed| (listed.id, listed.size)).collect();
        inventory.sort_unstable();
        assert!(m.queue.live_messages().map(|(reference, size)| (reference.0, size)).eq(inventory));
        let live: BTreeSet<u64> = m.queue.live().into_iter().flatten().collect();
        assert_eq!(live, m.queue.references().map(|reference| reference.index()).collect());
    }
    straight
}

proptest! {
    #[test]
    fn the_gates_keep_their_promises(config in proptest::option::of(any::<[u8; OP_BYTES]>()), ops in vec(op(), 1..150)) {
        run(config.as_ref().map(some_config).unwrap_or_default(), 0, &ops);
        run(config.as_ref().map(some_config).unwrap_or_default(), 3, &ops);
    }

    #[test]
    fn a_damaged_state_is_refused_or_sound(ops in vec(op(), 1..60), from_end in 0usize..200, byte: u8) {
        let mut state = run(Config::default(), 3, &ops).encode_state();
        let at = state.len() - 1 - from_end % state.len();
        state[at] = byte;
        if let Ok(queue) = Queue::decode_state(&state) {
            let mut m = Member { index: queue.applied().index(), queue, ts_ms: 2_000_000, ..Member::new(MV4) };
            m.apply(attach(&consumer(9, "c"), 5, 0));
            m.apply(Command::Purge);
        }
    }
}
