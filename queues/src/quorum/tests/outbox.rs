//! The queue as the source and as the target of an outbox.

use warren_proto::ids::GroupId;

use super::*;
use crate::classic::{self, Publish, Published};
use crate::handover::Copies;
use crate::outbox::{Epoch, Outbox, SourceName, Stamp, Step};

const TARGET: GroupId = GroupId(9);
const STAMP: Stamp = Stamp { epoch: Epoch(1), seq: 5, floor: 5 };

/// Applies an operation from its encoded form, and goes on from a snapshot.
fn run(m: &mut Member, operation: Operation) -> Reply {
    let mut batch = BatchBuilder::new(m.version);
    Encoder::for_group(m.version).encode_operation(&operation, &mut batch).unwrap();
    let bytes = Batch::parse(batch.finish(m.ts_ms)).unwrap().get(0).unwrap();
    assert_eq!(stored_message(&bytes).is_some(), matches!(operation, Operation::Stamped(_)));
    assert_eq!(Decoder::new(m.version).decode_operation(bytes), Ok(operation.clone()));

    m.index += 1;
    m.fx.clear();
    let reply = m.queue.apply_operation(&m.meta(), operation, &mut m.fx);
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

fn config(at_least_once: bool) -> Config {
    Config { dead_letter: dead_letter(at_least_once), overflow: Overflow::RejectPublish, ..Config::default() }
}

fn reject(m: &mut Member, count: usize) {
    for _ in 0..count {
        m.publish(1);
        let (key, message) = m.get("get");
        m.apply(Command::Discard { consumer: key.into(), ids: message.msg_id.into() });
    }
}

fn pass_on(m: &mut Member) {
    let ids = m.queue.outbox().unrouted(0).map(|(id, _)| id).collect();
    run(m, Operation::Outbox(vec![Step::Route { epoch: Epoch(1), ids, targets: vec![TARGET] }]));
    let seqs = m.queue.outbox().envelopes(TARGET, 0).map(|envelope| envelope.seq).collect();
    run(m, Operation::Outbox(vec![Step::Settle { target: TARGET, seqs }]));
}

fn mirror(m: &mut Member, rules: Option<ClassicRules>) {
    assert_eq!(run(m, Operation::Mirroring(Mirroring::SetRules(rules))), Reply::Ok);
}

fn stamped(worker: u64, seq: u64, stamp: Stamp) -> Operation {
    let Command::Enqueue(enqueue) = publish(Some((session(worker, 1), seq)), 10) else { unreachable!() };
    Operation::Stamped(Box::new(Stamped { stamp, enqueue, handling: (worker == 2).then(Handling::default) }))
}

#[test]
fn the_outbox_has_no_limit_from_version_10() {
    for (version, room) in [(MV9, Outbox::MAX_AT_MOST_ONCE), (MV10, u64::MAX)] {
        let m = &mut Member::with(version, config(false));
        m.apply(Command::Continue);
        assert_eq!(m.queue.outbox_room(), room);
    }
}

#[test]
fn letters_count_and_are_purged_only_with_at_least_once() {
    for (at_least_once, counted) in [(false, 0), (true, 2)] {
        let m = &mut Member::with(MV5, Config { max_length: Some(1), ..config(at_least_once) });
        reject(m, 2);
        assert_eq!((m.queue.overview().dead, m.queue.live_messages().count()), (counted, 2));

        let registered = m.apply(Command::RegisterEnqueuer { session: session(1, 2) });
        assert_eq!(registered, Reply::Registered { next_seq: 1, blocked: at_least_once });
        assert_eq!(m.apply(Command::Purge), Reply::Purged { count: counted });
        assert_eq!(m.queue.outbox().len(), 2 - counted);
    }
}

#[test]
fn publishers_go_on_once_the_letters_have_left() {
    let m = &mut Member::with(MV5, Config { max_length: Some(1), ..config(true) });
    m.apply(Command::RegisterEnqueuer { session: session(1, 2) });
    reject(m, 2);
    pass_on(m);
    assert_eq!(m.effects(), [Effect::QueueStatus { session: session(1, 2), reject: false }]);
}

#[test]
fn letters_outlast_a_conversion_a_change_of_policy_and_the_deletion() {
    let m = &mut Member::with(MV5, config(false));
    mirror(m, Some(ClassicRules::default()));
    reject(m, 3);
    m.publish(2);

    mirror(m, None);
    m.apply(Command::UpdateConfig(config(true)));
    m.apply(Command::UpdateConfig(Config::default()));
    let name = SourceName { vhost: "/".to_owned(), queue: "work".to_owned() };
    run(m, Operation::Close(name.clone()));

    assert_eq!((m.queue.outbox().len(), m.queue.message_count()), (3, 3));
    assert_eq!((m.queue.outbox().address().exchange.as_str(), m.queue.closed()), ("dead", Some(&name)));
    pass_on(m);
    assert!(m.queue.live().is_empty());
}

#[test]
fn what_version_4_kept_moves_to_the_outbox_in_order() {
    let m = &mut Member::with(MV4, config(true));
    m.apply(Command::DlxAttach { session: session(1, 5), prefetch: 1 });
    reject(m, 3);
    let kept = Vec::from_iter(m.queue.dead_references().map(|reference| reference.0));

    m.version = MV5;
    assert_eq!(m.apply(Command::DlxAttach { session: session(1, 6), prefetch: 1 }), Reply::NotFound);
    assert_eq!(Vec::from_iter(m.queue.outbox().letters().map(|letter| letter.position)), kept);
    assert_eq!(m.queue.overview().dead, 3);
}

#[test]
fn a_scan_under_a_lease_lists_what_was_passed_on() {
    let m = &mut Member::with(MV5, Config { message_ttl_ms: Some(7), ..config(true) });
    run(m, Operation::Outbox(vec![Step::Lease { id: 1, until_ms: Some(5) }]));
    reject(m, 2);
    pass_on(m);
    assert_eq!((m.queue.overview().dead, m.queue.inventory().len(), m.queue.live_messages().count()), (0, 2, 2));
    assert!(m.queue.inventory().all(|listed| listed.expires_at_ms == Some(m.ts_ms + 7)));

    run(m, Operation::Outbox(vec![Step::Lease { id: 1, until_ms: None }]));
    assert!(m.queue.live().is_empty());
}

#[test]
fn an_envelope_that_the_next_worker_repeats_is_enqueued_once() {
    let m = &mut Member::new(MV5);
    assert_eq!(run(m, stamped(1, 2, STAMP)), Reply::UnknownEnqueuer);
    assert_eq!(run(m, stamped(1, 1, STAMP)), Reply::Ok);
    assert_eq!(run(m, stamped(2, 1, STAMP)), Reply::Ok);
    assert_eq!(run(m, stamped(2, 2, Stamp { seq: 6, ..STAMP })), Reply::Ok);
    assert_eq!(m.queue.overview().ready, 2);
}

#[test]
fn a_full_mirrored_queue_refuses_an_envelope_or_dead_letters_it_once() {
    for (dead_letters_rejected, reply, dead) in [(false, Reply::NotFound, 0), (true, Reply::Ok, 1)] {
        let m = &mut Member::with(MV5, Config { max_length: Some(0), ..config(false) });
        mirror(m, Some(ClassicRules { dead_letters_rejected, ..ClassicRules::default() }));
        for worker in [1, 1, 2] {
            assert_eq!(run(m, stamped(worker, 1, STAMP)), reply);
        }

        m.apply(Command::UpdateConfig(config(false)));
        assert_eq!(run(m, stamped(2, 2, STAMP)), Reply::Ok);
        assert_eq!((m.queue.overview().dead, m.queue.overview().ready), (dead, 1 - dead));
    }
}

#[test]
fn receipts_outlast_mirroring_and_its_end() {
    let send = |machine: &mut classic::Machine| {
        machine.enqueue_stamped(1, Publish::default(), STAMP, &mut classic::Events::default())
    };
    let mut machine = classic::Machine::new(1, 0);
    assert!(matches!(send(&mut machine), Published::Enqueued(_)));
    machine.purge();

    let mirrored = Queue::from_classic(&machine, false, Default::default(), &mut Copies::default()).unwrap();
    let mirrored = Queue::decode_state(&mirrored.encode_state()).unwrap();
    let (mut machine, _) = mirrored.to_classic(1, Default::default(), 1, &mut Copies::default()).unwrap();
    assert_eq!(send(&mut machine), Published::Duplicate);
}

#[test]
fn a_promoted_copy_owes_again_what_it_has_kept() {
    const OTHER: GroupId = GroupId(10);
    let m = &mut Member::with(MV5, config(false));
    reject(m, 3);
    let ids = m.queue.outbox().unrouted(0).map(|(id, _)| id).collect();
    run(m, Operation::Outbox(vec![Step::Route { epoch: Epoch(1), ids, targets: vec![TARGET, OTHER] }]));
    let owed = |m: &Member| [TARGET, OTHER].map(|target| m.queue.outbox().envelopes(target, 0).collect::<Vec<_>>());
    let before = owed(m);

    // The first letter is released, the second has left for both targets, and the third for one.
    let mut settled = crate::outbox::SettledEnvelopes::default();
    for (at_ms, target, letter) in [(1, 0, 0), (1, 1, 0), (2, 0, 1), (2, 1, 1), (2, 0, 2)] {
        let steps = vec![Step::Settle { target: [TARGET, OTHER][target], seqs: before[target][letter].seq.into() }];
        settled.keep(m.queue.outbox(), &steps, at_ms);
        run(m, Operation::Outbox(steps));
    }
    settled.release(2);

    m.index += 1;
    let settled = crate::outbox::SettledEnvelopes::decode(&settled.encode()).unwrap();
    m.queue.promote(&m.meta(), settled, MovedMessages::default(), 0);
    m.queue.check_invariants().unwrap();
    assert_eq!(owed(m), before.map(|envelopes| envelopes[1..].to_vec()));
}
