//! Keeps a queue's messages readable after their removal, for as long as the queue is being copied.
//!
//! Such a removal is written like any other, so a crash does not bring the message back. Only the index postpones it.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_proto::ids::GroupId;

use crate::index::Index;
use crate::record::BLOCK_SPAN;
use crate::store::{Shared, Store};

/// Blocks that are released under one lock of the index.
const RELEASE_BLOCKS: usize = 4096;

/// The holds on one queue.
#[derive(Default)]
pub(crate) struct Held {
    holds: usize,
    /// They cover the blocks that begin before this position.
    end: u64,
    /// The bits of removed messages, by their block's first position.
    removed: BTreeMap<u64, u64>,
}

/// Until it is dropped, the messages that a queue had stay readable.
pub struct Hold {
    shared: Arc<Shared>,
    queue: GroupId,
}

impl Store {
    /// Holds the messages that a queue has before the position `end`.
    pub fn hold(&self, queue: GroupId, end: u64) -> Hold {
        let index = &mut self.shared.state.lock().index;
        let held = index.held.entry(queue).or_default();
        (held.holds, held.end) = (held.holds + 1, held.end.max(end));
        Hold { shared: Arc::clone(&self.shared), queue }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(held) = self.shared.state.lock().index.held.get_mut(&self.queue) {
            held.holds -= 1;
        }
        while self.shared.state.lock().index.release_some(self.queue) {}
        self.shared.work.notify_one();
    }
}

impl Index {
    /// If the block is held, notes that `bits` are removed and returns all such bits of it.
    #[inline]
    pub fn postpone(&mut self, queue: GroupId, first: u64, bits: u64) -> Option<u64> {
        let held = self.held.get_mut(&queue).filter(|held| first < held.end)?;
        let removed = held.removed.entry(first).or_default();
        *removed |= bits;
        Some(*removed)
    }

    /// The messages of a block that only a hold keeps.
    pub fn postponed(&self, queue: GroupId, first: u64) -> Option<u64> {
        self.held.get(&queue)?.removed.get(&first).copied()
    }

    /// Ends all holds, so that a store that closes counts only the messages of its queues.
    pub fn release_all(&mut self) {
        self.held.values_mut().for_each(|held| held.holds = 0);
        while let Some(queue) = self.held.keys().min().copied() {
            self.release_some(queue);
        }
    }

    /// Carries out postponed removals unless the queue is still held. Returns whether to go on.
    fn release_some(&mut self, queue: GroupId) -> bool {
        if self.held.get(&queue).is_some_and(|held| held.holds > 0) {
            return false;
        }
        let Some(mut held) = self.held.remove(&queue) else { return false };
        let blocks = std::iter::from_fn(|| held.removed.pop_first()).take(RELEASE_BLOCKS);
        let positions = |(first, bits): (u64, u64)| {
            (0..BLOCK_SPAN).filter(move |at| bits >> at & 1 != 0).map(move |at| first + at..first + at + 1)
        };
        self.remove(queue, blocks.flat_map(positions));
        let has_more = !held.removed.is_empty();
        self.held.extend(has_more.then_some((queue, held)));
        has_more
    }
}
