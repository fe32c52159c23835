//! What a handover carries over, and what a mirrored queue marks as redelivered.

use super::subject::{Outcome, Side, Subject, copied};
use crate::Arrival;
use crate::classic::{self, Content, Events, Machine, Published};
use crate::handover::NotCopied;
use crate::quorum::{Attributes, Deduplication, Handling, MV4, MV10, Mirroring, Operation, Queue, Reply};

fn with_third_of_four_marked(max_priority: u8) -> Subject {
    let mut subject = Subject::new(classic::Config { max_priority, ..classic::Config::default() });
    let Side::Classic(machine) = &mut subject.side else { unreachable!() };
    for body_size in 1..=4 {
        let publish = if body_size == 3 { Machine::publish_again } else { Machine::publish };
        let content = Content { body_size, ..Content::default() };
        publish(machine, 1, None, content, &Attributes::default(), &mut Events::new());
    }
    subject
}

#[test]
fn a_message_without_a_copy_stops_the_handover_and_a_spare_copy_is_reported() {
    let mut machine = Machine::new(1, 0);
    let publish = |machine: &mut Machine| {
        machine.publish(1, None, Content::default(), &Attributes::default(), &mut Events::new())
    };
    publish(&mut machine);
    let mut copies = copied(machine.backlog(0));
    machine.purge();
    publish(&mut machine);
    assert_eq!(Queue::from_classic(&machine, false, Default::default(), &mut copies).err(), Some(NotCopied { id: 1 }));
    copies.push(1, 2, 0, true);
    assert_eq!(Queue::from_classic(&machine, false, Default::default(), &mut copies).unwrap().message_count(), 1);
    assert_eq!(copies.unclaimed(), 1u64.into());
}

#[test]
fn a_publish_that_is_marked_as_redelivered_keeps_its_place_and_its_mark() {
    for (max_priority, handovers) in [(0, 0), (0, 1), (0, 2), (5, 1), (5, 2)] {
        let mut subject = with_third_of_four_marked(max_priority);
        (0..handovers).for_each(|_| subject.hand_over());
        let got: Vec<_> = std::iter::from_fn(|| subject.get()).collect();
        assert_eq!(got, [(1, false), (2, false), (3, true), (4, false)], "after {handovers} handovers");
    }
}

#[test]
fn a_classic_queue_knows_how_many_messages_a_handover_will_unpack() {
    for (gets, expected) in [(0, 3), (2, 1), (3, 0)] {
        let mut subject = with_third_of_four_marked(0);
        (0..gets).for_each(|_| assert!(subject.get().is_some()));
        let Side::Classic(machine) = &subject.side else { unreachable!() };
        assert_eq!(machine.ready_up_to_last_marked(), expected);
        subject.hand_over();
        let Side::Mirrored(queue) = &subject.side else { unreachable!() };
        assert_eq!(queue.overview().ready_returned, expected);
    }
}

#[test]
fn a_new_leader_marks_the_messages_that_it_found_and_no_others() {
    for (first_term, publishes_first) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut subject = Subject::new(classic::Config::default());
        subject.version = MV4;
        subject.term = first_term;
        (1..=2).for_each(|seq| assert!(subject.publish(seq, None)));
        subject.hand_over();
        assert!(subject.publish(3, None));
        assert_eq!(subject.get(), Some((1, false)), "a conversion is no failover");

        subject.term += 1;
        if publishes_first {
            assert!(subject.publish(4, None));
        }
        assert_eq!(subject.get(), Some((2, true)));
        assert!(subject.publish(4, None));
        assert_eq!([subject.get(), subject.get()], [Some((3, true)), Some((4, false))]);
    }
}

#[test]
fn a_queue_that_has_become_a_quorum_queue_marks_nothing_at_a_failover() {
    let mut subject = Subject::new(classic::Config::default());
    subject.version = MV4;
    assert!(subject.publish(1, None));
    subject.hand_over();
    assert_eq!(subject.apply(&Operation::Mirroring(Mirroring::SetRules(None))), Reply::Ok);
    subject.term += 1;
    assert_eq!(subject.get(), Some((1, false)));
}

#[test]
fn deduplication_keys_go_to_the_mirrored_queue_and_back() {
    let takes = |subject: &mut Subject, now_ms: u64, key: u8| {
        let Side::Classic(machine) = &mut subject.side else { unreachable!() };
        let handling = Handling { key: Some([key; 16]), ..Handling::default() };
        let publish = classic::Publish { handling, ..classic::Publish::default() };
        matches!(machine.enqueue(now_ms, publish, &mut Events::new()), Published::Enqueued(_))
    };
    let consume = |subject: &mut Subject| {
        subject.get().unwrap();
        subject.settle(0, Outcome::Acknowledged);
    };
    let mut subject = Subject::new(classic::Config::default());
    let Side::Classic(machine) = &mut subject.side else { unreachable!() };
    machine.set_deduplication(Some(Deduplication { ttl_ms: 10, max_keys: 100 }));
    assert!((1..=5).all(|key| takes(&mut subject, 1, key)));

    // Three messages leave before the handover, one leaves the mirrored queue, and one stays.
    (0..3).for_each(|_| consume(&mut subject));
    subject.hand_over();
    consume(&mut subject);
    subject.hand_over();

    assert_eq!([1, 2, 3, 4, 5].map(|key| takes(&mut subject, 10, key)), [false; 5]);
    assert_eq!([1, 2, 3, 4, 5].map(|key| takes(&mut subject, 11, key)), [true, true, true, true, false]);
    consume(&mut subject);
    assert!(takes(&mut subject, 11, 5));
}

fn oldest_arrival(subject: &Subject) -> Option<Arrival> {
    match &subject.side {
        Side::Classic(machine) => machine.oldest_arrival(),
        Side::Mirrored(queue) => queue.longest_waiting().first().map(|oldest| queue.arrival_of(*oldest)),
    }
}

#[test]
fn messages_keep_their_times_of_arrival_in_both_directions() {
    let mut subject = Subject::new(classic::Config::default());
    let consume = |subject: &mut Subject| {
        subject.get().unwrap();
        subject.settle(0, Outcome::Acknowledged);
    };
    for seq in 1..=6 {
        subject.now_ms = seq * 5_000;
        assert!(subject.publish(seq, None));
        if seq % 2 == 0 {
            subject.hand_over();
        }
    }

    for seq in 1..=6 {
        assert_eq!(oldest_arrival(&subject), Some(Arrival::At(seq * 5_000)));
        consume(&mut subject);
        subject.hand_over();
    }

    // The log has the exact time of a message that was published to the mirrored queue.
    assert!(subject.publish(7, None));
    std::assert_matches!(oldest_arrival(&subject), Some(Arrival::InLog(_)));
}

#[test]
fn a_message_from_before_a_restart_counts_from_that_start_after_a_handover() {
    let mut subject = Subject::new(classic::Config::default());
    let Side::Classic(machine) = &mut subject.side else { unreachable!() };
    machine.restore([classic::Entry { expires_at_ms: classic::Entry::NEVER, ..classic::Entry::default() }], 1);
    assert_eq!(oldest_arrival(&subject), Some(Arrival::Restored));

    subject.now_ms = 60_000;
    for _ in 0..3 {
        subject.hand_over();
        assert_eq!(oldest_arrival(&subject), Some(Arrival::Before(Subject::STARTED_MS)));
    }
}

#[test]
fn a_mirrored_queue_stores_no_times_of_arrival_before_version_11() {
    let mut subject = Subject::new(classic::Config::default());
    subject.version = MV10;
    assert!(subject.publish(1, None));
    subject.hand_over();
    subject.now_ms = 60_000;
    assert!(subject.publish(2, None));

    let Side::Mirrored(queue) = &subject.side else { unreachable!() };
    let state = queue.encode_state();
    assert_eq!(Queue::without_arrivals(state.clone().into()), state);
    subject.hand_over();
    assert_eq!(oldest_arrival(&subject), Some(Arrival::Before(60_000)));
}
