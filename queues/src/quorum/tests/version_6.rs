//! What the options of machine version 6 have in common, and the steps that their tests share.

use super::*;
use crate::outbox::{Epoch, Stamp};
use crate::put::Put;

/// The time at which a [`Member`] begins.
pub(super) const START_MS: u64 = 1_000_000;

fn encoded(operation: &Operation) -> Bytes {
    let mut batch = BatchBuilder::new(MV6);
    Encoder::for_group(MV6).encode_operation(operation, &mut batch).unwrap();
    Batch::parse(batch.finish(0)).unwrap().get(0).unwrap()
}

/// Applies an operation as a member does, and goes on from a snapshot of the result.
pub(super) fn operate(m: &mut Member, operation: &Operation) -> Reply {
    m.index += 1;
    m.fx.clear();
    let reply = m.queue.apply_encoded(&m.meta(), &mut Decoder::new(m.version), encoded(operation), &mut m.fx);
    m.queue.check_invariants().unwrap();
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

/// Applies an operation without a look at the whole state.
pub(super) fn operate_unchecked(m: &mut Member, operation: Operation) -> Reply {
    m.index += 1;
    m.fx.clear();
    m.queue.apply_operation(&m.meta(), operation, &mut m.fx)
}

pub(super) fn member(config: Config, options: Options) -> Member {
    let mut m = Member::with(MV6, config);
    assert_eq!(operate(&mut m, &Operation::SetOptions(options)), Reply::Ok);
    m
}

/// Messages are told apart by their size.
pub(super) fn message(size: u32) -> Enqueue {
    let Command::Enqueue(enqueue) = publish(None, size as usize) else { unreachable!() };
    enqueue
}

pub(super) fn delayed(ms: u64) -> Handling {
    Handling { not_before_ms: Some(START_MS + ms), ..Handling::default() }
}

/// The sizes of what the last command delivered.
pub(super) fn sizes(m: &Member) -> Vec<u32> {
    m.delivered().iter().map(|(_, message)| message.size).collect()
}

pub(super) fn pass(m: &mut Member, ms: u64) -> Vec<u32> {
    m.ts_ms += ms;
    m.apply(Command::Timeout(TimerKey::ExpireMessages));
    sizes(m)
}

/// Gets and settles messages for as long as the queue gives any.
pub(super) fn drain(m: &mut Member) -> Vec<u32> {
    let get = Command::Dequeue { consumer: consumer(1, "get"), settled: true, default_timeout_ms: None };
    let next = || if let Reply::Got { message, .. } = m.apply(get.clone()) { Some(message.size) } else { None };
    std::iter::from_fn(next).collect()
}

/// Makes it the queue of a standby whose clock is `shift_ms` ahead.
pub(super) fn promote(m: &mut Member, moved: MovedMessages, shift_ms: u64) {
    m.index += 1;
    m.ts_ms += shift_ms;
    m.queue.promote(&m.meta(), Default::default(), moved, shift_ms as i64);
    m.queue.check_invariants().unwrap();
}

fn operations() -> Vec<Operation> {
    let options = Options {
        group_concurrency: 0,
        delivery_rate: DeliveryRate::new(5, 60_000),
        schedule_ids: true,
        dead_letters_rejected: true,
        requeues_to_back: true,
        atomic_commit: false,
    };
    let mut all = vec![Operation::SetOptions(options), Operation::CancelScheduled { id: [7; 16], call: u64::MAX }];
    for schedule in [Schedule::Replace([1; 16]), Schedule::Keep([2; 16]), Schedule::Cancel([3; 16]), Schedule::Invalid]
    {
        for via in [Via::Client, Via::Put(Put::BeyondLimit), Via::Outbox(Stamp { epoch: Epoch(1), seq: 3, floor: 2 })] {
            let publish = Scheduled { schedule, via, enqueue: message(5), handling: delayed(1) };
            all.push(Operation::Scheduled(Box::new(publish)));
        }
    }
    all
}

#[test]
fn the_operations_come_back_from_the_log_with_their_bodies() {
    for operation in operations() {
        let bytes = encoded(&operation);
        let body = matches!(operation, Operation::Scheduled(_)).then(|| message(5).message);
        assert_eq!(stored_message(&bytes), body);
        for end in 0..bytes.len().min(20) {
            assert!(Decoder::new(MV6).decode_operation(bytes.slice(..end)).is_err());
        }
        assert_eq!(Decoder::new(MV6).decode_operation(bytes), Ok(operation));
    }
}

#[test]
fn version_5_neither_writes_nor_reads_them() {
    for operation in operations() {
        assert!(Encoder::for_group(MV5).encode_operation(&operation, &mut BatchBuilder::new(MV5)).is_err());
        let mut m = Member::new(MV5);
        let before = m.queue.digest();
        assert_eq!(operate(&mut m, &operation), Reply::Unsupported);
        assert_eq!(operate_unchecked(&mut m, operation), Reply::Unsupported);
        assert_eq!(m.queue.digest(), before);
    }
}

#[test]
fn a_queue_without_options_has_the_state_of_version_5() {
    let [old, new] = [MV5, MV6].map(|version| {
        let mut m = Member::new(version);
        m.publish(3);
        m.get("held");
        for size in [1, 2] {
            operate(&mut m, &Operation::Enqueue(message(size), Handling { group: Some(1), ..delayed(5) }));
        }
        m.queue.encode_state()
    });
    assert_eq!(old, new);
}
