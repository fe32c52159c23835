//! Runs in which nothing fails, and an [`operator`] does only planned maintenance.
//!
//! The ledger accepts no excuse of a crash here. Beside the usual workloads run clients that stay connected for as long
//! as their own node serves, and that check what only planned maintenance promises:
//!
//! | Module | What must hold |
//! |---|---|
//! | [`unconfirmed`] | A publish without a confirm reaches its durable queue, once and in order. |
//! | [`workers`] | A commit is applied whole or not at all. |
//! | [`mqtt`] | Stored QoS 0 subscriptions and shared subscriptions keep their messages. |

mod mqtt;
pub mod operator;
mod unconfirmed;
mod workers;

use std::rc::Rc;

use fastrand::Rng;

use crate::health::Incident;
use crate::node::{HOSTS, Status};
use crate::plan::{DEFAULT_TIMEOUT_MS, Plan, pick};
use crate::system::now;
use crate::trace::{note, violation};
use crate::workloads::Workload;
use crate::world::{Attempt, World};

impl Plan {
    /// Draws the settings and workloads of an ordinary run, without its faults.
    pub fn draw_planned(seed: u64, rng: &mut Rng) -> Self {
        let mut plan = Plan::draw(seed, rng);
        // The first workload needs nodes that never stop, and the second is an operator who takes no care.
        plan.workloads.retain(|workload| !matches!(workload, Workload::Unconfirmed | Workload::Operator));
        plan.workloads.truncate(1);
        plan.workloads.push(Workload::DeadLetters);

        Plan {
            is_planned: true,
            nodes: pick(rng, &[3, 4]),
            step_ms: pick(rng, &[5, 10]),
            pauses_only: false,
            faults: Vec::new(),
            duration_ms: rng.u64(10_000..25_000),
            departure: None,
            instances: 1,
            upgrade: None,
            net_ticktime_ms: DEFAULT_TIMEOUT_MS,
            consumer_disconnected_timeout_ms: DEFAULT_TIMEOUT_MS,
            ..plan
        }
    }
}

pub async fn start_clients(world: &Rc<World>) {
    unconfirmed::start(world).await;
    workers::start(world).await;
    if let Err(error) = mqtt::start(world).await {
        violation!("the MQTT clients cannot be set up: {error}");
    }
}

fn serving_node(world: &World) -> usize {
    loop {
        let node = world.any_node();
        if world.nodes[node].borrow().status() == Status::Ready {
            return node;
        }
    }
}

/// Runs `connection` until it returns `Ok`, each time on a node that is in service.
async fn stay_connected(world: &World, who: &str, mut connection: impl AsyncFnMut(usize) -> Attempt) {
    loop {
        let node = serving_node(world);
        if run_connection(world, who, node, connection(node)).await {
            return;
        }
    }
}

/// Returns whether the connection has ended in order. Only maintenance of its own node may break it.
async fn run_connection(world: &World, who: &str, node: usize, connection: impl Future<Output = Attempt>) -> bool {
    let since = now();
    note!("{who} connects to {}", HOSTS[node]);
    let Err(error) = connection.await else { return true };

    world.sleep(20..50).await;
    if !world.health.borrow().had(&[Incident::Down], Some(node), since, now()) {
        violation!("{who} failed at {}, which is in service: {error}", HOSTS[node]);
    }
    false
}
