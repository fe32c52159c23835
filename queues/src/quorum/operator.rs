//! What operators do to a queue: pause it, page through it, and delete messages from its middle.

use std::ops::Range;

use super::consumer::unnumbered;
use super::effects::Delivered;
use super::state::Queue;
use crate::selection::Page;

impl Queue {
    /// How many messages consumers could be given now.
    #[inline]
    pub(super) fn deliverable(&self) -> u64 {
        if self.is_stopped() { 0 } else { self.messages.ready() }
    }

    /// Whether a pause, the delivery rate or a full outbox of results holds all deliveries back.
    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.messages.gates().is_some_and(|gates| !gates.allows_delivery()) || self.has_too_many_results()
    }

    /// How many messages wait, ready or not, and an id above those of all messages so far.
    pub fn extent(&self) -> (u64, u64) {
        (self.messages.waiting(), self.applied.0.saturating_add(1))
    }

    /// The first `limit` waiting messages with these references, in the order of publishing.
    pub fn page(&self, references: Range<u64>, limit: usize) -> Vec<Delivered> {
        let mut page = Page::new(references, limit);
        self.messages.fill(&mut page);
        page.into_messages().map(|message| unnumbered(&message)).collect()
    }
}
