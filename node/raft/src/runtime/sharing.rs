//! Lets the shards of a host share frames and syncs.
//!
//! A shard that has a proposal borrows the other shards in which deferrable requests wait, and sends their output with
//! its own (see `Core::poll`). This module has the state that they need in common.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};

/// The longest wait for the proposal of another group. A crash repeats the jobs whose acknowledgements waited.
const MAX_WAIT_MS: u64 = 12;
/// With a longer mean gap between proposals, too many waits would end without one.
const MAX_MEAN_GAP_MS: u64 = 10;
/// The number of recent gaps that the mean roughly covers.
const GAPS: u64 = 8;

#[derive(Default)]
pub(super) struct Sharing {
    /// The node's time at the last urgent proposal of any shard.
    proposed_ms: AtomicU64,
    /// [`GAPS`] times the mean gap between such proposals. Shards may overwrite each other's updates, which only loses a
    /// sample.
    recent_gaps_ms: AtomicU64,
    gate: RwLock<()>,
}

impl Sharing {
    pub fn note_urgent_proposal(&self, now_ms: u64) {
        // A pause counts as a few gaps only, so that the mean recovers soon after it.
        let gap_ms = now_ms.saturating_sub(self.proposed_ms.swap(now_ms, Ordering::Relaxed)).min(4 * MAX_WAIT_MS);
        let recent_ms = self.recent_gaps_ms.load(Ordering::Relaxed);
        self.recent_gaps_ms.store(recent_ms - recent_ms.div_ceil(GAPS) + gap_ms, Ordering::Relaxed);
    }

    /// How long a deferrable request should wait for the next urgent proposal: not at all if those are rare.
    pub fn wait_ms(&self, now_ms: u64) -> u64 {
        let mean_gap_ms = self.recent_gaps_ms.load(Ordering::Relaxed) / GAPS;
        let has_ended = now_ms > self.proposed_ms.load(Ordering::Relaxed) + 2 * MAX_WAIT_MS;
        if has_ended || mean_gap_ms > MAX_MEAN_GAP_MS { 0 } else { (3 * mean_gap_ms).min(MAX_WAIT_MS) }
    }

    /// Keeps the writer from beginning a write until the guard is dropped, so that the batches of several shards get
    /// one sync. Returns `None` if the writer already waits for another guard, which keeps it from starving.
    pub fn hold_writer(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.gate.try_read()
    }

    /// Blocks while the writer is held.
    pub fn await_writers_turn(&self) {
        drop(self.gate.write());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wait at `since_ms` after many proposals that were `gap_ms` apart.
    fn wait_ms(gap_ms: u64, since_ms: u64) -> u64 {
        let sharing = Sharing::default();
        (1..=100).for_each(|n| sharing.note_urgent_proposal(n * gap_ms));
        sharing.wait_ms(100 * gap_ms + since_ms)
    }

    #[test]
    fn requests_wait_only_while_a_proposal_is_likely_to_come_soon() {
        assert_eq!([0, 2, 6, 30].map(|gap_ms| wait_ms(gap_ms, 1)), [0, 3, 12, 0]);
        assert_eq!(wait_ms(6, 100), 0, "the publishers have stopped");
    }
}
