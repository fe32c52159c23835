//! Moves leadership away from a disk that is much slower than its peers'.
//!
//! A leader applies, and so confirms, only what is on its own disk. Its followers write the same entries at the same
//! time, which makes a fair comparison: the disk is slow if entries are committed long before they are durable here.
//! Where all disks are slow, or the network is, no leader would do better and nothing moves.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::Driver;
use super::replica::Replica;
use super::shared::Shared;
use crate::machine::StateMachine;

/// A write that is durable sooner than this is never worth an election.
const SLOW_WRITE_MS: u64 = 100;
/// A slow disk takes at least this many times as long as the majority.
const SLOW_FACTOR: u64 = 10;
/// How long a disk must lag behind the majority, without a quick write, to count as slow. One long sync is not enough.
const SUSTAINED_MS: u64 = 2_000;
/// The disk is trusted again this long after its last slow write.
const RECOVERY_MS: u64 = 30_000;

/// How a node's disk compares with its peers'. All drivers that write to it share one.
#[derive(Debug, Default)]
pub struct DiskHealth {
    /// Whether `state` is other than healthy: the writes of a healthy disk take no lock.
    watched: AtomicBool,
    state: Mutex<DiskState>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum DiskState {
    #[default]
    Healthy,
    Suspect {
        since_ms: u64,
    },
    Slow {
        until_ms: u64,
    },
}

impl DiskHealth {
    /// Whether the node leaves leading to others because of its disk.
    pub fn is_slow(&self) -> bool {
        self.watched.load(Relaxed) && matches!(*self.state.lock(), DiskState::Slow { .. })
    }

    /// Takes note of any write, also a follower's, which has nothing to be compared with.
    pub(super) fn wrote(&self, took_ms: u64, now_ms: u64) {
        if self.watched.load(Relaxed) {
            self.update(|state| match state {
                DiskState::Suspect { .. } if took_ms < SLOW_WRITE_MS => DiskState::Healthy,
                DiskState::Slow { .. } if took_ms >= SLOW_WRITE_MS => {
                    DiskState::Slow { until_ms: now_ms + RECOVERY_MS }
                }
                unchanged => unchanged,
            });
        }
    }

    /// A majority had an entry long before this disk.
    fn outrun(&self, own_ms: u64, majority_ms: u64, now_ms: u64) {
        self.update(|state| match state {
            DiskState::Healthy => DiskState::Suspect { since_ms: now_ms },
            DiskState::Suspect { since_ms } if now_ms >= since_ms + SUSTAINED_MS => {
                tracing::warn!(own_ms, majority_ms, "disk is much slower than its peers'; transferring leaderships");
                DiskState::Slow { until_ms: now_ms + RECOVERY_MS }
            }
            unchanged => unchanged,
        });
    }

    fn expire(&self, now_ms: u64) {
        self.update(|state| match state {
            DiskState::Slow { until_ms } if now_ms >= until_ms => {
                tracing::info!("no recent write was slow; this node may lead again");
                DiskState::Healthy
            }
            unchanged => unchanged,
        });
    }

    fn update(&self, next: impl FnOnce(DiskState) -> DiskState) {
        let mut state = self.state.lock();
        *state = next(*state);
        self.watched.store(*state != DiskState::Healthy, Relaxed);
    }
}

/// Times one of a leader's entries after another, on its own disk and on those of the majority.
#[derive(Default)]
pub(crate) struct DiskComparison {
    timed: Option<TimedEntry>,
    /// The leader is to step down. Set once when the disk turns slow, and later only by the group's own measurements,
    /// so that two slow nodes do not pass a group to and fro.
    steps_down: bool,
}

struct TimedEntry {
    index: u64,
    appended_ms: u64,
    majority_ms: Option<u64>,
}

impl DiskComparison {
    pub fn appended(&mut self, index: u64, now_ms: u64) {
        self.timed.get_or_insert(TimedEntry { index, appended_ms: now_ms, majority_ms: None });
    }

    /// Looks whether the timed entry is committed or durable by now.
    pub fn compare(&mut self, replica: &Replica<impl StateMachine>, shared: &Shared) {
        let Some(timed) = &mut self.timed else { return };
        let log = &replica.raw.raft.raft_log;
        let elapsed_ms = shared.now_ms.saturating_sub(timed.appended_ms);
        if log.committed >= timed.index {
            timed.majority_ms.get_or_insert(elapsed_ms);
        }
        if log.persisted < timed.index {
            return;
        }

        if let Some(majority_ms) = timed.majority_ms
            && elapsed_ms >= SLOW_WRITE_MS.max(SLOW_FACTOR * majority_ms)
        {
            shared.disk.outrun(elapsed_ms, majority_ms, shared.now_ms);
            self.steps_down = shared.disk_is_slow;
        }
        self.timed = None;
    }

    /// Hands leadership over if that is due, as soon as a voter can take it.
    pub fn tick(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        if self.steps_down && (!shared.disk_is_slow || replica.step_down().is_ok()) {
            self.steps_down = false;
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// Follows what any driver has found out about the disk.
    pub(super) fn tick_disk_health(&mut self) {
        self.shared.disk.expire(self.shared.now_ms);
        let was_slow = std::mem::replace(&mut self.shared.disk_is_slow, self.shared.disk.is_slow());
        if was_slow || !self.shared.disk_is_slow {
            return;
        }

        self.each(|group, shared| {
            group.disk.steps_down = group.replica.is_raft_leader() && !group.replica.is_faulted();
            if group.disk.steps_down {
                group.wake(shared);
            }
            group.disk.steps_down
        });
    }
}
