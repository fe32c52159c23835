//! A limit on the unsettled deliveries of all consumers of a session together (`basic.qos` with `global`).
//!
//! Queues do not know this limit, so the session enforces it and keeps a list of waiting consumers.
//! [`prefetch`](super::prefetch) tells the queues when to stop and resume deliveries.

use std::collections::VecDeque;
use std::time::Duration;

use warren_env::time::Instant;

/// The shortest time between two rounds of withholding, each of which costs a few requests per consumer. A fast client
/// fills its window thousands of times a second, and frees it again too soon for other clients to gain from a round.
const WITHHOLDING_INTERVAL: Duration = Duration::from_millis(100);

/// The prefetch limit that all consumers of a session share.
#[derive(Debug, Default)]
pub struct SharedWindow {
    /// The most unsettled deliveries; 0 is no limit.
    limit: u16,
    /// The unsettled deliveries that count against the limit.
    held: usize,
    /// Consumers whose deliveries were held back, in the order in which that happened.
    waiting: VecDeque<u32>,
    /// When the consumers were last *withheld*: their queues were asked to take back what the client had not seen.
    withheld_at: Option<Instant>,
}

impl SharedWindow {
    /// The limit; 0 = none.
    pub fn limit(&self) -> u16 {
        self.limit
    }

    /// Sets the limit; 0 = none.
    pub fn set_limit(&mut self, limit: u16) {
        self.limit = limit;
    }

    /// Caps a consumer's prefetch at the shared limit. The result is what its queue is told; 0 is no limit.
    pub fn cap(&self, prefetch: u16) -> u16 {
        [self.limit, prefetch].into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
    }

    /// Whether nothing more may be delivered.
    pub fn is_full(&self) -> bool {
        self.room() == 0
    }

    /// How many more deliveries there may be.
    pub fn room(&self) -> usize {
        if self.limit == 0 { usize::MAX } else { usize::from(self.limit).saturating_sub(self.held) }
    }

    /// Counts a delivery that has to be settled.
    pub fn taken(&mut self) {
        self.held += 1;
    }

    /// Frees the place of a settled delivery.
    pub fn settled(&mut self) {
        self.held = self.held.saturating_sub(1);
    }

    /// Queues a consumer whose delivery was held back. One that waits already keeps its place.
    pub fn wait(&mut self, consumer: u32) {
        if !self.waiting.contains(&consumer) {
            self.waiting.push_back(consumer);
        }
    }

    /// Whether any consumer waits for its turn.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Begins a round of withholding. Returns false if the last one was too recent.
    pub fn start_withholding(&mut self, now: Instant) -> bool {
        let is_due = self.withheld_at.is_none_or(|at| now >= at + WITHHOLDING_INTERVAL);
        if is_due {
            self.withheld_at = Some(now);
        }
        is_due
    }

    /// Removes the consumer that has waited longest.
    pub fn next_waiting(&mut self) -> Option<u32> {
        self.waiting.pop_front()
    }

    /// Checks that the window counts at least the `unsettled` deliveries of the consumers that share it.
    pub fn check_invariants(&self, unsettled: usize) {
        assert!(self.held >= unsettled, "the shared window misses a delivery, and would exceed its limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_share_the_limit_and_wait_in_turn() {
        let mut window = SharedWindow::default();
        (0..5).for_each(|_| window.taken());
        assert!(!window.is_full(), "without a limit");
        window.set_limit(6);
        assert_eq!(window.room(), 1);
        window.taken();
        assert!(window.is_full());
        window.wait(3);
        window.wait(1);
        window.wait(3);
        window.set_limit(2);
        (0..4).for_each(|_| window.settled());
        assert!(window.is_full(), "a lower limit counts what is held");
        window.settled();
        assert_eq!((window.room(), window.next_waiting(), window.next_waiting()), (1, Some(3), Some(1)));
        assert_eq!(window.next_waiting(), None);
    }
}
