//! Keeps a queue's messages readable after their removal, for as long as the queue is being copied.
//!
//! A *hold* does not delay writing a removal, so a crash does not bring the message back. It only postpones the removal
//! from the index. The removal is parked with the queue's newest hold, and passes to the next older hold when that one
//! is released. A hold never keeps a message that was removed before the hold began.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_proto::ids::GroupId;

use crate::index::Index;
use crate::record::BLOCK_SPAN;
use crate::store::{Shared, Store};

/// Blocks that are released under one lock of the index.
const RELEASE_BLOCKS: usize = 4096;

/// The holds on one queue, by ascending number.
pub(crate) type Held = BTreeMap<u64, Postponed>;

pub(crate) struct Postponed {
    /// The hold covers the blocks that begin before this position.
    end: u64,
    /// The bits of removed messages, by their block's first position.
    removed: BTreeMap<u64, u64>,
}

/// Until it is dropped, the messages that a queue had stay readable.
pub struct ReadHold {
    shared: Arc<Shared>,
    queue: GroupId,
    number: u64,
}

impl Store {
    /// Holds the messages that a queue has. `end` is the position of its next one.
    pub fn hold(&self, queue: GroupId, end: u64) -> ReadHold {
        let index = &mut self.shared.state.lock().index;
        let held = index.held.entry(queue).or_default();
        let number = held.last_key_value().map_or(0, |(last, _)| last + 1);
        held.insert(number, Postponed { end, removed: BTreeMap::new() });
        ReadHold { shared: Arc::clone(&self.shared), queue, number }
    }
}

impl Drop for ReadHold {
    fn drop(&mut self) {
        // The lock is released between batches, so that a large hold does not stall the other queues.
        while self.shared.state.lock().index.release_some(self.queue, self.number) {}
        self.shared.work.notify_one();
    }
}

impl Index {
    /// Postpones the removal of the messages `bits` from the block that begins at `first`. Returns all postponed
    /// removals of that block, or `None` if no hold covers it.
    #[inline]
    pub fn postpone(&mut self, queue: GroupId, first: u64, bits: u64) -> Option<u64> {
        let newest = self.held.get_mut(&queue)?.values_mut().rfind(|hold| first < hold.end)?;
        *newest.removed.entry(first).or_default() |= bits;
        self.postponed(queue, first)
    }

    /// The bits of the messages in a block that were removed, and stay readable only for a hold.
    pub fn postponed(&self, queue: GroupId, first: u64) -> Option<u64> {
        self.held.get(&queue)?.values().filter_map(|hold| hold.removed.get(&first).copied()).reduce(|a, b| a | b)
    }

    /// Ends all holds, so that a store that closes counts only the messages of its queues.
    pub fn release_all(&mut self) {
        for (queue, held) in std::mem::take(&mut self.held) {
            self.remove_bits(queue, held.into_values().flat_map(|hold| hold.removed));
        }
    }

    /// Releases one batch of a hold's postponed removals, and ends the hold after the last. Returns whether any remain.
    fn release_some(&mut self, queue: GroupId, number: u64) -> bool {
        let Some(older) = self.held.get_mut(&queue) else { return false };
        // This hold and the newer ones are set aside, so that only older holds can postpone these removals again.
        let mut rest = older.split_off(&number);
        if let Some(mut own) = rest.remove(&number) {
            self.remove_bits(queue, std::iter::from_fn(|| own.removed.pop_first()).take(RELEASE_BLOCKS));
            rest.extend((!own.removed.is_empty()).then_some((number, own)));
        }

        let has_more = rest.contains_key(&number);
        rest.extend(self.held.remove(&queue).unwrap_or_default());
        self.held.extend((!rest.is_empty()).then_some((queue, rest)));
        has_more
    }

    fn remove_bits(&mut self, queue: GroupId, blocks: impl Iterator<Item = (u64, u64)>) {
        let positions = |(first, bits): (u64, u64)| {
            (0..BLOCK_SPAN).filter(move |at| bits >> at & 1 != 0).map(move |at| first + at..first + at + 1)
        };
        self.remove(queue, blocks.flat_map(positions));
    }
}
