//! Fixed sequences of faults on three nodes. Each meets the moment at which some [`Defect`] matters under any seed, so
//! a change to Raft's timing does not hide that defect from its test.

use warren_proto::ids::{GroupId, NodeId};
use warren_raft::driver::DriverConfig;

use crate::plan::{Defect, DiskPlan, FaultWeights, GroupPlan, NetworkPlan, Plan, Profile, Workload, group_plan};
use crate::world::{Happening, World};

/// The first member of a group stands at once, and no fault keeps it from winning.
const LEADER: usize = 0;
/// The follower that most faults strike.
const VICTIM: usize = 1;
const OTHER: usize = 2;
const NODES: [usize; 3] = [LEADER, VICTIM, OTHER];
const SHELF: GroupId = GroupId(10);
/// Shorter than any message takes, so that a script can act before the reply to what it has seen.
const STEP_US: u64 = 100;
/// After this long, a script stops waiting for its moment.
const WAIT_US: u64 = 10_000_000;

/// A sequence of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Script {
    /// A candidate loses power before its vote is synced, and another stands in the same term.
    UnsyncedVote,
    /// A follower loses power with entries that are not synced.
    UnsyncedFollower,
    /// A leader does, and the only follower that has them stays down.
    UnsyncedLeader,
    /// The leader of sleeping groups dies and stays down.
    SleepingLeaderDies,
    /// All disks stall for so long that clients send their requests again.
    RepeatedRequests,
    /// Each node in turn is cut off, and is asked to read.
    IsolatedReads,
    /// A follower comes back with an empty disk.
    LostDisk,
    /// A follower's disk forgets what it has synced.
    LyingDisk,
    /// The same, and the leader dies as soon as the follower finds out.
    LyingDiskAndElection,
    /// A follower needs snapshots, of which a part is lost on the way.
    LostSnapshotChunk,
}

impl Script {
    /// The metadata and one shelf, to which nothing happens by itself. The seed decides only clients and jitter.
    pub(crate) fn plan(self, seed: u64, defect: Defect) -> Plan {
        let drawn = Plan::new(seed, Profile::Ci, defect);
        let clients = if matches!(self, Script::UnsyncedVote | Script::SleepingLeaderDies) { 0 } else { 3 };
        let workload =
            Workload { clients, every_ms: 20, burst: 2, body_bytes: 100, backlog: 20, ..Workload::default() };
        let shelf = GroupPlan { workload, ..group_plan(SHELF, NODES.to_vec(), 1) };
        let lies = matches!(self, Script::LyingDisk | Script::LyingDiskAndElection);
        let lying = if lies { vec![VICTIM] } else { Vec::new() };

        Plan {
            nodes: NODES.len(),
            groups: vec![group_plan(GroupId::METADATA, NODES.to_vec(), 1), shelf],
            old_nodes: Vec::new(),
            network: NetworkPlan {
                least_us: 500,
                jitter_us: 500,
                bytes_per_us: 100,
                loss_ppm: 0,
                holds: false,
                wild: false,
            },
            disk: DiskPlan { least_us: 1_000, jitter_us: 1_000, slow: None, lying, forgets: 32 },
            faults: FaultWeights::default(),
            down_after_ms: 1_000,
            driver: DriverConfig {
                hibernate_ticks: if self == Script::SleepingLeaderDies { 2 } else { 0 },
                tail_bytes: 256,
                snapshot_chunk_bytes: 256,
                ..DriverConfig::new(NodeId(0), drawn.driver.seed)
            },
            metadata_clients: clients,
            register_clients: if self == Script::IsolatedReads { clients } else { 0 },
            compare_every: 8,
            ..drawn
        }
    }

    /// Injects the faults. Returns the nodes that stay down at first when all else is repaired.
    pub(crate) fn play(self, world: &mut World) -> Vec<usize> {
        world.pass(2_000);
        match self {
            Script::UnsyncedVote => unsynced_vote(world),
            Script::UnsyncedFollower => world.lose_writes_of(VICTIM),
            Script::UnsyncedLeader => {
                world.network.cut([(LEADER, OTHER)]);
                world.lose_writes_of(LEADER);
                return vec![VICTIM];
            }
            Script::SleepingLeaderDies => {
                let sleeps = |world: &World, node| world.status(node, SHELF).is_some_and(|status| status.asleep);
                world.pass_until("the shelf sleeps", |world| NODES.into_iter().all(|node| sleeps(world, node)));
                return vec![LEADER];
            }
            Script::RepeatedRequests => repeated_requests(world),
            Script::IsolatedReads => isolated_reads(world),
            Script::LostDisk => {
                world.wipe_some(VICTIM);
                world.after(0, Happening::Tend);
            }
            Script::LyingDisk => lying_disk(world),
            Script::LyingDiskAndElection => {
                lying_disk(world);
                world.revive(VICTIM);
                world.pass_until("a member finds out that its disk lied", |world| world.lost_writes > 0);
                world.crash(LEADER);
                world.pass(5_000);
            }
            Script::LostSnapshotChunk => lost_snapshot_chunk(world),
        }
        Vec::new()
    }
}

fn unsynced_vote(world: &mut World) {
    // Nobody hears of the candidacy, so its term stays free for the next one.
    world.network.cut([(VICTIM, LEADER), (VICTIM, OTHER)]);
    world.transfer_to(VICTIM);
    world.lose_writes_of(VICTIM);

    // The leader has to give this transfer up, or it would repeat it.
    world.pass(3_000);
    world.heal();
    world.revive(VICTIM);
    world.pass(1_000);
    world.transfer_to(OTHER);
    world.pass(1_000);
}

fn repeated_requests(world: &mut World) {
    for _ in 0..20 {
        for node in &mut world.nodes {
            node.stalled_until_us = world.now_us + 700_000;
        }
        world.pass(800);
    }
}

fn isolated_reads(world: &mut World) {
    for node in NODES {
        world.isolate(node);
        world.pass(8_000);
        world.heal();
    }
}

fn lying_disk(world: &mut World) {
    // A disk may forget only what the honest ones have synced.
    world.isolate(VICTIM);
    world.pass(50);
    world.crash(VICTIM);

    // The crash forgets a random number of writes, which may hold no entry.
    let rest = world.nodes[VICTIM].disk.could_forget();
    world.oracle.lock().forget(VICTIM, rest);
    world.heal();
}

fn lost_snapshot_chunk(world: &mut World) {
    world.crash(VICTIM);
    world.pass(4_000);
    if let Some(driver) = world.nodes[LEADER].driver() {
        driver.force_snapshot(GroupId::METADATA);
        driver.force_snapshot(SHELF);
    }
    world.settle(LEADER);
    world.pass(1_000);

    // The cut is too short for a node to count as down, which would begin the transfer anew.
    world.revive(VICTIM);
    world.pass_until("a snapshot is offered", |world| world.installs.has_begun(VICTIM, SHELF));
    world.isolate(VICTIM);
    world.pass(200);
    world.heal();

    // Projections are checked as later entries are applied.
    world.pass(3_000);
}

impl World {
    fn pass(&mut self, ms: u64) {
        self.run_until(self.now_us + ms * 1000);
    }

    fn pass_until(&mut self, what: &str, has_happened: impl Fn(&World) -> bool) {
        let deadline = self.now_us + WAIT_US;
        while !has_happened(self) {
            if self.now_us >= deadline {
                return self.wrong(|| format!("the script waited in vain until {what}"));
            }
            self.run_until(self.now_us + STEP_US);
        }
    }

    fn isolate(&mut self, node: usize) {
        let others = NODES.into_iter().filter(|other| *other != node);
        self.network.cut(others.flat_map(|other| [(node, other), (other, node)]));
    }

    /// Stalls a node's disk for a moment, and then takes its power. Unlike in a random crash, no unsynced write
    /// survives.
    fn lose_writes_of(&mut self, node: usize) {
        self.nodes[node].stalled_until_us = self.now_us + 1_000_000;
        self.pass(200);
        self.nodes[node].disk.crash(0).expect("nothing is written");
        self.crash(node);
    }

    fn transfer_to(&mut self, node: usize) {
        let to = self.nodes[node].id;
        if self.nodes[LEADER].driver().is_none_or(|driver| driver.transfer_leader(SHELF, Some(to)).is_err()) {
            self.wrong(|| format!("the script cannot hand the leadership to node {node}"));
        }
        self.settle(LEADER);
    }
}
