//! Queues that forget their publishers.

use super::*;
use crate::session::ordered::recovery::RESEND_AFTER;

const REFUSED: Result<(), Cause> = Err(Cause::Unavailable);

/// A client of a classic queue that has confirmed so many publishes.
fn classic(confirmed: u64) -> Client {
    let mut c = Client::new(QueueKind::Classic, Limit::Absent);
    for seq in 1..=confirmed {
        c.send(1);
        c.enqueued(seq, seq, EnqueueOutcome::Enqueued);
    }
    c.sent();
    c
}

/// The node falls silent with two publishes in flight, and returns when an acknowledgement and a third one wait.
fn interrupt(c: &mut Client, restarts: u64) {
    c.send(2);
    c.sent();
    c.view.suspected = Some(A);
    c.ack(0);
    c.send(1);

    c.view.restarts += restarts;
    c.resume();
    c.wait(TICK);
}

#[test]
fn a_restart_refuses_the_publishes_in_flight_and_no_others() {
    for confirmed in [0, 1] {
        let mut c = classic(confirmed);
        interrupt(&mut c, 1);
        assert_eq!(c.sent(), "A: ack 0; A: publish 1");
        c.enqueued(1, 1, EnqueueOutcome::Enqueued);
        assert_eq!(c.outcomes[confirmed as usize..], [REFUSED, REFUSED, Ok(())]);
    }
}

#[test]
fn a_pause_or_the_restart_of_a_replica_refuses_nothing() {
    for (mut c, restarts) in [(classic(0), 0), (Client::quorum(), 1)] {
        interrupt(&mut c, restarts);
        assert_eq!(c.sent(), "A: publish 1-2, ack 0, publish 3");
        assert!(c.outcomes.is_empty());
    }
}

#[test]
fn a_stream_that_resends_marks_the_publishes_in_doubt_and_keeps_their_place() {
    let mut c = classic(1);
    c.stream.set_in_doubt(InDoubt::Resend);
    interrupt(&mut c, 1);
    assert_eq!(c.sent(), "A: repeat 1-2; A: ack 0; A: publish 3");
    assert_eq!(c.outcomes, [Ok(())]);
}

#[test]
fn the_first_publish_after_a_restart_waits_for_no_timeout() {
    let mut c = classic(1);
    c.view.restarts += 1;
    c.send(1);
    assert_eq!(c.sent(), "A: publish 1");
    assert_ne!(c.stream.enqueuer(), SESSION);
}

#[test]
fn a_publish_after_a_restart_is_not_in_doubt_however_often_it_is_sent() {
    let mut c = classic(1);
    c.view.restarts += 1;
    c.send(1);
    c.wait(RESEND_AFTER);
    assert_eq!(c.sent(), "A: publish 1; A: publish 1");
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(c.outcomes, [Ok(()), Ok(())]);
}

#[test]
fn a_queue_that_reports_an_unknown_enqueuer_gets_only_what_it_cannot_have_taken() {
    for (is_resent, refused, expected) in [(false, 2, "A: publish 1"), (true, 3, "")] {
        let mut c = classic(1);
        c.send(2);
        c.send(1);
        if is_resent {
            c.wait(RESEND_AFTER);
        }
        c.sent();

        c.enqueued(4, 4, EnqueueOutcome::UnknownEnqueuer);
        assert_eq!(c.sent(), expected);
        assert_eq!(c.outcomes[1..], vec![REFUSED; refused]);
    }
}

/// The node announces its restart while a publish is in flight, and stops once it has answered that publish. Of two later
/// publishes, only the second waits for restarts.
fn stopped_as_planned() -> Client {
    let mut c = classic(0);
    c.send(1);
    c.view.is_about_to_restart = true;
    c.send(1);
    c.awaits_restart = true;
    c.send(1);
    assert!(c.stream.permit.is_some());

    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    c.wait(RESEND_AFTER);
    assert!(c.stream.permit.is_none());
    assert_eq!(c.sent(), "A: publish 1");

    c.view.suspected = Some(A);
    c.drive(|stream, _, _, events| stream.set_home_status(HomeStatus::Restarting, events));
    assert_eq!(c.outcomes, [Ok(()), REFUSED]);
    c
}

#[test]
fn another_session_may_send_only_publishes_that_the_queue_lacks_and_no_command_follows() {
    let mut c = stopped_as_planned();
    assert!(c.stream.has_only_unsent_publishes());
    c.ack(0);
    assert!(!c.stream.has_only_unsent_publishes());

    let mut c = classic(0);
    c.send(1);
    c.view.suspected = Some(A);
    c.wait(RESEND_AFTER);
    assert!(c.stream.memory_held() > 0 && !c.stream.has_only_unsent_publishes());
}

#[test]
fn a_publish_that_waits_for_a_planned_restart_is_sent_once() {
    let mut c = stopped_as_planned();
    c.view.is_about_to_restart = false;
    c.view.restarts += 1;
    c.resume();
    c.wait(TICK);
    assert_eq!(c.sent(), "A: publish 1");
    c.enqueued(1, 1, EnqueueOutcome::Enqueued);
    assert_eq!(c.outcomes[2..], [Ok(())]);
}

#[test]
fn a_publish_stops_waiting_for_a_node_that_is_overdue() {
    let mut c = stopped_as_planned();
    assert!(c.stream.memory_held() > 0);
    c.drive(|stream, _, _, events| stream.set_home_status(HomeStatus::Lost, events));
    assert_eq!(c.outcomes[2..], [REFUSED]);
}
