//! Retains the leader's log, and budgets the links, for followers that are catching up.
//!
//! A snapshot truncates the log. If the leader took one while a follower was still reading, that follower would need
//! another snapshot, and on a busy queue it might never finish. So the leader postpones its snapshots until every
//! follower that makes progress has reached the entries in memory, or the log that it keeps for them exceeds a bound.

use parking_lot::Mutex;
use raft::ProgressState;
use rustc_hash::FxHashMap;
use warren_proto::ids::NodeId;

use crate::driver::config::DriverConfig;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::driver::snapshot::receive::KEPT_TICKS;
use crate::driver::snapshot::send::SnapshotSender;
use crate::machine::StateMachine;
use crate::meter::{Charge, Meter};

/// Ticks without progress after which no log is kept for a member whose node is up. It has stopped, or its disk is
/// full, and then only a newer snapshot can free that disk.
const PROGRESS_TICKS: u64 = 50;

/// The disk must have room for this many bytes of entries: a slow follower is no reason to block all publishers.
const DISK_MARGIN: usize = 128 << 20;

/// The bounds that all drivers of a host share.
pub(crate) struct CatchUpLimits {
    /// Bytes that postponed snapshots would free.
    retained: Meter,
    /// Unacknowledged bytes of snapshot transfers, for each node.
    links: Mutex<FxHashMap<NodeId, Meter>>,
    link_bytes: usize,
}

impl CatchUpLimits {
    pub fn new(config: &DriverConfig) -> Self {
        CatchUpLimits {
            retained: Meter::new(config.max_retained_bytes),
            links: Mutex::default(),
            link_bytes: config.max_catch_up_bytes,
        }
    }

    /// Counts what all snapshot transfers to `node` have on their way.
    pub fn link(&self, node: NodeId) -> Meter {
        self.links.lock().entry(node).or_insert_with(|| Meter::new(self.link_bytes)).clone()
    }
}

/// What a leader knows of its followers in this term, beside Raft's own progress.
///
/// Invariant: the log is kept only for a known follower, and every transferred byte counts as progress.
#[derive(Default)]
pub(crate) struct Followers {
    known: Vec<Follower>,
    /// The group's part of [`CatchUpLimits::retained`], while it postpones snapshots.
    retained: Option<Charge>,
}

#[derive(Default)]
struct Follower {
    uid: u64,
    /// The index of the last probe that needs no entries when it is sent again.
    probed: Option<u64>,
    /// When it last acknowledged entries or a part of a snapshot.
    progress_tick: Option<u64>,
    /// Bytes of snapshots that it has acknowledged since it fell behind.
    transferred: u64,
}

impl Followers {
    fn entry(&mut self, uid: u64) -> &mut Follower {
        let at = self.known.iter().position(|follower| follower.uid == uid).unwrap_or_else(|| {
            self.known.push(Follower { uid, ..Follower::default() });
            self.known.len() - 1
        });
        &mut self.known[at]
    }

    /// Records that a follower has acknowledged a piece of a snapshot.
    pub fn note_transferred(&mut self, uid: u64, bytes: u64, tick: u64) {
        let follower = self.entry(uid);
        follower.transferred += bytes;
        follower.progress_tick = Some(tick);
    }

    /// Records a probe of a follower at `index`, and returns whether it repeats the last one.
    pub fn note_probe(&mut self, uid: u64, index: u64) -> bool {
        self.entry(uid).probed.replace(index) == Some(index)
    }

    pub fn retains_log(&self) -> bool {
        self.retained.is_some()
    }

    /// Decides anew whether the log is kept for a follower, and returns the decision. `log_bytes` were applied since
    /// the newest snapshot.
    pub fn retain_log(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        sender: &mut SnapshotSender,
        log_bytes: u64,
        shared: &mut Shared,
    ) -> bool {
        let mut transferred = None;
        for at in 0..self.known.len() {
            if is_catching_up(replica, &self.known[at], shared) {
                transferred = transferred.max(Some(self.known[at].transferred));
            } else {
                self.known[at].transferred = 0;
            }
        }
        let Some(transferred) = transferred else {
            self.retained = None;
            return false;
        };

        // The bytes already transferred do not count against the bound. A backlog of any size then gets through a link
        // that is faster than the queue's traffic, and no bound would help on a slower link.
        let reclaimable = replica.state.machine.reclaimable_bytes().min(log_bytes);
        let bytes = reclaimable.saturating_sub(transferred);
        let charge = self.retained.get_or_insert_with(|| shared.catch_up.retained.charge(0));
        charge.set(bytes as usize);
        let ordinary = shared.config.snapshot_max_bytes;
        let exceeds_bound = charge.is_spent() && bytes > ordinary;
        let fills_disk = reclaimable > ordinary && !shared.store.has_room_for(DISK_MARGIN, 0);
        if !exceeds_bound && !fills_disk {
            return true;
        }

        // Low disk space alone does not abort transfers, or a new replica of a busy queue might never get its backlog.
        if exceeds_bound {
            sender.abort_all(replica, shared);
            self.known.iter_mut().for_each(|follower| follower.transferred = 0);
        }
        self.retained = None;
        false
    }

    /// Records that a follower has acknowledged its log up to `index`. Call it before Raft sees the response, since it
    /// compares `index` with the previous matched index.
    pub fn note_progress(&mut self, replica: &Replica<impl StateMachine>, uid: u64, index: u64, shared: &Shared) {
        if replica.is_raft_leader() && replica.raw.raft.prs().get(uid).is_some_and(|progress| progress.matched < index)
        {
            self.entry(uid).progress_tick = Some(shared.tick);
        }
    }

    pub fn check_invariants(&self) {
        assert!(!self.retains_log() || !self.known.is_empty(), "the log is kept for no follower");
        for (at, follower) in self.known.iter().enumerate() {
            assert!(self.known[..at].iter().all(|other| other.uid != follower.uid), "a follower is listed twice");
            assert!(follower.transferred == 0 || follower.progress_tick.is_some(), "a transfer counts as no progress");
        }
    }
}

/// Whether a follower still has to be sent entries that are only on disk, and can be expected to take them.
fn is_catching_up(replica: &Replica<impl StateMachine>, follower: &Follower, shared: &Shared) -> bool {
    let Some(progress) = replica.raw.raft.prs().get(follower.uid) else { return false };
    if progress.state == ProgressState::Snapshot {
        return true;
    }
    if progress.next_idx >= replica.raw.store().tail_start() {
        return false;
    }

    let idle_ticks = follower.progress_tick.map_or(u64::MAX, |tick| shared.tick - tick);
    if follower.transferred > 0 {
        // Keep waiting for a follower with a partial snapshot even while its node is down. It can resume the transfer
        // only if the leader still has the same snapshot.
        return idle_ticks <= KEPT_TICKS;
    }
    idle_ticks <= PROGRESS_TICKS && replica.node_of(follower.uid).is_some_and(|node| !shared.down.contains(&node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::tests::fixture;

    #[test]
    fn the_log_is_kept_for_as_long_as_a_follower_keeps_its_partial_snapshot() {
        let (mut replica, mut shared) = fixture::leader();
        let meta = fixture::snapshot(&replica, b"state");
        replica.raw.mut_store().install(meta.into());
        let mut followers = Followers::default();
        followers.note_transferred(2, 100, 0);

        for (tick, is_kept) in [(KEPT_TICKS, true), (KEPT_TICKS + 1, false)] {
            shared.tick = tick;
            assert_eq!(followers.retain_log(&mut replica, &mut SnapshotSender::default(), 0, &mut shared), is_kept);
            assert_eq!(followers.retains_log(), is_kept);
            followers.check_invariants();
        }
    }
}
