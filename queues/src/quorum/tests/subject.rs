//! A classic queue with its clients, which runs on either machine and can be handed from one to the other.
//!
//! It does what the two hosts and the sessions do, and records what clients see. A message is known by its size.

use bytes::Bytes;
use warren_proto::batch::{Batch, BatchBuilder};
use warren_proto::ids::{MachineVersion, NodeId, Reference, SessionRef};

use crate::classic::{self, ConsumerTimeout, Content, Event, Events, Machine, Published};
use crate::handover::{Backlog, Copies};
use crate::outbox::{Letter, Outbox};
use crate::quorum::{
    Attach, Attributes, Command, Config, ConsumerStatus, DeadReason, Decoder, Effect, Effects, Encoder, Enqueue,
    Handling, LATEST, MV11, Meta, Mirroring, Mode, Operation, Queue, Reply, TimerKey,
};
use crate::{ConsumerId, ConsumerKey, ConsumerMeta, ConsumerRef, Drops, Origin, Put, SessionLoss, StoredMessage};

const PUBLISHER: SessionRef = SessionRef { node: NodeId(1), incarnation: 1, id: 0 };

pub enum Side {
    Classic(Box<Machine>),
    Mirrored(Box<Queue>),
}

#[derive(Debug, Clone, Copy)]
pub enum Flow {
    Prefetch(u32),
    NoAck,
    Credit,
}

#[derive(Debug, Clone, Copy)]
pub struct Subscription {
    pub flow: Flow,
    pub priority: i32,
    pub exclusive: bool,
    pub timeout: ConsumerTimeout,
}

#[derive(Debug, Clone, Copy)]
pub enum Outcome {
    Acknowledged,
    Requeued { failed: bool },
    Rejected,
}

/// A consumer, or one `basic.get`.
struct Client {
    id: ConsumerId,
    key: ConsumerKey,
    deliveries: u32,
    grants_credit: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Delivery {
    /// The client's place among all that the queue has had.
    client: usize,
    msg_id: u64,
    size: u32,
    redelivered: bool,
    failures: u32,
}

/// A consumer as a listing shows it.
#[derive(Debug, PartialEq, Eq)]
struct Listed {
    tag: Bytes,
    is_cut_off: bool,
    is_single_active: bool,
    is_exclusive: bool,
    holds_since_ms: Option<u64>,
}

/// What clients have seen since the last look, and what listings show now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Observation {
    deliveries: Vec<Delivery>,
    timed_out: Vec<usize>,
    consumers: Vec<Listed>,
    /// The numbers of ready and unacknowledged messages, and the bytes of both.
    counts: [u64; 3],
    /// The size and failures of each expired letter. They are sorted, because messages that expire at once have no order.
    expired: Vec<(u32, u32)>,
    other_letters: Vec<(DeadReason, u32, u32)>,
    drops: Drops,
    /// The time from which `x-expires` counts.
    last_active_ms: u64,
}

pub struct Subject {
    pub side: Side,
    pub version: MachineVersion,
    pub term: u64,
    pub now_ms: u64,
    config: classic::Config,
    clients: Vec<Client>,
    /// The deliveries that no client has settled, in an order that is the same on both machines.
    unsettled: Vec<Delivery>,
    seen: Observation,
    events: Events,
    effects: Vec<Effect>,
}

/// Gives each message a copy, with ids from 1 on.
pub fn copied(backlog: Backlog) -> Copies {
    let mut copies = Copies::default();
    backlog.zip(1..).for_each(|(entry, new)| copies.push(entry.position, new, 0, true));
    copies
}

fn session_on(node: u64) -> SessionRef {
    SessionRef { node: NodeId(node), incarnation: 1, id: 1 }
}

impl Subject {
    pub const STARTED_MS: u64 = 1;

    pub fn new(config: classic::Config) -> Self {
        let mut machine = Machine::new(Self::STARTED_MS, 7);
        machine.configure(Self::STARTED_MS, config.clone());
        Subject {
            side: Side::Classic(Box::new(machine)),
            version: LATEST,
            term: 1,
            now_ms: Self::STARTED_MS,
            config,
            clients: Vec::new(),
            unsettled: Vec::new(),
            seen: Observation::default(),
            events: Events::new(),
            effects: Vec::new(),
        }
    }

    /// Applies an operation to the mirrored queue, as a follower would that has just installed a snapshot.
    pub fn apply(&mut self, operation: &Operation) -> Reply {
        let Side::Mirrored(queue) = &mut self.side else { panic!("the queue is not mirrored") };
        let mut batch = BatchBuilder::new(self.version);
        Encoder::for_group(self.version).encode_operation(operation, &mut batch).unwrap();
        let command = Batch::parse(batch.finish(self.now_ms)).unwrap().get(0).unwrap();

        **queue = Queue::decode_state(&queue.encode_state()).unwrap();
        let reference = Reference::new(queue.applied().index() + 1, 0);
        let meta = Meta { reference, term: self.term, ts_ms: self.now_ms, version: self.version };
        let mut fx = Effects::new();
        let reply = queue.apply_encoded(&meta, &mut Decoder::new(self.version), command, &mut fx);
        self.effects.extend(fx.iter().cloned());
        reply
    }

    fn command(&mut self, command: Command) -> Reply {
        self.apply(&Operation::Command(command))
    }

    /// Returns whether the publish is confirmed.
    pub fn publish(&mut self, seq: u64, priority: Option<u8>) -> bool {
        self.publish_with(seq, Attributes { priority, ..Attributes::default() }, None)
    }

    pub fn publish_with(&mut self, seq: u64, attributes: Attributes, put: Option<Put>) -> bool {
        let origin = Some(Origin { session: PUBLISHER, seq });
        if let Side::Classic(machine) = &mut self.side {
            let content = Content { body_size: seq as u32, ..Content::default() };
            let publish = classic::Publish { origin, content, attributes, ..classic::Publish::default() };
            let published = match put {
                Some(put) => machine.put(self.now_ms, publish, put, &mut self.events),
                None => machine.enqueue(self.now_ms, publish, &mut self.events),
            };
            return matches!(published, Published::Enqueued(_) | Published::Duplicate);
        }

        let Attributes { delivery_count, priority, ttl_ms } = attributes;
        let message = StoredMessage::new(0, vec![0; seq as usize].into()).unwrap();
        let enqueue = Enqueue { origin, delivery_count, priority, ttl_ms, message };
        let operation = match put {
            Some(put) => Operation::Put(enqueue, Handling::default(), put),
            None => Operation::Command(Command::Enqueue(enqueue)),
        };
        self.apply(&operation) == Reply::Ok
    }

    fn new_id(&self, node: u64) -> ConsumerId {
        ConsumerId { session: session_on(node), tag: Bytes::from(self.clients.len().to_string()) }
    }

    /// Returns the message, and whether it is redelivered.
    pub fn get(&mut self) -> Option<(u32, bool)> {
        self.get_on(1, None)
    }

    pub fn get_on(&mut self, node: u64, default_timeout_ms: Option<u64>) -> Option<(u32, bool)> {
        let id = self.new_id(node);
        let reply = match &mut self.side {
            Side::Classic(machine) => {
                let timeout = ConsumerTimeout { own_ms: None, default_ms: default_timeout_ms };
                let reply = machine.dequeue(self.now_ms, &id, false, timeout, &mut self.events);
                reply.map(|got| (got.entry.body_size, got.entry.redelivered, got.entry.delivery_count))
            }
            Side::Mirrored(_) => {
                let reply = self.command(Command::Dequeue { consumer: id.clone(), settled: false, default_timeout_ms });
                reply.map(|got| (got.size, got.redelivered(), got.delivery_count))
            }
        };

        let crate::Reply::Got { key, message: (size, redelivered, failures), .. } = reply else { return None };
        self.clients.push(Client { id, key, deliveries: 0, grants_credit: false });
        self.receive(Delivery { client: self.clients.len() - 1, msg_id: 0, size, redelivered, failures });
        Some((size, redelivered))
    }

    /// Returns whether the consumer is accepted.
    pub fn attach(&mut self, node: u64, Subscription { flow, priority, exclusive, timeout }: Subscription) -> bool {
        let id = self.new_id(node);
        let consumer = id.clone();
        let meta = ConsumerMeta { ack: !matches!(flow, Flow::NoAck), ..ConsumerMeta::default() };
        let prefetch = if let Flow::Prefetch(prefetch) = flow { prefetch } else { 0 };
        let grants_credit = matches!(flow, Flow::Credit);

        let key = if let Side::Classic(machine) = &mut self.side {
            let attach = classic::Attach { consumer, prefetch, exclusive, priority, meta };
            let reply = machine.attach(self.now_ms, &attach, timeout, &mut self.events);
            let crate::Reply::Attached { key, .. } = reply else { return false };
            if grants_credit {
                machine.grant(key, 0, 0);
            }
            key
        } else {
            let mode = if grants_credit {
                Mode::Credited { initial_delivery_count: 0 }
            } else {
                Mode::SimplePrefetch(prefetch)
            };
            let ConsumerTimeout { own_ms: timeout_ms, default_ms: default_timeout_ms } = timeout;
            let attach = Box::new(Attach { consumer, mode, priority, timeout_ms, default_timeout_ms, meta });
            let reply = match exclusive {
                true => self.apply(&Operation::Mirroring(Mirroring::AttachExclusive(attach))),
                false => self.command(Command::Attach(attach)),
            };
            let Reply::Attached { key, .. } = reply else { return false };
            key
        };
        self.clients.push(Client { id, key, deliveries: 0, grants_credit });
        true
    }

    /// One of the latest clients, which may have ended.
    fn client(&self, which: usize) -> Option<&Client> {
        self.clients.iter().rev().nth(which)
    }

    pub fn grant(&mut self, which: usize, credit: u32) {
        let client = self.clients.iter().rev().filter(|client| client.grants_credit).nth(which);
        let Some(&Client { key, deliveries, .. }) = client else { return };
        match &mut self.side {
            Side::Classic(machine) => machine.grant(key, credit, deliveries),
            Side::Mirrored(_) => {
                let consumer = key.into();
                self.command(Command::Credit { consumer, credit, delivery_count: deliveries, drain: false });
            }
        }
    }

    pub fn cancel(&mut self, which: usize) {
        if let Some(client) = self.client(which) {
            self.cancel_consumer(client.id.clone().into());
        }
    }

    fn cancel_consumer(&mut self, consumer: ConsumerRef) {
        match &mut self.side {
            Side::Classic(machine) => _ = machine.cancel(self.now_ms, &consumer, &mut self.events),
            Side::Mirrored(_) => _ = self.command(Command::Cancel { consumer }),
        }
    }

    pub fn remove(&mut self, which: usize) {
        let Some(consumer) = self.client(which).map(|client| ConsumerRef::from(client.id.clone())) else { return };
        match &mut self.side {
            Side::Classic(machine) => _ = machine.remove(self.now_ms, &consumer, &mut self.events),
            Side::Mirrored(_) => _ = self.command(Command::Remove { consumer }),
        }
    }

    /// Settles one of the latest deliveries, which the queue may have taken back.
    pub fn settle(&mut self, which: usize, outcome: Outcome) {
        let Some(at) = self.unsettled.len().checked_sub(which + 1) else { return };
        let Delivery { client, msg_id, .. } = self.unsettled.remove(at);
        let consumer = self.clients[client].key.into();
        let ids = msg_id.into();

        let fx = &mut self.events;
        match (&mut self.side, outcome) {
            (Side::Classic(machine), Outcome::Acknowledged) => machine.acknowledge(&consumer, &ids, fx),
            (Side::Classic(machine), Outcome::Requeued { failed }) => machine.requeue(&consumer, &ids, failed, fx),
            (Side::Classic(machine), Outcome::Rejected) => machine.reject(&consumer, &ids, true, fx),
            (_, Outcome::Acknowledged) => _ = self.command(Command::Settle { consumer, ids }),
            (_, Outcome::Requeued { failed }) => _ = self.command(Command::Return { consumer, ids, failed }),
            (_, Outcome::Rejected) => _ = self.command(Command::Discard { consumer, ids }),
        }
    }

    /// Returns the number of purged messages.
    pub fn purge(&mut self) -> u64 {
        if let Side::Classic(machine) = &mut self.side {
            return machine.purge();
        }
        let Reply::Purged { count } = self.command(Command::Purge) else { panic!("the purge is refused") };
        count
    }

    pub fn configure(&mut self, change: impl FnOnce(&mut classic::Config)) {
        change(&mut self.config);
        match &mut self.side {
            Side::Classic(machine) => machine.configure(self.now_ms, self.config.clone()),
            Side::Mirrored(_) => _ = self.command(Command::UpdateConfig(Config::mirrored(&self.config))),
        }
    }

    /// Loses the consumers' session on a node, or the whole node.
    pub fn lose(&mut self, node: u64, loss: SessionLoss) {
        let session = session_on(node);
        match (&mut self.side, loss) {
            (Side::Classic(machine), SessionLoss::Gone) => machine.session_down(self.now_ms, session, &mut self.events),
            (Side::Classic(machine), _) => machine.node_down(self.now_ms, session.node, &mut self.events),
            (Side::Mirrored(_), _) => _ = self.command(Command::SessionDown { session, loss }),
        }
    }

    pub fn node_up(&mut self, node: u64) {
        match &mut self.side {
            Side::Classic(machine) => machine.node_up(NodeId(node)),
            Side::Mirrored(_) => _ = self.command(Command::NodeUp { node: NodeId(node) }),
        }
    }

    pub fn hand_over(&mut self) {
        match std::mem::replace(&mut self.side, Side::Mirrored(Box::new(Queue::new(Config::default())))) {
            Side::Classic(machine) => {
                let copies = &mut copied(machine.backlog(0));
                let mut outbox = Outbox::default();
                outbox.set_address(self.config.dead_letter.as_ref());
                let mut new = Queue::from_classic(&machine, false, Default::default(), copies).unwrap();
                new.inherit_letters(&outbox, &machine, copies).unwrap();
                new.inherit_arrivals(&machine, Self::STARTED_MS, copies);

                let state = Bytes::from(new.with_drops(machine.drops()).encode_state());
                let state = if self.version >= MV11 { state } else { Queue::without_arrivals(state) };
                assert_eq!(self.apply(&Operation::Mirroring(Mirroring::Import(state))), Reply::Ok);
            }
            Side::Mirrored(queue) => {
                let copies = &mut copied(queue.backlog(0));
                let (machine, _) = queue.to_classic(self.now_ms, self.config.clone(), 1000, copies).unwrap();
                self.side = Side::Classic(Box::new(machine));
            }
        }
    }

    fn receive(&mut self, delivery: Delivery) {
        self.clients[delivery.client].deliveries += 1;
        self.seen.deliveries.push(delivery);
        self.unsettled.push(delivery);
    }

    fn client_with(&self, key: ConsumerKey) -> usize {
        self.clients.iter().position(|client| client.key == key).expect("keys outlast a handover")
    }

    /// Lets the machine do all that is due, and passes its deliveries and timeouts on to the clients.
    pub fn advance(&mut self) {
        let mut deliveries = Vec::new();
        loop {
            self.run_timers();
            let mut timed_out = self.take_output(&mut deliveries);
            if timed_out.is_empty() {
                break;
            }

            // A session cancels a consumer that has timed out.
            timed_out.sort_unstable();
            for (client, is_get) in timed_out {
                self.seen.timed_out.push(client);
                if !is_get {
                    self.cancel_consumer(self.clients[client].id.clone().into());
                }
            }
        }

        // Deliveries to different consumers have no order.
        deliveries.sort_unstable();
        deliveries.into_iter().for_each(|delivery| self.receive(delivery));
    }

    fn run_timers(&mut self) {
        let queue = match &mut self.side {
            Side::Classic(machine) => return machine.advance(self.now_ms, &mut self.events),
            Side::Mirrored(queue) => queue,
        };

        let disconnected = self.effects.iter().filter_map(|effect| match effect {
            Effect::Timer { key: key @ TimerKey::ConsumerDisconnected(_), at_ms } => Some((*key, *at_ms)),
            _ => None,
        });
        let timers =
            [(TimerKey::ConsumerDeadlines, queue.next_deadline()), (TimerKey::ExpireMessages, queue.next_due())];
        let due = disconnected.chain(timers).filter(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= self.now_ms));
        for (key, _) in due.collect::<Vec<_>>() {
            self.command(Command::Timeout(key));
        }
    }

    /// Adds the machine's deliveries to the list. Returns the clients that timed out, and whether each is a get.
    fn take_output(&mut self, deliveries: &mut Vec<Delivery>) -> Vec<(usize, bool)> {
        let mut timed_out = Vec::new();
        for event in self.events.iter() {
            match event {
                Event::Deliver(to) => deliveries.extend(to.messages.iter().map(|message| Delivery {
                    client: self.client_with(to.key),
                    msg_id: message.msg_id,
                    size: message.entry.body_size,
                    redelivered: message.entry.redelivered,
                    failures: message.entry.delivery_count,
                })),
                Event::TimedOut { key, dequeue, .. } => timed_out.push((self.client_with(*key), *dequeue)),
                _ => {}
            }
        }
        self.events.clear();

        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Deliver(to) => deliveries.extend(to.messages.iter().map(|message| Delivery {
                    client: self.client_with(to.key),
                    msg_id: message.msg_id,
                    size: message.size,
                    redelivered: message.redelivered(),
                    failures: message.delivery_count,
                })),
                Effect::Released { key, dequeue, .. } => timed_out.push((self.client_with(key), dequeue)),
                _ => {}
            }
        }
        timed_out
    }

    pub fn observe(&mut self) -> Observation {
        self.advance();
        let mut seen = std::mem::take(&mut self.seen);
        let letters: Vec<Letter> = match &self.side {
            Side::Classic(machine) => {
                seen.list_classic(machine);
                machine.untaken_letters().collect()
            }
            Side::Mirrored(queue) => {
                seen.list_mirrored(queue);
                queue.outbox().letters().cloned().collect()
            }
        };

        for Letter { reason, size, delivery_count, .. } in letters {
            match reason {
                DeadReason::Expired => seen.expired.push((size, delivery_count)),
                _ => seen.other_letters.push((reason, size, delivery_count)),
            }
        }
        seen.expired.sort_unstable();
        seen
    }
}

impl Observation {
    fn list_classic(&mut self, machine: &Machine) {
        machine.check_invariants().unwrap();
        let overview = machine.overview();
        self.counts = [overview.ready, overview.unacked, overview.bytes];
        self.last_active_ms = overview.last_active_ms;
        self.drops = machine.drops();
        self.consumers.extend(machine.consumers().map(|consumer| Listed {
            tag: consumer.id.tag,
            is_cut_off: consumer.cut_off,
            is_single_active: machine.active_consumer() == Some(consumer.key),
            is_exclusive: consumer.exclusive,
            holds_since_ms: machine.oldest_delivery(consumer.key).and_then(|oldest| oldest.at_ms),
        }));
    }

    fn list_mirrored(&mut self, queue: &Queue) {
        queue.check_invariants().unwrap();
        let overview = queue.overview();
        self.counts = [overview.ready, overview.unacked, overview.bytes];
        self.last_active_ms = overview.last_active_ms;
        self.drops = queue.drops();
        self.consumers.extend(queue.consumers().map(|consumer| Listed {
            tag: consumer.id.tag,
            is_cut_off: consumer.status == ConsumerStatus::Suspected,
            is_single_active: consumer.status == ConsumerStatus::SingleActive,
            is_exclusive: queue.exclusive_consumer() == Some(consumer.key),
            holds_since_ms: queue.oldest_delivery(consumer.key).and_then(|oldest| oldest.at_ms),
        }));
    }
}
