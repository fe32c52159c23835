//! Finding and deleting waiting messages by their references.
//!
//! The packed bands are sorted by reference, and are searched directly. All other messages are found through
//! [indexes](super::lazy_index). The cost of a call is thus proportional to its page or selection.

use std::collections::BTreeMap;

use warren_proto::ids::Reference;

use super::lazy_index::Index;
use super::{Message, Messages, ReturnRule};
use crate::selection::{Page, Selection};

impl Messages {
    fn delayed_index(&self) -> &Index<u64> {
        self.delayed_index
            .get_or_build(self.delayed.len(), self.delayed.keys().map(|(at, reference)| (*reference, *at)))
    }

    /// When a message gets ready, if it waits only for its time.
    pub fn due_at(&self, reference: Reference) -> Option<u64> {
        self.delayed_index().get(reference).or_else(|| self.gates()?.scheduled_index().get(reference)).copied()
    }

    /// Offers the messages that nobody holds to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        self.bands.fill(page);
        self.returns.fill(page, |message| message);
        self.delayed_index().fill(page, |reference, at| self.delayed.get(&(*at, reference)).cloned());
        if let Some(gates) = self.gates() {
            gates.fill(page);
        }
    }

    /// Drops those of the selected messages that nobody holds, and returns how many.
    pub fn delete(&mut self, selection: &Selection) -> u64 {
        // Return before any index is built. Every cursor starts with an empty delete, and a cursor that only reads
        // needs no indexes on the other members.
        if selection.ids().is_empty() {
            return 0;
        }

        let mut deleted = self.take_selected(selection);

        // Advance the message groups only after all selected messages are removed, so that no group advances to one of
        // them. Sort into log order first, to stay deterministic: the order of removal depends on chunk boundaries,
        // which differ on a member that has restored a snapshot.
        deleted.sort_unstable_by_key(|message| message.reference);
        for message in &deleted {
            self.reclaim_message(message);
            self.depart(message.reference);
        }
        deleted.len() as u64
    }

    /// Removes the selected messages from their lists. Their deduplication keys stay, and their groups do not advance
    /// yet.
    pub(super) fn take_selected(&mut self, selection: &Selection) -> Vec<Message> {
        let mut deleted = self.bands.delete(selection);
        deleted.extend(self.returns.delete(selection));
        deleted.iter().for_each(|message| self.uncount_ready(message));

        deleted.extend(selection.references().filter_map(|reference| {
            let at = *self.delayed_index().get(reference)?;
            self.remove_delayed((at, reference))
        }));
        if let Some(gates) = &mut self.gates {
            deleted.extend(gates.delete(selection));
        }
        deleted
    }

    /// Requeues each waiting head behind the older messages that have come back to its group. Returns whether there was
    /// any.
    pub fn block_overtaking_heads(&mut self, rule: &ReturnRule) -> bool {
        let Some(gates) = self.gates() else { return false };
        let groups = gates.groups.iter();
        let overtaken = groups.filter(|(head, _, backlog)| backlog.front().is_some_and(|next| next.reference < *head));
        let due: BTreeMap<u64, Option<u64>> = overtaken.map(|(head, ..)| (head.0, self.due_at(head))).collect();
        if due.is_empty() {
            return false;
        }

        let tokens: BTreeMap<u64, _> = due.keys().map(|head| (*head, self.token_of(Reference(*head)))).collect();
        let mut heads = self.take_selected(&due.keys().copied().collect());
        heads.sort_unstable_by_key(|head| head.reference);
        for head in heads {
            let id = head.reference.0;
            let rule = ReturnRule { limit: None, deliver_at: due[&id], token: tokens[&id], ..*rule };
            self.restore_held(&head);
            let dead = self.requeue(head, &rule);
            debug_assert!(dead.is_none());
        }
        true
    }
}
