//! What operators do to a queue: pause it, page through it, and delete messages from its middle.

use std::ops::Range;

use super::entry::Entry;
use super::state::Machine;
use crate::pause::PauseEpoch;
use crate::selection::{Page, Selection};

impl Machine {
    /// Stops or resumes deliveries, unless the queue has seen a later epoch.
    pub fn set_pause(&mut self, epoch: PauseEpoch) {
        self.pause = self.pause.max(epoch);
    }

    /// How many messages consumers could be given now.
    #[inline]
    pub(super) fn deliverable(&self) -> u64 {
        if self.pause.is_paused() { 0 } else { self.messages.ready() }
    }

    /// How many messages are ready, and an id above those of all messages so far.
    pub fn extent(&self) -> (u64, u64) {
        (self.messages.ready(), self.next_position)
    }

    /// The first `limit` ready messages with these positions, in the order of publishing.
    pub fn page(&self, positions: Range<u64>, limit: usize) -> Vec<Entry> {
        let mut page = Page::new(positions, limit);
        self.messages.fill(&mut page);
        page.into_messages().collect()
    }

    /// Drops those of the selected messages that are ready, and returns how many. All others stay as they are.
    pub fn delete(&mut self, selection: &Selection) -> u64 {
        let deleted: Selection = self.messages.delete(selection).iter().map(|entry| entry.position).collect();
        deleted.ids().iter().for_each(|position| self.departures.remove(*position));
        deleted.ids().len() as u64
    }
}
