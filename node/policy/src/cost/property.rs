//! Checks the predicted cost of a change against the queues' state machines. Two identical queues, the *twins*, get the
//! same backlog under the old settings, and only one gets the new settings. Then their consumers leave and all
//! deadlines pass.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Map, Value, json};
use warren_metastore::projections::Applied;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::ids::{NodeId, Reference, SessionRef};
use warren_proto::table::FieldTable;
use warren_queues::quorum::{Attributes, Command, Config, Effects, Enqueue, LATEST, Meta, Operation, Reply};
use warren_queues::{ConsumerId, ConsumerKey, MsgIds, StoredMessage, classic, quorum};

use super::{Backlog, Cost, DeadLetterRoute};
use crate::change::tests::queue;
use crate::{EffectiveSettings, QuorumSettings, classic_config, merged};

/// The dead-letter exchanges that lead to a queue without limits. Any other leads nowhere.
const BOUND: [&str; 2] = ["bound", "also-bound"];
const TTL_MS: u64 = 60_000;

type Settings = (Queue, Applied);

#[derive(Debug, Clone, Copy)]
enum Step {
    Publish {
        size: u32,
        expires: bool,
    },
    /// A consumer takes a message and fails it `failures` times. The consumer then holds its next delivery.
    Take {
        failures: u8,
    },
}

/// The ids of a twin's messages at some moment.
#[derive(Debug)]
struct Messages {
    kept: BTreeSet<u64>,
    dead_letters: BTreeSet<u64>,
}

trait Twin: Default {
    const KIND: QueueKind;

    fn configure(&mut self, settings: &Settings);
    fn step(&mut self, step: Step);
    fn backlog(&self) -> Backlog;
    /// The dead letters for which the queue is no longer responsible.
    fn passed_on(&mut self) -> BTreeSet<u64>;
    /// Requeues what consumers hold, and lets all deadlines pass.
    fn finish(self) -> Messages;
}

struct QuorumTwin {
    queue: quorum::Queue,
    index: u64,
    now_ms: u64,
    consumers: Vec<ConsumerKey>,
}

impl Default for QuorumTwin {
    fn default() -> Self {
        QuorumTwin { queue: quorum::Queue::new(Config::default()), index: 0, now_ms: 1, consumers: Vec::new() }
    }
}

fn consumer(id: u64) -> ConsumerId {
    ConsumerId { session: SessionRef { node: NodeId(1), incarnation: 1, id }, tag: Bytes::new() }
}

impl QuorumTwin {
    fn operate(&mut self, operation: Operation) -> Reply {
        self.index += 1;
        let meta = Meta { reference: Reference::new(self.index, 0), term: 1, ts_ms: self.now_ms, version: LATEST };
        self.queue.apply_operation(&meta, operation, &mut Effects::new())
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.operate(Operation::Command(command))
    }

    fn letters(&self) -> BTreeSet<u64> {
        self.queue.outbox().letters().map(|letter| letter.position).collect()
    }
}

impl Twin for QuorumTwin {
    const KIND: QueueKind = QueueKind::Quorum;

    fn configure(&mut self, (record, applied): &Settings) {
        let QuorumSettings { config, options, .. } = QuorumSettings::new(record, applied, &Config::default());
        let mut operations = [Operation::Command(Command::UpdateConfig(config)), Operation::SetOptions(options)];
        // A leader appends them in this order too.
        if options.dead_letters_rejected {
            operations.reverse();
        }
        for operation in operations {
            self.operate(operation);
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Publish { size, expires } => {
                let message = StoredMessage::new(0, vec![0; size as usize].into()).unwrap();
                let ttl_ms = expires.then_some(TTL_MS);
                self.apply(Command::Enqueue(Enqueue {
                    origin: None,
                    delivery_count: 0,
                    priority: None,
                    ttl_ms,
                    message,
                }));
            }
            Step::Take { failures } => {
                for round in 0..=failures {
                    let get =
                        Command::Dequeue { consumer: consumer(self.index), settled: false, default_timeout_ms: None };
                    let Reply::Got { key, message, .. } = self.apply(get) else { return };
                    if round == failures {
                        self.consumers.push(key);
                    } else {
                        let ids = MsgIds::from_iter([message.msg_id]);
                        self.apply(Command::Return { consumer: key.into(), ids, failed: true });
                    }
                }
            }
        }
    }

    fn backlog(&self) -> Backlog {
        Backlog::of_quorum(&self.queue)
    }

    fn passed_on(&mut self) -> BTreeSet<u64> {
        if self.queue.config().at_least_once() { BTreeSet::new() } else { self.letters() }
    }

    fn finish(mut self) -> Messages {
        for key in std::mem::take(&mut self.consumers) {
            self.apply(Command::Return { consumer: key.into(), ids: MsgIds::from_iter([0]), failed: false });
        }
        self.now_ms += 2 * TTL_MS;
        self.apply(Command::Continue);
        Messages { kept: self.queue.peek().map(|message| message.reference.0).collect(), dead_letters: self.letters() }
    }
}

#[derive(Default)]
struct ClassicTwin {
    queue: classic::Machine,
    gets: u64,
}

impl ClassicTwin {
    fn advance(&mut self, now_ms: u64) {
        self.queue.advance(now_ms, &mut classic::Events::new());
    }
}

impl Twin for ClassicTwin {
    const KIND: QueueKind = QueueKind::Classic;

    fn configure(&mut self, (record, applied): &Settings) {
        let arguments = FieldTable::decode_bare(&record.arguments).unwrap();
        self.queue.configure(1, classic_config(&arguments, &merged(applied)));
        self.advance(1);
    }

    fn step(&mut self, step: Step) {
        let mut events = classic::Events::new();
        match step {
            Step::Publish { size, expires } => {
                let content = classic::Content { body_size: size, ..classic::Content::default() };
                let attributes = Attributes { ttl_ms: expires.then_some(TTL_MS), ..Attributes::default() };
                self.queue.enqueue(1, classic::Publish { content, attributes, ..Default::default() }, &mut events);
            }
            Step::Take { .. } => {
                self.gets += 1;
                self.queue.dequeue(1, &consumer(self.gets), false, Default::default(), &mut events);
            }
        }
        self.advance(1);
    }

    fn backlog(&self) -> Backlog {
        Backlog::of_classic(&self.queue, self.queue.dead_letters().0)
    }

    fn passed_on(&mut self) -> BTreeSet<u64> {
        let letters = std::iter::from_fn(|| self.queue.take_dead_letters(|_| true));
        letters.flat_map(|(_, entries)| entries).map(|entry| entry.position).collect()
    }

    fn finish(mut self) -> Messages {
        for id in 1..=self.gets {
            self.queue.session_down(1, consumer(id).session, &mut classic::Events::new());
        }
        self.advance(1);
        self.advance(2 * TTL_MS);
        Messages { kept: self.queue.peek().map(|entry| entry.position).collect(), dead_letters: self.passed_on() }
    }
}

/// Policy keys with their values.
fn definition() -> impl Strategy<Value = Map<String, Value>> {
    let key = |name: &'static str, values: Vec<Value>| {
        weighted(0.3, select(values)).prop_map(move |value| Some((name.to_owned(), value?)))
    };
    let keys = vec![
        key("max-length", vec![json!(0), json!(2), json!(5), json!(9), json!(50)]),
        key("max-length-bytes", vec![json!(20), json!(60), json!(900)]),
        key("overflow", vec![json!("drop-head"), json!("reject-publish"), json!("reject-publish-dlx")]),
        key("message-ttl", vec![json!(TTL_MS / 2), json!(TTL_MS)]),
        key("delivery-limit", vec![json!(-1), json!(0), json!(1), json!(3)]),
        key("dead-letter-exchange", vec![json!(BOUND[0]), json!(BOUND[1]), json!("unbound")]),
        key("dead-letter-strategy", vec![json!("at-least-once"), json!("at-most-once")]),
    ];
    keys.prop_map(|keys| keys.into_iter().flatten().collect())
}

/// A queue's arguments and its policy.
fn sources() -> impl Strategy<Value = (Value, Value)> {
    (definition(), definition()).prop_map(|(arguments, policy)| {
        (arguments.into_iter().map(|(key, value)| (format!("x-{key}"), value)).collect(), policy.into())
    })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let publish = (1..20_u32, prop::bool::weighted(0.2)).prop_map(|(size, expires)| Step::Publish { size, expires });
    vec(prop_oneof![3 => publish, 1 => (0..4_u8).prop_map(|failures| Step::Take { failures })], 0..14)
}

fn route(settings: &EffectiveSettings) -> DeadLetterRoute {
    match settings.dead_letter_exchange() {
        Some(exchange) if BOUND.contains(&exchange) => DeadLetterRoute::Open { room: u64::MAX },
        Some(_) | None => DeadLetterRoute::Nowhere,
    }
}

/// The messages that are still in the queue, have reached another, or wait until they can.
fn survivors(messages: &Messages, settings: &EffectiveSettings) -> BTreeSet<u64> {
    let letters_survive = settings.keeps_dead_letters() || route(settings) != DeadLetterRoute::Nowhere;
    messages.kept.iter().chain(messages.dead_letters.iter().filter(|_| letters_survive)).copied().collect()
}

fn check<T: Twin>(old: (Value, Value), new: (Value, Value), steps: &[Step]) -> Result<(), TestCaseError> {
    let [old, new] = [old, new].map(|(arguments, policy)| queue(T::KIND, arguments, policy));
    let [before, after] = [&old, &new].map(|(record, applied)| EffectiveSettings::new(record, applied));
    let [(unchanged, gone), (mut changed, _)] = [(); 2].map(|()| {
        let mut twin = T::default();
        twin.configure(&old);
        steps.iter().for_each(|step| twin.step(*step));
        let gone = twin.passed_on();
        (twin, gone)
    });

    let cost = Cost::of_change((&before, route(&before)), (&after, route(&after)), Some(changed.backlog()));
    prop_assert!(cost.is_free() || !Cost::at_worst(&before, &after).is_free(), "worse than the worst: {cost:?}");
    if cost.risk().is_some() {
        return Ok(());
    }

    changed.configure(&new);
    let [unchanged, changed] = [unchanged, changed].map(T::finish);
    prop_assert!(unchanged.kept.is_subset(&changed.kept), "removed: {unchanged:?} {changed:?}");
    let owed = &survivors(&unchanged, &before) - &gone;
    prop_assert!(owed.is_subset(&survivors(&changed, &after)), "dropped: {unchanged:?} {changed:?}");
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn a_change_without_risk_takes_no_message_from_a_quorum_queue(old in sources(), new in sources(), steps in steps()) {
        check::<QuorumTwin>(old, new, &steps)?;
    }

    #[test]
    fn a_change_without_risk_takes_no_message_from_a_classic_queue(old in sources(), new in sources(), steps in steps()) {
        check::<ClassicTwin>(old, new, &steps)?;
    }
}
