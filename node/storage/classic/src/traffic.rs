//! How many messages each queue has moved to and from the disk.

use rustc_hash::FxHashMap;
use warren_proto::ids::GroupId;

use crate::store::JOURNAL;

/// Messages moved since the store was opened. The copies of compaction do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskTraffic {
    /// The live messages of each block that was read.
    pub reads: u64,
    /// Messages written.
    pub writes: u64,
}

#[derive(Default)]
pub(crate) struct Traffic {
    /// Includes deleted queues.
    pub total: DiskTraffic,
    pub by_queue: FxHashMap<GroupId, DiskTraffic>,
}

impl Traffic {
    pub fn add(&mut self, queue: GroupId, more: DiskTraffic) {
        if queue == JOURNAL {
            return;
        }
        for sum in [&mut self.total, self.by_queue.entry(queue).or_default()] {
            sum.reads += more.reads;
            sum.writes += more.writes;
        }
    }
}
