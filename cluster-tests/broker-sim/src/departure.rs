//! One node leaves during the faults and never comes back. Nobody forgets it, so whatever waits for it waits in vain.
//!
//! The run ends as any other: the remaining nodes have to deliver every confirmed message, and free their memory and
//! their disks.

use fastrand::Rng;

use crate::faults::Fault;
use crate::plan::{Plan, pick};
use crate::workloads::Workload;

#[derive(Debug, Clone, Copy)]
pub struct Departure {
    /// One that ends the node's process.
    pub fault: Fault,
    pub node: usize,
    /// From the beginning of the faults. `None`: the node leaves amid a [conversion](crate::conversions), if at all.
    pub after_ms: Option<u64>,
}

impl Departure {
    /// Half of the plans that can do without a node get one.
    pub fn draw(plan: &Plan, rng: &mut Rng) -> Option<Self> {
        // A feature flag needs all nodes, and a lost disk would be the second node to go.
        let is_possible = !plan.pauses_only
            && plan.upgrade.is_none()
            && !plan.faults.contains(&Fault::DiskLoss)
            && plan.workloads.iter().all(|workload| outlasts_a_node(*workload, plan));

        (is_possible && rng.bool()).then(|| {
            let departure = Departure::untimed(plan, rng);
            Departure { after_ms: Some(rng.u64(1_000..plan.duration_ms - 1_000)), ..departure }
        })
    }

    pub fn untimed(plan: &Plan, rng: &mut Rng) -> Self {
        let fault = pick(rng, &[Fault::Kill, Fault::Stop, Fault::PowerLoss]);
        Departure { fault, node: rng.usize(..plan.nodes), after_ms: None }
    }
}

/// Whether all of a workload's queues can have three members or more, and none of its clients is tied to one node.
pub fn outlasts_a_node(workload: Workload, plan: &Plan) -> bool {
    use Workload::*;
    if workload == Classic {
        return plan.replicates_classic();
    }
    matches!(
        workload,
        Features
            | ChannelOrder
            | Teardown
            | Quorum
            | Stream
            | DeadLetters
            | Bindings
            | Users
            | MqttSessions
            | MqttRetained
            | MqttWills
            | Delays
            | Deduplication
            | Groups
            | Mirrored
            | Redrive
            | Resume
            | AtomicCommits
            | Deferrals
    )
}
