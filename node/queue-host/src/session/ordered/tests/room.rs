//! Messages for which the queue's disks have no room.

use super::*;
use crate::queue_rpc::protocol::{CommitRequest, CommitResult};

fn refuse(c: &mut Client, first_seq: Option<u64>) {
    c.hear(A, QueueEvent::NoRoom { first_seq });
}

#[test]
fn settlements_pass_publishes_that_wait_for_room_until_one_is_taken() {
    let mut c = Client::quorum();
    c.publish(1);
    c.ack(0);
    c.flush();
    assert_eq!(c.sent(), "A: publish 1, ack 0");

    refuse(&mut c, Some(1));
    c.wait(TICK);
    assert_eq!(c.sent(), "A: ack 0");
    assert!(c.stream.awaits_room() && c.stream.memory_held() > 0);
    c.replied(1, QueueReply::Done);

    // A settlement has a request of its own, so that the next refusal does not include it.
    c.publish(1);
    c.ack(1);
    c.wait(TICK);
    assert_eq!(c.sent(), "A: ack 1; A: publish 1-2");
    c.replied(2, QueueReply::Done);
    c.enqueued(1, 2, EnqueueOutcome::Enqueued);
    assert_eq!(c.outcomes, [Ok(()); 2]);

    c.publish(1);
    c.ack(2);
    c.flush();
    assert_eq!(c.sent(), "A: publish 3, ack 2");
}

#[test]
fn a_lasting_shortage_is_probed_at_growing_intervals() {
    let mut c = Client::quorum();
    c.send(1);
    let ticks_until_probe = [(); 6].map(|()| {
        c.sent();
        refuse(&mut c, Some(1));
        (1..100).find(|_| {
            c.wait(TICK);
            !c.requests.is_empty()
        })
    });
    assert_eq!(ticks_until_probe, [2, 4, 8, 16, 20, 20].map(Some));
}

#[test]
fn a_commit_waits_whole_and_nothing_passes_it() {
    let mut c = Client::quorum();
    let result = CommitResult { targets: vec![GROUP], head: "head".into(), body: "body".into() };
    let commit = CommitRequest { number: 1, results: vec![result], settlements: Vec::new() };
    c.stream.command(QueueRequest::Commit(Arc::new(commit)));
    c.ack(0);
    c.flush();
    let first_attempt = c.sent();

    refuse(&mut c, None);
    c.wait(TICK);
    assert_eq!(c.sent(), "");
    c.wait(TICK);
    assert_eq!(c.sent(), first_attempt);
}
