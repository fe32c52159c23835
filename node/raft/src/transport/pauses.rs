//! Records the recent periods in which this node was stalled, or in which a peer was suspected.
//!
//! The clients of such a node can do nothing, so a limit on their inactivity must leave those times out.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use warren_env::time::Instant;

use super::{BEAT_INTERVAL, Transport};

/// Pauses that are remembered. Older ones count as ordinary time.
const MAX_PAUSES: usize = 1024;
/// A round of heartbeats that is later than this shows a pause of this process.
const STALL: Duration = Duration::from_millis(400);

pub(super) struct Pauses {
    /// Disjoint, oldest first.
    past: VecDeque<Range<Instant>>,
    checked_at: Instant,
    /// The time from `checked_at` until the next check is due.
    interval: Duration,
}

impl Pauses {
    pub(super) fn new(now: Instant) -> Self {
        Pauses { past: VecDeque::new(), checked_at: now, interval: BEAT_INTERVAL }
    }

    /// Notes that this process runs, and since when a peer that is still suspected has been silent. The next check
    /// is due after `interval`.
    pub(super) fn check(&mut self, now: Instant, suspected_since: Option<Instant>, interval: Duration) {
        let start = self.stalled_since(now).into_iter().chain(suspected_since).min();
        self.checked_at = now;
        self.interval = interval;
        let Some(mut start) = start else { return };

        while let Some(last) = self.past.back().filter(|last| last.end >= start) {
            start = start.min(last.start);
            self.past.pop_back();
        }
        if self.past.len() == MAX_PAUSES {
            self.past.pop_front();
        }
        self.past.push_back(start..now);
    }

    fn stalled_since(&self, now: Instant) -> Option<Instant> {
        (now.saturating_duration_since(self.checked_at) > self.interval + STALL).then_some(self.checked_at)
    }

    fn within(&self, period: Duration, now: Instant) -> Duration {
        // Include a stall that is not recorded yet: after a stall, the caller's timer may fire before the next periodic
        // check.
        let unchecked = self.stalled_since(now).map(|since| since..now);
        let age = |at: Instant| now.saturating_duration_since(at).min(period);
        self.past.iter().chain(&unchecked).map(|pause| age(pause.start).saturating_sub(age(pause.end))).sum()
    }
}

impl Transport {
    /// For how much of the last `period` this process stood still or a peer was suspected.
    pub fn paused_within(&self, period: Duration) -> Duration {
        self.inner.pauses.lock().within(period, Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_and_suspicions_count_once_and_only_within_the_period() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pauses = Pauses::new(start);
        for ms in (100..=3000).step_by(100) {
            pauses.check(at(ms), (1500..=2000).contains(&ms).then_some(at(1000)), BEAT_INTERVAL);
        }
        let within = |pauses: &Pauses, period, now| pauses.within(Duration::from_millis(period), at(now)).as_millis();
        assert_eq!([500, 1200, 9000].map(|period| within(&pauses, period, 3000)), [0, 200, 1000]);

        assert_eq!(within(&pauses, 9000, 8000), 6000);
        pauses.check(at(8000), Some(at(7000)), 5 * BEAT_INTERVAL);
        assert_eq!(within(&pauses, 9000, 8000), 6000);
        assert_eq!(within(&pauses, 600, 8600), 0, "an idle node is not stalled");
    }
}
