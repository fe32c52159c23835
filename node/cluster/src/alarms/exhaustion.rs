//! Detects that a node's memory is nearly exhausted. An alarm only stops publishers; when memory goes on growing, the
//! node stops creating queues, bindings and whatever else clients can add.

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
    /// Whether new objects must be refused.
    pub fn is_near(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Resident sizes in bytes above which memory is nearly exhausted.
#[derive(Clone, Copy)]
pub(super) struct Thresholds {
    /// The threshold that applies once the resident size has been above it for [`MIN_DURATION`].
    pub lasting: u64,
    /// The threshold that applies at once, since a client could use up the remaining memory within [`MIN_DURATION`].
    immediate: u64,
}

impl Thresholds {
    /// `immediate` leaves an eighth of the `available` memory free, and the `reserve` besides. `lasting` is halfway
    /// between the watermark and `available`, but never above `immediate`.
    pub fn new(watermark: u64, available: u64, reserve: u64) -> Self {
        let immediate = (available / 8 * 7).max(watermark).saturating_sub(reserve);
        Thresholds { lasting: watermark.midpoint(available).max(watermark).min(immediate), immediate }
    }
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

    /// Takes a measurement.
    pub fn observe(&mut self, resident: u64, Thresholds { lasting: threshold, immediate }: Thresholds, now: Instant) {
        self.above_since = self.above_since.or(Some(now)).filter(|_| resident > threshold);
        let is_near =
            resident > immediate || self.above_since.is_some_and(|since| now.duration_since(since) >= MIN_DURATION);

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
    fn only_a_lasting_or_a_very_high_peak_refuses_objects() {
        let exhaustion = Exhaustion::default();
        let start = Instant::now();
        let mut watch = Watch::new(exhaustion.clone());
        let seen =
            [(0, 650), (100, 600), (200, 650), (300, 650), (400, 601), (500, 600), (501, 691)].map(|(ms, resident)| {
                watch.observe(resident, Thresholds::new(400, 800, 10), start + Duration::from_millis(ms));
                exhaustion.is_near()
            });
        assert_eq!(seen, [false, false, false, false, true, false, true]);
        assert_eq!(Thresholds::new(400, 800, 300).lasting, 400);
    }
}
