//! Delays, deduplication and message groups. The usual consumers take the messages, and the ledger finds those that are
//! lost.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use warren_proto::amqp091::{ExchangeDeclare, FieldTable, QueueBind};
use warren_queue_features::{GROUPS, Kind};

use crate::clients::bursts::Bursts;
use crate::clients::{Queue, connect, short};
use crate::drawn::Chain;
use crate::faults::Fault;
use crate::health::Incident;
use crate::ledger::{Arrival, Ledger, Promises, Stage};
use crate::system::now;
use crate::trace::violation;
use crate::world::{Attempt, World};

/// Longer than a run, and than all steps of its clocks.
const WINDOW_MS: i64 = 30 * 24 * 3600 * 1000;
/// Nodes do not correct a smaller difference between their clocks.
const CLOCK_TOLERANCE_MS: u64 = 100;

/// An exchange that passes its messages through a holding queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gate {
    Delay,
    Deduplication,
}

impl Gate {
    /// Puts it before a queue, under that queue's name. Returns the stage of its holding queue.
    async fn set_up(self, world: &World, queue: &Queue) -> Stage {
        let (kind, prefix, arguments) = match self {
            Gate::Delay => ("x-delayed-message", "amq.delayed", FieldTable::new().with("x-delayed-type", "direct")),
            Gate::Deduplication => ("x-message-deduplication", "amq.deduplicated", FieldTable::new()),
        };
        let name = || short(&queue.name);
        let declare =
            ExchangeDeclare { exchange: name(), kind: short(kind), durable: true, arguments, ..Default::default() };
        let bind = QueueBind { queue: name(), exchange: name(), routing_key: name(), ..Default::default() };

        let declared: Attempt = async {
            let mut client = connect(world.any_node()).await?;
            client.call(declare).await?;
            client.call(bind).await?;
            Ok(())
        }
        .await;
        if let Err(error) = declared {
            violation!("the exchange {} cannot be declared: {error}", queue.name);
        }
        Stage { deduplicates: self == Gate::Deduplication, ..Stage::internal(format!("{prefix}.{}", queue.name)) }
    }
}

/// What delays or deduplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Queue,
    Exchange,
}

impl Place {
    pub fn any(world: &World) -> Self {
        if world.has_baseline() && world.one_in(2) { Place::Exchange } else { Place::Queue }
    }

    /// Only a quorum queue has delays and a window for keys. Behind an exchange, any type will do.
    fn draw_chain(self, world: &World, name: &str) -> Chain {
        Chain::draw(world, name, (self == Place::Queue).then_some(Kind::Quorum))
    }
}

async fn set_up(world: &Rc<World>, chain: &mut Chain, gate: Option<Gate>) -> Rc<Ledger> {
    let mut promises = chain.set_up(world, if gate.is_some() { Arrival::Retried } else { Arrival::Published }).await;
    let queue = chain.first();
    if let Some(gate) = gate {
        promises.stages.insert(0, gate.set_up(world, &queue).await);
    }
    Ledger::open(world, &queue.name, Promises { keeps_order: false, ..promises })
}

pub async fn start_delays(world: &Rc<World>, name: &str, place: Place) {
    let mut chain = place.draw_chain(world, name);
    let ledger = set_up(world, &mut chain, (place == Place::Exchange).then_some(Gate::Delay)).await;
    let delay_ms = |id: u64| [1_u64, 300, 2_000, 9_000][id as usize % 4];
    check_delays(world, &ledger, delay_ms);

    let header = if place == Place::Exchange { "x-delay" } else { "x-opt-delivery-delay" };
    let messages = ledger.promises.published();
    let properties = move |id: u64| {
        let mut properties = messages.properties(id);
        properties.headers.get_or_insert_default().set(header, delay_ms(id) as i64);
        properties
    };
    Bursts { properties: Box::new(properties), ..bursts(&ledger, place) }.spawn(world, &ledger);
    chain.start_consumers(world, &ledger);
}

/// Never early: no message comes before its delay has passed since it was sent.
pub fn check_delays(world: &Rc<World>, ledger: &Ledger, delay_ms: impl Fn(u64) -> u64 + 'static) {
    let observer = Rc::clone(world);
    ledger.check_deliveries(move |ledger, id| {
        let sent_at = ledger.sent_at(id);
        let plan = &observer.plan;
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
}

/// Once per key: however often a message is published, the ledger sees one copy.
pub async fn start_deduplication(world: &Rc<World>, name: &str, place: Place) {
    let mut chain = place.draw_chain(world, name);
    // Behind an exchange the queue must not deduplicate, or it would hide what the exchange lets through.
    chain.head().features.messages.keys = place == Place::Queue;
    chain.head().arguments.extend((place == Place::Queue).then_some(("x-cache-ttl", WINDOW_MS)));

    let ledger = set_up(world, &mut chain, (place == Place::Exchange).then_some(Gate::Deduplication)).await;
    Bursts { repeats: true, ..bursts(&ledger, place) }.spawn(world, &ledger);
    chain.start_consumers(world, &ledger);
}

/// Order per group: a message comes only when consumers are done with all that must be before it, other than those
/// of its batch, which must have come first. The audit checks that one consumer holds them.
pub async fn start_groups(world: &Rc<World>, name: &str) {
    // No rule may remove a message, since no client would see when its group goes on.
    let mut chain = Chain::of_length(world, name, Some(Kind::Quorum), 1);
    let features = &mut chain.head().features;
    features.messages.ttl_ms = None;
    features.messages.groups = true;
    // Priorities tempt the queue to break a group's order.
    features.messages.priorities = true;
    let batch_size = features.group_batch_size as usize;
    let ledger = set_up(world, &mut chain, None).await;

    let delivered = RefCell::new(BTreeSet::new());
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

    bursts(&ledger, Place::Queue).spawn(world, &ledger);
    chain.start_consumers(world, &ledger);
}

fn bursts(ledger: &Ledger, place: Place) -> Bursts {
    let messages = ledger.promises.published();
    Bursts {
        queue: ledger.name.clone(),
        has_exchange: place == Place::Exchange,
        properties: Box::new(move |id| messages.properties(id)),
        repeats: false,
    }
}
