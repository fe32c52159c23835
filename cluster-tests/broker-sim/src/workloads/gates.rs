//! Delays, deduplication and message groups. The usual consumers take the messages, and the ledger finds those that are lost.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use warren_client::amqp091::Event;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, ExchangeDeclare, FieldTable, Properties, QueueBind, RawPublish};

use crate::clients::consumer::{self, Settlement};
use crate::clients::{Queue, connect, short};
use crate::faults::Fault;
use crate::health::Incident;
use crate::ledger::{Ledger, Outcome, Promises};
use crate::system::now;
use crate::trace::violation;
use crate::world::{Attempt, World};

/// Longer than a run, and than all steps of its clocks.
const WINDOW_MS: i64 = 30 * 24 * 3600 * 1000;
/// Nodes do not correct a smaller difference between their clocks.
const CLOCK_TOLERANCE_MS: u64 = 100;
const GROUPS: u64 = 5;

fn open_ledger(world: &World, name: &str, marks_redeliveries: bool) -> Rc<Ledger> {
    let promises = Promises {
        losses: Vec::new(),
        marks_redeliveries,
        keeps_order: false,
        has_priorities: false,
        refusal_is_final: false,
        needs: None,
    };
    Ledger::open(world, name, promises)
}

/// In some runs, puts an exchange of this type before the queue. Returns the exchange to publish to.
async fn maybe_exchange(world: &World, queue: &Queue, kind: &str, arguments: FieldTable) -> String {
    queue.set_up(world).await;
    if !world.is_upgraded.get() || world.one_in(2) {
        return String::new();
    }
    let name = || short(&queue.name);
    let declared: Attempt = async {
        let mut client = connect(world.any_node()).await?;
        client
            .call(ExchangeDeclare {
                exchange: name(),
                kind: short(kind),
                durable: true,
                arguments,
                ..Default::default()
            })
            .await?;
        client.call(QueueBind { queue: name(), exchange: name(), routing_key: name(), ..Default::default() }).await?;
        Ok(())
    }
    .await;
    if let Err(error) = declared {
        violation!("the exchange {} cannot be declared: {error}", queue.name);
    }
    queue.name.clone()
}

/// Never early: no message comes before its delay has passed since it was sent.
pub async fn start_delays(world: &Rc<World>, name: &str) {
    let queue = Queue::new(name, QueueKind::Quorum, 3);
    let exchange =
        maybe_exchange(world, &queue, "x-delayed-message", FieldTable::new().with("x-delayed-type", "direct")).await;
    let header = if exchange.is_empty() { "x-opt-delivery-delay" } else { "x-delay" };
    let (ledger, observer) = (open_ledger(world, name, exchange.is_empty()), Rc::clone(world));
    let delay_ms = |id: u64| [1, 300, 2_000, 9_000][id as usize % 4];
    ledger.check_deliveries(move |ledger, id| {
        let (sent_at, plan) = (ledger.sent_at(id), &observer.plan);
        let had = |incident, node| observer.health.borrow().had(&[incident], node, sent_at, now());
        // When all machines were off, only their wall clocks can tell for how long.
        if plan.faults.contains(&Fault::ClockStep)
            && (0..plan.nodes).all(|node| had(Incident::Down, Some(node)))
            && had(Incident::PowerLoss, None)
        {
            return;
        }
        // Processes run in turns of one step.
        let tolerance = 2 * plan.step_ms + if plan.faults.contains(&Fault::ClockStep) { CLOCK_TOLERANCE_MS } else { 0 };
        if now() + tolerance < sent_at + delay_ms(id) {
            violation!("{}#{id} came {} ms early", ledger.name, sent_at + delay_ms(id) - now());
        }
    });
    let headers = move |id| FieldTable::new().with(header, delay_ms(id) as i64);
    Publisher { world: Rc::clone(world), ledger, exchange, headers, repeats: false }.start(&queue);
}

/// Once per key: however often a message is published, the ledger sees one first delivery.
pub async fn start_deduplication(world: &Rc<World>, name: &str) {
    // The queue also drops what an exchange repeats after a change of leader.
    let queue =
        Queue::new(name, QueueKind::Quorum, 3).with("x-message-deduplication", true).with("x-cache-ttl", WINDOW_MS);
    let exchange = maybe_exchange(world, &queue, "x-message-deduplication", FieldTable::new()).await;
    let headers = |id| FieldTable::new().with("x-deduplication-header", format!("key-{id}"));
    Publisher { world: Rc::clone(world), ledger: open_ledger(world, name, true), exchange, headers, repeats: true }
        .start(&queue);
}

/// Order per group: a message comes only when consumers are done with all that must be before it, other than those
/// of its batch, which must have come first.
pub async fn start_groups(world: &Rc<World>, name: &str) {
    let mut queue = Queue::new(name, QueueKind::Quorum, 3).with("x-message-groups", true);
    if world.one_in(3) {
        queue = queue.with("x-delayed-retry-type", "all").with("x-delayed-retry-min", 300_i64);
    }
    let batch_size = world.pick(&[1, 1, 4]);
    queue = queue.with("x-group-batch-size", batch_size as i64);
    queue.set_up(world).await;
    let (ledger, delivered) = (open_ledger(world, name, true), RefCell::new(BTreeSet::new()));
    ledger.check_deliveries(move |ledger, id| {
        let mut delivered = delivered.borrow_mut();
        delivered.insert(id);
        let others = delivered.iter().copied().chain(ledger.predecessors(id));
        let group = others.filter(|other| *other != id && other % GROUPS == id % GROUPS);
        let open: BTreeSet<u64> = group.filter(|other| !ledger.is_consumed(*other)).collect();
        // A node that was cut off may hand out a message late that another consumer has finished since.
        if (open.len() >= batch_size || !open.is_subset(&delivered)) && !ledger.is_consumed(id) {
            violation!("{}#{id} came before {open:?} of its group were done", ledger.name);
        }
    });
    let headers = |id: u64| {
        let delay = if id.is_multiple_of(23) { 400_i64 } else { 0 };
        FieldTable::new().with("x-group-id", (id % GROUPS) as i64).with("x-opt-delivery-delay", delay)
    };
    Publisher { world: Rc::clone(world), ledger, exchange: String::new(), headers, repeats: false }.start(&queue);
}

/// Publishes bursts with headers, and waits for their confirms.
#[derive(Clone)]
struct Publisher<H> {
    world: Rc<World>,
    ledger: Rc<Ledger>,
    exchange: String,
    headers: H,
    /// It sends again what was not confirmed, and some of what was.
    repeats: bool,
}

impl<H: Fn(u64) -> FieldTable + Clone + 'static> Publisher<H> {
    fn start(self, queue: &Queue) {
        (0..2).for_each(|_| self.world.spawn_duty(self.clone().run()));
        consumer::spawn(&self.world, queue, &self.ledger, Settlement::Ack);
    }

    async fn run(self) {
        let mut burst = BTreeMap::new();
        while self.world.is_publishing() {
            let node = self.world.any_node();
            if let Err(error) = self.session(node, &mut burst).await {
                self.world.report_failure(&format!("a publisher of {}", self.ledger.name), node, None, &*error);
            }
            self.world.sleep(20..300).await;
        }
    }

    async fn session(&self, node: usize, burst: &mut BTreeMap<u64, Bytes>) -> Attempt {
        let Publisher { world, ledger, exchange, .. } = self;
        let (mut client, me, mut tags) = (connect(node).await?, world.new_id(), 1u64..);
        client.call(ConfirmSelect::default()).await?;
        while world.is_publishing() && !world.one_in(50) {
            burst.retain(|_, _| self.repeats);
            burst.extend((0..world.number(1..5)).map(|_| ledger.send(me, 20)));
            let mut pending = BTreeMap::new();
            for ((id, body), tag) in burst.iter().zip(&mut tags) {
                let publish =
                    RawPublish { exchange, routing_key: ledger.name.as_bytes(), mandatory: true, immediate: false };
                let properties = Properties {
                    headers: Some((self.headers)(*id)),
                    priority: Some((id % 3 * 4) as u8),
                    ..Properties::persistent()
                };
                client.publish(publish, |out| properties.encode(out), body);
                pending.insert(tag, *id);
            }
            while !pending.is_empty() {
                client.exchange().await?;
                for event in client.events().drain(..) {
                    let Event::Confirm { tag, multiple, accepted } = event else {
                        return Err(format!("{event:?}").into());
                    };
                    let first = if multiple { 0 } else { tag };
                    for (_, id) in pending.extract_if(first..=tag, |_, _| true).filter(|_| accepted) {
                        ledger.resolve(id, Outcome::Confirmed);
                        if !world.one_in(4) {
                            burst.remove(&id);
                        }
                    }
                }
            }
            world.sleep(if world.is_rush() { 1..14 } else { 1..400 }).await;
        }
        Ok(())
    }
}
