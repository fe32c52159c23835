//! Takes a quorum queue's snapshots: a short queue's on its shard, and a long one's on another thread.

use std::ops::RangeInclusive;

use warren_proto::ids::Reference;
use warren_raft::live_commands::LiveCommands;
use warren_raft::machine::{Checkpoint, Frozen, MachineSnapshot};

use super::{BRIEF_BACKLOG, MIN_MESSAGE_OVERHEAD, QuorumMachine};
use crate::queue::pins;

impl QuorumMachine {
    pub(super) fn take_snapshot(&mut self) -> MachineSnapshot {
        self.reset_reclaimable();
        MachineSnapshot { state: self.queue.encode_state().into(), live: self.pins.add_to(self.queue.live()) }
    }

    /// `None` for a queue so short that walking it costs less than the way to another thread.
    pub(super) fn freeze_backlog(&mut self) -> Option<Frozen<Checkpoint>> {
        if self.queue.depth().ready < BRIEF_BACKLOG {
            return None;
        }

        // The pins are read now: a message that is pinned later is still in the frozen queue.
        self.reset_reclaimable();
        let pinned = self.pins.add_to(Vec::new());
        let queue = self.queue.freeze();
        Some(Frozen::new(move || {
            let live = pins::union(queue.live(), &pinned);
            let commands = LiveCommands::new(unpinned(queue.live_messages(), pinned.clone()));
            Checkpoint::new(bytes::Bytes::from(queue.encode_state()), live, commands)
        }))
    }

    fn reset_reclaimable(&mut self) {
        self.force_snapshot = false;
        let reclaimable = self.queue.reclaimable_bytes().saturating_add(self.headers.take_reclaimable());
        let kept = self.pinned_bytes.saturating_add(reclaimable);
        self.pinned_bytes = if self.pins.is_empty() { 0 } else { kept };
        self.unpinned_bytes = 0;
        self.queue.reset_reclaimable_bytes();
    }
}

/// The commands of these messages with their least sizes, except for those in `pinned` entries. A pin does not say which
/// messages are still to be read, so its entries are not listed, and stay whole.
pub(super) fn unpinned(
    messages: impl Iterator<Item = (Reference, u32)>,
    pinned: Vec<RangeInclusive<u64>>,
) -> impl Iterator<Item = (Reference, u64)> {
    let mut pinned = pinned.into_iter().peekable();
    let unpinned = messages.filter(move |(reference, _)| {
        while pinned.next_if(|range| *range.end() < reference.index()).is_some() {}
        pinned.peek().is_none_or(|range| reference.index() < *range.start())
    });
    unpinned.map(|(reference, size)| (reference, u64::from(size) + MIN_MESSAGE_OVERHEAD))
}
