//! The last defence of a node's memory. An alarm only stops publishers; when memory goes on growing, the node stops creating
//! queues, bindings and whatever else clients can add.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use warren_env::time::Instant;

/// How long the memory must stay above the threshold. A few large messages pass it for a moment.
const MIN_DURATION: Duration = Duration::from_millis(200);

/// Whether this node's memory is nearly exhausted. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Exhaustion(Arc<AtomicBool>);

impl Exhaustion {
    /// Whether it is now.
    pub fn is_near(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Halfway between the watermark and all the memory that the process can have, but low enough to leave a `reserve`.
pub(super) fn threshold(watermark: u64, available: u64, reserve: u64) -> u64 {
    watermark.midpoint(available).max(watermark).min(available.saturating_sub(reserve))
}

/// Keeps an [`Exhaustion`] up to date.
pub(super) struct Watch {
    exhaustion: Exhaustion,
    above_since: Option<Instant>,
}

impl Watch {
    pub fn new(exhaustion: Exhaustion) -> Self {
        Watch { exhaustion, above_since: None }
    }

    /// Takes a measurement. The node is short if it is above `threshold`.
    pub fn observe(&mut self, resident: u64, threshold: u64, now: Instant) {
        self.above_since = self.above_since.or(Some(now)).filter(|_| resident > threshold);
        let is_near = self.above_since.is_some_and(|since| now.duration_since(since) >= MIN_DURATION);
        match (self.exhaustion.0.swap(is_near, Ordering::Relaxed), is_near) {
            (false, true) => {
                tracing::error!(resident, threshold, "memory is nearly exhausted: new objects are refused")
            }
            (true, false) => tracing::warn!(resident, threshold, "memory is no longer nearly exhausted"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_peak_refuses_nothing_and_a_lasting_one_does_until_it_ends() {
        let (exhaustion, start) = (Exhaustion::default(), Instant::now());
        let mut watch = Watch::new(exhaustion.clone());
        let seen = [(0, 90), (100, 80), (200, 90), (300, 90), (400, 81), (500, 80)].map(|(ms, resident)| {
            watch.observe(resident, threshold(60, 100, 10), start + Duration::from_millis(ms));
            exhaustion.is_near()
        });
        assert_eq!(seen, [false, false, false, false, true, false]);
        assert_eq!(threshold(60, 100, 30), 70);
    }
}
