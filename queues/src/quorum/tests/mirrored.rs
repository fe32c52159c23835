//! A queue that is handed from machine to machine behaves like a classic queue that never was.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{NodeId, Reference, SessionRef};

use crate::classic::{self, ConsumerTimeout, Content, Events, Machine, Published};
use crate::handover::{Backlog, Copies, NotCopied};
use crate::quorum::{
    Attributes, Command, Config, Decoder, Deduplication, Effects, Encoder, Enqueue, Handling, MV4, Meta, Mirroring,
    Operation, Queue, Reply,
};
use crate::{ConsumerId, ConsumerKey, Origin, StoredMessage};

const SESSION: SessionRef = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };

#[derive(Debug, Clone, Copy)]
enum Step {
    Publish {
        priority: Option<u8>,
    },
    /// Of an earlier publish.
    Resend(u64),
    Get,
    Settle {
        which: usize,
        requeue: bool,
    },
    HandOver,
}

enum Side {
    Classic(Box<Machine>),
    Mirrored(Box<Queue>),
}

/// A message is known by its size, which is its sequence number.
struct Subject {
    side: Side,
    config: classic::Config,
    published: u64,
    gets: u64,
    term: u64,
    held: BTreeMap<u32, ConsumerKey>,
}

/// Applies it as a follower would that has just installed a snapshot.
fn apply(queue: &mut Queue, term: u64, operation: &Operation) -> Reply {
    let mut batch = BatchBuilder::new(MV4);
    Encoder::for_group(MV4).encode_operation(operation, &mut batch).unwrap();
    let command = Batch::parse(batch.finish(1)).unwrap().get(0).unwrap();
    *queue = Queue::decode_state(&queue.encode_state()).unwrap();
    let meta = Meta { reference: Reference::new(queue.applied().index() + 1, 0), term, ts_ms: 1, version: MV4 };
    queue.apply_encoded(&meta, &mut Decoder::new(MV4), command, &mut Effects::new())
}

fn copied(backlog: Backlog) -> Copies {
    let mut copies = Copies::default();
    backlog.zip(1..).for_each(|(entry, new)| copies.push(entry.position, new, 0, true));
    copies
}

impl Subject {
    fn new(config: classic::Config) -> Self {
        let mut machine = Machine::new(1, 7);
        machine.configure(1, config.clone());
        let side = Side::Classic(Box::new(machine));
        Subject { side, config, published: 0, gets: 0, term: 1, held: BTreeMap::new() }
    }

    fn with_third_of_four_marked(max_priority: u8) -> Self {
        let mut subject = Subject::new(classic::Config { max_priority, ..classic::Config::default() });
        let Side::Classic(machine) = &mut subject.side else { unreachable!() };
        for body_size in 1..=4 {
            let publish = if body_size == 3 { Machine::publish_again } else { Machine::publish };
            let content = Content { body_size, ..Content::default() };
            publish(machine, 1, None, content, &Attributes::default(), &mut Events::new());
        }
        subject
    }

    /// Returns whether it is confirmed.
    fn publish(&mut self, seq: u64, priority: Option<u8>) -> bool {
        let origin = Some(Origin { session: SESSION, seq });
        let fx = &mut Events::new();
        match &mut self.side {
            Side::Classic(machine) => {
                let content = Content { body_size: seq as u32, ..Content::default() };
                machine.publish(1, origin, content, &Attributes { priority, ..Attributes::default() }, fx)
                    != Published::Rejected
            }
            Side::Mirrored(queue) => {
                let message = StoredMessage::new(0, vec![0; seq as usize].into()).unwrap();
                let enqueue = Enqueue { origin, delivery_count: 0, priority, ttl_ms: None, message };
                apply(queue, self.term, &Operation::Command(Command::Enqueue(enqueue))) == Reply::Ok
            }
        }
    }

    /// Returns the message, and whether it is redelivered.
    fn get(&mut self) -> Option<(u32, bool)> {
        self.gets += 1;
        let consumer = ConsumerId { session: SESSION, tag: Bytes::from(self.gets.to_string()) };
        let reply = match &mut self.side {
            Side::Classic(machine) => machine
                .dequeue(1, &consumer, false, ConsumerTimeout::default(), &mut Events::new())
                .map(|got| (got.entry.body_size, got.entry.redelivered)),
            Side::Mirrored(queue) => {
                let dequeue = Command::Dequeue { consumer, settled: false, default_timeout_ms: None };
                apply(queue, self.term, &Operation::Command(dequeue)).map(|got| (got.size, got.redelivered()))
            }
        };
        let crate::Reply::Got { key, message, .. } = reply else { return None };
        self.held.insert(message.0, key);
        Some(message)
    }

    fn settle(&mut self, which: usize, requeue: bool) {
        let Some(key) = self.held.keys().nth(which).copied().and_then(|size| self.held.remove(&size)) else { return };
        let consumer = key.into();
        let ids = 0u64.into();
        match (&mut self.side, requeue) {
            (Side::Classic(machine), true) => machine.requeue(&consumer, &ids, true, &mut Events::new()),
            (Side::Classic(machine), false) => machine.acknowledge(&consumer, &ids, &mut Events::new()),
            (Side::Mirrored(queue), true) => {
                _ = apply(queue, self.term, &Operation::Command(Command::Return { consumer, ids, failed: true }))
            }
            (Side::Mirrored(queue), false) => {
                _ = apply(queue, self.term, &Operation::Command(Command::Settle { consumer, ids }))
            }
        }
    }

    fn hand_over(&mut self) {
        self.side = match &self.side {
            Side::Classic(machine) => {
                let new = Queue::from_classic(machine, false, Default::default(), &mut copied(machine.backlog(0)));
                let mut queue = Queue::new(Config::default());
                let import = Mirroring::Import(new.unwrap().encode_state().into());
                assert_eq!(apply(&mut queue, self.term, &Operation::Mirroring(import)), Reply::Ok);
                Side::Mirrored(Box::new(queue))
            }
            Side::Mirrored(queue) => {
                let (machine, _) =
                    queue.to_classic(1, self.config.clone(), 1000, &mut copied(queue.backlog(0))).unwrap();
                Side::Classic(Box::new(machine))
            }
        };
    }

    /// What a client sees of a step.
    fn take(&mut self, step: Step) -> Option<(u32, bool)> {
        if let Side::Classic(machine) = &mut self.side {
            machine.advance(1, &mut Events::new());
            machine.check_invariants().unwrap();
        }
        self.published += u64::from(matches!(step, Step::Publish { .. }));
        match step {
            Step::Publish { priority } => return Some((0, self.publish(self.published, priority))),
            Step::Resend(seq) => return Some((0, self.publish(1 + seq.checked_rem(self.published)?, None))),
            Step::Get => return self.get(),
            Step::Settle { which, requeue } => self.settle(which, requeue),
            Step::HandOver => self.hand_over(),
        }
        None
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => prop::sample::select(vec![None, Some(1), Some(40), Some(255)]).prop_map(|priority| Step::Publish { priority }),
        1 => any::<u64>().prop_map(Step::Resend),
        4 => Just(Step::Get),
        3 => (0..4usize, any::<bool>()).prop_map(|(which, requeue)| Step::Settle { which, requeue }),
        1 => Just(Step::HandOver),
    ]
}

proptest! {
    #[test]
    fn no_client_can_tell_a_handover(
        steps in prop::collection::vec(step(), 0..150),
        max_priority in prop::sample::select(vec![0, 1, 200]),
        max_length in prop::option::of(0..8u64),
        overflow in prop::sample::select(vec![classic::Overflow::DropHead, classic::Overflow::RejectPublish]),
    ) {
        let config = classic::Config { max_priority, max_length, overflow, ..classic::Config::default() };
        let mut moved = Subject::new(config.clone());
        let mut plain = Subject::new(config);
        for step in steps.into_iter().chain([Step::Get; 50]) {
            let expected = if matches!(step, Step::HandOver) { None } else { plain.take(step) };
            prop_assert_eq!(moved.take(step), expected);
        }
    }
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
        let mut subject = Subject::with_third_of_four_marked(max_priority);
        (0..handovers).for_each(|_| subject.hand_over());
        let got: Vec<_> = std::iter::from_fn(|| subject.get()).collect();
        assert_eq!(got, [(1, false), (2, false), (3, true), (4, false)], "after {handovers} handovers");
    }
}

#[test]
fn a_classic_queue_knows_how_many_messages_a_handover_will_unpack() {
    for (gets, expected) in [(0, 3), (2, 1), (3, 0)] {
        let mut subject = Subject::with_third_of_four_marked(0);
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
        let mut subject = Subject { term: first_term, ..Subject::new(classic::Config::default()) };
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
    assert!(subject.publish(1, None));
    subject.hand_over();
    let Side::Mirrored(queue) = &mut subject.side else { unreachable!() };
    assert_eq!(apply(queue, 1, &Operation::Mirroring(Mirroring::SetRules(None))), Reply::Ok);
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
        subject.settle(0, false);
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
