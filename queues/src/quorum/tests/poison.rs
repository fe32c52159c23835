//! Messages that keep failing, and their neighbours.

use warren_proto::table::FieldTable;

use super::*;

fn keeping() -> Config {
    Config { delivery_limit: None, keeps_poison: true, ..Config::default() }
}

/// Gets the next message and fails it so many times.
fn fail(m: &mut Member, times: u32) {
    for _ in 0..times {
        let (key, _) = m.get("g");
        m.requeue(key, [0], true);
    }
}

fn pass(m: &mut Member, ms: u64, timer: TimerKey) {
    m.ts_ms += ms;
    m.apply(Command::Timeout(timer));
}

fn crash(m: &mut Member) {
    m.apply(down(session(1, 1), SessionLoss::Gone));
}

/// Attaches a worker, and returns how many messages it gets at once.
fn start_worker(m: &mut Member) -> usize {
    m.attach(&consumer(1, "worker"), 50);
    m.delivered().len()
}

/// Runs a worker that starts all its jobs at once, and crashes if one is the `culprit`. Returns the acknowledged jobs.
fn work(m: &mut Member, culprit: u64) -> usize {
    let key = m.attach(&consumer(1, "worker"), 50);
    let mut done = 0;
    while !m.delivered().is_empty() && !m.delivered_indexes().contains(&culprit) {
        done += m.delivered().len();
        m.settle(key, m.delivered().into_iter().map(|(_, job)| job.msg_id));
    }
    crash(m);
    done
}

#[test]
fn only_the_culprit_reaches_the_delivery_limit() {
    for (limit, culprit) in [(20, 2), (20, 30), (2, 51), (1, 30)] {
        let config = Config { delivery_limit: Some(limit), dead_letter: dead_letter(false), ..Config::default() };
        let mut m = Member::with(MV10, config);
        m.publish(50);
        let done: usize = (0..25).map(|_| work(&mut m, culprit)).sum();

        let dead = Vec::from_iter(m.queue.dead_references().map(Reference::index));
        assert_eq!((done, dead), (49, vec![culprit]), "limit {limit}");
    }
}

#[test]
fn a_suspect_keeps_its_place_when_its_consumer_ends() {
    let mut m = Member::with(MV10, keeping());
    m.publish(3);
    for delivered in [3, 3, 1, 1] {
        assert_eq!((start_worker(&mut m), m.delivered_indexes()[0]), (delivered, 2));
        crash(&mut m);
    }
}

#[test]
fn a_shovel_is_never_left_alone_with_a_suspect() {
    let mut m = Member::with(MV10, keeping());
    m.publish(3);
    for _ in 0..5 {
        let Command::Attach(mut mover) = attach(&consumer(1, "shovel"), 50, 0) else { unreachable!() };
        mover.meta.args = FieldTable::new().with(MOVER_ARGUMENT, true).to_bytes();
        m.apply(Command::Attach(mover));
        assert_eq!(m.delivered().len(), 3);
        crash(&mut m);
    }
}

#[test]
fn no_message_is_delivered_alone_before_version_10_or_without_a_limit() {
    for (version, delivery_limit) in [(MV9, Some(20)), (MV10, None)] {
        let mut m = Member::with(version, Config { delivery_limit, ..Config::default() });
        m.publish(5);
        for _ in 0..5 {
            assert_eq!(start_worker(&mut m), 5);
            crash(&mut m);
        }
    }
}

#[test]
fn a_consumer_that_waits_for_a_batch_gets_it_after_a_time_that_grows_with_the_crashes() {
    let mut m = Member::with(MV10, keeping());
    m.publish(5);
    for _ in 0..2 {
        assert_eq!(start_worker(&mut m), 5);
        crash(&mut m);
    }

    for isolation_ms in [2_000, 4_000, 8_000] {
        assert_eq!(start_worker(&mut m), 1);
        m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
        pass(&mut m, isolation_ms - 1, TimerKey::ConsumerDeadlines);
        assert_eq!(m.effects(), [Effect::Timer { key: TimerKey::ConsumerDeadlines, at_ms: Some(m.ts_ms + 1) }]);
        pass(&mut m, 1, TimerKey::ConsumerDeadlines);
        assert_eq!(m.delivered().len(), 4);
        crash(&mut m);
    }
}

#[test]
fn a_poison_message_pauses_and_then_goes_behind_all_others() {
    let mut m = Member::with(MV10, keeping());
    m.publish(1);
    fail(&mut m, 20);
    assert_eq!((m.queue.overview().ready, m.queue.poison_messages()), (1, 0));
    fail(&mut m, 1);
    assert_eq!((m.queue.overview().delayed, m.queue.poison_messages()), (1, 1));

    let Command::Enqueue(enqueue) = publish(None, 4) else { unreachable!() };
    m.apply(Command::Enqueue(Enqueue { priority: Some(0), ..enqueue }));
    let unimportant = m.index;
    pass(&mut m, 999, TimerKey::ExpireMessages);
    assert_eq!(m.queue.overview().delayed, 1);
    pass(&mut m, 1, TimerKey::ExpireMessages);

    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    let key = m.attach(&consumer(1, "c"), 2);
    assert_eq!((m.delivered_indexes(), m.queue.poison_messages()), (vec![unimportant, 2], 1));
    m.settle(key, [1]);
    assert_eq!(m.queue.poison_messages(), 0);
}

#[test]
fn a_dead_letter_exchange_takes_a_poison_message_at_its_next_failure() {
    let mut m = Member::with(MV10, keeping());
    m.publish(1);
    fail(&mut m, 21);
    m.apply(Command::UpdateConfig(Config { dead_letter: dead_letter(false), ..Config::default() }));
    pass(&mut m, 1_000, TimerKey::ExpireMessages);
    fail(&mut m, 1);
    assert_eq!((m.queue.dead_references().count(), m.queue.poison_messages()), (1, 0));
}

#[test]
fn version_9_neither_writes_nor_reads_a_configuration_that_keeps_poison_messages() {
    let command = Command::UpdateConfig(keeping());
    assert!(Encoder::for_group(MV9).encode(&command, &mut BatchBuilder::new(MV9)).is_err());

    let mut bytes = bytes::BytesMut::new();
    command.encode(MV10, &mut bytes);
    assert!(Command::decode(MV9, bytes.clone().freeze()).is_err());
    assert_eq!(Command::decode(MV10, bytes.freeze()), Ok(command));
    assert_eq!(keeping().at_version(MV9), Config::default());
}
