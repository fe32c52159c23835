//! An operator who restarts, drains, rebalances and decommissions, one operation at a time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use warren_management::maintenance::BlockedClients;
use warren_management::queues::Selector;
use warren_management::relocation::{self, State, Wish};
use warren_management::{Actor, maintenance};
use warren_proto::ids::GroupId;

use crate::careless::relocation::{await_end, start};
use crate::faults::{Fault, Order};
use crate::health::Incident;
use crate::node::{HOSTS, Intervention, Status, name};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy)]
enum Operation {
    RollingRestart,
    Drain,
    Rebalance,
    Decommission,
}

/// Begins operations until the plan's duration has passed, and finishes the last one.
pub async fn run(world: Rc<World>) {
    use Operation::*;
    let until = now() + world.plan.duration_ms;
    while now() < until {
        world.sleep(200..2_000).await;

        // With three nodes, a decommission would leave the queues without a spare replica for the next restart.
        let removal = if world.plan.nodes > 3 { Decommission } else { RollingRestart };
        let operation = world.pick(&[RollingRestart, Drain, Rebalance, removal, removal]);
        let node = world.any_node();
        note!("{operation:?} begins at {}", HOSTS[node]);
        if let Err(error) = carry_out(&world, operation, node).await {
            return violation!("{operation:?} failed: {error}");
        }
    }
}

async fn carry_out(world: &World, operation: Operation, node: usize) -> Attempt {
    let nodes = world.plan.nodes;
    match operation {
        Operation::RollingRestart => {
            for next in node..node + nodes {
                restart(world, next % nodes).await?;
            }
        }
        Operation::Drain => {
            drain(world, node).await?;
            world.sleep(0..3_000).await;
            let listeners = world.nodes[node].borrow().listeners().ok_or("the node is down")?;
            world.operate(node, |_| async move { maintenance::revive(&*listeners, &Actor::Operator).await }).await?;
        }
        Operation::Rebalance => relocate(world, node, Wish::Rebalance(Selector::default())).await?,
        Operation::Decommission => {
            world.nodes[node].borrow_mut().is_given_up = true;
            let wish = Wish::Decommission { nodes: vec![name(node)], allows_fewer: true, accepts_loss: false };
            relocate(world, (node + 1) % nodes, wish).await?;
            await_status(world, node, Status::Down).await;

            // The machine joins again as a new node, which gives the next rebalance something to move.
            world.nodes[node].borrow_mut().interventions.extend([Intervention::Wipe, Intervention::Start]);
            await_status(world, node, Status::Ready).await;
        }
    }
    Ok(())
}

/// Does what `rolling_restart` does to one node.
pub async fn restart(world: &World, node: usize) -> Attempt {
    await_replicas(world).await;
    world.nodes[node].borrow().broker().ok_or("the node is down")?.0.maintenance().expect_back();
    drain(world, node).await?;

    world.order.set(Some(Order { fault: Fault::Stop, node, lasts_ms: world.pick(&[1, 1_000, 1_000, 6_000]) }));
    await_status(world, node, Status::Ready).await;
    await_replicas(world).await;
    Ok(())
}

pub async fn drain(world: &World, node: usize) -> Attempt {
    // Clients hurry meanwhile, so that the drain meets publishes and commits that are under way.
    world.rush_ends_at.set(now() + 500);
    world.health.borrow_mut().note(Incident::LeaderMoved, node);
    let listeners = world.nodes[node].borrow().listeners().ok_or("the node is down")?;
    world
        .operate(node, |_| async move {
            maintenance::drain(&*listeners, &Actor::Operator, BlockedClients::Refuse).await.map(drop)
        })
        .await
}

async fn relocate(world: &World, asked: usize, wish: Wish) -> Attempt {
    start(world, asked, wish).await?;
    let (broker, _) = world.nodes[asked].borrow().broker().ok_or("the node is down")?;
    while relocation::status(&broker).state != State::Done {
        await_end(world).await;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn await_status(world: &World, node: usize, status: Status) {
    while world.nodes[node].borrow().status() != status {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every replica has applied what any replica of its group has applied by now.
async fn await_replicas(world: &World) {
    let mut goals = BTreeMap::<GroupId, u64>::new();
    for (group, applied) in applied_indexes(world) {
        goals.entry(group).and_modify(|goal| *goal = applied.max(*goal)).or_insert(applied);
    }

    // A queue that is converted meanwhile starts a new log, so a goal counts only while some replica has reached it.
    loop {
        sleep(POLL_INTERVAL).await;
        let replicas = applied_indexes(world);
        goals.retain(|group, goal| replicas.iter().any(|(other, applied)| other == group && *applied >= *goal));
        if replicas.iter().all(|(group, applied)| goals.get(group).is_none_or(|goal| applied >= goal)) {
            return;
        }
    }
}

fn applied_indexes(world: &World) -> Vec<(GroupId, u64)> {
    let mut replicas = Vec::new();
    for (broker, _) in world.nodes.iter().filter_map(|node| node.borrow().broker()) {
        let queues = broker.metadata().queues();
        let own = queues.iter().filter(|queue| queue.members.iter().any(|member| member.node == broker.me()));
        replicas.extend(own.filter_map(|queue| Some((queue.group, broker.queues().status(queue.group)?.applied))));
    }
    replicas
}
