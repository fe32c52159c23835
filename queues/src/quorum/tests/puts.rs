//! A put is kept or refused, and evicts nothing.

use super::*;
use crate::Put;

/// Applies an operation through the log's encoding, and restarts the member from its snapshot.
fn apply(m: &mut Member, operation: &Operation) -> Reply {
    let mut batch = BatchBuilder::new(MV5);
    Encoder::for_group(MV5).encode_operation(operation, &mut batch).unwrap();
    let command = Batch::parse(batch.finish(0)).unwrap().get(0).unwrap();
    if let Operation::Put(enqueue, ..) = operation {
        assert_eq!(stored_message(&command).as_ref(), Some(&enqueue.message));
    }

    m.index += 1;
    m.fx.clear();
    let reply = m.queue.apply_encoded(&m.meta(), &mut Decoder::new(m.version), command, &mut m.fx);
    m.queue.check_invariants().unwrap();
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

fn message(seq: Option<u64>) -> Enqueue {
    let Command::Enqueue(enqueue) = publish(seq.map(|seq| (session(1, 1), seq)), 1) else { unreachable!() };
    enqueue
}

fn put(m: &mut Member, seq: Option<u64>, how: Put) -> Reply {
    apply(m, &Operation::Put(message(seq), Handling::default(), how))
}

fn ring() -> Member {
    Member::with(MV5, Config { max_length: Some(1), ..Config::default() })
}

#[test]
fn a_refused_put_stays_refused_and_is_not_overtaken() {
    let mut m = ring();
    let Reply::Registered { next_seq: first, .. } = m.apply(Command::RegisterEnqueuer { session: session(1, 1) })
    else {
        unreachable!()
    };
    assert_eq!(put(&mut m, Some(first), Put::WithinLimit), Reply::Ok);
    assert_eq!(put(&mut m, Some(first + 1), Put::AfterPrevious), Reply::NotFound);

    m.apply(Command::Purge);
    assert_eq!(put(&mut m, Some(first + 1), Put::AfterPrevious), Reply::NotFound);
    assert_eq!(put(&mut m, Some(first + 2), Put::AfterPrevious), Reply::NotFound);
    assert_eq!(put(&mut m, Some(first + 3), Put::WithinLimit), Reply::Ok);
    assert_eq!(m.queue.message_count(), 1);
}

#[test]
fn a_queue_that_was_put_beyond_its_limit_only_shrinks() {
    let mut m = ring();
    for _ in 0..3 {
        assert_eq!(put(&mut m, None, Put::BeyondLimit), Reply::Ok);
    }
    m.publish(2);
    assert_eq!(m.queue.message_count(), 3);

    m.apply(Command::Purge);
    m.publish(2);
    assert_eq!(m.queue.message_count(), 1);
}

#[test]
fn only_a_put_beyond_the_ttl_outlives_its_queues_ttl() {
    let mut m = Member::with(MV5, Config { message_ttl_ms: Some(500), ..Config::default() });
    let put_with_ttl = |m: &mut Member, ttl_ms, how| {
        apply(m, &Operation::Put(Enqueue { ttl_ms, ..message(None) }, Handling::default(), how))
    };
    put_with_ttl(&mut m, Some(2_000), Put::BeyondLimit);
    put_with_ttl(&mut m, Some(2_000), Put::BeyondLimitAndTtl);
    put_with_ttl(&mut m, None, Put::BeyondLimitAndTtl);

    for (passed_ms, left) in [(1_000, 2), (1_000_000, 1)] {
        m.ts_ms += passed_ms;
        m.apply(Command::Timeout(TimerKey::ExpireMessages));
        assert_eq!(m.queue.message_count(), left);
    }

    m.apply(Command::Purge);
    m.publish(1);
    m.ts_ms += 1_000;
    m.apply(Command::Timeout(TimerKey::ExpireMessages));
    assert_eq!(m.queue.message_count(), 0);
}

#[test]
fn a_put_is_no_duplicate_and_keeps_out_later_ones() {
    let mut m = Member::new(MV5);
    let deduplication = Some(Deduplication { ttl_ms: 60_000, max_keys: 10 });
    apply(&mut m, &Operation::SetFeatures(Features { deduplication, ..Features::default() }));

    let handling = Handling { key: Some([7; 16]), ..Handling::default() };
    for _ in 0..2 {
        apply(&mut m, &Operation::Put(message(None), handling, Put::WithinLimit));
        apply(&mut m, &Operation::Enqueue(message(None), handling));
        assert_eq!(m.apply(Command::Purge), Reply::Purged { count: 1 });
    }
}

#[test]
fn version_4_has_no_puts() {
    assert_eq!(put(&mut Member::new(MV4), None, Put::WithinLimit), Reply::Unsupported);
}

#[test]
fn limits_that_came_and_went_show_in_a_snapshot_from_version_5() {
    let counted = crate::Drops { evicted: 2, expired: 1, length_raises: 1, ttl_raises: 1 };
    for (version, expected) in [(MV4, crate::Drops::default()), (MV5, counted)] {
        let mut m = Member::new(version);
        m.apply(Command::UpdateConfig(Config { max_length: Some(1), message_ttl_ms: Some(500), ..Config::default() }));
        m.publish(3);
        m.ts_ms += 500;
        m.apply(Command::Timeout(TimerKey::ExpireMessages));
        m.apply(Command::UpdateConfig(Config::default()));

        assert_eq!(Queue::decode_state(&m.queue.encode_state()).unwrap().drops(), expected);
    }
}
