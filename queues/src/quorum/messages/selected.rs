//! Finding and deleting waiting messages by their references.
//!
//! The packed lanes are searched. Requeued, delayed and blocked messages are in no order of references, so each call
//! passes over all of them.

use std::collections::VecDeque;

use super::{Message, Messages, Pending};
use crate::selection::{Page, Selection};

/// Removes the wanted items. The others keep their order.
pub(super) fn extract<T: Clone>(list: &mut VecDeque<T>, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
    let wanted: Vec<T> = list.iter().filter(|item| is_wanted(item)).cloned().collect();
    if !wanted.is_empty() {
        list.retain(|item| !is_wanted(item));
    }
    wanted
}

impl Messages {
    /// Offers all messages that nobody holds to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        self.lanes.iter().for_each(|(_, fifo)| fifo.fill(page));
        let admitted = self.lanes.admitted().map(|(.., message)| message);
        for message in self.returns.iter().chain(self.delayed.values()).chain(admitted) {
            page.offer(message.reference.0, || message.clone());
        }
        if let Some(gates) = self.gates() {
            gates.messages().for_each(|pending| page.offer(pending.reference.0, || gates.groups.message(pending)));
        }
    }

    /// Drops those of the selected messages that nobody holds, and returns how many.
    pub fn delete(&mut self, selection: &Selection) -> u64 {
        let mut deleted = self.lanes.delete(selection);
        deleted.extend(extract(&mut self.returns, |message| selection.contains(message.reference.0)));
        deleted.iter().for_each(|message| self.left(message));
        for (_, message) in self.delayed.extract_if(.., |(_, reference), _| selection.contains(reference.0)) {
            self.totals.delayed_bytes -= u64::from(message.size);
            deleted.push(message);
        }
        if let Some(gates) = &mut self.gates {
            for pending in gates.scheduled.extract_if(.., |pending| selection.contains(pending.reference.0)) {
                gates.scheduled_bytes -= u64::from(pending.size);
                deleted.push(pending.message());
            }
            deleted.extend(gates.groups.delete(selection).iter().map(Pending::message));
        }
        // Groups go on only now, so that none advances to a selected message. They do so in the order of the log: where
        // chunks end differs between a member that has restored a snapshot and one that has not.
        deleted.sort_unstable_by_key(|message| message.reference);
        for message in &deleted {
            self.gone(message);
            self.depart(message.reference);
        }
        deleted.len() as u64
    }
}
