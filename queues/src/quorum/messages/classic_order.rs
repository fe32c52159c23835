//! The order of a mirrored queue: by priority and then by age, for requeued messages too.

use std::cmp::Reverse;
use std::collections::VecDeque;

use warren_proto::ids::{MachineVersion, Reference};

use super::{Message, Messages};

/// Requeued messages that one insertion may shift. Beyond that, one sort follows all requeues of the command.
const MAX_SHIFT: usize = 4096;

fn rank(message: &Message) -> (Reverse<u8>, Reference) {
    (Reverse(message.priority()), message.reference)
}

impl Messages {
    /// `None` gives the order of a quorum queue.
    pub fn set_max_priority(&mut self, max_priority: Option<u8>) {
        self.bands.max_priority = max_priority;
    }

    /// Serves the messages from before this place in the log ahead of all priorities.
    pub fn set_converted_at(&mut self, converted_at: Option<Reference>) {
        self.bands.converted_at = converted_at;
    }

    /// [`Message::carry_over_failures`] for all that are requeued. A mirrored queue delays none.
    pub fn carry_over_failures(&mut self) {
        let mut returns: VecDeque<Message> = self.returns.iter().cloned().collect();
        returns.iter_mut().for_each(Message::carry_over_failures);
        self.returns = returns.into();
    }

    pub(super) fn return_in_order(&mut self, message: Message) {
        if !self.unsorted
            && let Some(at) = self.returns.position_near_an_end(MAX_SHIFT, |other| rank(other) < rank(&message))
        {
            return self.returns.insert(at, message);
        }
        self.unsorted = true;
        self.returns.push_back(message);
    }

    #[inline]
    pub fn sort_returns(&mut self) {
        if std::mem::take(&mut self.unsorted) {
            self.returns.sort_by_key(rank);
        }
    }

    /// The next message of a queue with priorities. It remembers its priority, in case it comes back.
    pub(super) fn take_by_priority(&mut self, version: MachineVersion) -> Option<Message> {
        let highest = self.bands.lengths().next().map_or(0, |(priority, _)| priority);
        let returned = self.returns.pop_front_if(|message| message.priority() >= highest);
        returned.or_else(|| Some(self.bands.take(version)?.with_priority(highest)))
    }
}
