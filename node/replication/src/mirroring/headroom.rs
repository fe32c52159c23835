//! Whether this node has the disk space and memory to copy a queue.
//!
//! An alarm stops every handover, except that a node which is being decommissioned may pass its limits to move its
//! queues away: it may be leaving because it is too small. It still gives up before it runs out.

use warren_cluster::alarms::Work;
use warren_metastore::records::Queue;

use super::{Mirroring, StepError};

/// The free disk space that a leaving node keeps, whatever its limit is.
const LAST_DISK_BYTES: u64 = 64 << 20;

impl Mirroring {
    /// The bytes that this node may write in order to leave the cluster.
    pub(crate) fn room_to_leave(&self) -> u64 {
        // Measure the free space anew, since the disk alarm's last measurement can be seconds old.
        let stats = self.alarms.stats();
        let free = warren_files::free_space(&self.config.queues_data).ok().or(stats.disk_free);
        free.map_or(u64::MAX, |free| free.saturating_sub(stats.disk_reserved).saturating_sub(LAST_DISK_BYTES))
    }

    /// Whether this node's memory is so nearly used up that it copies no queue, even to leave.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.router.sessions().budget().exhaustion.is_near()
    }

    pub(super) fn check_headroom(&self, queue: &Queue) -> Result<(), StepError> {
        if queue.replica_move().is_some() && self.placer.leaving_nodes().contains(&self.me) {
            // An empty queue needs no copy, so it writes no more than the removal of any replica does.
            let is_empty = self.classic.overview(queue.group).is_some_and(|counts| counts.messages == 0);
            let lacks_room = !is_empty && self.room_to_leave() == 0;
            return if lacks_room || self.lacks_memory() { Err(StepError::Exhausted) } else { Ok(()) };
        }
        if self.alarms.pressure(Work::LocalCopy).is_none() { Ok(()) } else { Err(StepError::Alarm) }
    }
}
