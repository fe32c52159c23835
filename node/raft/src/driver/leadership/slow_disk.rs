//! Moves leadership away from a disk that is [much slower](crate::disk) than its peers'.

use std::sync::Arc;

use crate::disk::DiskHealth;
use crate::driver::Driver;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::machine::StateMachine;

/// Election timeouts between two attempts. A transfer that fails holds the group's requests for one of them.
const RETRY_TIMEOUTS: u64 = 10;

/// A leader's attempts to leave its disk.
#[derive(Default)]
pub(crate) struct DiskHandover {
    retry_tick: u64,
}

impl DiskHandover {
    /// Hands leadership over if that is due, as soon as a voter with a better disk can take it.
    pub fn tick(&mut self, replica: &mut Replica<impl StateMachine>, shared: &Shared) {
        if !shared.disk_is_slow || !replica.is_raft_leader() || shared.tick < self.retry_tick {
            return;
        }
        if let Some(successor) = replica.successor(shared).filter(|voter| !shared.slow_peers.contains(&voter.node)) {
            replica.raw.transfer_leader(successor.uid.0);
            self.retry_tick = shared.tick + RETRY_TIMEOUTS * shared.config.election_ticks as u64;
        }
    }
}

impl<M: StateMachine> Driver<M> {
    /// The disk whose verdicts the driver follows. Its host times the writes and takes the samples.
    pub fn disk(&self) -> &Arc<DiskHealth> {
        &self.shared.disk
    }

    /// Reads the verdicts, and wakes the leaders when they have to leave.
    pub(in crate::driver) fn tick_disk_health(&mut self) {
        self.shared.slow_peers = self.shared.disk.outlying_peers();
        let was_slow = std::mem::replace(&mut self.shared.disk_is_slow, self.shared.disk.is_outlier());
        if was_slow || !self.shared.disk_is_slow {
            return;
        }

        self.each(|group, shared| {
            let leads = group.replica.is_raft_leader() && !group.replica.is_faulted();
            if leads {
                group.wake(shared);
            }
            leads
        });
    }
}
