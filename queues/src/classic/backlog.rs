//! How long messages have waited, and who sends them.

use warren_proto::ids::SessionRef;

use super::state::Machine;
use crate::ConsumerKey;
use crate::backlog::{Arrival, Depth, OldestDelivery, SEARCH_DEPTH};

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
        let is_empty = self.messages.ready() + self.messages.totals().held.messages == 0;
        self.arrivals.note(self.next_position, now_ms, is_empty);
    }

    /// The arrival of the oldest message that is ready or unacknowledged.
    pub fn oldest_arrival(&self) -> Option<Arrival> {
        let held = self.consumers.iter().flat_map(|c| c.held.iter().take(SEARCH_DEPTH));
        let oldest = held.map(|(_, held)| held.entry.position).chain(self.messages.lowest_position()).min()?;
        Some(self.arrivals.of(oldest).unwrap_or(Arrival::Restored))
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
