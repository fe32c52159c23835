//! The promotion of a standby's copy.

use warren_proto::table::FieldTable;

use super::*;

fn operate(m: &mut Member, operation: Operation) {
    m.index += 1;
    assert_eq!(m.queue.apply_operation(&m.meta(), operation, &mut m.fx), Reply::Ok);
}

fn promote(m: &mut Member, shift_ms: i64) {
    promote_with(m, &MovedMessages::default(), shift_ms);
}

fn promote_with(m: &mut Member, moved: &MovedMessages, shift_ms: i64) {
    m.index += 1;
    m.ts_ms = m.ts_ms.saturating_add_signed(shift_ms);
    m.queue.promote(&m.meta(), Default::default(), MovedMessages::decode(&moved.encode()).unwrap(), shift_ms);
    m.queue.check_invariants().unwrap();
}

/// A queue with a deadline in each place that can hold one.
fn with_deadlines(ts_ms: u64) -> Member {
    let delayed_retry = Some(DelayedRetry { on: RetryOn::All, min_ms: 700, max_ms: 700 });
    let config =
        Config { message_ttl_ms: Some(9_000), dead_letter: dead_letter(false), delayed_retry, ..Config::default() };
    let mut m = Member { ts_ms, ..Member::with(MV5, config) };
    let deduplication = Some(Deduplication { ttl_ms: 5_000, max_keys: 100 });
    operate(&mut m, Operation::SetFeatures(Features { deduplication, ..Features::default() }));
    m.apply(Command::PurgeOnce { id: 1 });

    for number in 0..8 {
        let Command::Enqueue(enqueue) = publish(None, 10) else { unreachable!() };
        let handling = Handling {
            not_before_ms: (number == 4).then_some(ts_ms + 300),
            key: Some([number; 16]),
            key_ttl_ms: None,
            group: (number > 5).then_some(1),
        };
        operate(&mut m, Operation::Enqueue(enqueue, handling));
    }
    let (key, rejected) = m.get("rejects");
    m.apply(Command::Discard { consumer: key.into(), ids: rejected.msg_id.into() });
    let (key, returned) = m.get("returns");
    m.requeue(key, [returned.msg_id], true);
    m.get("holds");
    m
}

#[test]
fn a_promoted_copy_is_as_if_it_had_always_run_by_the_new_clock() {
    for shift_ms in [-600_000, 600_000] {
        let mut copy = with_deadlines(1_000_000);
        promote(&mut copy, shift_ms);
        let mut native = with_deadlines(copy.ts_ms);
        promote(&mut native, 0);
        assert_eq!(copy.queue.encode_state(), native.queue.encode_state());
    }
}

#[test]
fn a_promotion_ends_sessions_and_fails_no_delivery() {
    let m = &mut Member::with(MV5, Config { delivery_limit: Some(0), ..Config::default() });
    m.apply(Command::RegisterEnqueuer { session: session(3, 1) });
    m.publish(3);
    m.attach(&consumer(2, "holds"), 2);
    m.get("get");

    promote(m, 0);
    assert_eq!((m.queue.sessions().count(), m.queue.consumers().count()), (0, 0));
    let counts: Vec<_> = m.queue.peek().map(|message| (message.acquired_count, message.delivery_count)).collect();
    assert_eq!(counts, [(1, 0); 3]);
}

#[test]
fn an_unused_queue_has_its_whole_time_after_a_promotion() {
    let m = &mut Member::with(MV5, Config { expires_ms: Some(1_000), ..Config::default() });
    m.apply(Command::Renew);
    m.ts_ms += 5_000;

    promote(m, 0);
    assert_eq!(m.queue.expires_at(), Some(m.ts_ms + 1_000));
}

#[test]
fn a_promotion_requeues_what_a_mover_has_acknowledged_lately_beyond_the_limit() {
    let m = &mut Member::with(MV5, Config { max_length: Some(1), ..Config::default() });
    let Command::Attach(mut attach) = attach(&consumer(2, "shovel"), 2, 0) else { unreachable!() };
    attach.meta.args = FieldTable::new().with(MOVER_ARGUMENT, true).to_bytes();
    let Reply::Attached { key: mover, .. } = m.apply(Command::Attach(attach)) else { unreachable!() };
    m.publish(1);
    let (_, early) = m.delivered().remove(0);
    m.publish(1);
    let (_, late) = m.delivered().remove(0);
    m.publish(1);
    let (application, consumed) = m.get("application");

    let mut moved = MovedMessages::default();
    for (at_ms, key, message) in [(1, mover, &early), (2, mover, &late), (2, application, &consumed)] {
        m.queue.record_moves();
        m.settle(key, [message.msg_id]);
        m.queue.keep_moved(&mut moved, at_ms);
    }
    let restored = Queue::decode_state(&m.queue.encode_state()).unwrap();
    assert_eq!(restored.last_move(), Some(Reference::new(m.index - 1, 0)));
    m.publish(1);
    let newest = m.meta().reference;

    moved.release(2);
    promote_with(m, &moved, 0);
    assert_eq!(m.queue.peek().map(|message| message.reference).collect::<Vec<_>>(), [late.reference, newest]);
}

#[test]
fn moved_messages_come_back_with_their_delays_and_groups() {
    let waiting = |m: &Member| (m.queue.messages.waiting(), m.queue.messages.ready(), m.queue.messages.next_due());
    let mut unmoved = with_deadlines(1_000_000);
    let page = unmoved.queue.page(0..u64::MAX, 100);
    promote(&mut unmoved, 600_000);

    for subset in 0..1_u32 << page.len() {
        let m = &mut with_deadlines(1_000_000);
        let selected = page.iter().enumerate().filter(|(at, _)| subset & (1 << at) != 0);
        let moved = move_out(m, selected.map(|(_, message)| message.reference));
        promote_with(m, &moved, 600_000);
        assert_eq!(waiting(m), waiting(&unmoved), "{subset:b}");
    }
}

#[test]
fn only_the_letters_that_a_promotion_finds_await_a_route() {
    let m = &mut with_deadlines(1_000_000);
    promote(m, 0);
    m.queue.await_routes(&m.meta());
    let (key, rejected) = m.get("rejects");
    m.apply(Command::Discard { consumer: key.into(), ids: rejected.msg_id.into() });

    let restored = Queue::decode_state(&m.queue.encode_state()).unwrap();
    assert_eq!(restored.outbox().letters().map(|letter| letter.awaits_route).collect::<Vec<_>>(), [true, false]);
}

/// Has a job delete messages, and returns what a copy keeps of that.
fn move_out(m: &mut Member, references: impl Iterator<Item = Reference>) -> MovedMessages {
    let mut moved = MovedMessages::default();
    m.index += 1;
    m.queue.record_moves();
    m.queue.apply_operation(&m.meta(), Operation::Delete(references.map(|at| at.0).collect()), &mut m.fx);
    m.queue.keep_moved(&mut moved, 1);
    moved
}

#[test]
fn a_group_is_in_order_again_whichever_of_its_messages_were_moved() {
    for subset in 0..1_u32 << 6 {
        let m = &mut Member::new(MV5);
        let mut published = Vec::new();
        for _ in 0..6 {
            let Command::Enqueue(enqueue) = publish(None, 10) else { unreachable!() };
            operate(m, Operation::Enqueue(enqueue, Handling { group: Some(1), ..Handling::default() }));
            published.push(m.meta().reference);
        }
        let moved = move_out(m, (0..6_usize).filter(|at| subset & (1 << at) != 0).map(|at| published[at]));
        promote_with(m, &moved, 0);

        for reference in published {
            let (key, message) = m.get("get");
            assert_eq!(message.reference, reference, "{subset:b}");
            m.settle(key, [message.msg_id]);
        }
    }
}

#[test]
fn a_moved_message_has_the_time_to_live_with_which_it_left() {
    let m = &mut Member::with(MV5, Config { message_ttl_ms: Some(1_000), ..Config::default() });
    m.publish(1);
    let reference = m.meta().reference;
    m.ts_ms += 300;
    let moved = move_out(m, [reference].into_iter());

    m.ts_ms += 60_000;
    promote_with(m, &moved, 0);
    assert_eq!(m.queue.messages.next_due(), Some(m.ts_ms + 700));
}

#[test]
fn all_that_is_overdue_at_a_promotion_awaits_a_route() {
    let config = Config { message_ttl_ms: Some(1_000), dead_letter: dead_letter(false), ..Config::default() };
    let m = &mut Member::with(MV5, config);
    let count = crate::quorum::dispatch::MAX_WORK + 10;
    m.fill(count);
    m.ts_ms += 1_000;

    promote(m, 0);
    m.queue.await_routes(&m.meta());
    m.queue.check_invariants().unwrap();
    assert_eq!(m.queue.outbox().letters().filter(|letter| letter.awaits_route).count(), count);
}
