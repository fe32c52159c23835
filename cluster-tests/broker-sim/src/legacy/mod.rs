//! Partitions and pauses on the legacy metadata store.
//!
//! The workloads use quorum queues, whose ledgers make the usual checks. One more queue has a policy whose limit an
//! operator keeps raising, through any node, while the queue's leader moves. No replica of that queue may see the limit
//! fall. Another operator keeps adding policies, and in the end every node must have those that were answered.

pub mod scripts;

use std::rc::Rc;

use fastrand::Rng;
use serde_json::json;
use tokio::time::sleep;
use warren_broker::legacy_store::PartitionHandling;
use warren_broker::replicas::MemberError;
use warren_metastore::records::{Policy, QueueKind};

use crate::clients::Queue;
use crate::drawn::policy;
use crate::faults::Fault;
use crate::node::{HOSTS, name};
use crate::plan::{Plan, pick};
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
        Plan {
            upgrade: Some(Upgrade::Khepri),
            partition_handling: Some(partition_handling),
            stays_on_legacy_store: true,
            ..self
        }
    }

    /// Replaces the faults and workloads of every other seed that starts on the legacy store. Half of those
    /// seeds migrate during the faults.
    pub fn with_legacy_partitions(self, seed: u64) -> Self {
        if seed < FIRST_SEED || !seed.is_multiple_of(2) || !self.starts_on_legacy_store() {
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
            stays_on_legacy_store: !seed.is_multiple_of(4) || self.departure.is_some(),
            ..self.on_legacy_store(handling)
        }
    }
}

/// Declares the queue with the rising limit before any fault, and starts its operator and its checks.
pub async fn start(world: &Rc<World>) {
    policy::set_up(world, QUEUE, json!({"delivery-limit": FIRST_LIMIT})).await;
    let queue = Queue::new(QUEUE, QueueKind::Classic, 1).with("x-queue-type", "quorum");
    queue.with("x-quorum-initial-group-size", world.pick(&[3, world.plan.nodes]) as i64).set_up(world).await;

    world.spawn_duty(raise_limit(Rc::clone(world)));
    world.spawn_duty(keep_moving_leader(Rc::clone(world)));
    world.spawn_duty(add_policies(Rc::clone(world)));
    for node in 0..world.plan.nodes {
        world.spawn_duty(check_replica(Rc::clone(world), node));
    }
}

async fn raise_limit(world: Rc<World>) {
    let mut limit = FIRST_LIMIT;
    while world.phase.get() <= Phase::Faults {
        limit += 1;
        if let Err(error) = policy::set(&world, QUEUE, json!({"delivery-limit": limit})).await {
            note!("{QUEUE} may have kept its limit: {error}");
        }
        world.sleep(200..1_500).await;
    }
}

async fn add_policies(world: Rc<World>) {
    let mut answered = Vec::new();
    while world.phase.get() <= Phase::Faults {
        let name = format!("unused-{}", world.new_id());
        if policy::set(&world, &name, json!({"max-length": 1})).await.is_ok() {
            answered.push(name);
        }
        world.sleep(200..1_500).await;
    }
    while world.is_publishing() {
        sleep(TICK).await;
    }

    for (node, host) in world.nodes.iter().zip(HOSTS) {
        let Some((broker, _)) = node.borrow().broker() else { continue };
        let policies = Policy::list(&broker.metadata().tree(), "/").unwrap_or_default();
        if let Some(lost) = answered.iter().find(|name| !policies.iter().any(|policy| *policy.name == ***name)) {
            violation!("{host} lacks the policy {lost}, which was answered");
        }
        if let [other, ..] = &broker.legacy().partitions()[..] {
            violation!("the tables of {host} have diverged from those of {other}");
        }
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

async fn check_replica(world: Rc<World>, node: usize) {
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

        if let Some(higher) = before.replace(limit).filter(|before| *before > limit) {
            violation!("the limit of {QUEUE} went back from {higher} to {limit} at {}", HOSTS[node]);
        }
    }
}
