//! Counts dead letters that reach no queue although a dead-letter exchange is configured.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

/// Shortest interval between two warnings of one cause.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Why a dead letter was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropCause {
    /// The dead-letter exchange does not exist.
    NoExchange,
    /// No binding matches.
    Unroutable,
    /// The message would only return to queues that it was dead-lettered from.
    Cycle,
    /// A target refused the message or is gone, or the source queue was deleted and its drain timed out.
    Refused,
    /// Its stored form is corrupt.
    Unreadable,
    /// Too many dead letters wait to be published.
    Overload,
    /// The queue's dead-letter exchange was removed just as the message died. This happens only at machine versions
    /// without an outbox.
    StrategyChanged,
    /// An operator discarded it while it waited.
    Discarded,
}

/// The causes as metrics and logs name them, in the order of the variants.
const NAMES: [&str; 8] =
    ["no_exchange", "unroutable", "cycle", "refused", "unreadable", "overload", "strategy_changed", "discarded"];

impl DropCause {
    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// Dropped dead letters since this node started.
#[derive(Default)]
pub struct Drops {
    counts: [AtomicU64; NAMES.len()],
    warned_at: [Mutex<Option<Instant>>; NAMES.len()],
}

impl Drops {
    /// The count of each cause, by its name.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.counts.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// Counts drops. Returns the cause's name if a warning is due.
    pub(super) fn add(&self, cause: DropCause, count: u64) -> Option<&'static str> {
        self.counts[cause as usize].fetch_add(count, Ordering::Relaxed);
        let mut warned_at = self.warned_at[cause as usize].lock();
        if warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return None;
        }
        *warned_at = Some(Instant::now());
        Some(cause.name())
    }
}
