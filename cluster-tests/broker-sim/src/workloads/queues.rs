//! Publishers and consumers of one queue, and of those that get its dead letters.

use std::rc::Rc;

use warren_proto::amqp091::{QueueDelete, QueuePurge};
use warren_queue_features::Kind;

use super::gates;
use crate::clients::{Queue, connect, publisher, short};
use crate::drawn::Chain;
use crate::faults::Fault;
use crate::health::Needs;
use crate::ledger::{Arrival, Ledger, Loss, Promises};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, Phase, TICK, World};

/// Sets a chain up, and starts its publishers and consumers.
pub(super) async fn start_clients(world: &Rc<World>, chain: &mut Chain, needs: Needs) {
    let promises = chain.set_up(world, Arrival::Published).await;
    let messages = promises.messages;
    let queue = chain.first();
    let ledger = Ledger::open(world, &queue.name, Promises { needs: Some(needs), ..promises });
    gates::check_delays(world, &ledger, move |id| messages.delay(id).unwrap_or(0) as u64);

    publisher::spawn(world, &queue, &ledger);
    chain.start_consumers(world, &ledger);
}

pub async fn start_features(world: &Rc<World>, name: &str) {
    let mut chain = Chain::of_length(world, name, None, world.pick(&[1, 2, 2, 3]));
    start_clients(world, &mut chain, Needs::AllNodes).await;
}

/// For a quorum queue or a classic queue.
pub async fn start(world: &Rc<World>, name: &str, kind: Kind) {
    let mut chain = Chain::draw(world, name, Some(kind));
    chain.is_declared_by_clients = world.one_in(4) || world.plan.faults.contains(&Fault::DiskLoss);
    let members = draw_members(world, &mut chain);
    let needs = super::needs(world, members);
    start_clients(world, &mut chain, needs).await;
}

/// Returns on how many nodes the chain's first queue will be.
fn draw_members(world: &World, chain: &mut Chain) -> usize {
    match chain.head().features.kind {
        Kind::Classic => chain.head().classic_copies,
        Kind::Mirrored => world.plan.nodes,
        Kind::Quorum => {
            let members = world.pick(&[3, world.plan.nodes]);
            chain.head().arguments.push(("x-quorum-initial-group-size", members as i64));
            members
        }
    }
}

/// Publishers do not know of the deletions. What is confirmed after one, and not returned, must be in the new queue.
pub async fn start_redeclared(world: &Rc<World>, name: &str) {
    let mut chain = Chain::of_length(world, name, Some(world.pick(&[Kind::Classic, Kind::Quorum])), 1);
    let members = draw_members(world, &mut chain);
    // Clients cannot tell an owner in the old queue from one in the new.
    chain.head().features.single_active = false;
    chain.head().features.messages.groups = false;

    let mut promises = chain.set_up(world, Arrival::Published).await;
    promises.removals.push(Loss::Deletion);
    promises.removals.extend((members < world.plan.nodes).then_some(Loss::CutOff));
    let ledger = Ledger::open(world, name, Promises { refusal_is_final: false, ..promises });

    publisher::spawn(world, &chain.first(), &ledger);
    chain.start_consumers(world, &ledger);
    world.spawn_duty(redeclare(Rc::clone(world), chain.first(), ledger));
}

async fn redeclare(world: Rc<World>, queue: Queue, ledger: Rc<Ledger>) {
    let [deletion, declaration] = ["deletion", "declaration"].map(|what| format!("a {what} of {}", queue.name));
    loop {
        world.sleep(500..5_000).await;
        // Otherwise the next deletion would excuse what the last one has lost.
        let until = now();
        while world.phase.get() <= Phase::Faults && !ledger.owed(&world, until).is_empty() {
            world.sleep(100..300).await;
        }
        if world.phase.get() > Phase::Faults {
            return;
        }
        let node = world.any_node();
        let _ = world.expect(&deletion, node, Some(Needs::AllNodes), delete(&world, node, &queue, &ledger)).await;
        loop {
            let node = world.any_node();
            note!("{} is declared at {}", queue.name, HOSTS[node]);
            if world.expect(&declaration, node, Some(Needs::AllNodes), queue.declare_at(node)).await.is_ok() {
                break;
            }
            world.sleep(20..300).await;
        }
    }
}

async fn delete(world: &Rc<World>, node: usize, queue: &Queue, ledger: &Rc<Ledger>) -> Attempt {
    let mut client = connect(node).await?;
    // A purge may take the same messages as a deletion.
    let purges = world.one_in(4);
    if purges {
        // An earlier deletion may have taken effect late, or its disk is lost.
        queue.declare(&mut client).await?;
    }
    let verb = if purges { "purged" } else { "deleted" };
    note!("{} is being {verb} at {}", queue.name, HOSTS[node]);
    let deletion = ledger.begin_deletion();
    let began = now();
    let result = match purges {
        true => client.call(QueuePurge { queue: short(&queue.name), ..Default::default() }).await,
        false => client.call(QueueDelete { queue: short(&queue.name), ..Default::default() }).await,
    };
    if result.is_ok() {
        note!("{} is {verb}", queue.name);
        ledger.end_deletion(deletion);
    } else {
        // Without a reply it may take effect until the cluster has been stable for long enough to do anything.
        let world = Rc::clone(world);
        let ledger = Rc::clone(ledger);
        tokio::task::spawn_local(async move {
            while !world.is_overdue(node, Needs::AllNodes, began) {
                tokio::time::sleep(TICK).await;
            }
            ledger.end_deletion(deletion);
        });
    }
    Ok(result.map(drop)?)
}
