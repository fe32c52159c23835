//! How long messages have waited, and who sends them.

use warren_proto::ids::{Reference, SessionRef};

use super::messages::{Message, When};
use super::state::Queue;
use crate::ConsumerKey;
use crate::backlog::{Arrival, Depth, OldestDelivery, Outlook, SEARCH_DEPTH};

impl Queue {
    /// How far consumers are behind, in constant time.
    pub fn depth(&self) -> Depth {
        let totals = self.messages.totals();
        Depth { ready: self.deliverable(), held: totals.held, held_bytes: totals.held_bytes }
    }

    /// Counts the expiry times and failed deliveries that may get messages dead-lettered later. This reads each message
    /// outside the packed bands, so it is too slow for listings.
    pub fn outlook(&self) -> Outlook {
        let pending = self.messages.gates().into_iter().flat_map(|gates| gates.never_ready());
        let expiries = self.not_ready().map(|message| message.expiry).chain(pending.map(|pending| pending.expiry));
        let expiring = self.messages.expiring() + expiries.filter(|expiry| *expiry != When::NEVER).count() as u64;
        Outlook { expiring, most_failures: self.unpacked().map(|message| message.delivery_count).max().unwrap_or(0) }
    }

    /// The messages that are held, wait for a retry, or are blocked in a fair group.
    fn not_ready(&self) -> impl Iterator<Item = &Message> {
        let held = self.consumers.iter().flat_map(|consumer| consumer.held.iter()).map(|(_, message)| message);
        let blocked = self.messages.gates().into_iter().flat_map(|gates| gates.optional.fair.messages());
        held.chain(self.messages.delayed().values()).chain(blocked)
    }

    /// All messages that may have been delivered before.
    pub(super) fn unpacked(&self) -> impl Iterator<Item = &Message> {
        let admitted = self.messages.bands().admitted().map(|(.., message)| message);
        let blocked = self.messages.gates().into_iter().flat_map(|gates| gates.groups.requeued.values());
        self.not_ready().chain(self.messages.returns().iter()).chain(admitted).chain(blocked)
    }

    /// When a message arrived. Its log entry has that time, unless a conversion has copied the message there.
    pub fn arrival_of(&self, message: Reference) -> Arrival {
        let mirror = self.mirror.as_ref().filter(|mirror| message <= mirror.last_copy);
        mirror.and_then(|mirror| mirror.arrivals.of(message.0)).unwrap_or(Arrival::InLog(message.index()))
    }

    /// The few ready or unacknowledged messages that may have waited longest, in the order of their publishing. The
    /// first has, unless it was delayed, which only its log entry tells.
    pub fn longest_waiting(&self) -> Vec<Reference> {
        let bands = self.messages.bands();
        let fresh = bands.iter().filter_map(|(_, fifo)| fifo.head());
        let admitted = bands.admitted().take(SEARCH_DEPTH).map(|(_, _, message)| message.reference);
        let returned = self.messages.returns().iter().take(SEARCH_DEPTH).map(|message| message.reference);
        let held = self.consumers.iter().flat_map(|c| c.held.iter().take(SEARCH_DEPTH)).map(|(_, m)| m.reference);
        let first_admitted = bands.admitted().next().map(|(_, _, message)| message.reference);

        let candidates = [fresh.min(), admitted.min(), first_admitted, returned.min(), held.min()];
        let mut candidates: Vec<Reference> = candidates.into_iter().flatten().collect();
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// The delivery that a consumer has held the longest.
    pub fn oldest_delivery(&self, key: ConsumerKey) -> Option<OldestDelivery> {
        let consumer = self.consumers.get(key)?;
        let (msg_id, message) = consumer.held.first()?;
        let at_ms = message.deadline.get().zip(consumer.timeout_ms).and_then(|(due, timeout)| due.checked_sub(timeout));
        Some(OldestDelivery { consumer: key, msg_id, at_ms })
    }

    /// The sessions that have published.
    pub fn publishers(&self) -> impl Iterator<Item = SessionRef> {
        self.sessions.publishing()
    }
}
