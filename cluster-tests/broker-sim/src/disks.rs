//! The sizes of the nodes' disks, and runs in which clients fill them.
//!
//! Most disks have room for all that a run publishes, so an alarm on one of them needs a fault as its cause. On
//! *small* disks a publisher [hoards](crate::workloads::hoard) messages until the alarm stops it. No node may exit
//! there, and all alarms must end once the backlog is consumed.

use std::fmt;

use fastrand::Rng;
use warren_broker::alarms::DiskLimit;

use crate::faults::Fault;
use crate::node::HOSTS;
use crate::plan::{Plan, pick};
use crate::workloads::Workload;

const MIB: u64 = 1 << 20;
/// The largest disk that counts as small.
const SMALL_MIB: u64 = 128;
/// A replica stops catching up this far above the limit of the alarm, at most.
const HEADROOM: u64 = 36 * MIB;
/// Lower seeds have no small disks, since tests name them for what they draw.
const FIRST_SEED: u64 = 7_000;
const SEED_INTERVAL: u64 = 17;

/// For each node, in MiB.
#[derive(Clone, Copy)]
pub struct DiskSizes(pub [u64; HOSTS.len()]);

impl Default for DiskSizes {
    fn default() -> Self {
        DiskSizes([1 << 20; HOSTS.len()])
    }
}

impl fmt::Debug for DiskSizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl DiskSizes {
    pub fn draw(plan: &Plan, rng: &mut Rng) -> Self {
        // A node checks a disk of 1 GiB every two seconds. It would miss most faults on a larger one.
        let choices: &[u64] =
            if plan.faults.contains(&Fault::DiskAlarm) { &[640, 768, 1 << 10] } else { &[640, 4 << 10, 1 << 20] };
        DiskSizes(HOSTS.map(|_| pick(rng, choices)))
    }

    pub fn disk(&self, node: usize) -> DiskSize {
        DiskSize(self.0[node] * MIB)
    }
}

/// In bytes.
#[derive(Clone, Copy, Default)]
pub struct DiskSize(pub u64);

impl DiskSize {
    /// The free bytes below which its node sets the alarm.
    pub fn alarm_limit(self) -> u64 {
        DiskLimit::OfVolume.bytes(|| 0, self.0)
    }

    /// Whether the disk is small, and so full that its node may hold work back.
    pub fn is_filled(self, free: impl FnOnce() -> u64) -> bool {
        self.0 <= SMALL_MIB * MIB && free() < self.alarm_limit() + HEADROOM
    }
}

impl Plan {
    /// Gives every seventeenth seed small disks, and a publisher that fills them.
    pub fn with_small_disks(mut self, seed: u64) -> Self {
        // A conversion needs more room than a small disk has, and so does what waits for a paused node.
        let has_other_needs = self.upgrade.is_some() || self.pauses_only || self.is_grey();
        if seed < FIRST_SEED || !seed.is_multiple_of(SEED_INTERVAL) || has_other_needs || self.strikes_conversion {
            return self;
        }

        let rng = &mut Rng::with_seed(seed.rotate_left(24));
        self.disk_sizes = DiskSizes(HOSTS.map(|_| pick(rng, &[64, 96, SMALL_MIB, 640])));
        // These faults leave less room than the publisher has under way.
        for fault in self.faults.iter_mut().filter(|fault| matches!(fault, Fault::DiskAlarm | Fault::FullDisk)) {
            *fault = Fault::Kill;
        }
        self.workloads.truncate(1);
        self.workloads.push(Workload::Hoard);
        Plan { small_bounds: false, instances: 1, ..self }
    }
}
