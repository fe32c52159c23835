//! Crashes at chosen steps of what a node does: those failpoints of the real node that lie in what is simulated.

use std::collections::BTreeMap;

use warren_proto::ids::GroupId;
use warren_raft::driver::WriteBatch;
use warren_raft::log_store::Write;

use crate::random::Random;
use crate::world::{Happening, World};

/// A step of a node's work at which its process may die.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// Entries, votes and snapshots are about to be handed to the disk.
    BeforePersist,
    /// They are handed over, and no sync has begun.
    Append,
    /// The sync is under way.
    Sync,
    /// They are durable, and the node does not know it.
    AfterPersist,
    /// The node knows of committed entries that it has not applied.
    BeforeApply,
    /// A snapshot is about to be handed to the disk.
    SnapshotWrite,
    /// It is durable, and the log still begins below it.
    SnapshotWritten,
    /// A snapshot of the leader is about to take the place of the log.
    SnapshotInstall,
    /// Changes of the metadata are applied, and nobody has heard.
    MetadataApplied,
    /// Changes of a shelf are applied, and no client has heard.
    ShelfApplied,
    /// Messages to other nodes are about to leave.
    Send,
}

/// All points, in order.
pub const POINTS: [Point; 11] = [
    Point::BeforePersist,
    Point::Append,
    Point::Sync,
    Point::AfterPersist,
    Point::BeforeApply,
    Point::SnapshotWrite,
    Point::SnapshotWritten,
    Point::SnapshotInstall,
    Point::MetadataApplied,
    Point::ShelfApplied,
    Point::Send,
];

impl Point {
    /// The failpoint of the real node.
    pub fn name(self) -> &'static str {
        match self {
            Point::BeforePersist => "raft.before_persist",
            Point::Append => "wal.append",
            Point::Sync => "wal.fsync",
            Point::AfterPersist => "raft.after_persist",
            Point::BeforeApply => "raft.before_apply",
            Point::SnapshotWrite => "snap.write",
            Point::SnapshotWritten => "snap.rename",
            Point::SnapshotInstall => "snap.install",
            Point::MetadataApplied => "meta.project",
            Point::ShelfApplied => "queue.confirm",
            Point::Send => "peer.send",
        }
    }
}

/// Decides at which step of its work a simulated node crashes.
pub(crate) struct CrashPoints {
    random: Random,
    /// The next node that comes to this point dies there.
    armed: Option<Point>,
    /// By node: its life, and the number of the newest write with a snapshot.
    snapshots: BTreeMap<usize, (u64, u64)>,
    /// How many nodes died at each point.
    pub hit: [u64; POINTS.len()],
}

impl CrashPoints {
    pub fn new(seed: u64) -> Self {
        let random = Random::part(seed, "crash points");
        CrashPoints { random, armed: None, snapshots: BTreeMap::new(), hit: [0; POINTS.len()] }
    }
}

impl World {
    /// From time to time a point is chosen anew.
    pub(crate) fn arm(&mut self) {
        if self.finishing || self.plan.faults.crash_points_every_ms == 0 {
            return;
        }
        let pause = self.crash_points.random.between(1, 2_000 * self.plan.faults.crash_points_every_ms);
        self.crash_points.armed = Some(self.crash_points.random.pick(&POINTS));
        self.after(pause, Happening::Arm);
    }

    /// A node comes to a point. True: it dies there.
    pub(crate) fn dies_at(&mut self, node: usize, point: Point) -> bool {
        if self.crash_points.armed != Some(point) || self.finishing || !self.nodes[node].is_up() {
            return false;
        }
        self.crash_points.armed = None;
        self.crash_points.hit[point as usize] += 1;
        self.journal.note(self.now_us, &[27, node as u64, point as u64], || format!("node {node} comes to {point:?}"));
        self.kill(node);
        true
    }

    /// A node is about to hand a write to its disk.
    pub(crate) fn dies_before(&mut self, node: usize, batch: &WriteBatch) -> bool {
        let has = |wanted: fn(&Write) -> bool| batch.writes.iter().any(wanted);
        let snapshot = has(|write| matches!(write, Write::Snapshot(..)));
        if snapshot {
            self.crash_points.snapshots.insert(node, (self.nodes[node].lives, batch.number));
        }
        (snapshot && self.dies_at(node, Point::SnapshotWrite))
            || (has(|write| matches!(write, Write::Install(..))) && self.dies_at(node, Point::SnapshotInstall))
            || self.dies_at(node, Point::BeforePersist)
    }

    /// Writes up to this number are durable, and the node is about to hear it.
    pub(crate) fn dies_after(&mut self, node: usize, number: u64) -> bool {
        let life = self.nodes[node].lives;
        let snapshot =
            self.crash_points.snapshots.get(&node).is_some_and(|(of, write)| *of == life && *write <= number);
        if snapshot {
            self.crash_points.snapshots.remove(&node);
        }
        (snapshot && self.dies_at(node, Point::SnapshotWritten)) || self.dies_at(node, Point::AfterPersist)
    }

    /// A node has taken a message of a group, and not yet done what follows from it.
    pub(crate) fn dies_before_applying(&mut self, node: usize, group: GroupId) -> bool {
        self.crash_points.armed == Some(Point::BeforeApply)
            && self.status(node, group).is_some_and(|status| status.commit > status.applied)
            && self.dies_at(node, Point::BeforeApply)
    }

    /// A node has applied entries of these groups, and is about to say what came of them.
    pub(crate) fn dies_before_saying(&mut self, node: usize, touched: &[GroupId]) -> bool {
        let says = |process: &crate::node::Process| !process.out.lock().is_empty();
        let metadata = touched.contains(&GroupId::METADATA);
        (metadata && self.dies_at(node, Point::MetadataApplied))
            || (touched.iter().any(|group| *group != GroupId::METADATA)
                && self.nodes[node].process.as_ref().is_some_and(says)
                && self.dies_at(node, Point::ShelfApplied))
    }
}
