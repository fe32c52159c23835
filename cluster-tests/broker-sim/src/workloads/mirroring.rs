//! Classic queues under an `ha-mode` policy: mirrored for good, or converted back and forth while messages flow.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::mirroring::ConvertError;
use warren_metastore::records::QueueKind;
use warren_queue_features::Kind;

use super::queues;
use crate::drawn::{Chain, DrawnQueue, PolicyChanges, policy};
use crate::faults::Fault;
use crate::health::Needs;
use crate::node;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, Phase, World};

/// Longer than a failed step rests, and than the repair of a half-added member takes.
const SETTLE_TIMEOUT_MS: u64 = 140_000;

/// Nothing excuses a loss from a mirrored queue, not even that of a disk.
pub async fn start_mirrored(world: &Rc<World>, name: &str) {
    if !world.has_baseline() {
        return queues::start(world, name, Kind::Classic).await;
    }
    queues::start_clients(world, &mut draw_chain(world, name, Kind::Mirrored), Needs::Majority).await;
}

/// A conversion excuses nothing that a classic queue is not excused for.
pub async fn start_conversion(world: &Rc<World>, name: &str) {
    let may_lose_disk = world.plan.faults.contains(&Fault::DiskLoss);
    let mut chain = draw_chain(world, name, Kind::Classic);
    chain.is_declared_by_clients = may_lose_disk;
    chain.head().changes = PolicyChanges::Manual;
    chain.head().keep_local(world, true);
    queues::start_clients(world, &mut chain, Needs::AllNodes).await;

    // An owner who asks for fewer than three copies accepts that a lost disk stops the queue.
    if may_lose_disk {
        world.spawn_duty(gain_replicas(Rc::clone(world), chain.head().clone()));
    } else {
        world.spawn_duty(convert(Rc::clone(world), chain.head().clone()));
    }
}

/// Gives the queue three or more replicas once, as an upgrade does.
async fn gain_replicas(world: Rc<World>, mut queue: DrawnQueue) {
    world.sleep(1_000..world.plan.duration_ms / 2).await;
    queue.keep_local(&world, false);
    if !world.plan.replicates_classic() {
        queue.features.kind = Kind::Mirrored;
    }
    while policy::set(&world, &queue.name, queue.policy_definition()).await.is_err() {
        world.sleep(200..1_000).await;
    }
}

fn draw_chain(world: &World, name: &str, kind: Kind) -> Chain {
    let mut chain = Chain::draw(world, name, Some(kind));
    if world.one_in(2) {
        chain.dead_letter_all(world);
    }
    chain
}

async fn convert(world: Rc<World>, mut queue: DrawnQueue) {
    let name = &queue.name.clone();
    let mut is_mirrored = false;
    while world.phase.get() <= Phase::Faults {
        // A rush ends with a fault, which is to strike in the middle of the conversion.
        let until = now() + world.number(300..4_000);
        while now() < until && !world.is_rush() {
            world.sleep(20..50).await;
        }
        let lead_ms = world.rush_ends_at.get().saturating_sub(now() + world.number(0..30 * world.plan.step_ms));
        world.sleep(lead_ms..lead_ms + 1).await;

        queue.draw_policy(&world);
        is_mirrored = !is_mirrored || world.one_in(4);
        queue.keep_local(&world, !is_mirrored);
        let mut definition = queue.policy_definition();
        if is_mirrored && !(world.plan.replicates_classic() && world.one_in(3)) {
            add_mirrors(&world, &mut definition);
        }

        // With that a quorum queue would promise its clients something else.
        let may_be_quorum = !queue.features.single_active;
        let outcome = match may_be_quorum && world.one_in(40) {
            true => ask_for_quorum(&world, name).await,
            false => policy::set(&world, name, definition).await,
        };
        if let Err(error) = outcome {
            note!("{name} is not converted: {error}");
        }
        world.sleep(350..400).await;
    }
    check_settles(&world, name).await;
}

fn add_mirrors(world: &World, definition: &mut Value) {
    let mode = world.pick(&["all", "exactly", "nodes"]);
    definition["ha-mode"] = mode.into();
    match mode {
        "exactly" => definition["ha-params"] = world.number(1..4).into(),
        "nodes" => definition["ha-params"] = json!([node::name(world.any_node())]),
        _ => {}
    }
}

/// Whatever the faults have interrupted, the queue ends up as its last policy says.
async fn check_settles(world: &World, name: &str) {
    let (members, definition) =
        if world.one_in(2) { (0, unmirrored(world)) } else { (world.plan.nodes, json!({"ha-mode": "all"})) };
    let deadline = now() + SETTLE_TIMEOUT_MS;
    loop {
        // Again each time, since a change that timed out may still be applied.
        let _ = policy::set(world, name, definition.clone()).await;
        world.sleep(1_000..2_000).await;
        let queue =
            world.nodes[world.any_node()].borrow().broker().and_then(|(broker, _)| broker.metadata().queue("/", name));
        let state = queue.map(|queue| (queue.kind, queue.members.len(), queue.conversion()));
        // No policy gives a quorum queue back a member that the operator has removed.
        let fewest = if world.shrunk.borrow().contains(name) { 1 } else { 3 };
        if matches!(state, Some((QueueKind::Quorum, members, _)) if members >= fewest)
            || state == Some((QueueKind::Classic, members, Default::default()))
        {
            return;
        }
        if now() >= deadline {
            return violation!("{name} is to have {members} members, but stays {state:?}");
        }
    }
}

/// A policy that leaves the queue on one node, and has no other effect.
fn unmirrored(world: &World) -> Value {
    let definition = json!({"queue-version": 2});
    if world.plan.replicates_classic() { policy::with_one_copy(definition) } else { definition }
}

async fn ask_for_quorum(world: &World, name: &str) -> Attempt {
    note!("{name} is to become a quorum queue");
    let name = name.to_owned();
    let convert = world.operate(world.any_node(), |broker| async move {
        let group = broker.metadata().queue("/", &name).ok_or(ConvertError::NotFound)?.group;
        broker.mirroring().convert_to_quorum(group, Duration::from_secs(2)).await
    });
    convert.await
}
