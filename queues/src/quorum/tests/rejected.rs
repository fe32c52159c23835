//! The overflow `reject-publish-dlx`.

use super::version_6::{drain, member, message, operate, operate_unchecked};
use super::*;
use crate::outbox::{Epoch, Stamp};
use crate::put::Put;

fn limited(dead_letter: Option<DeadLetter>) -> Member {
    let config = Config { max_length: Some(2), dead_letter, ..Config::default() };
    member(config, Options { dead_letters_rejected: true, ..Options::default() })
}

fn dead_sizes(m: &Member) -> Vec<u32> {
    m.queue.outbox().letters().map(|letter| letter.size).collect()
}

#[test]
fn a_full_queue_refuses_and_dead_letters_a_publish_once_however_often_it_is_sent() {
    for (dead_letter, dead) in [(dead_letter(false), vec![3]), (dead_letter(true), vec![3]), (None, vec![])] {
        let mut m = limited(dead_letter);
        let send = |m: &mut Member, seq: u64| m.apply(publish(Some((session(1, 1), seq)), seq as usize));
        for _ in 0..2 {
            assert_eq!([1, 2, 3].map(|seq| send(&mut m, seq)), [Reply::Ok, Reply::Ok, Reply::NotFound]);
            m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
        }
        assert_eq!((dead_sizes(&m), drain(&mut m)), (dead, vec![1, 2]));

        // Its dead letters are not at-least-once, and take no room.
        assert_eq!([4, 5].map(|seq| send(&mut m, seq)), [Reply::Ok, Reply::Ok]);
    }
}

#[test]
fn a_requeue_beyond_the_limit_drops_nothing() {
    let mut m = limited(dead_letter(false));
    m.publish(2);
    let (key, _) = m.get("held");
    m.publish(1);
    m.requeue(key, [0], false);
    assert_eq!((m.queue.overview().ready, m.queue.work_owed(), dead_sizes(&m)), (3, false, vec![]));
}

#[test]
fn a_dead_letter_overflows_once_and_a_put_is_only_refused() {
    let mut m = limited(dead_letter(false));
    m.publish(2);
    let stamp = Stamp { epoch: Epoch(1), seq: 1, floor: 0 };
    let letter = Operation::Stamped(Box::new(Stamped { stamp, enqueue: message(3), handling: None }));
    assert_eq!([(); 2].map(|()| operate(&mut m, &letter)), [Reply::Ok, Reply::Ok]);
    assert_eq!(operate(&mut m, &Operation::Put(message(4), Handling::default(), Put::WithinLimit)), Reply::NotFound);
    assert_eq!(dead_sizes(&m), [3]);
}

#[test]
fn a_retried_publish_makes_no_dead_letter_and_is_taken_once_there_is_room() {
    let mut m = Member { version: MV7, ..limited(dead_letter(false)) };
    m.publish(2);
    let retry = |m: &mut Member| operate_unchecked(m, Operation::Put(message(4), Handling::default(), Put::Retried));
    assert_eq!([(); 2].map(|()| retry(&mut m)), [Reply::NotFound, Reply::NotFound]);

    drain(&mut m);
    assert_eq!(retry(&mut m), Reply::Ok);
    assert_eq!((dead_sizes(&m), drain(&mut m)), (vec![], vec![4]));
}
