//! Messages that the broker moves from queue to queue: dead letters and shovels.

use std::rc::Rc;

use serde_json::json;
use warren_broker::operations::Actor;

use crate::clients::publisher;
use crate::drawn::{Chain, DrawnQueue, PolicyChanges};
use crate::health::Needs;
use crate::ledger::{Arrival, Ledger, Loss, Promises, Stage};
use crate::node::HOSTS;
use crate::trace::violation;
use crate::world::World;

/// For messages that are published to `first`, and that keep their own TTL on their way through `stages`.
pub(super) fn open_ledger(world: &World, name: &str, first: &DrawnQueue, stages: Vec<Stage>) -> Rc<Ledger> {
    let promises = Promises {
        messages: first.features.messages,
        removals: vec![Loss::Expired],
        needs: Some(needs(world, first)),
        ..Promises::new(stages)
    };
    Ledger::open(world, name, promises)
}

fn needs(world: &World, queue: &DrawnQueue) -> Needs {
    let is_converted = queue.changes == PolicyChanges::RulesAndMirrors;
    super::needs(world, if queue.is_replicated() && !is_converted { 3 } else { 1 })
}

/// A chain of two or three queues of any types. Messages leave each but the last by expiry, overflow, rejection or
/// their delivery limit.
pub async fn start_dead_letters(world: &Rc<World>, name: &str) {
    let mut chain = Chain::of_length(world, name, None, world.pick(&[2, 2, 3]));
    chain.dead_letter_all(world);
    let needs = needs(world, chain.head());
    super::queues::start_clients(world, &mut chain, needs).await;
}

/// Each end of the shovel is inside its node, or a connection to some node.
pub async fn start_shovel(world: &Rc<World>, name: &str) {
    let mut source = DrawnQueue::draw(world, &format!("{name}-source"), None);
    let mut targets = Chain::draw(world, &format!("{name}-target"), None);

    let mut stages = vec![Stage::new(&source.set_up(world).await, Arrival::Published)];
    let [source_node, target_node] = [(); 2].map(|()| world.one_in(2).then(|| world.any_node()));
    stages.extend(targets.set_up(world, Arrival::Shovelled(source_node)).await.stages);
    let target = targets.first();

    let uri = |node: Option<usize>| match node {
        None => "amqp://".to_owned(),
        Some(node) => format!("amqp://guest:guest@{}?heartbeat=5", HOSTS[node]),
    };
    let definition = json!({
        "src-uri": uri(source_node), "src-queue": source.name, "src-prefetch-count": world.pick(&[5, 100]),
        "dest-uri": uri(target_node), "dest-queue": target.name, "reconnect-delay": 1,
    });
    let shovel = name.to_owned();
    let set = world.operate(world.any_node(), |broker| async move {
        broker.parameters().set_parameter(&Actor::Operator, "/", "shovel", &shovel, definition).await
    });
    if let Err(error) = set.await {
        violation!("{name} cannot be defined: {error}");
    }

    let ledger = open_ledger(world, name, &source, stages);
    publisher::spawn(world, &source.queue(), &ledger);
    targets.start_consumers(world, &ledger);
}
