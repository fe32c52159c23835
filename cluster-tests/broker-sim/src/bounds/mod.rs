//! Runs whose buffers are so small that ordinary clients fill them within seconds.
//!
//! A full buffer has to slow its source, so small bounds excuse nothing in the ledger. Further clients bring what the
//! workloads lack: [large messages](loads), a consumer without a prefetch limit, [direct replies](replies) for a
//! slow requester, slow [exports], and [commits, refusals, deduplication keys and listings](services).
//!
//! A run reports the buffers that it has filled, and a sweep names those that no run has.

pub mod exports;
pub mod loads;
pub mod replies;
pub mod services;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use fastrand::Rng;
use warren_broker::Broker;
use warren_broker::budget::{Budget, MIN_BYTES, Pools};
use warren_broker::intake::Intake;
use warren_broker::key_budget::KeyBudget;
use warren_broker::reservations::Reservations;
use warren_broker::start::simulation::Tuning;
use warren_env::simulation::Host;
use warren_queues::quorum::Deduplication;
use warren_raft::meter::Meter;

use crate::plan::Plan;
use crate::world::World;

/// Lower seeds keep the shipped bounds, because tests rely on the plans that those seeds draw.
const FIRST_SEED: u64 = 4_000;
/// The buffers that `Budget::bursts` does not list.
const OTHER_BUFFERS: [&str; 3] = ["publishes", "deliveries", "peer_lanes"];

/// Whether a seed has small bounds, as one in three from `FIRST_SEED` on does.
pub fn are_small(seed: u64) -> bool {
    seed >= FIRST_SEED && Rng::with_seed(seed.rotate_left(16)).u8(..3) == 0
}

/// Gives a host small buffers.
pub fn shrink(host: &Host, plan: &Plan) {
    let deduplication_keys = services::deduplication_keys(plan);
    host.attach(Arc::new(Tuning::<Budget>(Box::new(move |budget| {
        budget.publishes = Meter::new(4 << 10);
        budget.deliveries = Meter::new(4 << 10);
        budget.intake = Intake::new(64 << 10);
        budget.held_publishes = Meter::new(2 << 10);
        budget.closed_channels = Intake::new(16 << 10);
        budget.direct_replies = Meter::new(96 << 10);
        budget.reply_backlogs = Intake::new(64 << 10);
        budget.commits = Meter::new(256);
        budget.dead_letters = Pools::new(4 << 10);
        budget.classic_outboxes = Meter::new(1 << 10);
        budget.forwarding = Meter::new(1 << 10);
        budget.refusals = Meter::new(128);
        budget.unacknowledged = Meter::new(4 << 10);
        budget.conversions = Reservations::new(1 << 10);
        budget.listings = Reservations::new(1 << 10);
        budget.replies = Meter::new(1 << 10);
        exports::shrink(budget);
        if let Some(keys) = deduplication_keys {
            budget.deduplication = KeyBudget::new(keys * Deduplication::KEY_BYTES as usize);
        }
    }))));
}

/// The names of all buffers.
pub fn names() -> impl Iterator<Item = &'static str> {
    Budget::new(MIN_BYTES).bursts().into_iter().map(|(name, ..)| name).chain(OTHER_BUFFERS)
}

/// Adds the buffers that are full now on any node.
pub fn observe(world: &World, filled: &mut BTreeSet<&'static str>) {
    for (broker, _) in world.nodes.iter().filter_map(|node| node.borrow().broker()) {
        filled.extend(full_buffers(&broker));
    }
}

fn full_buffers(broker: &Broker) -> impl Iterator<Item = &'static str> {
    let budget = broker.sessions().budget();
    let in_lanes = broker.transport().waiting().into_iter().flat_map(|(_, lanes)| lanes).sum();
    let others = [
        ("publishes", budget.publishes.used(), budget.publishes.limit()),
        ("deliveries", budget.deliveries.used(), budget.deliveries.limit()),
        ("peer_lanes", in_lanes, budget.peer_lanes()),
    ];

    let is_full = move |(name, used, limit): &(&str, usize, usize)| match *name {
        // These buffers count as full below their limits: when one pool or one backlog has used its share.
        "dead_letters" => *used >= limit / 2,
        "closed_channels" => budget.closed_channels.on_disk() > 0,
        "reply_backlogs" => budget.reply_backlogs.on_disk() > 0,
        _ => used >= limit,
    };
    budget.bursts().into_iter().chain(others).filter(is_full).map(|(name, ..)| name)
}

pub async fn start(world: &Rc<World>) {
    loads::start(world).await;
    services::start(world).await;
    if world.plan.pauses_only || world.plan.is_planned {
        world.spawn_duty(replies::keep_calling(Rc::clone(world)));
    }
}
