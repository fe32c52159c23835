//! Atomic commits: settlements and results take effect together, once, or not at all.

use warren_proto::ids::GroupId;

use super::version_6::operate_unchecked;
use super::*;
use crate::outbox::{Epoch, OutboxKind, SettledEnvelopes, SourceName, Step};

const A: GroupId = GroupId(10);
const B: GroupId = GroupId(11);

fn encoded(operations: &[Operation]) -> Batch {
    let mut batch = BatchBuilder::new(MV8);
    for operation in operations {
        Encoder::for_group(MV8).encode_operation(operation, &mut batch).unwrap();
    }
    Batch::parse(batch.finish(0)).unwrap()
}

/// Applies the operations as one entry, and returns the last reply.
fn apply_entry(m: &mut Member, operations: &[Operation]) -> Reply {
    m.index += 1;
    m.fx.clear();
    let mut decoder = Decoder::new(MV8);
    let mut reply = Reply::Unsupported;
    for (position, bytes) in encoded(operations).iter().enumerate() {
        let meta = Meta { reference: Reference::new(m.index, position as u16), ..m.meta() };
        reply = m.queue.apply_encoded(&meta, &mut decoder, bytes, &mut m.fx);
    }
    m.queue.check_invariants().unwrap();
    reply
}

/// Like [`apply_entry`], and then restores the member from a snapshot.
fn entry(m: &mut Member, operations: &[Operation]) -> Reply {
    let reply = apply_entry(m, operations);
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

/// Results are told apart by their size.
fn stage(targets: &[GroupId], size: usize) -> Operation {
    let message = StoredMessage::new(3, vec![b'r'; size + 3].into()).unwrap();
    Operation::Stage(Box::new(Stage::new(targets.to_vec(), message)))
}

fn ack(key: ConsumerKey, id: u64) -> Command {
    Command::Settle { consumer: key.into(), ids: id.into() }
}

fn commit(number: u64, stages: u32, settlements: Vec<Command>) -> Operation {
    Operation::Commit(Box::new(Commit::new(session(1, 1), number, Epoch(5), stages, settlements)))
}

fn opt_in() -> Operation {
    Operation::SetOptions(Options { atomic_commit: true, ..Options::default() })
}

/// A queue of four jobs, of which one worker holds those with the ids from 0 to below `prefetch`.
fn worker(config: Config, prefetch: u32) -> (Member, ConsumerKey) {
    let mut m = Member::with(MV8, config);
    entry(&mut m, &[opt_in()]);
    m.publish(4);
    let key = m.attach(&consumer(1, "worker"), prefetch);
    (m, key)
}

/// The sizes of the results that a target is owed.
fn owed(m: &Member, target: GroupId) -> Vec<u32> {
    m.queue.results().envelopes(target, 0).map(|envelope| envelope.letter.size).collect()
}

/// The step by which a target takes its oldest result.
fn take_oldest(m: &Member, target: GroupId) -> Vec<Step> {
    let oldest = m.queue.results().envelopes(target, 0).next().unwrap();
    vec![Step::Settle { target, seqs: oldest.seq.into() }]
}

#[test]
fn a_commit_settles_its_job_and_keeps_its_entry_until_all_targets_have_the_results() {
    let (mut m, key) = worker(Config::default(), 1);
    assert_eq!(entry(&mut m, &[stage(&[A, B], 1), stage(&[A], 2), commit(1, 2, vec![ack(key, 0)])]), Reply::Ok);
    assert_eq!((owed(&m, A), owed(&m, B)), (vec![1, 2], vec![1]));
    assert_eq!((m.queue.overview().messages, m.delivered().len()), (3, 1));

    let index = m.index;
    let is_live = [A, A, B].map(|target| {
        let steps = take_oldest(&m, target);
        entry(&mut m, &[Operation::Results(steps)]);
        m.queue.live().iter().any(|range| range.contains(&index))
    });
    assert_eq!(is_live, [true, true, false]);
}

#[test]
fn a_resend_succeeds_without_a_second_result_even_after_a_get() {
    let mut m = Member::new(MV8);
    m.publish(1);
    let (key, job) = m.get("get");
    for _ in 0..2 {
        assert_eq!(entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![ack(key, job.msg_id)])]), Reply::Ok);
        assert_eq!(owed(&m, A), [1]);
    }

    m.apply(down(session(1, 1), SessionLoss::Gone));
    assert_eq!(m.queue.sessions().count(), 0);
}

#[test]
fn one_lost_delivery_refuses_the_whole_commit_and_its_resend() {
    let (mut m, key) = worker(Config::default(), 2);
    m.requeue(key, [1], false);
    for _ in 0..2 {
        assert_eq!(entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![ack(key, 0), ack(key, 1)])]), Reply::NotFound);
        assert_eq!((m.queue.overview().messages, m.queue.results().len()), (4, 0));
    }
}

#[test]
fn a_session_cannot_commit_the_deliveries_of_another() {
    let (mut m, _) = worker(Config::default(), 1);
    let other = m.attach(&consumer(2, "other"), 1);
    assert_eq!(entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![ack(other, 0)])]), Reply::NotFound);
}

#[test]
fn a_stage_of_an_earlier_entry_belongs_to_no_commit() {
    let (mut m, key) = worker(Config::default(), 1);
    apply_entry(&mut m, &[stage(&[A], 1)]);
    assert_eq!(apply_entry(&mut m, &[commit(1, 1, vec![ack(key, 0)])]), Reply::Unsupported);

    apply_entry(&mut m, &[stage(&[A], 2)]);
    assert_eq!(apply_entry(&mut m, &[stage(&[A], 3), commit(1, 1, vec![ack(key, 0)])]), Reply::Ok);
    assert_eq!(owed(&m, A), [3]);
}

#[test]
fn a_commit_also_rejects_and_requeues() {
    let (mut m, key) = worker(Config { dead_letter: dead_letter(false), ..Config::default() }, 4);
    let discard = Command::Discard { consumer: key.into(), ids: 0.into() };
    let requeue = Command::Return { consumer: key.into(), ids: 1.into(), failed: true };
    assert_eq!(entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![discard, requeue])]), Reply::Ok);
    assert_eq!((m.queue.outbox().len(), m.queue.results().len()), (1, 1));
    assert_eq!(m.delivered()[0].1.delivery_count, 1);
}

#[test]
fn results_are_in_no_inventory_and_outlast_a_purge_the_policy_and_the_deletion() {
    let (mut m, key) = worker(Config::default(), 1);
    let request = [stage(&[A], 1), commit(1, 1, vec![ack(key, 0)])];
    entry(&mut m, &request);
    assert_eq!(m.queue.inventory().len(), 3);

    let close = Operation::Close(SourceName { vhost: "/".to_owned(), queue: "jobs".to_owned() });
    for operation in [Operation::Command(Command::Purge), Operation::SetOptions(Options::default()), close] {
        entry(&mut m, &[operation]);
        assert_eq!(owed(&m, A), [1]);
    }
    assert_eq!(entry(&mut m, &request), Reply::Empty, "a closed queue must not report a success as refused");
}

#[test]
fn results_prevent_expiry() {
    let (mut m, key) = worker(Config { expires_ms: Some(1000), ..Config::default() }, 1);
    entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![ack(key, 0)])]);
    m.apply(down(session(1, 1), SessionLoss::Gone));
    assert_eq!(m.queue.expires_at(), None);

    let steps = take_oldest(&m, A);
    entry(&mut m, &[Operation::Results(steps)]);
    assert!(m.queue.expires_at().is_some());
}

#[test]
fn too_many_results_stop_deliveries_but_not_commits() {
    for (count, size) in [(MAX_WAITING_RESULTS / 2, 0), (128, MAX_WAITING_RESULT_BYTES as usize / 256)] {
        let (mut m, key) = worker(Config::default(), 2);
        let result = stage(&[A], size);

        // The second commit reaches the bound. The operations are not encoded, so that all share one body.
        let delivered = [(0, count), (1, count), (2, 0)].map(|(id, stages)| {
            m.index += 1;
            m.fx.clear();
            let last = commit(id + 1, stages as u32, vec![ack(key, id)]);
            for (position, operation) in std::iter::repeat_n(result.clone(), stages as usize).chain([last]).enumerate()
            {
                let meta = Meta { reference: Reference::new(m.index, position as u16), ..m.meta() };
                assert_eq!(m.queue.apply_operation(&meta, operation, &mut m.fx), Reply::Ok);
            }
            m.delivered().len()
        });
        assert_eq!(delivered, [1, 0, 0]);
        assert!(!m.queue.work_owed());

        let steps = take_oldest(&m, A);
        operate_unchecked(&mut m, Operation::Results(steps));
        assert_eq!(m.delivered().len(), 1);
    }
}

#[test]
fn a_promotion_owes_settled_results_again_under_their_old_numbers() {
    let (mut m, key) = worker(Config::default(), 1);
    entry(&mut m, &[stage(&[A], 1), commit(1, 1, vec![ack(key, 0)])]);
    let envelope = m.queue.results().envelopes(A, 0).next();

    let steps = take_oldest(&m, A);
    let mut settled = SettledEnvelopes::default();
    settled.keep_from(OutboxKind::Results, m.queue.results(), &steps, 1);
    entry(&mut m, &[Operation::Results(steps)]);

    m.index += 1;
    m.queue.promote(&m.meta(), SettledEnvelopes::decode(&settled.encode()).unwrap(), MovedMessages::default(), 50);
    m.queue.check_invariants().unwrap();
    assert_eq!(m.queue.results().envelopes(A, 0).next(), envelope);
    assert!(m.queue.outbox().is_empty());
}

#[test]
fn the_operations_come_back_from_the_log_of_version_8_only() {
    let steps = Operation::Results(vec![Step::Settle { target: A, seqs: 3.into() }]);
    for operation in [opt_in(), stage(&[A, B], 0), commit(7, 1, vec![ack(ConsumerKey(9), 4)]), steps] {
        let bytes = encoded(std::slice::from_ref(&operation)).get(0).unwrap();
        let message = if let Operation::Stage(stage) = &operation { Some(stage.message.clone()) } else { None };
        assert_eq!(stored_message(&bytes), message);
        for end in 0..bytes.len() {
            assert!(Decoder::new(MV8).decode_operation(bytes.slice(..end)).is_err());
        }

        assert!(Encoder::for_group(MV7).encode_operation(&operation, &mut BatchBuilder::new(MV7)).is_err());
        assert!(Decoder::new(MV7).decode_operation(bytes.clone()).is_err());
        assert_eq!(Decoder::new(MV8).decode_operation(bytes), Ok(operation));
    }
}
