//! Messages that keep failing, and their neighbours.

use std::collections::BTreeSet;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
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
    for version in [MV10, MV11] {
        for (limit, culprit) in [(20, 2), (20, 30), (3, 30), (2, 51), (1, 30)] {
            let config = Config { delivery_limit: Some(limit), dead_letter: dead_letter(false), ..Config::default() };
            let mut m = Member::with(version, config);
            m.publish(50);
            let done: usize = (0..25).map(|_| work(&mut m, culprit)).sum();

            let dead = Vec::from_iter(m.queue.dead_references().map(Reference::index));
            assert_eq!((done, dead), (49, vec![culprit]), "limit {limit} at {version:?}");
        }
    }
}

/// A queue whose first 50 messages have been in two workers that ended.
fn with_suspects(version: MachineVersion, config: Config, messages: usize) -> Member {
    let mut m = Member::with(version, config);
    m.publish(messages);
    for _ in 0..2 {
        start_worker(&mut m);
        crash(&mut m);
    }
    m
}

#[test]
fn a_window_for_suspects_doubles_in_each_round_from_version_11() {
    for (version, expected) in [(MV10, [1; 8]), (MV11, [1, 2, 4, 8, 16, 32, 50, 50])] {
        let mut m = with_suspects(version, keeping(), 200);
        let key = m.attach(&consumer(1, "worker"), 50);
        let rounds = [(); 8].map(|()| {
            let jobs = m.delivered();
            m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
            m.settle(key, jobs.iter().map(|(_, job)| job.msg_id));
            jobs.len()
        });
        assert_eq!(rounds, expected);
    }
}

#[test]
fn a_full_window_opens_when_its_time_runs_out() {
    let mut m = with_suspects(MV11, keeping(), 50);
    let key = m.attach(&consumer(1, "worker"), 50);
    m.ts_ms += 1_500;
    m.settle(key, [0]);
    assert_eq!(m.delivered().len(), 2);

    pass(&mut m, 1_999, TimerKey::ConsumerDeadlines);
    assert_eq!(m.delivered().len(), 0);
    pass(&mut m, 1, TimerKey::ConsumerDeadlines);
    assert_eq!(m.delivered().len(), 47);
}

proptest! {
    /// Three workers finish their jobs in any order, and a culprit crashes its worker whenever its turn comes.
    #[test]
    fn no_healthy_suspect_reaches_the_limit_among_several_workers_and_culprits(
        limit in 2..6u32,
        culprits in btree_set(2..42u64, 1..6),
        choices in vec(any::<prop::sample::Index>(), 64),
    ) {
        let config = Config { delivery_limit: Some(limit), dead_letter: dead_letter(false), ..Config::default() };
        let mut m = with_suspects(MV11, config, 40);
        let mut jobs = Vec::new();
        let start = |m: &mut Member, jobs: &mut Vec<_>, node: u64| {
            m.attach(&consumer(node, "worker"), 50);
            jobs.extend(m.delivered());
        };
        (1..=3).for_each(|node| start(&mut m, &mut jobs, node));

        for choice in choices.iter().cycle() {
            if jobs.is_empty() {
                break;
            }
            let (key, job): (ConsumerKey, Delivered) = jobs.remove(choice.index(jobs.len()));
            if culprits.contains(&job.reference.index()) {
                let session = m.queue.consumers().find(|worker| worker.key == key).unwrap().id.session;
                m.apply(down(session, SessionLoss::Gone));
                jobs.retain(|(holder, _)| *holder != key);
                jobs.extend(m.delivered());
                start(&mut m, &mut jobs, session.node.0);
            } else {
                m.settle(key, [job.msg_id]);
                jobs.extend(m.delivered());
            }
        }

        prop_assert_eq!(BTreeSet::from_iter(m.queue.dead_references().map(Reference::index)), culprits);
        prop_assert_eq!(m.queue.overview().messages, 0);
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
