//! What a seed draws before its run begins: the cluster, its settings, and which faults and workloads take part.
//!
//! Each seed leaves many of them out. A few faults that come often reach deeper than all of them at once.

use fastrand::Rng;
use warren_metastore::records::QueueKind;

use crate::faults::Fault;
use crate::workloads::Workload;

/// The feature flag that the cluster starts without, and that an operator enables during the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upgrade {
    /// The cluster starts on the legacy metadata store, and migrates.
    Khepri,
    Latest,
}

impl Upgrade {
    pub fn flag(self) -> &'static str {
        match self {
            Upgrade::Khepri => "khepri_db",
            Upgrade::Latest => "warren_0.4.0",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Plan {
    pub nodes: usize,
    /// How long each process runs in its turn. Segments take at least this long.
    pub step_ms: u64,
    pub faults: Vec<Fault>,
    /// How many may be in effect at once.
    pub overlap: usize,
    /// The longest time between the beginnings of two faults.
    pub fault_interval_ms: u64,
    /// How long faults go on.
    pub duration_ms: u64,
    pub workloads: Vec<Workload>,
    /// How many queues or chains each workload of messages has. One fault then meets them in different states.
    pub instances: usize,
    pub upgrade: Option<Upgrade>,
    pub classic_fsync: bool,
    pub consumer_disconnected_timeout_ms: u64,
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
            upgrade: None,
            consumer_disconnected_timeout_ms: 60_000,
            mqtt_queue_type: QueueKind::Classic,
            ..Plan::draw(rng)
        }
    }

    pub fn draw(rng: &mut Rng) -> Self {
        let upgrade = match rng.u8(..10) {
            0 => Some(Upgrade::Khepri),
            1 => Some(Upgrade::Latest),
            _ => None,
        };
        // The legacy store lets the sides of a partition diverge, and forgets what one of them has confirmed.
        let is_allowed = |fault: &Fault| upgrade != Some(Upgrade::Khepri) || !fault.can_split_the_cluster();
        let faults: Vec<Fault> = Fault::ALL.iter().copied().filter(is_allowed).collect();
        let (fault_kinds, workloads) = (pick(rng, &[1, 2, 2, 3, 4, 6, Fault::ALL.len()]), pick(rng, &[1, 2, 3, 4]));
        let mut faults = some_of(rng, &faults, fault_kinds);
        // A lost disk rules out most classic queues, which would thus never meet a wide mix of faults.
        if fault_kinds > 4 && rng.u8(..3) > 0 {
            faults.retain(|fault| *fault != Fault::DiskLoss);
        }
        // A session whose classic queue is lost begins anew, without its subscriptions.
        let is_replicated = faults.contains(&Fault::DiskLoss) || rng.bool();
        Plan {
            nodes: pick(rng, &[3, 3, 3, 5]),
            step_ms: pick(rng, &[1, 2, 5, 5, 10]),
            faults,
            overlap: pick(rng, &[1, 1, 2, 3]),
            fault_interval_ms: pick(rng, &[2_000, 6_000, 14_000]),
            duration_ms: rng.u64(20_000..50_000),
            workloads: some_of(rng, Workload::ALL, workloads),
            instances: if workloads == 1 { pick(rng, &[1, 4, 4]) } else { 1 },
            upgrade,
            classic_fsync: rng.bool(),
            consumer_disconnected_timeout_ms: pick(rng, &[1_000, 5_000, 60_000]),
            metadata_snapshot_interval: pick(rng, &[20, 500, 50_000]),
            mqtt_queue_type: if is_replicated { QueueKind::Quorum } else { QueueKind::Classic },
        }
    }
}
