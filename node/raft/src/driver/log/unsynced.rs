//! Entries that are applied before the member's own disk has them.
//!
//! An entry is committed once a majority has synced it, and this member need not be part of that majority. Applying it
//! from memory lets the healthy disks set the pace. Raft is not told. It returns the entry for applying once the entry
//! is durable here, and the driver then skips it. So no write is reported early, and a leader counts towards the
//! majority only after its own sync.
//!
//! Until then the store lacks the entry, or has an overwritten one in its place, so readers find it
//! [pinned](EntryCache::pin) in the cache. When the pinned entries reach their memory limit, the member waits for its
//! disk. A leader hands over leadership if its disk [stays slow](crate::driver::leadership::slow_disk).

use std::collections::VecDeque;

use raft::eraftpb;
use warren_proto::ids::GroupId;

use super::entry_cache::EntryCache;
use crate::driver::replica::Replica;
use crate::driver::shared::Shared;
use crate::driver::wire;
use crate::log_store::EntryKind;
use crate::machine::StateMachine;

/// Bytes that an entry costs beside its data, until it is written: in the log's tail, the cache and the writer's queue.
const OVERHEAD: usize = 1 << 10;

/// The pinned entries of all of a driver's groups.
///
/// Invariant: each is durable once its write is, and the writes ascend. A pin outlasts its group, because a delivery may
/// still be read.
#[derive(Default)]
pub(crate) struct Unsynced {
    pins: VecDeque<Pin>,
    bytes: usize,
}

struct Pin {
    write: u64,
    group: GroupId,
    index: u64,
    bytes: usize,
}

impl Unsynced {
    /// Counts an entry of `size` bytes, which is pinned until `write` is durable.
    pub fn add(&mut self, group: GroupId, index: u64, size: usize, write: u64) {
        debug_assert!(self.pins.back().is_none_or(|last| last.write <= write));
        let bytes = size + OVERHEAD;
        self.bytes += bytes;
        self.pins.push_back(Pin { write, group, index, bytes });
    }

    /// Writes up to `number` are durable.
    pub fn persisted(&mut self, number: u64, cache: &EntryCache) {
        while let Some(pin) = self.pins.pop_front_if(|pin| pin.write <= number) {
            self.bytes -= pin.bytes;
            cache.unpin(pin.group, pin.index, pin.write);
        }
    }
}

/// Bytes that the member may still apply ahead of the disk.
pub(super) fn room(replica: &Replica<impl StateMachine>, shared: &Shared) -> u64 {
    // Followers may use only half of the limit. The rest is reserved for leaders, because clients on other nodes wait
    // for them.
    let limit = shared.config.max_unsynced_bytes / if replica.is_raft_leader() { 1 } else { 2 };
    limit.saturating_sub(shared.unsynced.bytes) as u64
}

/// The next committed entries that may be applied ahead of the disk. Raft must have handed out all that it has.
pub(in crate::driver) fn next_entries(replica: &Replica<impl StateMachine>, shared: &Shared) -> Vec<eraftpb::Entry> {
    let log = replica.raw.store();
    let applied = replica.state.applied;
    if applied >= replica.commit() || applied < log.written() || !replica.state.machine.applies_unsynced() {
        return Vec::new();
    }

    let room = room(replica, shared);
    if room == 0 {
        return Vec::new();
    }

    // A change of members or of the version waits for the disk, so that a restart does not undo it.
    let entries = log.try_read(applied + 1, replica.commit() + 1, room.min(shared.config.max_apply_bytes));
    let may_apply = |entry: &eraftpb::Entry| {
        wire::entry_from_raft(entry).kind == EntryKind::Commands && !replica.state.machine.waits_for_disk(&entry.data)
    };
    entries.into_iter().flatten().take_while(may_apply).collect()
}
