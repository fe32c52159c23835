//! What a seed draws before its run begins: the cluster, its settings, and which faults and workloads take part.
//!
//! Each seed leaves many of them out. A few faults that come often reach deeper than all of them at once.

use fastrand::Rng;
use warren_broker::QueueSettings;
use warren_broker::legacy_store::PartitionHandling;
use warren_metastore::records::QueueKind;

use crate::departure::Departure;
use crate::disks::DiskSizes;
use crate::faults::Fault;
use crate::upgrade::Upgrade;
use crate::workloads::Workload;

/// The default of both timeouts for a silent node. Faults go on for less than this.
pub const DEFAULT_TIMEOUT_MS: u64 = 60_000;
const SMALLEST_SEGMENT_BYTES: usize = 4 << 10;
/// Every eleventh seed from this one on tests atomic commits. That spares the seeds which tests and `regressions.txt`
/// name for what they draw.
const FIRST_COMMITS_SEED: u64 = 3_000;
const COMMITS_SEED_INTERVAL: u64 = 11;
/// Likewise, every thirteenth seed from this one on tests deferral tokens.
const FIRST_DEFERRALS_SEED: u64 = 6_002;
const DEFERRALS_SEED_INTERVAL: u64 = 13;

#[derive(Debug, Clone)]
pub struct Plan {
    pub nodes: usize,
    /// How long each process runs in its turn. Segments take at least this long.
    pub step_ms: u64,
    /// Nodes only pause and lose their connections, for less than any timeout. No node is ever gone.
    pub pauses_only: bool,
    /// Nothing fails, and an operator does [planned maintenance](crate::planned).
    pub is_planned: bool,
    pub faults: Vec<Fault>,
    /// How many may be in effect at once.
    pub overlap: usize,
    /// The longest time between the beginnings of two faults.
    pub fault_interval_ms: u64,
    /// How long faults go on.
    pub duration_ms: u64,
    pub departure: Option<Departure>,
    pub workloads: Vec<Workload>,
    /// How many queues or chains each workload of messages has. One fault then meets them in different states.
    pub instances: usize,
    /// False in fixed stories, whose queues have only the features that they ask for.
    pub draws_features: bool,
    /// Drawn queues may get delayed messages.
    pub has_delays: bool,
    pub upgrade: Option<Upgrade>,
    /// Set if the cluster starts on the [legacy store](crate::legacy), and may be partitioned there.
    pub partition_handling: Option<PartitionHandling>,
    pub stays_on_legacy_store: bool,
    /// A letter for each node's zone, or none.
    pub zones: &'static str,
    /// The configuration has `classic_queue.fsync = false`. Only then may a power loss take a confirmed message.
    pub turns_fsync_off: bool,
    /// The configuration's `classic_queue.default_replicas`. `None`: as shipped.
    pub classic_replicas: Option<usize>,
    /// The Raft shards of each node. `None`: as shipped.
    pub shards: Option<usize>,
    /// The plan's lost disk or departure waits for a [conversion](crate::conversions).
    pub strikes_conversion: bool,
    pub disk_sizes: DiskSizes,
    /// How often the kernel syncs all files.
    pub writeback_ms: u64,
    /// The size of segments, caches and log tails. `None`: as shipped.
    pub segment_bytes: Option<usize>,
    /// The nodes' buffers are [small](crate::bounds).
    pub small_bounds: bool,
    /// The cluster is a primary or its [standby](crate::standby).
    pub is_site: bool,
    pub net_ticktime_ms: u64,
    pub consumer_disconnected_timeout_ms: u64,
    /// The longest pause before an outbox tries a full target again.
    pub dead_letter_retry_ms: u64,
    pub metadata_snapshot_interval: u64,
    pub mqtt_queue_type: QueueKind,
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn some_of<T: Copy>(rng: &mut Rng, all: &[T], count: usize) -> Vec<T> {
    let mut chosen = all.to_vec();
    rng.shuffle(&mut chosen);
    chosen.truncate(count);
    chosen
}

impl Plan {
    /// Nodes with the default timers, on which nothing happens by itself.
    pub fn quiet(nodes: usize, rng: &mut Rng) -> Self {
        let (faults, workloads) = Default::default();
        Plan {
            nodes,
            step_ms: 10,
            faults,
            workloads,
            draws_features: false,
            has_delays: false,
            upgrade: None,
            segment_bytes: None,
            net_ticktime_ms: DEFAULT_TIMEOUT_MS,
            consumer_disconnected_timeout_ms: DEFAULT_TIMEOUT_MS,
            dead_letter_retry_ms: 180_000,
            mqtt_queue_type: QueueKind::Classic,
            turns_fsync_off: false,
            ..Plan::draw_mixed(rng, Workload::Quorum)
        }
    }

    /// For how long a consumer's node may be silent before its queue takes its messages back, at least.
    pub fn consumer_timeout_ms(&self, is_replicated: bool) -> u64 {
        if is_replicated {
            self.net_ticktime_ms.min(self.consumer_disconnected_timeout_ms)
        } else {
            self.net_ticktime_ms
        }
    }

    /// Whether a few small publishes fill a virtual host's window, so that sessions wait for their turns.
    pub fn has_narrow_windows(&self) -> bool {
        self.segment_bytes == Some(SMALLEST_SEGMENT_BYTES)
    }

    /// Whether tasks may read the old time after a pause. They may not if a delay has to count from the time of its
    /// publish.
    pub fn wakes_before_clock(&self) -> bool {
        !self.has_delays
            && !self.workloads.iter().any(|workload| matches!(workload, Workload::Delays | Workload::JobQueues))
    }

    /// The plan that a run of this seed draws.
    pub fn of_seed(seed: u64) -> Self {
        Plan::draw_with_variants(seed, &mut Rng::with_seed(seed))
    }

    /// Draws a plan, and lets the special kinds of run change it.
    pub fn draw_with_variants(seed: u64, rng: &mut Rng) -> Self {
        let plan = Plan::draw(seed, rng).with_grey_faults(seed).with_legacy_partitions(seed);
        plan.with_loss_in_conversion(seed).with_fan_out(seed).with_small_disks(seed)
    }

    /// Consecutive seeds take their first workload in turn, so that a few of them run every workload.
    pub fn draw(seed: u64, rng: &mut Rng) -> Self {
        let first = Workload::ALL[(seed % Workload::ALL.len() as u64) as usize];
        let mut plan = if rng.u8(..5) == 0 { Plan::draw_pauses(rng, first) } else { Plan::draw_mixed(rng, first) };

        // A seed with an upgrade keeps the workloads that it drew.
        let is_due = |first: u64, interval: u64| seed.checked_sub(first).is_some_and(|n| n.is_multiple_of(interval));
        if is_due(FIRST_COMMITS_SEED, COMMITS_SEED_INTERVAL) && plan.upgrade.is_none() {
            plan.workloads[0] = Workload::AtomicCommits;
            plan.instances = 1;
        } else if is_due(FIRST_DEFERRALS_SEED, DEFERRALS_SEED_INTERVAL) && plan.upgrade.is_none() {
            plan.workloads[0] = Workload::Deferrals;
        }

        let apart = &mut Rng::with_seed(seed.rotate_left(8));
        plan.classic_replicas = pick(apart, &[None, None, None, None, None, None, Some(1), Some(5)]);
        plan.disk_sizes = DiskSizes::draw(&plan, apart);
        plan.small_bounds = crate::bounds::are_small(seed);
        plan.departure = Departure::draw(&plan, &mut Rng::with_seed(!seed));
        if plan.departure.is_some() {
            plan.mqtt_queue_type = QueueKind::Quorum;
        }
        plan
    }

    /// Classic queues have one copy there, and get their replicas after the migration.
    pub fn starts_on_legacy_store(&self) -> bool {
        self.upgrade == Some(Upgrade::Khepri)
    }

    /// Whether durable classic queues get replicas, at once or after the migration.
    pub fn replicates_classic(&self) -> bool {
        self.classic_replicas != Some(1)
    }

    /// The copies that a durable classic queue without a policy has from its declaration on.
    pub fn classic_copies(&self) -> usize {
        let replicas = self.classic_replicas.unwrap_or(QueueSettings::default().classic_replicas);
        if self.starts_on_legacy_store() || self.nodes < 3 { 1 } else { replicas.min(self.nodes) }
    }

    /// Whether a node's data may be gone at the end, so that no unreplicated queue can be relied on.
    pub fn may_lose_a_node(&self) -> bool {
        self.faults.contains(&Fault::DiskLoss) || self.departure.is_some()
    }

    fn draw_pauses(rng: &mut Rng, first: Workload) -> Self {
        let mut plan = Plan::draw_mixed(rng, first);
        plan.workloads.truncate(2);
        plan.workloads.push(Workload::Unconfirmed);
        Plan {
            pauses_only: true,
            faults: vec![Fault::Pause, Fault::Pause, Fault::ResetLink],
            fault_interval_ms: pick(rng, &[2_000, 6_000]),
            instances: 1,
            upgrade: None,
            net_ticktime_ms: DEFAULT_TIMEOUT_MS,
            consumer_disconnected_timeout_ms: DEFAULT_TIMEOUT_MS,
            ..plan
        }
    }

    fn draw_mixed(rng: &mut Rng, first: Workload) -> Self {
        let upgrade = match rng.u8(..10) {
            0 => Some(Upgrade::Khepri),
            1 => Some(Upgrade::draw_releases(rng)),
            _ => None,
        };

        // The legacy store holds all writes back while a node is silent, and does not route as the Raft store does. Most
        // workloads cannot tolerate that. `with_legacy_partitions` adds these faults back, with workloads that can.
        let is_allowed = |fault: &Fault| upgrade != Some(Upgrade::Khepri) || !fault.can_split_the_cluster();
        let faults: Vec<Fault> = Fault::ALL.iter().copied().filter(is_allowed).collect();
        let fault_kinds = pick(rng, &[1, 2, 2, 3, 4, 6, Fault::ALL.len()]);
        let mut faults = some_of(rng, &faults, fault_kinds);
        // A lost disk rules out most queues with one copy, which would thus never meet a wide mix of faults.
        if fault_kinds > 4 && rng.u8(..3) > 0 {
            faults.retain(|fault| *fault != Fault::DiskLoss);
        }

        let others = rng.usize(..4);
        let mut workloads = some_of(rng, Workload::ALL, others);
        workloads.retain(|workload| *workload != first);
        workloads.insert(0, first);

        // A session whose classic queue is lost begins anew, without its subscriptions.
        let is_replicated = faults.contains(&Fault::DiskLoss) || rng.bool();
        Plan {
            nodes: pick(rng, &[3, 3, 3, 5]),
            step_ms: pick(rng, &[1, 2, 5, 5, 10, 10]),
            pauses_only: false,
            is_planned: false,
            faults,
            overlap: pick(rng, &[1, 1, 2, 3]),
            fault_interval_ms: pick(rng, &[2_000, 6_000, 14_000]),
            duration_ms: rng.u64(20_000..50_000),
            departure: None,
            instances: if workloads.len() == 1 { pick(rng, &[1, 4, 4]) } else { 1 },
            workloads,
            draws_features: true,
            has_delays: rng.bool(),
            upgrade,
            partition_handling: None,
            stays_on_legacy_store: false,
            zones: "",
            turns_fsync_off: rng.u8(..4) == 0,
            classic_replicas: None,
            shards: None,
            strikes_conversion: false,
            disk_sizes: DiskSizes::default(),
            writeback_ms: pick(rng, &[1_000, 5_000, 30_000]),
            segment_bytes: pick(rng, &[None, Some(SMALLEST_SEGMENT_BYTES), Some(32 << 10)]),
            small_bounds: false,
            is_site: false,
            net_ticktime_ms: pick(rng, &[3_000, 8_000, DEFAULT_TIMEOUT_MS]),
            consumer_disconnected_timeout_ms: pick(rng, &[1_000, 5_000, DEFAULT_TIMEOUT_MS]),
            // The default of three minutes would only make runs longer.
            dead_letter_retry_ms: 5_000,
            metadata_snapshot_interval: pick(rng, &[20, 500, 50_000]),
            mqtt_queue_type: if is_replicated { QueueKind::Quorum } else { QueueKind::Classic },
        }
    }
}
