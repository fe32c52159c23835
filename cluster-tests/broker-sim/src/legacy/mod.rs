//! Partitions and pauses on the legacy metadata store.
//!
//! The sides may diverge, so the workloads use only quorum queues that were declared before the faults. Their ledgers
//! make the usual checks. One more queue has a policy whose limit an operator keeps raising, through any node, while
//! the queue's leader moves. No replica of that queue may see the limit fall.

pub mod scripts;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use fastrand::Rng;
use serde_json::json;
use tokio::time::sleep;
use warren_broker::legacy_store::PartitionHandling;
use warren_broker::replicas::MemberError;
use warren_metastore::records::QueueKind;

use crate::clients::Queue;
use crate::drawn::policy;
use crate::faults::Fault;
use crate::node::{HOSTS, Status, name};
use crate::plan::{Plan, pick};
use crate::system::now;
use crate::trace::{note, violation};
use crate::upgrade::Upgrade;
use crate::workloads::Workload;
use crate::world::{Attempt, Phase, TICK, World};

/// Lower seeds get no legacy partitions, because tests rely on the plans that those seeds draw.
const FIRST_SEED: u64 = 2_000;
const QUEUE: &str = "limited";
/// Above the default, which the queue has until its policy applies.
const FIRST_LIMIT: u32 = 100;

impl Plan {
    pub fn on_legacy_store(self, partition_handling: PartitionHandling) -> Self {
        Plan { upgrade: Some(Upgrade::Khepri), partition_handling: Some(partition_handling), ..self }
    }

    /// Replaces the faults and workloads of every other seed that starts on the legacy store.
    pub fn with_legacy_partitions(self, seed: u64) -> Self {
        if seed < FIRST_SEED || !seed.is_multiple_of(2) || self.upgrade != Some(Upgrade::Khepri) {
            return self;
        }

        let rng = &mut Rng::with_seed(seed.rotate_left(16));
        let other = pick(rng, &[Fault::CutLink, Fault::CutAtRandom, Fault::Delay, Fault::Kill, Fault::Stop]);
        let handling =
            pick(rng, &[PartitionHandling::Ignore, PartitionHandling::Ignore, PartitionHandling::PauseMinority]);
        Plan {
            faults: vec![Fault::Isolate, Fault::Split, Fault::Pause, other],
            fault_interval_ms: 2_000,
            workloads: vec![Workload::Quorum],
            instances: 2,
            draws_features: false,
            small_bounds: false,
            ..self.on_legacy_store(handling)
        }
    }
}

#[derive(Default)]
struct Limits {
    /// When the operator began to replace each limit, from [`FIRST_LIMIT`] on.
    replaced_at: RefCell<Vec<u64>>,
    /// When a node was last seen to be starting, if the plan stops nodes in order. That can discard a side's changes.
    restarted_at: Cell<u64>,
}

/// Declares the queue with the rising limit before any fault, and starts its operator and its checks.
pub async fn start(world: &Rc<World>) {
    policy::set_up(world, QUEUE, json!({"delivery-limit": FIRST_LIMIT})).await;
    let queue = Queue::new(QUEUE, QueueKind::Classic, 1).with("x-queue-type", "quorum");
    queue.with("x-quorum-initial-group-size", world.pick(&[3, world.plan.nodes]) as i64).set_up(world).await;

    let limits = Rc::new(Limits::default());
    world.spawn_duty(raise_limit(Rc::clone(world), Rc::clone(&limits)));
    world.spawn_duty(keep_moving_leader(Rc::clone(world)));
    if world.plan.faults.contains(&Fault::Stop) {
        world.spawn_duty(note_restarts(Rc::clone(world), Rc::clone(&limits)));
    }
    for node in 0..world.plan.nodes {
        world.spawn_duty(check_replica(Rc::clone(world), node, Rc::clone(&limits)));
    }
}

async fn raise_limit(world: Rc<World>, limits: Rc<Limits>) {
    let mut limit = FIRST_LIMIT;
    while world.phase.get() <= Phase::Faults {
        limit += 1;
        limits.replaced_at.borrow_mut().push(now());
        if let Err(error) = policy::set(&world, QUEUE, json!({"delivery-limit": limit})).await {
            note!("{QUEUE} may have kept its limit: {error}");
        }
        world.sleep(200..1_500).await;
    }
}

async fn keep_moving_leader(world: Rc<World>) {
    while world.is_publishing() {
        world.sleep(1_000..4_000).await;
        if let Err(error) = move_leader(&world, QUEUE, world.any_node()).await {
            note!("{QUEUE} may have kept its leader: {error}");
        }
    }
}

async fn move_leader(world: &World, queue: &'static str, to: usize) -> Attempt {
    let moved = world.operate(to, move |broker| async move {
        let target = broker.metadata().queue_target("/", queue).ok_or(MemberError::NotFound)?;
        broker.replicas().transfer_leadership(&target, &name(to)).await
    });
    moved.await
}

async fn note_restarts(world: Rc<World>, limits: Rc<Limits>) {
    while world.is_publishing() {
        if world.nodes.iter().any(|node| matches!(node.borrow().status(), Status::Down | Status::Booting)) {
            limits.restarted_at.set(now());
        }
        world.sleep(10..11).await;
    }
}

async fn check_replica(world: Rc<World>, node: usize, limits: Rc<Limits>) {
    let mut before = None;
    while world.is_publishing() {
        sleep(TICK).await;
        let Some(group) = world.group_at(node, QUEUE) else {
            // After its restart, the replica replays the earlier limits.
            before = None;
            continue;
        };
        let read = world.operate(node, move |broker| async move {
            let found = broker.queues().inspect(&[group], |machine| machine.stats().delivery_limit).await;
            Ok::<_, !>(found.into_iter().find_map(|(_, limit)| limit))
        });
        let Some(limit) = read.await.ok().flatten().filter(|limit| *limit >= FIRST_LIMIT) else { continue };

        if let Some(higher) = before.replace(limit).filter(|before| *before > limit)
            && limits.replaced_at.borrow()[(limit - FIRST_LIMIT) as usize] > limits.restarted_at.get()
        {
            violation!("the limit of {QUEUE} went back from {higher} to {limit} at {}", HOSTS[node]);
        }
    }
}
