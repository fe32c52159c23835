//! What a classic queue costs on each of the two machines. This prints the figures:
//!
//! `cargo test --workspace --features warren/tested --lib machine_costs -- --ignored --nocapture`
//!
//! It is in this crate because a test binary is not optimised, whereas the libraries that it links are.

#![allow(clippy::disallowed_methods, reason = "the measurements come from the kernel's files")]

use bytes::Bytes;
use warren_proto::ids::{NodeId, Reference, SessionRef};
use warren_queues::classic::{self, ConsumerTimeout, Content, Event, Events, Machine};
use warren_queues::quorum::{
    Attach, Attributes, ClassicRules, Command, Config, Effect, Effects, Enqueue, LATEST, Meta, Mirroring, Mode,
    Operation, Queue,
};
use warren_queues::{ConsumerId, ConsumerKey, ConsumerMeta, MsgIds, Origin, Reply, StoredMessage};

const SESSION: SessionRef = SessionRef { node: NodeId(1), incarnation: 1, id: 1 };
const CONSUMER: ConsumerId = ConsumerId { session: SESSION, tag: Bytes::from_static(b"worker") };
const META: ConsumerMeta = ConsumerMeta { ack: true, args: Bytes::new(), username: Bytes::from_static(b"guest") };
const ATTRIBUTES: Attributes = Attributes { delivery_count: 0, priority: None, ttl_ms: None };
const NOW_MS: u64 = 1_900_000_000_000;
const PREFETCH: u32 = 1000;
const TIMEOUT_MS: Option<u64> = Some(1_800_000);

/// One machine, driven as its host does but without a store or a log.
trait Driven {
    fn new() -> Box<Self>;
    fn attach(&mut self) -> ConsumerKey;
    fn publish(&mut self, seq: u64, message: &StoredMessage);
    fn acknowledge(&mut self, key: ConsumerKey, ids: MsgIds);
    /// Empties the buffer of effects, and returns the number of deliveries in it.
    fn take_deliveries(&mut self) -> usize;
}

struct Classic {
    machine: Machine,
    events: Events,
}

impl Driven for Classic {
    fn new() -> Box<Self> {
        Box::new(Classic { machine: Machine::new(NOW_MS, 0), events: Events::new() })
    }

    fn attach(&mut self) -> ConsumerKey {
        let attach =
            classic::Attach { consumer: CONSUMER, prefetch: PREFETCH, exclusive: false, priority: 0, meta: META };
        let timeout = ConsumerTimeout { own_ms: None, default_ms: TIMEOUT_MS };
        let Reply::Attached { key, .. } = self.machine.attach(NOW_MS, &attach, timeout, &mut self.events) else {
            panic!("not attached")
        };
        self.machine.advance(NOW_MS, &mut self.events);
        key
    }

    fn publish(&mut self, seq: u64, message: &StoredMessage) {
        let origin = Some(Origin { session: SESSION, seq });
        let content = Content { head_size: message.meta_size(), body_size: message.body_size(), durable: true };
        self.machine.publish(NOW_MS, origin, content, &ATTRIBUTES, &mut self.events);
        self.machine.advance(NOW_MS, &mut self.events);
    }

    fn acknowledge(&mut self, key: ConsumerKey, ids: MsgIds) {
        self.machine.acknowledge(&key.into(), &ids, &mut self.events);
        self.machine.advance(NOW_MS, &mut self.events);
        self.machine.take_removed();
    }

    fn take_deliveries(&mut self) -> usize {
        let count =
            self.events.iter().map(|event| if let Event::Deliver(to) = event { to.messages.len() } else { 0 }).sum();
        self.events.clear();
        count
    }
}

struct Mirrored {
    queue: Queue,
    effects: Effects,
}

impl Mirrored {
    fn next_meta(&self) -> Meta {
        Meta { reference: Reference(self.queue.applied().0 + 1), term: 1, ts_ms: NOW_MS, version: LATEST }
    }
}

impl Driven for Mirrored {
    fn new() -> Box<Self> {
        let queue = Queue::new(Config::mirrored(&classic::Config::default()));
        let mut new = Box::new(Mirrored { queue, effects: Effects::new() });
        let rules = Operation::Mirroring(Mirroring::SetRules(Some(ClassicRules::default())));
        new.queue.apply_operation(&new.next_meta(), rules, &mut new.effects);
        new
    }

    fn attach(&mut self) -> ConsumerKey {
        let attach = Box::new(Attach {
            consumer: CONSUMER,
            mode: Mode::SimplePrefetch(PREFETCH),
            priority: 0,
            timeout_ms: None,
            default_timeout_ms: TIMEOUT_MS,
            meta: META,
        });
        let reply = self.queue.apply(&self.next_meta(), Command::Attach(attach), &mut self.effects);
        let Reply::Attached { key, .. } = reply else { panic!("not attached") };
        key
    }

    fn publish(&mut self, seq: u64, message: &StoredMessage) {
        let origin = Some(Origin { session: SESSION, seq });
        let enqueue = Enqueue { origin, delivery_count: 0, priority: None, ttl_ms: None, message: message.clone() };
        self.queue.apply(&self.next_meta(), Command::Enqueue(enqueue), &mut self.effects);
    }

    fn acknowledge(&mut self, key: ConsumerKey, ids: MsgIds) {
        self.queue.apply(&self.next_meta(), Command::Settle { consumer: key.into(), ids }, &mut self.effects);
    }

    fn take_deliveries(&mut self) -> usize {
        let count = self
            .effects
            .iter()
            .map(|effect| if let Effect::Deliver(to) = effect { to.messages.len() } else { 0 })
            .sum();
        self.effects.clear();
        count
    }
}

fn first_number(text: &str) -> u64 {
    text.split_whitespace().next().unwrap().parse().unwrap()
}

fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    1024 * first_number(status.split_once("RssAnon:").unwrap().1)
}

/// The processor time of this thread.
fn processor_ns() -> u64 {
    // The kernel brings the figure up to date when the thread gives way.
    std::thread::yield_now();
    first_number(&std::fs::read_to_string("/proc/thread-self/schedstat").unwrap())
}

/// The ids of `count` deliveries, in batches.
fn batches(count: u64, batch: u64) -> Vec<MsgIds> {
    (0..count).step_by(batch as usize).map(|first| MsgIds::from_iter(first..first + batch)).collect()
}

/// Publishes and delivers batches of messages, and acknowledges each batch at once.
fn pass_messages(queue: &mut impl Driven, batches: Vec<MsgIds>, batch: u64) {
    let message = StoredMessage::new(40, Bytes::from_static(&[0; 52])).unwrap();
    let key = queue.attach();
    let mut seq = 0;
    for ids in batches {
        let last = seq + batch;
        while seq < last {
            seq += 1;
            queue.publish(seq, &message);
        }
        assert_eq!(queue.take_deliveries() as u64, batch);
        queue.acknowledge(key, ids);
    }
}

/// The bytes of a new queue, and of an empty one that has a consumer and a publisher. The queues are returned, so that
/// the next measurement cannot reuse their memory.
fn bytes_per_queue<D: Driven>() -> ([u64; 2], Vec<Box<D>>) {
    const QUEUES: u64 = 20_000;
    let before = resident_bytes();
    let mut queues: Vec<_> = (0..QUEUES).map(|_| D::new()).collect();
    let new = resident_bytes() - before;
    queues.iter_mut().for_each(|queue| pass_messages(&mut **queue, batches(1, 1), 1));
    ([new / QUEUES, (resident_bytes() - before) / QUEUES], queues)
}

fn ns_per_message<D: Driven>(batch: u64) -> u64 {
    const MESSAGES: u64 = 500_000;
    let run = |_| {
        let batches = batches(MESSAGES, batch);
        let before = processor_ns();
        pass_messages(&mut *D::new(), batches, batch);
        (processor_ns() - before) / MESSAGES
    };
    (0..5).map(run).min().unwrap()
}

#[test]
#[ignore = "a measurement, which needs a process of its own"]
fn an_empty_queue_takes_less_than_3_kb_more_on_the_quorum_machine() {
    let (classic, _classic_queues) = bytes_per_queue::<Classic>();
    let (mirrored, _mirrored_queues) = bytes_per_queue::<Mirrored>();
    println!("bytes of a new queue: classic {}, quorum {}", classic[0], mirrored[0]);
    println!("bytes of an empty queue with clients: classic {}, quorum {}", classic[1], mirrored[1]);
    for batch in [1, 100] {
        let classic = ns_per_message::<Classic>(batch);
        let mirrored = ns_per_message::<Mirrored>(batch);
        println!("ns for a message in batches of {batch}: classic {classic}, quorum {mirrored}");
    }
    assert!(mirrored[0] < classic[0] + 3000 && mirrored[1] < classic[1] + 3000);
}
