//! Deferring messages under tokens, and claiming them.

use proptest::collection::vec;
use proptest::prelude::*;

use super::gate_histories::{operation, queued};
use super::ops::{OP_BYTES, Op, op, some_config};
use super::version_6::{delayed, drain, message, pass, promote, sizes};
use super::*;
use crate::pause::PauseEpoch;
use crate::put::Put;

const DELAY_MS: u64 = 1_000;

fn encoded(operation: &Operation) -> Bytes {
    let mut batch = BatchBuilder::new(MV9);
    Encoder::for_group(MV9).encode_operation(operation, &mut batch).unwrap();
    Batch::parse(batch.finish(0)).unwrap().get(0).unwrap()
}

/// Applies an operation as a member does, and goes on from a snapshot of the result.
fn operate(m: &mut Member, operation: &Operation) -> Reply {
    m.index += 1;
    m.fx.clear();
    let reply = m.queue.apply_encoded(&m.meta(), &mut Decoder::new(m.version), encoded(operation), &mut m.fx);
    m.queue.check_invariants().unwrap();
    m.queue = Queue::decode_state(&m.queue.encode_state()).unwrap();
    reply
}

/// A queue with messages of the sizes 1 to `count`.
fn filled(config: Config, options: Options, count: u32, group: Option<u64>) -> Member {
    let mut m = Member::with(MV9, config);
    operate(&mut m, &Operation::SetOptions(options));
    for size in 1..=count {
        operate(&mut m, &Operation::Enqueue(message(size), Handling { group, ..Handling::default() }));
    }
    m
}

/// Attaches a consumer that grants credit, in a session of this node.
fn link(m: &mut Member, node: u64) -> ConsumerKey {
    let Command::Attach(mut request) = attach(&consumer(node, "link"), 0, 0) else { unreachable!() };
    request.mode = Mode::Credited { initial_delivery_count: 0 };
    let Reply::Attached { key, .. } = m.apply(Command::Attach(request)) else { unreachable!() };
    key
}

/// Returns the sizes of the deliveries.
fn grant(m: &mut Member, key: ConsumerKey, credit: u32) -> Vec<u32> {
    let delivery_count = m.queue.credit_state(key).unwrap().delivery_count;
    m.apply(Command::Credit { consumer: key.into(), credit, delivery_count, drain: false });
    sizes(m)
}

fn deferral(key: ConsumerKey, ids: &[u64], token: u8, deliver_at_ms: Option<u64>) -> Operation {
    let ids = ids.iter().copied().collect();
    let annotations = Vec::new();
    let modify =
        Modify { consumer: key.into(), ids, failed: false, undeliverable_here: false, deliver_at_ms, annotations };
    Operation::Defer(Box::new(modify), [token; 16])
}

fn defer(m: &mut Member, key: ConsumerKey, ids: &[u64], token: u8) {
    let operation = deferral(key, ids, token, Some(m.ts_ms + DELAY_MS));
    assert_eq!(operate(m, &operation), Reply::Ok);
}

fn claiming(key: ConsumerKey, serial: u64, tokens: &[u8]) -> Operation {
    Operation::Claim(Box::new(Claim::new(key.into(), serial, tokens.iter().map(|token| [*token; 16]).collect())))
}

/// Returns the sizes of the deliveries.
fn claim(m: &mut Member, key: ConsumerKey, tokens: &[u8]) -> Vec<u32> {
    let operation = claiming(key, m.index, tokens);
    assert_eq!(operate(m, &operation), Reply::Ok);
    sizes(m)
}

/// A queue with the messages 1 to 4, whose one consumer has deferred 1 and 2 under the token 7 and has no credit.
fn with_two_deferred(config: Config) -> (Member, ConsumerKey) {
    let mut m = filled(config, Options::default(), 4, None);
    let key = link(&mut m, 1);
    assert_eq!(grant(&mut m, key, 2), [1, 2]);
    defer(&mut m, key, &[1, 0], 7);
    (m, key)
}

fn restored(size: u32, handling: Handling) -> Operation {
    let via = Via::Put(Put::BeyondLimit);
    Operation::Scheduled(Box::new(Scheduled {
        schedule: Schedule::Deferred([7; 16]),
        via,
        enqueue: message(size),
        handling,
    }))
}

#[test]
fn claimed_messages_wait_for_credit_and_precede_the_backlog_oldest_first() {
    let (mut m, key) = with_two_deferred(Config::default());
    assert!(claim(&mut m, key, &[9, 7, 7]).is_empty());
    assert_eq!(m.queue.credit_state(key).unwrap().available, 4);
    assert_eq!([1, 2].map(|credit| grant(&mut m, key, credit)), [vec![1], vec![2, 3]]);
}

#[test]
fn a_claim_is_exclusive_until_its_consumer_ends() {
    let endings: [fn(ConsumerKey) -> Command; 3] = [
        |key| Command::Cancel { consumer: key.into() },
        |key| Command::Remove { consumer: key.into() },
        |_| down(session(1, 1), SessionLoss::Gone),
    ];
    for ending in endings {
        let (mut m, first) = with_two_deferred(Config::default());
        let second = link(&mut m, 2);
        claim(&mut m, first, &[7]);
        assert_eq!(grant(&mut m, second, 9), [3, 4]);
        assert!(claim(&mut m, second, &[7]).is_empty());

        m.apply(ending(first));
        assert!(sizes(&m).is_empty());
        assert_eq!(operate(&mut m, &claiming(first, 99, &[7])), Reply::NotFound);
        assert_eq!(claim(&mut m, second, &[7]), [1, 2]);
    }
}

#[test]
fn a_consumer_that_is_cut_off_loses_its_claims_to_another_or_at_its_timeout() {
    let (mut m, first) = with_two_deferred(Config::default());
    let second = link(&mut m, 2);
    claim(&mut m, first, &[7]);
    m.apply(down(session(1, 1), SessionLoss::NoConnection));
    claim(&mut m, second, &[7]);
    assert_eq!(grant(&mut m, second, 2), [1, 2]);

    let (mut m, key) = with_two_deferred(Config { consumer_disconnected_timeout_ms: 10, ..Config::default() });
    claim(&mut m, key, &[7]);
    m.apply(down(session(1, 1), SessionLoss::NoConnection));
    m.ts_ms += 10;
    m.apply(Command::Timeout(TimerKey::ConsumerDisconnected(key)));
    assert!(!m.queue.has_claims(key));
}

#[test]
fn a_resent_claim_takes_nothing_that_was_deferred_after_it() {
    let (mut m, key) = with_two_deferred(Config::default());
    operate(&mut m, &claiming(key, 1, &[7]));
    assert_eq!(grant(&mut m, key, 2), [1, 2]);
    defer(&mut m, key, &[2, 3], 7);
    operate(&mut m, &claiming(key, 1, &[7]));
    assert_eq!(grant(&mut m, key, 9), [3, 4]);
}

#[test]
fn a_token_needs_a_future_delivery_time() {
    let delayed_retry = Some(DelayedRetry { on: RetryOn::All, min_ms: 500, max_ms: 500 });
    let mut m = filled(Config { delayed_retry, ..Config::default() }, Options::default(), 2, None);
    let key = link(&mut m, 1);
    grant(&mut m, key, 2);
    operate(&mut m, &deferral(key, &[0], 7, None));
    let past = deferral(key, &[1], 7, Some(m.ts_ms));
    operate(&mut m, &past);
    assert_eq!(grant(&mut m, key, 9), [2]);
    assert!(claim(&mut m, key, &[7]).is_empty());
}

#[test]
fn the_delivery_time_a_purge_and_a_deletion_end_a_claim() {
    let (mut m, key) = with_two_deferred(Config::default());
    claim(&mut m, key, &[7]);
    pass(&mut m, DELAY_MS);
    assert_eq!(drain(&mut m), [1, 2, 3, 4]);

    let (mut m, key) = with_two_deferred(Config::default());
    claim(&mut m, key, &[7]);
    let oldest = m.queue.page(0..u64::MAX, 1)[0].reference.0;
    assert_eq!(operate(&mut m, &Operation::Delete([oldest].into_iter().collect())), Reply::Purged { count: 1 });
    assert_eq!(m.apply(Command::Purge), Reply::Purged { count: 3 });
    assert!(grant(&mut m, key, 9).is_empty());
}

#[test]
fn a_claimed_message_that_has_expired_is_not_delivered() {
    let (mut m, key) = with_two_deferred(Config { message_ttl_ms: Some(100), ..Config::default() });
    pass(&mut m, 100);
    grant(&mut m, key, 9);
    assert!(claim(&mut m, key, &[7]).is_empty());
    assert_eq!(m.queue.message_count(), 0);
}

#[test]
fn a_pause_and_the_delivery_rate_hold_claimed_messages_back() {
    let (mut m, key) = with_two_deferred(Config::default());
    assert_eq!(grant(&mut m, key, 9), [3, 4]);
    operate(&mut m, &Operation::Pause(PauseEpoch(1)));
    assert!(claim(&mut m, key, &[7]).is_empty() && !m.queue.work_owed());

    let delivery_rate = DeliveryRate::new(1, 200);
    operate(&mut m, &Operation::SetOptions(Options { delivery_rate, ..Options::default() }));
    operate(&mut m, &Operation::Pause(PauseEpoch(2)));
    assert_eq!(sizes(&m), [1]);
    assert_eq!(m.queue.throttled_until(), Some(m.ts_ms + 200));
    assert_eq!(pass(&mut m, 200), [2]);
}

#[test]
fn a_waiting_single_active_consumer_gets_its_claims_with_its_turn() {
    let (mut m, first) = with_two_deferred(Config { single_active: true, ..Config::default() });
    let second = link(&mut m, 2);
    grant(&mut m, second, 2);
    assert!(claim(&mut m, second, &[7]).is_empty());
    m.apply(Command::Remove { consumer: first.into() });
    assert_eq!(sizes(&m), [1, 2]);
}

#[test]
fn a_claimed_message_takes_the_next_free_place_of_its_fair_group() {
    let mut m = filled(Config::default(), Options { group_concurrency: 2, ..Options::default() }, 5, Some(1));
    let key = link(&mut m, 1);
    assert_eq!(grant(&mut m, key, 3), [1, 2]);
    defer(&mut m, key, &[0], 7);
    assert_eq!(sizes(&m), [3]);

    claim(&mut m, key, &[7]);
    assert!(grant(&mut m, key, 1).is_empty());
    grant(&mut m, key, 0);
    m.settle(key, [1]);
    assert_eq!(grant(&mut m, key, 9), [1]);
}

#[test]
fn a_claimed_message_does_not_overtake_its_ordered_group() {
    let mut m = filled(Config::default(), Options::default(), 3, Some(1));
    operate(&mut m, &Operation::SetFeatures(Features { group_followers: 1, ..Features::default() }));
    let key = link(&mut m, 1);
    assert_eq!(grant(&mut m, key, 9), [1, 2]);
    defer(&mut m, key, &[1], 7);
    assert!(claim(&mut m, key, &[7]).is_empty());
    m.settle(key, [0]);
    assert_eq!(sizes(&m), [2]);
}

#[test]
fn a_promoted_standby_keeps_tokens_and_shifts_their_times() {
    let (mut m, key) = with_two_deferred(Config::default());
    claim(&mut m, key, &[7]);

    // A job has moved the oldest message, so the promotion brings it back.
    let oldest = m.queue.page(0..u64::MAX, 1)[0].reference.0;
    let mut moved = MovedMessages::default();
    m.queue.record_moves();
    super::version_6::operate_unchecked(&mut m, Operation::Delete([oldest].into_iter().collect()));
    m.queue.keep_moved(&mut moved, 0);
    promote(&mut m, MovedMessages::decode(&moved.encode()).unwrap(), 10 * DELAY_MS);

    let key = link(&mut m, 2);
    assert_eq!(grant(&mut m, key, 9), [3, 4]);
    assert_eq!(claim(&mut m, key, &[7]), [1, 2]);
}

#[test]
fn restored_messages_can_be_claimed_in_the_order_of_their_group() {
    let mut m = Member::new(MV9);
    for size in [1, 2] {
        assert_eq!(operate(&mut m, &restored(size, Handling { group: Some(1), ..delayed(DELAY_MS) })), Reply::Ok);
    }
    let key = link(&mut m, 1);
    assert!(grant(&mut m, key, 9).is_empty());
    assert_eq!(claim(&mut m, key, &[7]), [1]);
    m.settle(key, [0]);
    assert_eq!(sizes(&m), [2]);
}

#[test]
fn version_9_reads_the_operations_and_version_8_has_none_of_them() {
    let key = ConsumerKey(5);
    for operation in [deferral(key, &[1], 7, Some(9)), claiming(key, 3, &[1, 2]), restored(1, delayed(1))] {
        let bytes = encoded(&operation);
        assert!((0..20).all(|end| Decoder::new(MV9).decode_operation(bytes.slice(..end)).is_err()));
        assert_eq!(Decoder::new(MV9).decode_operation(bytes).as_ref(), Ok(&operation));

        assert!(Encoder::for_group(MV8).encode_operation(&operation, &mut BatchBuilder::new(MV8)).is_err());
        let mut m = Member::new(MV8);
        assert_eq!(operate(&mut m, &operation), Reply::Unsupported);
        assert_eq!(super::version_6::operate_unchecked(&mut m, operation), Reply::Unsupported);
        assert_eq!(m.queue.digest(), Member::new(MV8).queue.digest());
    }
}

/// A step of a history in which consumers defer much of what they requeue, and claim one of three tokens.
fn step(op: &Op, m: &Member) -> Operation {
    let Op(b) = op;
    let keys: Vec<_> = m.queue.consumers.iter().map(|consumer| consumer.common.key).collect();
    let key = keys.get(usize::from(b[1]) % keys.len().max(1)).copied().unwrap_or(ConsumerKey(0));
    let held: Vec<_> = m.queue.held(&key.into(), 0).skip(usize::from(b[2] % 2)).take(2).map(|d| d.msg_id).collect();

    match (b[6] % 8, operation(op, m)) {
        (0 | 1, _) if !held.is_empty() => deferral(key, &held, b[3] % 3, Some(m.ts_ms + 2 * u64::from(b[4]))),
        (2, _) => claiming(key, m.index, &[b[3] % 3]),
        (3, Operation::Enqueue(enqueue, handling)) => {
            let schedule = Schedule::Deferred([b[3] % 3; 16]);
            Operation::Scheduled(Box::new(Scheduled { schedule, via: Via::Put(Put::Overflowing), enqueue, handling }))
        }
        (_, other) => other,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn only_its_claimant_gets_a_deferred_message_early_and_a_restart_changes_nothing(
        config in proptest::option::of(any::<[u8; OP_BYTES]>()),
        group_concurrency in 0u32..3,
        group_followers in 0u16..3,
        ops in vec(op(), 1..150),
    ) {
        let config = config.as_ref().map(some_config).unwrap_or_default();
        let mut m = Member::with(MV9, config.clone());
        let mut straight = Queue::new(config);
        let settings = [
            Operation::SetOptions(Options { group_concurrency, ..Options::default() }),
            Operation::SetFeatures(Features { group_followers, ..Features::default() }),
        ];
        for setting in settings {
            operate(&mut m, &setting);
            straight.apply_operation(&m.meta(), setting, &mut Effects::new());
        }

        for op in &ops {
            m.ts_ms += u64::from(op.0[11] % 16);
            let operation = step(op, &m);
            let before: Vec<_> = m.queue.messages.deferrals().into_iter().flat_map(|all| all.iter()).collect();
            let reply = operate(&mut m, &operation);
            assert_eq!(straight.apply_operation(&m.meta(), operation.clone(), &mut Effects::new()), reply);
            assert_eq!(straight.encode_state(), m.queue.encode_state());
            straight.check_invariants().unwrap();

            let is_retry = matches!(operation, Operation::Command(Command::DelayedRetryNow { .. }));
            let remaining = queued(&m.queue);
            for (reference, deferral) in before.into_iter().filter(|(_, d)| d.due_ms > m.ts_ms && !is_retry) {
                let Some((key, _)) = m.delivered().into_iter().find(|(_, d)| d.reference == reference) else {
                    assert_eq!(m.queue.messages.token_of(reference), remaining.contains(&reference).then_some(deferral.token));
                    continue;
                };
                let claims_now = matches!(&operation, Operation::Claim(claim)
                    if claim.consumer == by_key(key) && claim.tokens.contains(&deferral.token));
                assert!(claims_now || deferral.claim.is_some_and(|(claimant, _)| claimant == key), "{operation:?}");
            }
        }
    }
}
