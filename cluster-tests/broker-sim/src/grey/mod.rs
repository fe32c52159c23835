//! Grey failures: disks that are slow or stand still on nodes that keep running.
//!
//! The workloads owe no progress while any disk is slow. A *grey plan* has only such faults, often with a power loss in
//! their middle, and has [`probes`] that know what the disks allow at each moment.

mod probes;
pub mod scripts;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use fastrand::Rng;

use crate::faults::{Fault, Order};
use crate::plan::{Plan, pick};
use crate::system::now;
use crate::trace::violation;
use crate::world::World;

pub const FAULTS: [Fault; 4] = [Fault::StalledDisk, Fault::SlowDisk, Fault::AllDisksSlow, Fault::AllDisksStall];
/// Lower seeds have no grey plan, since tests name them for what they draw.
const FIRST_SEED: u64 = 2_000;

impl Plan {
    /// Replaces the faults of every fifth seed.
    pub fn with_grey_faults(mut self, seed: u64) -> Self {
        if seed >= FIRST_SEED && seed % 5 == 2 && !self.pauses_only && self.upgrade.is_none() {
            let other = pick(&mut Rng::with_seed(seed.rotate_left(32)), &FAULTS[1..]);
            self.faults = vec![Fault::StalledDisk, other];
        }
        self
    }

    pub fn is_grey(&self) -> bool {
        self.faults.contains(&Fault::StalledDisk)
    }
}

/// A power loss and its time, for a third of the faults. It strikes the slow node, an `other` one, or all.
pub fn draw_power_loss(rng: &mut Rng, during: Order, other: usize) -> Option<(u64, Order)> {
    (rng.u8(..3) == 0).then(|| {
        let fault = pick(rng, &[Fault::PowerLoss, Fault::PowerLoss, Fault::Blackout]);
        let node = pick(rng, &[during.node, during.node, other]);
        (now() + rng.u64(..during.lasts_ms), Order { fault, node, lasts_ms: rng.u64(100..3_000) })
    })
}

/// Starts the probes of a grey plan.
pub async fn start(world: &Rc<World>) {
    if let Err(error) = probes::declare_queues(world, world.any_node()).await {
        violation!("the probes of slow disks cannot be set up: {error}");
    }
    for queue in probes::QUEUES {
        world.spawn_duty(probes::keep_sending(Rc::clone(world), queue));
    }
    world.spawn_duty(probes::keep_declaring(Rc::clone(world)));
}

/// How long the writes of each node's disk have taken.
#[derive(Default)]
pub struct Disks {
    /// The ms that a script wants a write to take under its next fault.
    pub ordered_ms: Cell<Option<u64>>,
    /// From when on, and the ms for each node. Oldest first.
    history: RefCell<Vec<(u64, Vec<u64>)>>,
}

impl Disks {
    pub fn record(&self, latencies: Vec<u64>) {
        let mut history = self.history.borrow_mut();
        if history.last().is_none_or(|(_, last)| *last != latencies) {
            history.push((now(), latencies));
        }
    }

    /// The longest write of a node from `since` on, in ms.
    fn worst_ms(&self, node: usize, since: u64) -> u64 {
        let history = self.history.borrow();
        let first = history.partition_point(|(from, _)| *from <= since).saturating_sub(1);
        history[first..].iter().map(|(_, latencies)| latencies[node]).max().unwrap_or(0)
    }

    /// Whether a write has ever stalled for so long that a leader has to step down, whatever the other disks do.
    fn had_long_stall(&self) -> bool {
        (0..self.history.borrow().first().map_or(0, |(_, latencies)| latencies.len()))
            .any(|node| u128::from(self.worst_ms(node, 0)) >= crate::node::DISK_STALL.as_millis())
    }

    /// Whether no disk has ever been slower than another.
    fn were_alike(&self) -> bool {
        self.history.borrow().iter().all(|(_, latencies)| latencies.iter().all(|ms| *ms == latencies[0]))
    }
}
