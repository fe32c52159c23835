//! A follower that is short of disk space drops what the leader's snapshot proves dead, before it receives the rest.
//! Otherwise it would hold its old backlog beside the new one.
//!
//! It does so with a snapshot of its own that lists fewer live entries than its state refers to. Its term, its vote and
//! the end of its log stay. That state is never served: the offered snapshot is committed, so the member wins no
//! election without the log up to there, and has applied the end of each dropped message before it acts as the leader.

use super::group::Group;
use super::shared::Shared;
use crate::log_store::SnapshotMeta;
use crate::machine::StateMachine;
use crate::ranges::{self, Ranges};

/// The applied entries that are to be dropped.
#[derive(Default)]
pub(crate) struct DeadEntries {
    /// The index of the last offer that was compared with the log.
    compared: u64,
    /// Until a snapshot has dropped them.
    indexes: Ranges,
}

impl DeadEntries {
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }
}

/// The entries up to `last` that a snapshot does not need.
fn dead_in(snapshot: &SnapshotMeta, last: u64) -> Ranges {
    ranges::difference([1..=snapshot.index.min(last)], &snapshot.live)
}

impl<M: StateMachine> Group<M> {
    /// Drops the applied entries that the snapshot which is being received does not need.
    pub fn free_dead_entries(&mut self, shared: &mut Shared) {
        let Some(offered) = self.receiving.as_ref().map(|receiving| receiving.snapshot()) else { return };
        if std::mem::replace(&mut self.dead_entries.compared, offered.index) != offered.index {
            self.dead_entries.indexes =
                ranges::difference(dead_in(offered, self.replica.state.applied), &self.dropped());
            self.tick_dead_entries(shared);
        }
    }

    /// Asks for the snapshot that drops them. An earlier one, or a full disk, may be in its way for a while.
    pub fn tick_dead_entries(&mut self, shared: &mut Shared) {
        if self.receiving.is_none() {
            self.dead_entries = DeadEntries::default();
        }
        if self.dead_entries.is_empty() {
            return;
        }
        let state_len = self.replica.raw.store().snapshot_meta().map_or(0, |meta| meta.state_len);
        if shared.store.has_room_for(state_len as usize, 0) {
            self.maybe_snapshot(true, shared);
        }
    }

    /// What a snapshot at `index` keeps of the entries that its state refers to.
    pub fn entries_to_keep(&mut self, live: Ranges, index: u64) -> Ranges {
        let dead = std::mem::take(&mut self.dead_entries.indexes);
        self.dead_entries.indexes = ranges::within(&dead, index + 1, u64::MAX).collect();

        // A follower could not be sent an entry that an earlier snapshot has dropped.
        ranges::difference(ranges::difference(live, &dead), &self.dropped())
    }

    fn dropped(&self) -> Ranges {
        self.replica.raw.store().snapshot_meta().map(|own| dead_in(own, u64::MAX)).unwrap_or_default()
    }
}
