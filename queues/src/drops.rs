//! Counts the messages that a queue's limits remove, so that a tool can account for all messages that it has published
//! to the queue.

use crate::wire::{DecodeError, Reader, put_varint};

/// Totals since the queue was declared, or since an unreplicated queue's node started. Dead-lettered messages count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Drops {
    /// Messages that a length limit has evicted. Rejected publishes are not counted.
    pub evicted: u64,
    /// Messages whose own or whose queue's time to live has passed.
    pub expired: u64,
    /// How often a length limit was raised or cleared. Nothing else shows a limit that came and went.
    pub length_raises: u64,
    /// The same for the queue's time to live.
    pub ttl_raises: u64,
}

/// A queue's limits in messages and in bytes, and its time to live.
pub(crate) type Limits = [Option<u64>; 3];

impl Drops {
    pub(crate) fn count_raises(&mut self, old: Limits, new: Limits) {
        let [length, bytes, ttl]: [bool; 3] =
            std::array::from_fn(|at| new[at].unwrap_or(u64::MAX) > old[at].unwrap_or(u64::MAX));
        self.length_raises = self.length_raises.saturating_add(u64::from(length || bytes));
        self.ttl_raises = self.ttl_raises.saturating_add(u64::from(ttl));
    }

    pub(crate) fn count_eviction(&mut self) {
        self.evicted = self.evicted.saturating_add(1);
    }

    pub(crate) fn count_expiry(&mut self) {
        self.expired = self.expired.saturating_add(1);
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for count in [self.evicted, self.expired, self.length_raises, self.ttl_raises] {
            put_varint(out, count);
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Drops { evicted: r.varint()?, expired: r.varint()?, length_raises: r.varint()?, ttl_raises: r.varint()? })
    }
}
