//! Estimates how long the disk takes for a sync that has next to nothing to write.
//!
//! Only small batches are timed, and the estimate is the minimum of the recent samples. Any time above that is transfer
//! and queueing. A window sized by that time would cause more queueing, and so keep growing. Heavy traffic yields
//! samples too, because its entries go to blob files and its batches hold only pointers.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

const MAX_TIMED_BYTES: usize = 32 << 10;
const SAMPLES: usize = 32;

/// It is zero until there are enough samples.
#[derive(Default)]
pub(super) struct SyncLatency {
    samples_us: [AtomicU32; SAMPLES],
    count: AtomicUsize,
}

impl SyncLatency {
    pub fn record(&self, bytes: usize, elapsed: Duration) {
        if bytes <= MAX_TIMED_BYTES {
            let oldest = &self.samples_us[self.count.fetch_add(1, Relaxed) % SAMPLES];
            oldest.store(elapsed.as_micros().try_into().unwrap_or(u32::MAX), Relaxed);
        }
    }

    pub fn estimate(&self) -> Duration {
        let least = self.samples_us.iter().map(|sample| sample.load(Relaxed)).min();
        Duration::from_micros(least.unwrap_or_default().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_delay_of_small_batches_raises_the_estimate() {
        let latency = SyncLatency::default();
        let after = |count, bytes, ms| {
            (0..count).for_each(|_| latency.record(bytes, Duration::from_millis(ms)));
            latency.estimate().as_millis()
        };
        assert_eq!(after(SAMPLES, 100, 2), 2);
        assert_eq!(after(SAMPLES, 4 << 20, 40), 2);
        assert_eq!(after(SAMPLES - 1, 100, 9), 2);
        assert_eq!(after(1, 100, 9), 9);
        assert_eq!(after(1, 100, 1), 1);
    }
}
