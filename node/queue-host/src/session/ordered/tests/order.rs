//! What goes into a request, and when.

use warren_proto::peer::StreamTracked;
use warren_queues::stream::Operation;

use super::*;
use crate::session::ordered::buffer::{PUBLISH_OVERHEAD, REQUEST_BYTES, REQUESTS_SOFT_LIMIT};
use crate::session::ordered::limit::PROBE_INTERVAL;

#[test]
fn operations_keep_their_order_and_share_one_request() {
    let mut c = Client::quorum();
    c.ack(0);
    c.ack(1);
    c.publish(1);
    c.publish(1);
    c.ack(2);
    c.send(1);
    assert_eq!(c.sent(), "A: ack 0-1, publish 1-2, ack 2, publish 3");

    c.ack(3);
    c.flush();
    assert_eq!(c.sent(), "A: ack 3", "it waits for no reply");
    c.hear(B, QueueEvent::LeaderChanged);
    assert_eq!(c.sent(), "B: ack 0-1, publish 1-2, ack 2, publish 3, ack 3");
}

#[test]
fn acks_of_consumers_that_take_turns_keep_their_order_however_many_wait() {
    let mut c = Client::quorum();
    for id in 0..20 {
        c.ack(id);
        c.stream.settle(Reference(2), Settlement::Ack, 100 + id);
    }
    for (key, id) in [(1, 29), (2, 129), (1, 28), (1, 27)] {
        c.stream.settle(Reference(key), Settlement::Requeue { failed: false }, id);
    }
    c.ack(20);
    c.flush();

    let in_turns: String = (0..20).map(|id| format!("ack {id}, ack {}, ", 100 + id)).collect();
    assert_eq!(c.sent(), format!("A: {in_turns}nack 29, nack 129, nack 28 27, ack 20"));
}

#[test]
fn the_reply_to_an_ack_that_a_get_repeated_completes_no_later_one() {
    let mut c = Client::quorum();
    c.ack(0);
    let repeated = c.stream.repeat_acks(8);
    c.ack(1);
    c.replied(repeated[0].0, QueueReply::Done);
    c.flush();
    assert_eq!(c.sent(), "A: ack 1");
}

#[test]
fn an_offset_whose_reply_is_lost_does_not_overwrite_a_later_one() {
    let mut c = Client::new(QueueKind::Stream, Limit::Absent);
    for (name, value) in [("a", 1), ("b", 2), ("a", 3)] {
        let offset = StreamTracked { reference: name.into(), value, updated_ms: 0 };
        c.stream.command(QueueRequest::Stream(Box::new(Operation::StoreOffset(offset))));
    }
    c.flush();
    c.replied(3, QueueReply::Done);
    assert_eq!(Vec::from_iter(c.stream.pending().commands.iter().map(|command| command.number)), [2]);
}

#[test]
fn requests_are_bounded_in_bytes() {
    let mut c = Client::quorum();
    (0..3).for_each(|_| c.publish(REQUEST_BYTES / 2));
    c.flush();
    assert_eq!(c.sent(), "A: publish 1-2; A: publish 3");
}

#[test]
fn publishes_take_room_from_sending_until_their_outcome() {
    let mut c = Client::quorum();
    (0..REQUESTS_SOFT_LIMIT).for_each(|_| c.send(1));
    assert!(c.stream.pending().is_full());

    c.publish(1);
    c.enqueued(1, 30, EnqueueOutcome::Enqueued);
    assert!(!c.stream.pending().is_full());
    assert_eq!(c.stream.pending().memory_in_flight(), 2 * (1 + PUBLISH_OVERHEAD));

    c.hear(A, QueueEvent::NotLeader { leader: None, correlations: Vec::new(), first_seq: Some(31), busy: false });
    assert_eq!(c.stream.pending().memory_in_flight(), 0);
}

#[test]
fn a_wider_window_is_bounded_and_only_for_what_is_in_flight() {
    let mut c = Client::quorum();
    c.stream.scale_window(16, 3 * BYTES_SOFT_LIMIT);
    (0..REQUESTS_SOFT_LIMIT).for_each(|_| c.send(1));

    for is_full_after_sending in [false, false, true] {
        c.publish(BYTES_SOFT_LIMIT);
        assert!(c.stream.pending().is_full());
        c.flush();
        assert_eq!(c.stream.pending().is_full(), is_full_after_sending);
    }
}

#[test]
fn a_hundred_large_publishes_may_await_a_sync_and_small_ones_widen_nothing() {
    let mut c = Client::quorum();
    c.send(10);
    assert_eq!(c.stream.pending().scale_for_sync(), 1);

    let mut c = Client::quorum();
    for _ in 0..100 {
        c.publish(100 << 10);
        c.stream.scale_window(c.stream.pending().scale_for_sync(), usize::MAX);
        c.flush();
        assert!(!c.stream.pending().is_full());
    }
}

#[test]
fn a_queue_with_a_limit_is_asked_before_the_first_publish() {
    for (reject, rest, refused) in [(false, "A: publish 1-2, ack 0", 0), (true, "A: ack 0", 2)] {
        let mut c = Client::new(QueueKind::Quorum, Limit::Unknown);
        c.send(2);
        c.ack(0);
        c.flush();
        assert_eq!(c.sent(), "A: register");

        c.replied(1, QueueReply::Registered { reject });
        assert_eq!(c.sent(), rest);
        assert_eq!(c.outcomes, vec![Err(Cause::Full); refused]);
    }
}

#[test]
fn a_full_queue_is_asked_whether_the_ack_before_a_publish_made_room() {
    let mut c = Client::quorum();
    c.hear(A, QueueEvent::Status { reject: true });
    assert_eq!(c.stream.refusal(), Some(Cause::Full));

    c.ack(0);
    assert_eq!(c.stream.refusal(), None);
    c.send(1);
    assert_eq!(c.sent(), "A: ack 0, register");
    c.replied(2, QueueReply::Registered { reject: false });
    assert_eq!(c.sent(), "A: publish 1");
}

#[test]
fn a_full_queue_is_probed_in_case_its_news_was_lost() {
    let mut c = Client::quorum();
    c.hear(A, QueueEvent::Status { reject: true });
    c.wait(PROBE_INTERVAL);
    assert_eq!(c.sent(), "A: register");
    c.replied(1, QueueReply::Registered { reject: false });
    assert_eq!((c.stream.refusal(), c.stream.poll_timeout()), (None, None));
}

#[test]
fn publishes_that_a_deleted_queue_has_not_confirmed_are_handed_back() {
    let mut c = Client::quorum();
    c.send(2);
    c.publish(1);
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(Vec::from_iter(c.stream.take_publishes().map(|(seq, _)| seq)), [Some(2), None]);
    c.stream.close();
    assert_eq!((c.stream.refusal(), c.stream.command(QueueRequest::Probe)), (Some(Cause::Deleted), None));
}
