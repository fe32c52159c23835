//! How long messages have waited, and who sends them.

use warren_proto::ids::SessionRef;

use super::state::Machine;
use crate::ConsumerKey;
use crate::backlog::{Arrival, Depth, OldestDelivery, SEARCH_DEPTH};

/// Messages that arrive within this time share a mark.
const MARK_INTERVAL_MS: u64 = 1000;
/// Marks of one queue: 4 KiB, which keep every age within a tenth over days of backlog.
const MAX_MARKS: usize = 256;

/// The time at which the messages from a position on began to arrive.
#[derive(Debug, Clone, Copy)]
struct Mark {
    position: u64,
    at_ms: u64,
}

/// Times of arrival by position. A time in every entry would double the memory of a backlog.
#[derive(Debug, Default)]
pub(super) struct Arrivals(Vec<Mark>);

impl Arrivals {
    fn is_due(&self, now_ms: u64) -> bool {
        self.0.last().is_none_or(|last| now_ms.saturating_sub(last.at_ms) >= MARK_INTERVAL_MS)
    }

    fn push(&mut self, mark: Mark) {
        if self.0.len() == MAX_MARKS {
            // Removing a mark joins two spans. Choose the pair that is shortest relative to its age, which adds the
            // least relative error.
            let error = |at: &usize| {
                let start = self.0[at - 1].at_ms;
                let end = self.0[at + 1].at_ms;
                (end - start).saturating_mul(1000) / (mark.at_ms - end)
            };
            if let Some(at) = (1..MAX_MARKS - 1).min_by_key(error) {
                self.0.remove(at);
            }
        }
        self.0.push(mark);
    }

    fn of(&self, position: u64) -> Arrival {
        let before = &self.0[..self.0.partition_point(|mark| mark.position <= position)];
        before.last().map_or(Arrival::Restored, |mark| Arrival::At(mark.at_ms))
    }
}

impl Machine {
    /// How far consumers are behind, in constant time.
    pub fn depth(&self) -> Depth {
        let held = &self.messages.totals().held;
        Depth { ready: self.deliverable(), held: held.messages, held_bytes: held.bytes }
    }

    /// Counts the messages that may expire and so be dead-lettered later, in constant time.
    pub fn outlook(&self) -> crate::Outlook {
        let totals = self.messages.totals();
        crate::Outlook { expiring: totals.ready.expiring + totals.held.expiring, most_failures: 0 }
    }

    /// Notes the time of the message that gets the next position.
    pub(super) fn note_arrival(&mut self, now_ms: u64) {
        if self.arrivals.is_due(now_ms) {
            if self.messages.ready() + self.messages.totals().held.messages == 0 {
                self.arrivals = Arrivals::default();
            }
            self.arrivals.push(Mark { position: self.next_position, at_ms: now_ms });
        }
    }

    /// The arrival of the oldest message that is ready or unacknowledged.
    pub fn oldest_arrival(&self) -> Option<Arrival> {
        let held = self.consumers.iter().flat_map(|c| c.held.iter().take(SEARCH_DEPTH));
        let oldest = held.map(|(_, held)| held.entry.position).chain(self.messages.lowest_position()).min()?;
        Some(self.arrivals.of(oldest))
    }

    /// The delivery that a consumer has held the longest.
    pub fn oldest_delivery(&self, key: ConsumerKey) -> Option<OldestDelivery> {
        let (msg_id, held) = self.consumers.get(key)?.held.first()?;
        Some(OldestDelivery { consumer: key, msg_id, at_ms: Some(held.since_ms) })
    }

    /// The sessions that have published.
    pub fn publishers(&self) -> impl Iterator<Item = SessionRef> {
        self.sessions.publishing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_arrivals_takes_bounded_room_and_keeps_ages_within_a_tenth() {
        const DAY_S: u64 = 86_400;
        let mut arrivals = Arrivals::default();
        (1..DAY_S).for_each(|second| arrivals.push(Mark { position: second, at_ms: second * 1000 }));
        assert_eq!((arrivals.0.len(), arrivals.of(0)), (MAX_MARKS, Arrival::Restored));
        for second in 1..DAY_S {
            let Arrival::At(at_ms) = arrivals.of(second) else { panic!("no mark for {second}") };
            assert!(second - at_ms / 1000 <= (DAY_S - second) / 10, "{second} counts as {at_ms}");
        }
    }
}
