//! Deduplication of purges: a retry must not drop what was published since the first attempt.

use std::collections::VecDeque;

use crate::wire::{DecodeError, Reader, put_varint};

/// How long a purge is remembered: longer than a caller retries and a request can be under way.
const RETENTION_MS: u64 = 300_000;
/// Bounds the memory of a queue that is purged in a loop, to 96 KiB.
const MAX_PURGES: usize = 4096;

#[derive(Debug, Clone)]
struct Purge {
    id: u64,
    count: u64,
    at_ms: u64,
}

/// The results of a queue's latest purges, by the id that the caller chose.
#[derive(Debug, Clone, Default)]
pub struct RecentPurges(VecDeque<Purge>);

impl RecentPurges {
    /// How many messages the purge dropped, if it was applied already.
    pub fn get(&self, id: u64) -> Option<u64> {
        self.0.iter().find(|purge| purge.id == id).map(|purge| purge.count)
    }

    /// The id of the latest purge. Only a later one makes the queue forget it.
    pub fn latest(&self) -> Option<u64> {
        self.0.back().map(|purge| purge.id)
    }

    /// Remembers a purge that dropped `count` messages, and forgets old ones.
    pub fn record(&mut self, id: u64, count: u64, now_ms: u64) {
        self.0.retain(|purge| now_ms.saturating_sub(purge.at_ms) < RETENTION_MS);
        if self.0.len() >= MAX_PURGES {
            self.0.pop_front();
        }
        self.0.push_back(Purge { id, count, at_ms: now_ms });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for field in self.0.iter().flat_map(|purge| [purge.id, purge.count, purge.at_ms]) {
            put_varint(out, field);
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let purges = (0..r.count(3)?).map(|_| Ok(Purge { id: r.varint()?, count: r.varint()?, at_ms: r.time()? }));
        purges.collect::<Result<_, _>>().map(RecentPurges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purges_are_bounded_in_number_and_age() {
        let mut purges = RecentPurges::default();
        (0..=MAX_PURGES as u64).for_each(|id| purges.record(id, 5, 0));
        assert_eq!((purges.get(0), purges.get(1)), (None, Some(5)));
        purges.record(0, 7, RETENTION_MS);
        assert_eq!((purges.get(0), purges.get(9)), (Some(7), None));
    }
}
