//! Predicts whether a deferrable request will soon be followed by one whose entry it can share.
//!
//! In a queue whose consumers keep up, publishes and acknowledgements alternate. If each acknowledgement waits for the
//! next publish, a message costs one entry instead of two. A *cycle* ends when an urgent request follows a deferrable
//! one, and the wait is granted only after a run of short cycles.

/// The longest cycle, and so the longest wait. It is well below the second after which a session resends a request.
pub(super) const MAX_CYCLE_MS: u64 = 250;
/// A run is steady once it has this many cycles and has lasted this long. A short burst predicts nothing.
const STEADY_CYCLES: u32 = 6;
const STEADY_MS: u64 = 500;
/// The next urgent request is overdue after this many times the longest recent cycle.
const TOLERANCE: u64 = 3;

/// The current run of cycles. Times are the node's, in ms.
#[derive(Default)]
pub(super) struct Cadence {
    cycles: u32,
    began_ms: u64,
    /// When the last cycle ended.
    last_ms: u64,
    /// The length of the longest cycle, which decays with each shorter one.
    longest_ms: u64,
    /// Whether a request was deferred since the last cycle ended.
    has_deferred: bool,
}

impl Cadence {
    /// Notes that only deferrable requests are queued. Returns until when an urgent one is expected, if it is.
    pub fn on_deferrable(&mut self, now_ms: u64) -> Option<u64> {
        self.has_deferred = true;
        if self.cycles < STEADY_CYCLES || self.last_ms < self.began_ms + STEADY_MS {
            return None;
        }

        let until_ms = self.last_ms + (TOLERANCE * self.longest_ms).min(MAX_CYCLE_MS);
        if now_ms >= until_ms {
            // End the run. A client may be waiting for the deferred request before it sends the next, and each wait
            // would then lengthen the following one.
            self.cycles = 0;
            return None;
        }
        Some(until_ms)
    }

    /// Notes that the queued requests cannot wait.
    pub fn on_urgent(&mut self, now_ms: u64) {
        if !std::mem::take(&mut self.has_deferred) {
            return;
        }

        let length_ms = now_ms.saturating_sub(self.last_ms).max(1);
        if self.cycles == 0 || length_ms > MAX_CYCLE_MS {
            *self = Cadence { began_ms: now_ms, ..Cadence::default() };
        } else {
            self.longest_ms = length_ms.max(self.longest_ms - self.longest_ms / 8);
        }
        self.cycles = self.cycles.saturating_add(1);
        self.last_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(cycles: u64, length_ms: u64) -> Cadence {
        let mut cadence = Cadence::default();
        for cycle in 0..cycles {
            cadence.on_deferrable(cycle * length_ms);
            cadence.on_urgent((cycle + 1) * length_ms);
        }
        cadence
    }

    #[test]
    fn only_a_steady_run_of_short_cycles_grants_a_wait() {
        assert_eq!(after(100, 10).on_deferrable(1001), Some(1030));
        assert_eq!(after(10, 200).on_deferrable(2001), Some(2000 + MAX_CYCLE_MS));
        assert_eq!(after(20, 10).on_deferrable(201), None, "a burst");
        assert_eq!(after(5, 200).on_deferrable(1001), None, "too few cycles");
        assert_eq!(after(10, 300).on_deferrable(3001), None, "long cycles");
    }

    #[test]
    fn a_wait_in_vain_ends_the_run() {
        let mut cadence = after(100, 10);
        assert_eq!(cadence.on_deferrable(1030), None);
        cadence.on_urgent(1031);
        assert_eq!(cadence.on_deferrable(1032), None);
    }
}
