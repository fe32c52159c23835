//! Messages that the broker moves from queue to queue: dead letters and shovels. Only the last queue's consumers count.

use std::rc::Rc;

use serde_json::json;
use warren_broker::operations::Actor;
use warren_metastore::records::QueueKind;

use crate::clients::consumer::{self, Settlement};
use crate::clients::{Queue, publisher};
use crate::faults::Fault;
use crate::ledger::{Ledger, Promises};
use crate::losses::Loss;
use crate::node::HOSTS;
use crate::trace::violation;
use crate::world::World;

pub(super) fn any_kind(world: &World) -> QueueKind {
    // Nobody would declare a classic queue in the middle again.
    let may_be_classic = !world.plan.faults.contains(&Fault::DiskLoss);
    if may_be_classic && world.one_in(2) { QueueKind::Classic } else { QueueKind::Quorum }
}

pub(super) fn open_ledger(world: &World, name: &str, first: &Queue, losses: Vec<Loss>) -> Rc<Ledger> {
    let needs = Some(super::needs(world, first.kind, 3));
    // Each step may repeat a message, as a new one.
    Ledger::open(
        world,
        name,
        Promises {
            losses,
            marks_redeliveries: false,
            keeps_order: false,
            has_priorities: false,
            refusal_is_final: false,
            needs,
        },
    )
}

/// A chain of two or three queues of any types. Messages leave each but the last by expiry, overflow, rejection or
/// their delivery limit.
pub async fn start_dead_letters(world: &Rc<World>, name: &str) {
    let last = Queue::new(&format!("{name}-last"), any_kind(world), 3);
    let mut target_home = last.set_up(world).await;
    let mut losses = Loss::of_queue(last.kind, Some(target_home), &world.plan);
    let (mut target, mut rejected) = (last.clone(), Vec::new());
    for stage in (0..world.pick(&[1, 1, 2])).rev() {
        let mut queue = Queue::new(&format!("{name}-{stage}"), any_kind(world), 3)
            .with("x-dead-letter-exchange", "")
            .with("x-dead-letter-routing-key", target.name.as_str());
        let at_least_once = queue.kind == QueueKind::Quorum && !world.one_in(4);
        if at_least_once {
            queue = queue.with("x-dead-letter-strategy", "at-least-once").with("x-overflow", "reject-publish");
        } else {
            losses.extend((queue.kind == QueueKind::Quorum).then_some(Loss::AtMostOnce));
            losses.extend((target.kind == QueueKind::Classic).then_some(Loss::TargetAway(Some(target_home))));
            if world.one_in(4) {
                queue = queue.with("x-max-length", 3_i64);
            }
        }
        if world.one_in(3) {
            // What a consumer held when it was lost then dies too. Clients cannot know when, so nothing may excuse its loss.
            if at_least_once && world.one_in(2) {
                queue = queue.with("x-delivery-limit", 0_i64);
            }
            rejected.push(queue.clone());
        } else {
            queue = queue.with("x-message-ttl", world.pick(&[0_i64, 100, 2_000]));
        }
        target_home = queue.set_up(world).await;
        losses.extend(Loss::of_queue(queue.kind, Some(target_home), &world.plan));
        target = queue;
    }
    let ledger = open_ledger(world, name, &target, losses);
    publisher::spawn(world, &target, &ledger);
    rejected.iter().for_each(|queue| consumer::spawn(world, queue, &ledger, Settlement::Reject));
    consumer::spawn(world, &last, &ledger, Settlement::Ack);
}

/// Each end of the shovel is inside its node, or a connection to some node.
pub async fn start_shovel(world: &Rc<World>, name: &str) {
    let [source, target] = ["source", "target"].map(|end| Queue::new(&format!("{name}-{end}"), any_kind(world), 3));
    let mut losses = Vec::new();
    for queue in [&source, &target] {
        losses.extend(Loss::of_queue(queue.kind, Some(queue.set_up(world).await), &world.plan));
    }
    let uri = || match world.one_in(2) {
        true => "amqp://".to_owned(),
        false => format!("amqp://guest:guest@{}?heartbeat=5", HOSTS[world.any_node()]),
    };
    let definition = json!({
        "src-uri": uri(), "src-queue": source.name, "src-prefetch-count": world.pick(&[5, 100]),
        "dest-uri": uri(), "dest-queue": target.name, "reconnect-delay": 1,
    });
    let shovel = name.to_owned();
    let set = world.operate(world.any_node(), |broker| async move {
        broker.parameters().set_parameter(&Actor::Operator, "/", "shovel", &shovel, definition).await
    });
    if let Err(error) = set.await {
        violation!("{name} cannot be defined: {error}");
    }
    let ledger = open_ledger(world, name, &source, losses);
    publisher::spawn(world, &source, &ledger);
    consumer::spawn(world, &target, &ledger, Settlement::Ack);
}
