//! Lost requests, lost leaders and lost nodes.

use super::*;
use crate::session::ordered::recovery::RESEND_AFTER;

/// Far longer than any timer of a stream.
const OUTAGE: Duration = Duration::from_secs(120);

fn not_leader(leader: Option<NodeId>, first_seq: u64) -> QueueEvent {
    QueueEvent::NotLeader { leader, correlations: Vec::new(), first_seq: Some(first_seq), busy: false }
}

#[test]
fn several_refusals_that_name_the_leader_cause_one_resend() {
    let mut c = Client::quorum();
    (0..2).for_each(|_| c.send(1));
    (1..=2).for_each(|seq| c.hear(A, not_leader(Some(B), seq)));
    assert_eq!(c.sent(), "A: publish 1; A: publish 2; B: publish 1-2");
}

#[test]
fn replies_behind_a_lost_one_confirm_nothing_and_cause_one_resend() {
    let mut c = Client::quorum();
    c.send(3);
    (2..=3).for_each(|seq| c.enqueued(seq, seq, EnqueueOutcome::Enqueued));
    assert_eq!(c.sent(), "A: publish 1-3; A: publish 1-3");
    assert!(c.outcomes.is_empty());
}

#[test]
fn steady_traffic_does_not_hide_a_lost_reply() {
    let mut c = Client::quorum();
    c.ack(0);
    c.flush();
    c.sent();
    for seq in 1..=20 {
        c.send(1);
        c.enqueued(seq, seq, EnqueueOutcome::Enqueued);
        c.wait(TICK);
    }
    assert_eq!(c.sent().matches("ack 0").count(), 1);
}

#[test]
fn retries_without_a_leader_slow_down_by_the_bytes_that_they_carry() {
    for (bytes, expected) in [(1, [100; 5]), (BYTES_SOFT_LIMIT, [100, 200, 400, 500, 500])] {
        let mut c = Client::quorum();
        c.publish(bytes);
        c.flush();
        for millis in expected {
            (0..3).for_each(|_| c.hear(A, not_leader(None, 1)));
            let pause = Duration::from_millis(millis);
            assert_eq!(c.stream.poll_timeout(), Some(c.now + pause));
            c.wait(pause);
        }
    }
}

#[test]
fn a_first_publish_waits_for_a_leader() {
    let mut c = Client::quorum();
    c.view.leader = None;
    c.send(1);
    c.wait(OUTAGE);
    assert!(c.outcomes.is_empty() && c.stream.has_only_unsent_publishes());

    c.view.leader = Some(A);
    c.wait(TICK);
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(c.outcomes, [Ok(())]);
}

#[test]
fn a_publish_that_may_be_in_a_log_stays_in_its_stream() {
    let mut c = Client::quorum();
    c.send(1);
    // The leader was cut off with it. Asked again, it knows that it leads no more.
    c.wait(RESEND_AFTER);
    c.view.leader = None;
    c.hear(A, not_leader(None, 1));
    c.wait(OUTAGE);
    assert!(!c.stream.has_only_unsent_publishes());
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(c.outcomes, [Ok(())]);
}

#[test]
fn a_publisher_that_the_queue_knows_waits_for_a_leader() {
    let mut c = Client::quorum();
    c.send(1);
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    c.send(1);
    c.view.leader = None;
    c.hear(A, not_leader(None, 2));
    c.wait(OUTAGE);
    c.hear(B, QueueEvent::LeaderChanged);
    assert_eq!(c.sent(), "A: publish 1; A: publish 2; B: publish 2");
}

#[test]
fn operations_for_a_suspected_node_wait_and_block_their_publisher() {
    for kind in [QueueKind::Classic, QueueKind::Quorum] {
        let mut c = Client::new(kind, Limit::Absent);
        c.view.suspected = Some(A);
        c.ack(0);
        c.publish(BYTES_SOFT_LIMIT);
        c.flush();
        c.wait(OUTAGE);
        assert!(c.requests.is_empty() && c.outcomes.is_empty() && c.stream.pending().is_full());
        assert_eq!(c.stream.pending().memory_in_flight(), 0, "other sessions keep the node's budget");
        assert!(c.stream.memory_held() > BYTES_SOFT_LIMIT);

        c.resume();
        c.wait(TICK);
        assert_eq!(c.sent(), "A: ack 0, publish 1");
        assert_eq!(c.stream.memory_held(), 0);
    }
}

#[test]
fn publishes_for_a_node_that_is_gone_fail_and_commands_wait_for_it() {
    let mut c = Client::new(QueueKind::Classic, Limit::Absent);
    c.send(1);
    c.ack(0);
    c.view.suspected = Some(A);
    c.drive(|stream, _, _, events| stream.set_home_status(HomeStatus::Lost, events));
    assert_eq!(c.outcomes, [Err(Cause::Unavailable)]);
    assert_eq!(c.stream.refusal(), Some(Cause::Unavailable));

    c.resume();
    c.ack(1);
    c.send(1);
    assert_eq!(Vec::from_iter(c.requests.iter().map(|(_, to)| to.from.id)), [1, 1, 1, 2]);
    assert_eq!(c.sent(), "A: publish 1; A: ack 0; A: ack 1; A: publish 1");
}

#[test]
fn a_lost_first_request_is_resent_under_the_same_identity() {
    let mut c = Client::quorum();
    (0..2).for_each(|_| c.send(1));
    c.enqueued(2, 2, EnqueueOutcome::UnknownEnqueuer);
    c.wait(TICK);
    assert_eq!(c.sent(), "A: publish 1; A: publish 2; A: publish 1-2");
    assert_eq!(c.stream.enqueuer(), SESSION);
}

#[test]
fn a_first_publish_stays_unsent_while_the_local_leader_lacks_its_majority() {
    let mut c = Client::quorum();
    c.view.leader = Some(SESSION.node);
    c.view.suspected = Some(A);
    c.send(1);
    assert!(c.requests.is_empty());
    assert!(c.stream.memory_held() > 0 && c.stream.has_only_unsent_publishes());

    c.view.suspected = None;
    c.now += TICK;
    c.drive(|stream, now, view, events| stream.handle_timeout(now, view, events));
    assert_eq!(c.requests.len(), 1);
}
