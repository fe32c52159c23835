//! A node's counters of deduplication and of holding queues.

use std::sync::atomic::{AtomicU64, Ordering};

use warren_queues::quorum::GateCounts;

/// What happened since this node started in the queues that it led.
#[derive(Debug, Default)]
pub struct GateTotals {
    /// Publishes that were dropped as duplicates.
    pub duplicates: AtomicU64,
    /// Deduplication keys that were evicted before they expired.
    pub evictions: AtomicU64,
    /// Messages that left a holding queue and reached a queue.
    pub routed: AtomicU64,
    /// Messages that left a holding queue without a route.
    pub unroutable: AtomicU64,
}

impl GateTotals {
    pub(in crate::queue) fn add(&self, before: &GateCounts, after: &GateCounts) {
        // Write only if a count has changed, because all shards contend for these counters.
        if (before.duplicates, before.evictions) != (after.duplicates, after.evictions) {
            // Subtract with saturation, because the counts fall to zero when a mirrored queue leaves its group.
            self.duplicates.fetch_add(after.duplicates.saturating_sub(before.duplicates), Ordering::Relaxed);
            self.evictions.fetch_add(after.evictions.saturating_sub(before.evictions), Ordering::Relaxed);
        }
    }
}
