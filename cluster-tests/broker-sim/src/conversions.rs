//! Classic queues that are getting their replicas, as all do after the migration from the legacy store, and the losses that strike them then.

use std::rc::Rc;
use std::sync::Arc;

use fastrand::Rng;
use warren_metastore::records::{Queue, QueueKind, Stored};
use warren_proto::ids::NodeId;

use crate::departure::{self, Departure};
use crate::faults::{Fault, Order};
use crate::health::NEVER;
use crate::node;
use crate::plan::Plan;
use crate::replicas::newest_membership;
use crate::trace::note;
use crate::workloads::Workload;
use crate::world::{Phase, World};

/// Lower seeds lose nothing on purpose in a conversion, since tests name them for what they draw.
const FIRST_SEED: u64 = 7_000;
/// The fewest voters that outlast the loss of one.
const REDUNDANT: usize = 3;
/// A conversion on a sound cluster takes fewer steps than this.
const CONVERSION_STEPS: u64 = 60;

impl Plan {
    /// Lets three in four of the plans that convert queues lose a disk or a node at that moment.
    pub fn with_loss_in_conversion(mut self, seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed.rotate_left(40));
        let upgrades = self.starts_on_legacy_store() && self.partition_handling.is_none() && self.replicates_classic();
        let has_conversion = self.workloads[0] == Workload::Conversion && !self.pauses_only && !self.is_grey();
        if seed < FIRST_SEED || !(upgrades || has_conversion) || rng.u8(..4) == 0 {
            return self;
        }

        self.strikes_conversion = true;
        self.mqtt_queue_type = QueueKind::Quorum;
        self.faults.retain(|fault| *fault != Fault::DiskLoss);
        if upgrades && !self.workloads.contains(&Workload::Classic) {
            self.workloads.insert(0, Workload::Classic);
        }

        if upgrades && rng.u8(..3) == 0 {
            let all = std::mem::take(&mut self.workloads);
            self.workloads = all.into_iter().filter(|workload| departure::outlasts_a_node(*workload, &self)).collect();
            self.departure = Some(Departure::untimed(&self, rng));
            self.faults.push(Fault::Kill);
        } else {
            self.faults.push(Fault::DiskLoss);
        }
        self
    }
}

/// Waits for a conversion, and takes the plan's node or some disk at a random moment of it.
pub async fn strike(world: Rc<World>) {
    let step_ms = world.plan.step_ms;
    while world.phase.get() < Phase::Faults || !classic_queues(&world).any(|queue| is_converting(&world, &queue)) {
        if world.phase.get() > Phase::Faults {
            return;
        }
        world.sleep(step_ms..step_ms + 1).await;
    }
    world.sleep(0..CONVERSION_STEPS * step_ms).await;

    // A flag needs all nodes.
    let has_all_flags = world.late_flags.borrow().values().all(|enabled_at| *enabled_at != NEVER);
    let order = match world.plan.departure {
        _ if world.phase.get() != Phase::Faults => return,
        Some(_) if !has_all_flags => return,
        Some(Departure { fault, node, .. }) => Order { fault, node, lasts_ms: NEVER },
        None => {
            let first = world.any_node();
            let mut nodes = (0..world.plan.nodes).map(|step| (first + step) % world.plan.nodes);
            let Some(node) = nodes.find(|node| !has_only_vote(&world, *node)) else { return };
            Order { fault: Fault::DiskLoss, node, lasts_ms: world.number(100..5_000) }
        }
    };
    note!("a conversion is under way");
    world.order.set(Some(order));
}

/// The classic queues of the workloads, as each running node knows them.
fn classic_queues(world: &World) -> impl Iterator<Item = Arc<Stored<Queue>>> {
    let brokers = world.nodes.iter().filter_map(|node| node.borrow().broker());
    let queues = brokers.flat_map(|(broker, _)| broker.metadata().queues());
    queues.filter(|queue| queue.kind == QueueKind::Classic && !crate::bystanders::own(&queue.name))
}

fn is_converting(world: &World, queue: &Queue) -> bool {
    queue.conversion().handover.is_some()
        || newest_membership(world, queue.group).is_some_and(|group| group.voters().count() < REDUNDANT)
}

/// Whether a node has the only vote of a classic queue that is getting its replicas. Losing its disk would take a
/// majority of that queue's voters, after which only an operator may accept the loss.
pub fn has_only_vote(world: &World, node: usize) -> bool {
    let id = NodeId::of_name(&node::name(node));
    let broker = world.nodes[node].borrow().broker();

    let is_only_voter = |queue: Arc<Stored<Queue>>| match newest_membership(world, queue.group) {
        // The classic store has the queue until the end of a handover, and would begin it anew after the loss.
        _ if queue.members.is_empty() || broker.as_ref().is_some_and(|(own, _)| own.classic().has(queue.group)) => {
            false
        }
        // A new member lists the others as voters until it has heard from its leader.
        Some(group) if group.index > 0 && !group.is_joint() => group.voters().all(|voter| voter.node == id),
        Some(_) | None => queue.home == id && world.placements.was_unreplicated(&queue.name),
    };
    classic_queues(world).any(is_only_voter)
}

/// Names a durable queue that still has one copy, although nobody chose that. To be asked until upkeep is done.
pub fn lacking_replicas(world: &World) -> Option<String> {
    // Replicas are given only while all of them can be.
    if world.plan.departure.is_some() {
        return None;
    }
    let (broker, _) = world.nodes.iter().find_map(|node| node.borrow().broker())?;
    let placer = broker.placer();
    let lacking = broker.metadata().queues().into_iter().find(|queue| placer.lacks_default_replicas(queue))?;
    placer.flag_missing_for_replicas().is_none().then(|| format!("{} has not got its replicas", lacking.name))
}
