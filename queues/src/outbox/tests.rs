use std::collections::BTreeMap;

use proptest::prelude::*;
use warren_proto::ids::GroupId;

use super::receipts::{MAX_AGE_MS, MAX_EPOCHS};
use super::*;
use crate::quorum::DeadReason;
use crate::wire::Reader;

const A: GroupId = GroupId(1);
const B: GroupId = GroupId(2);
const EPOCH: Epoch = Epoch(7);

/// An outbox whose letters have their ids as positions.
fn filled(count: u64) -> Outbox {
    let mut outbox = Outbox::default();
    for position in 0..count {
        outbox.push(Letter {
            position,
            size: 10,
            delivery_count: 0,
            expires_at_ms: None,
            reason: DeadReason::Rejected,
            annotations: None,
            awaits_route: false,
        });
    }
    outbox
}

/// Applies a step twice, as after a lost reply, and goes on from a snapshot. Returns the positions that it freed.
fn apply(outbox: &mut Outbox, step: Step) -> Vec<u64> {
    let freed = outbox.apply(&[step.clone(), step]);
    assert!(outbox.is_consistent());

    let mut encoded = Vec::new();
    outbox.encode(&mut encoded);
    *outbox = Outbox::decode(&mut Reader::new(&encoded), &encoded).unwrap();
    freed.iter().map(|letter| letter.position).collect()
}

fn route(id: u64, targets: &[GroupId]) -> Step {
    Step::Route { epoch: EPOCH, ids: id.into(), targets: targets.to_vec() }
}

fn settle_all(outbox: &mut Outbox, target: GroupId) -> Vec<u64> {
    let seqs = outbox.envelopes(target, 0).map(|envelope| envelope.seq).collect();
    apply(outbox, Step::Settle { target, seqs })
}

fn owed(outbox: &Outbox, target: GroupId) -> Vec<u64> {
    outbox.envelopes(target, 0).map(|envelope| envelope.letter.position).collect()
}

fn stamp(epoch: u64, seq: u64, floor: u64) -> Stamp {
    Stamp { epoch: Epoch(epoch), seq, floor }
}

#[test]
fn a_letter_stays_until_its_last_target_has_settled_it() {
    let outbox = &mut filled(2);
    assert_eq!(apply(outbox, route(1, &[])), [1]);
    apply(outbox, route(0, &[A, B]));

    assert!(settle_all(outbox, A).is_empty());
    assert_eq!(Vec::from_iter(outbox.targets()), [B]);
    assert_eq!(settle_all(outbox, B), [0]);
    assert!(outbox.is_empty());
}

#[test]
fn a_long_run_takes_just_its_letters_from_the_middle_or_the_front() {
    let outbox = &mut filled(200);
    for ids in [100..150, 0..50] {
        let step = Step::Route { epoch: EPOCH, ids: ids.clone().collect(), targets: Vec::new() };
        assert_eq!(apply(outbox, step), Vec::from_iter(ids));
    }
    assert_eq!(outbox.len(), 100);
}

#[test]
fn envelopes_of_a_deleted_target_go_to_its_successor_or_are_routed_again() {
    let outbox = &mut filled(2);
    apply(outbox, route(0, &[A, B]));
    apply(outbox, route(1, &[A]));
    settle_all(outbox, B);

    let successor = GroupId(3);
    apply(outbox, Step::Redirect { epoch: EPOCH, target: A, successor: Some(successor) });
    assert_eq!(owed(outbox, successor), [0, 1]);

    assert_eq!(apply(outbox, Step::Redirect { epoch: EPOCH, target: successor, successor: None }), [0]);
    apply(outbox, route(1, &[A]));
    assert_eq!(Vec::from_iter(outbox.unrouted(0).map(|(id, letter)| (id, letter.position))), [(2, 1)]);
}

#[test]
fn envelopes_of_a_deleted_target_are_counted_once_unless_they_are_routed_again() {
    let outbox = &mut filled(3);
    apply(outbox, route(0, &[A, B]));
    settle_all(outbox, B);
    apply(outbox, route(1, &[A, B]));
    apply(outbox, route(2, &[A]));

    let deleted = Step::Redirect { epoch: EPOCH, target: A, successor: None };
    drop(outbox.apply(&[deleted.clone(), deleted]));
    assert_eq!((outbox.orphaned(), outbox.unrouted(0).count()), (2, 1));
}

#[test]
fn what_was_passed_on_is_retained_until_the_last_lease_ends() {
    let outbox = &mut filled(1);
    for id in [1, u64::MAX] {
        apply(outbox, Step::Lease { id, until_ms: Some(100) });
    }
    apply(outbox, route(0, &[A]));

    assert!(settle_all(outbox, A).is_empty());
    assert_eq!((outbox.len(), outbox.stored().count()), (0, 1));
    assert!(apply(outbox, Step::Lease { id: 1, until_ms: None }).is_empty());
    assert_eq!(apply(outbox, Step::Lease { id: u64::MAX, until_ms: None }), [0]);
}

#[test]
fn receipts_leave_room_for_a_refused_envelope_until_its_source_gives_it_up() {
    let mut receipts = Receipts::default();
    receipts.insert(stamp(1, 6, 5), 0);
    assert_eq!([4, 5, 6, 7].map(|seq| receipts.contains(stamp(1, seq, 0))), [true, false, true, false]);
    assert!(!receipts.contains(stamp(2, 6, 5)), "a source that went back has another epoch");

    receipts.insert(stamp(1, 7, 7), 0);
    assert!(receipts.contains(stamp(1, 5, 5)));
}

#[test]
fn receipts_forget_the_epochs_that_were_unused_for_longest() {
    let mut receipts = Receipts::default();
    for epoch in 1..=MAX_EPOCHS as u64 {
        receipts.insert(stamp(epoch, 0, 0), epoch);
        receipts.insert(stamp(0, epoch, epoch), epoch);
    }
    assert_eq!([0, 1, 2].map(|epoch| receipts.contains(stamp(epoch, 0, 0))), [true, false, true]);

    receipts.insert(stamp(1, 0, 0), 2 * MAX_AGE_MS);
    assert_eq!([0, 1, 2].map(|epoch| receipts.contains(stamp(epoch, 0, 0))), [false, true, false]);
}

/// A source, and targets that any envelope which was ever sent may reach at any time.
#[derive(Default)]
struct Network {
    outbox: Outbox,
    sent: Vec<(GroupId, Stamp, u64)>,
    receipts: BTreeMap<GroupId, Receipts>,
    arrived: Vec<(u64, GroupId)>,
}

impl Network {
    fn send_all(&mut self) {
        for target in self.outbox.targets() {
            let floor = self.outbox.envelopes(target, 0).next().unwrap().seq;
            for Envelope { seq, epoch, letter } in self.outbox.envelopes(target, 0) {
                let (stamp, _) = Stamp::split(&Stamp { epoch, seq, floor }.prefix(b""));
                self.sent.push((target, stamp.unwrap(), letter.position));
            }
        }
    }

    fn deliver(&mut self, index: usize, is_confirmed: bool) {
        let (target, stamp, position) = self.sent[index];
        let receipts = self.receipts.entry(target).or_default();
        if !receipts.contains(stamp) {
            receipts.insert(stamp, 0);
            self.arrived.push((position, target));
        }
        if is_confirmed {
            apply(&mut self.outbox, Step::Settle { target, seqs: stamp.seq.into() });
        }
    }
}

proptest! {
    #[test]
    fn each_target_gets_each_letter_once_whatever_is_lost_repeated_or_reordered(
        events in prop::collection::vec((0..3u8, 0..1000usize), 0..60),
    ) {
        const LETTERS: u64 = 9;
        let targets = |id: u64| [vec![A], vec![B], vec![A, B]][id as usize % 3].clone();
        let mut network = Network { outbox: filled(LETTERS), ..Network::default() };

        for (time, (kind, choice)) in events.into_iter().enumerate() {
            if kind == 0 || network.sent.is_empty() {
                let id = choice as u64 % LETTERS;
                let epoch = Epoch(time as u64 / 20);
                apply(&mut network.outbox, Step::Route { epoch, ids: id.into(), targets: targets(id) });
                network.send_all();
            } else {
                network.deliver(choice % network.sent.len(), kind == 1);
            }
        }
        for id in 0..LETTERS {
            apply(&mut network.outbox, route(id, &targets(id)));
        }
        network.send_all();
        for index in (0..network.sent.len()).rev() {
            network.deliver(index, true);
        }

        network.arrived.sort_unstable();
        let expected = (0..LETTERS).flat_map(|id| targets(id).into_iter().map(move |target| (id, target)));
        assert_eq!(network.arrived, Vec::from_iter(expected));
        assert!(network.outbox.is_empty());
    }
}

#[test]
fn a_reinstated_letter_is_routed_again_if_its_target_does_not_exist() {
    let mut outbox = filled(1);
    apply(&mut outbox, route(0, &[A]));
    let seqs = outbox.envelopes(A, 0).map(|envelope| envelope.seq).collect();
    let mut settled = SettledEnvelopes::default();
    settled.keep(&outbox, &[Step::Settle { target: A, seqs }], 0);
    assert_eq!(settle_all(&mut outbox, A), [0]);

    outbox.reinstate(settled);
    apply(&mut outbox, Step::Redirect { epoch: EPOCH, target: A, successor: None });
    assert_eq!(outbox.unrouted(0).count(), 1);
}
