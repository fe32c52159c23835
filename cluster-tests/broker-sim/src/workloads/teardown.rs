//! Dead letters outlast their source: a client rejects a queue's messages, deletes it at once, and declares it again.

use std::collections::BTreeSet;
use std::rc::Rc;

use warren_client::amqp091::Event;
use warren_proto::amqp091::{BasicConsume, BasicNack, QueueDeclare, QueueDelete};
use warren_queue_features::{Kind, Overflow, Strategy};

use crate::clients::{Queue, connect, sender, short};
use crate::drawn::{Chain, DrawnQueue, PolicyChanges};
use crate::health::Needs;
use crate::ledger::{Arrival, Ledger, Loss, Promises, Rejection, Stage};
use crate::node::HOSTS;
use crate::placements;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, Phase, TICK, World};

/// Many times what a queue with `at-least-once` passes on at once.
const MESSAGES: usize = 100;
const DELIVERY_TIMEOUT_MS: u64 = 3_000;
/// How close to a fault a round tries to end, and how long it waits for one.
const AIM_MS: u64 = 100;
const AIM_TIMEOUT_MS: u64 = 3_000;

pub async fn start(world: &Rc<World>, name: &str) {
    // Other sources send a whole round in one batch, and only after a fault still have letters when they are deleted.
    let at_least_once = world.one_in(2);
    let mut drawn = DrawnQueue::draw(world, &format!("{name}-source"), at_least_once.then_some(Kind::Quorum));
    if at_least_once {
        drawn.features.strategy = Some(Strategy::AtLeastOnce);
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
    let removals = vec![Loss::RejectionLost, Loss::RejectionUnsynced, Loss::BeforeUpgrade];
    let promises = Promises { messages: drawn.features.messages, removals, ..Promises::new(stages) };
    let ledger = Ledger::open(world, name, promises);
    targets.start_consumers(world, &ledger);

    // Faults may let no later round succeed.
    let mut failed_at = round(world, &source, &ledger, None).await;

    let world = Rc::clone(world);
    Rc::clone(&world).spawn_duty(async move {
        while world.phase.get() <= Phase::Faults {
            failed_at = round(&world, &source, &ledger, failed_at).await;
            world.sleep(1_000..6_000).await;
        }
    });
}

/// Takes and returns the time at which a round last failed.
async fn round(world: &World, source: &Queue, ledger: &Ledger, failed_at: Option<u64>) -> Option<u64> {
    let node = world.any_node();
    let may_vanish = failed_at.is_some_and(|at| world.health.borrow().completed_by(at) >= now());
    let Err(error) = reject_and_delete(world, node, source, ledger, may_vanish).await else { return failed_at };
    world.report_failure(&source.name, node, Some(Needs::AllNodes), &*error);
    Some(now())
}

/// `may_vanish`: a deletion that got no reply may still take effect.
async fn reject_and_delete(world: &World, node: usize, source: &Queue, ledger: &Ledger, may_vanish: bool) -> Attempt {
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

    // Half of the rounds end just before a fault, if one comes soon.
    let latest = now() + world.pick(&[0, AIM_TIMEOUT_MS]);
    while world.phase.get() == Phase::Faults && now() < latest && world.rush_ends_at.get().abs_diff(now()) > AIM_MS {
        world.sleep(10..AIM_MS).await;
    }

    note!("{} is rejected and deleted at {}", source.name, HOSTS[node]);
    let rejected_at = now();
    client.send(BasicNack { delivery_tag: 0, multiple: true, requeue: false });
    if may_vanish {
        // Deleting a missing queue succeeds, so it would not show that the rejections came in time.
        client.call(QueueDeclare { passive: true, ..source.declaration() }).await?;
    }
    client.call(QueueDelete { queue: short(&source.name), ..Default::default() }).await?;

    let rejection = Rejection { node, rejected_at, deleted_at: now() };
    rejected.into_iter().for_each(|id| ledger.reject(id, rejection));
    Ok(())
}
