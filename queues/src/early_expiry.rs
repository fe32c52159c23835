//! Finds the messages that expire before a message ahead of them, in a packed FIFO whose ids ascend.
//!
//! A packed message takes a few bytes, so an index entry for each would multiply a backlog's memory. Instead, each
//! stretch of some thousand ids has one lower bound on its expiry times, and a *sweep* decodes the stretches whose bound
//! has passed. Messages that expire in their order, as they do with one TTL, get no bound and are never swept.
//!
//! The bounds may be too early and may differ between replicas. What a sweep finds depends on the messages alone.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::selection::Selection;

/// A sweep may decode all ready messages, so sweeps are 1 ms apart for each this many of them. That keeps the share of
/// time spent on sweeps independent of the queue's length. It is a replicated rule.
const MESSAGES_PER_MS: u64 = 2048;

fn sweep_interval_ms(ready: u64) -> u64 {
    (ready / MESSAGES_PER_MS).next_power_of_two()
}

/// The latest expiry time that a sweep at `now_ms` removes from a queue with so many ready messages.
pub(crate) fn sweep_cutoff(now_ms: u64, ready: u64) -> u64 {
    now_ms - now_ms % sweep_interval_ms(ready)
}

/// The first time whose [`sweep_cutoff`] covers `expiry_ms`.
pub(crate) fn sweep_time(expiry_ms: u64, ready: u64) -> u64 {
    expiry_ms.checked_next_multiple_of(sweep_interval_ms(ready)).unwrap_or(u64::MAX)
}

/// The latest expiry time in a FIFO, or a later one. A message without a TTL counts as `u64::MAX`.
#[derive(Debug, Default, Clone)]
pub(crate) struct LatestExpiry {
    expiry_ms: u64,
    /// The messages that set `expiry_ms` have no higher id than this.
    id: u64,
    /// The latest expiry time behind `id`. It takes over once those messages have left, so that one message without a
    /// TTL does not make all later ones early in a queue that is never empty.
    behind_ms: u64,
}

impl LatestExpiry {
    /// Notes a message that is appended behind the FIFO's `head`. Returns whether it may expire before one ahead of it.
    #[inline]
    pub fn append(&mut self, id: u64, expiry_ms: u64, head: Option<u64>) -> bool {
        match head {
            None => self.expiry_ms = 0,
            Some(head) if head > self.id => {
                *self = LatestExpiry { expiry_ms: self.behind_ms, id: id.saturating_sub(1), behind_ms: 0 };
            }
            Some(_) => {}
        }

        let is_early = expiry_ms < self.expiry_ms;
        if is_early {
            self.behind_ms = self.behind_ms.max(expiry_ms);
        } else {
            *self = LatestExpiry { expiry_ms, id, behind_ms: 0 };
        }
        is_early
    }
}

#[derive(Debug, Clone, Copy)]
struct Stretch {
    /// One more than the highest id that was marked.
    end: u64,
    earliest_ms: u64,
}

/// Lower bounds on the expiry times of marked messages.
#[derive(Debug, Default, Clone)]
pub(crate) struct ExpiryBounds {
    /// By their first ids. They do not overlap.
    stretches: BTreeMap<u64, Stretch>,
    earliest_ms: Option<u64>,
}

impl ExpiryBounds {
    /// No marked message expires before this time.
    #[inline]
    pub fn earliest_ms(&self) -> Option<u64> {
        self.earliest_ms
    }

    /// Marks a message of the stretch that begins at the id `start`. No message below the id `lowest` is left.
    pub fn mark(&mut self, start: u64, id: u64, expiry_ms: u64, lowest: u64) {
        while self.stretches.first_key_value().is_some_and(|(_, first)| first.end <= lowest) {
            self.stretches.pop_first();
        }

        let stretch = self.stretches.entry(start).or_insert(Stretch { end: 0, earliest_ms: expiry_ms });
        stretch.end = stretch.end.max(id.saturating_add(1));
        stretch.earliest_ms = stretch.earliest_ms.min(expiry_ms);
        self.earliest_ms = Some(self.earliest_ms.map_or(expiry_ms, |earliest_ms| earliest_ms.min(expiry_ms)));
    }

    /// Returns the first `limit` messages of the due stretches that expire by `cutoff_ms`, which the caller must remove.
    /// `read` gives the id and expiry time of each message in a range of ids.
    pub fn sweep<I>(&mut self, cutoff_ms: u64, limit: usize, read: impl Fn(Range<u64>) -> I) -> Selection
    where
        I: Iterator<Item = (u64, u64)>,
    {
        let mut expired = Vec::new();
        self.stretches.retain(|start, stretch| {
            if stretch.earliest_ms > cutoff_ms || expired.len() == limit {
                return true;
            }

            stretch.earliest_ms = u64::MAX;
            for (id, expiry_ms) in read(*start..stretch.end) {
                if expiry_ms <= cutoff_ms && expired.len() < limit {
                    expired.push(id);
                } else {
                    stretch.earliest_ms = stretch.earliest_ms.min(expiry_ms);
                }
            }
            stretch.earliest_ms != u64::MAX
        });

        self.earliest_ms = self.stretches.values().map(|stretch| stretch.earliest_ms).min();
        expired.into_iter().collect()
    }

    /// Bytes of memory taken. The nodes of the map are about half full.
    pub fn memory(&self) -> usize {
        2 * self.stretches.len() * size_of::<(u64, Stretch)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_queue_is_swept_less_often() {
        assert_eq!([0, 4095, 4096, 1_000_000].map(sweep_interval_ms), [1, 1, 2, 512]);
        assert_eq!([1023, 1024].map(|now_ms| sweep_cutoff(now_ms, 1_000_000)), [512, 1024]);
        assert_eq!([513, 1024, u64::MAX].map(|expiry_ms| sweep_time(expiry_ms, 1_000_000)), [1024, 1024, u64::MAX]);
    }

    #[test]
    fn messages_are_early_only_while_one_that_lives_longer_may_be_ahead() {
        let mut latest = LatestExpiry::default();
        assert!(!latest.append(1, 100, None));
        assert!(!latest.append(2, u64::MAX, Some(1)));
        assert!(latest.append(3, 300, Some(2)));
        assert!(latest.append(4, 200, Some(3)), "message 3 is still ahead");
        assert!(!latest.append(5, 300, Some(3)));
        assert!(!latest.append(6, 50, None));
    }
}
