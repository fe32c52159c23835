//! Chooses the faults, and aims many of them: at a node that leads a queue, and at the end of a *rush*, in which
//! clients publish as fast as they can. A blind fault mostly hits a node that has nothing under way.

use fastrand::Rng;

use crate::bystanders;
use crate::faults::{Fault, Order};
use crate::node;
use crate::plan::pick;
use crate::system::now;
use crate::world::World;

/// Long enough for every client to wake up and notice it.
const RUSH_MS: u64 = 350;

/// A fault, and when it is to strike.
pub fn draw(rng: &mut Rng, world: &World) -> (Order, u64) {
    let fault = match pick(rng, &world.plan.faults) {
        // A run loses only one disk.
        Fault::DiskLoss if world.plan.strikes_conversion => Fault::Kill,
        fault => fault,
    };
    let most = pick(rng, &[500, 3_000, 3_000, 12_000]);
    let node = any_leader(rng, world).filter(|_| rng.bool()).unwrap_or_else(|| rng.usize(..world.plan.nodes));
    let due_at = now() + pick(rng, &[0, RUSH_MS]);
    world.rush_ends_at.set(due_at);
    let lasts_ms = rng.u64(most / 10..most);
    world.fault_ends_at.set(due_at + lasts_ms);
    (Order { fault, node, lasts_ms }, due_at)
}

/// The leader or home of some workload's queue, as some node knows it.
fn any_leader(rng: &mut Rng, world: &World) -> Option<usize> {
    let (broker, _) = world.nodes[rng.usize(..world.plan.nodes)].borrow().broker()?;
    let mut queues = broker.metadata().queues();
    queues.retain(|queue| !bystanders::own(&queue.name));
    let queue = rng.choice(queues)?;
    let leader = broker.leader_of(&*broker.metadata().queue_target(&queue.vhost, &queue.name)?)?;
    node::number(leader)
}
