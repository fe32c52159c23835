//! One message outside the packed bands.

use bytes::Bytes;
use warren_proto::ids::Reference;

use crate::annotations::Annotations;
use crate::quorum::config::Config;

/// A point in time in ms, or none, in six bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::quorum) struct When([u8; 6]);

impl When {
    pub const NEVER: When = When([0; 6]);
    const MAX: u64 = (1 << 48) - 1;

    /// Clamps the time to what six bytes hold. 0 stands for none, so it becomes 1.
    pub fn at(ms: u64) -> Self {
        let [a, b, c, d, e, f, ..] = ms.clamp(1, Self::MAX).to_le_bytes();
        When([a, b, c, d, e, f])
    }

    pub fn get(self) -> Option<u64> {
        let [a, b, c, d, e, f] = self.0;
        Some(u64::from_le_bytes([a, b, c, d, e, f, 0, 0])).filter(|ms| *ms != 0)
    }

    /// The time, or the end of time for none.
    #[inline]
    pub fn or_max(self) -> u64 {
        self.get().unwrap_or(u64::MAX)
    }

    /// Whether it has come.
    pub fn is_past(self, now_ms: u64) -> bool {
        self.get().is_some_and(|at| at <= now_ms)
    }
}

impl From<Option<u64>> for When {
    fn from(ms: Option<u64>) -> Self {
        ms.map_or(When::NEVER, When::at)
    }
}

impl std::fmt::Debug for When {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

/// Fields that most messages lack. They are boxed to keep a [`Message`] small.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::quorum) struct Extra {
    /// Failed deliveries in the queues that it came from.
    pub carried: u32,
    pub annotations: Annotations,
    /// The message's priority in a mirrored queue; 0 in other queues.
    pub priority: u8,
    /// How many of its latest deliveries in a row ended with their consumer. From version 10.
    pub crashes: u8,
}

/// A message outside the packed bands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::quorum) struct Message {
    pub reference: Reference,
    pub extra: Option<Box<Extra>>,
    /// Bytes of body.
    pub size: u32,
    /// Times that it was requeued.
    pub acquired_count: u32,
    /// The requeues that count as failed, in this queue: what the delivery limit looks at.
    pub delivery_count: u32,
    /// When its time to live ends.
    pub expiry: When,
    /// While a consumer holds it: when that consumer times out.
    pub deadline: When,
}

const _: () = assert!(size_of::<Message>() == 40);

impl Message {
    /// A message that was never handed out.
    pub fn fresh(reference: Reference, size: u32, carried: u32, expiry: When) -> Self {
        let extra = (carried > 0).then(|| Box::new(Extra { carried, ..Extra::default() }));
        Message { reference, extra, size, acquired_count: 0, delivery_count: 0, expiry, deadline: When::NEVER }
    }

    /// Failed deliveries in the queues that it came from.
    pub fn carried(&self) -> u32 {
        self.extra.as_ref().map_or(0, |extra| extra.carried)
    }

    /// Its priority in a mirrored queue; 0 in others.
    pub fn priority(&self) -> u8 {
        self.extra.as_ref().map_or(0, |extra| extra.priority)
    }

    pub fn with_priority(mut self, priority: u8) -> Self {
        if priority > 0 {
            self.extra.get_or_insert_default().priority = priority;
        }
        self
    }

    /// How many of its latest deliveries in a row ended with their consumer.
    #[inline]
    pub fn crashes(&self) -> u8 {
        self.extra.as_ref().map_or(0, |extra| extra.crashes)
    }

    pub fn set_crashes(&mut self, crashes: u8) {
        if crashes != self.crashes() {
            self.extra.get_or_insert_default().crashes = crashes;
        }
    }

    /// Whether it has failed more often than the default delivery limit allows.
    pub fn is_poison(&self) -> bool {
        self.delivery_count > Config::DEFAULT_DELIVERY_LIMIT
    }

    /// What consumers noted on it.
    pub fn annotations(&self) -> Option<&Annotations> {
        self.extra.as_ref().map(|extra| &extra.annotations).filter(|annotations| !annotations.is_empty())
    }

    /// Failed deliveries in all queues.
    pub fn total_delivery_count(&self) -> u32 {
        self.carried().saturating_add(self.delivery_count)
    }

    /// Counts a requeue or a rejection.
    pub fn count(&mut self, failed: bool) {
        self.acquired_count = self.acquired_count.saturating_add(1);
        self.delivery_count = self.delivery_count.saturating_add(u32::from(failed));
    }

    /// Counts its failed deliveries so far as those of an earlier queue, which the delivery limit ignores.
    pub fn carry_over_failures(&mut self) {
        if self.delivery_count > 0 {
            self.extra.get_or_insert_default().carried = self.total_delivery_count();
            self.delivery_count = 0;
        }
    }

    /// Adds a consumer's annotations. With a `command`, their values stay in the log.
    pub fn annotate(&mut self, notes: &[(Bytes, Bytes)], command: Option<Reference>) {
        if !notes.is_empty() {
            self.extra.get_or_insert_default().annotations.extend(notes, command);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_bytes_hold_any_time_that_a_clock_can_show() {
        assert_eq!(When::NEVER.get(), None);
        assert_eq!(When::at(0).get(), Some(1));
        assert_eq!(When::at(1_900_000_000_123).get(), Some(1_900_000_000_123));
        assert_eq!(When::at(u64::MAX).get(), Some(When::MAX));
        assert!(When::at(5).is_past(5) && !When::at(5).is_past(4) && !When::NEVER.is_past(u64::MAX));
    }
}
