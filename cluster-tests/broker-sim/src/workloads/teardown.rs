//! Dead letters outlast their source: a client rejects a queue's messages, deletes it at once, and declares it again.

use std::collections::BTreeSet;
use std::rc::Rc;

use warren_client::amqp091::Event;
use warren_proto::amqp091::{BasicConsume, BasicNack, QueueDelete};
use warren_queue_features::{Kind, Overflow};

use crate::clients::{Queue, connect, sender, short};
use crate::drawn::{Chain, DrawnQueue, PolicyChanges};
use crate::health::Needs;
use crate::ledger::{Arrival, Ledger, Promises, PublishResult, Stage};
use crate::node::HOSTS;
use crate::placements;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, Phase, TICK, World};

/// Many times what a queue with `at-least-once` passes on at once.
const MESSAGES: usize = 100;
const DELIVERY_TIMEOUT_MS: u64 = 3_000;

pub async fn start(world: &Rc<World>, name: &str) {
    // Other sources send a whole round in one batch, and seldom still have letters when they are deleted.
    let at_least_once = !world.one_in(3);
    let mut drawn = DrawnQueue::draw(world, &format!("{name}-source"), at_least_once.then_some(Kind::Quorum));
    if at_least_once {
        drawn.features.at_least_once = true;
        drawn.features.overflow = Overflow::RejectPublish;
    }

    // Its one consumer has to get all messages of a round at once.
    drawn.may_have_limits = false;
    drawn.features.single_active = false;
    drawn.features.messages.groups = false;
    drawn.features.messages.ttl_ms = None;
    drawn.features.messages.delay_ms = None;
    drawn.changes = PolicyChanges::Rules;

    // A full target would not be available.
    let mut targets = Chain::draw(world, &format!("{name}-target"), None);
    targets.head().may_have_limits = false;
    drawn.next = Some(targets.first().name);

    let source = drawn.prepare(world).await;
    let mut stages = vec![Stage::new(&source, Arrival::Published)];
    stages.extend(targets.set_up(world, drawn.departure()).await.stages);
    let ledger = Ledger::open(world, name, Promises { messages: drawn.features.messages, ..Promises::new(stages) });
    targets.start_consumers(world, &ledger);

    // Faults may leave no later round undisturbed.
    round(world, &source, &ledger).await;

    let world = Rc::clone(world);
    Rc::clone(&world).spawn_duty(async move {
        while world.phase.get() <= Phase::Faults {
            round(&world, &source, &ledger).await;
            world.sleep(0..5_000).await;
        }
    });
}

async fn round(world: &World, source: &Queue, ledger: &Ledger) {
    let node = world.any_node();
    let began = now();
    let rejected = match reject_and_delete(world, node, source, ledger).await {
        Ok(rejected) => rejected,
        Err(error) => return world.report_failure(&source.name, node, Some(Needs::AllNodes), &*error),
    };

    // They are owed only while their target is available. That none comes twice holds in any case.
    world.sleep(1_000..1_001).await;
    if began >= world.upgraded_at.get() && !world.health.borrow().was_disturbed(began, now()) {
        rejected.into_iter().for_each(|id| ledger.resolve(id, PublishResult::Confirmed));
    }
}

/// Returns the messages of this round that it has rejected.
async fn reject_and_delete(world: &World, node: usize, source: &Queue, ledger: &Ledger) -> Attempt<Vec<u64>> {
    source.declare_at(world.any_node()).await?;
    // Its home has to be seen.
    world.sleep(2 * placements::INTERVAL_MS..3 * placements::INTERVAL_MS).await;
    let mut client = connect(node).await?;
    client.call(BasicConsume { queue: short(&source.name), ..Default::default() }).await?;

    let mut awaited = BTreeSet::new();
    for _ in 0..MESSAGES {
        let (id, body) = ledger.send(0, 0);
        sender::publish_with(&mut client, "", &source.name, &body, &ledger.properties(id));
        awaited.insert(id);
    }

    let mut rejected = Vec::new();
    let deadline = now() + DELIVERY_TIMEOUT_MS;
    while !awaited.is_empty() {
        match client.events().pop_front() {
            Some(Event::Delivery(content)) => {
                rejected.extend(ledger.identify(&content.body).and_then(|id| awaited.take(&id)))
            }
            Some(other) => return Err(format!("{other:?}").into()),
            None if now() > deadline => return Err("its messages are not delivered".into()),
            None => tokio::time::timeout(TICK, client.exchange()).await.unwrap_or(Ok(()))?,
        }
    }

    note!("{} is rejected and deleted at {}", source.name, HOSTS[node]);
    client.send(BasicNack { delivery_tag: 0, multiple: true, requeue: false });
    client.call(QueueDelete { queue: short(&source.name), ..Default::default() }).await?;
    Ok(rejected)
}
