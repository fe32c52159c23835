//! A session's consumers, by their numbers, their queues and their tags.

use std::collections::BTreeSet;
use std::ops::{Deref, Index, IndexMut};

use bytes::Bytes;
use rustc_hash::FxHashMap;
use slab::Slab;
use smallvec::SmallVec;
use warren_proto::ids::GroupId;

use super::consumer::{SessionConsumer, client_tag};
use super::flow::stall::StallTimer;

/// The consumers of a session. A cancelled consumer stays here until its client has settled all its deliveries.
///
/// Invariant: every consumer is listed in `by_queue`. Every entry of `by_tag` points to a consumer that has this tag
/// and has not ended.
#[derive(Default)]
pub(in crate::session) struct Consumers {
    all: Slab<SessionConsumer>,
    by_queue: BTreeSet<(GroupId, usize)>,
    /// The numbers of the consumers that have not ended, by their clients' tags.
    by_tag: FxHashMap<Bytes, u32>,
}

impl Consumers {
    pub fn insert(&mut self, consumer: SessionConsumer) -> usize {
        self.by_queue.insert((consumer.group, self.all.vacant_key()));
        self.all.insert(consumer)
    }

    pub fn remove(&mut self, number: usize) -> SessionConsumer {
        let consumer = self.all.remove(number);
        self.by_queue.remove(&(consumer.group, number));
        if self.all.is_empty() && self.all.capacity() > 16 {
            self.all = Slab::new();
        }
        consumer
    }

    pub fn remove_if(&mut self, unwanted: impl Fn(&SessionConsumer) -> bool) {
        let numbers: Vec<_> = self.all.iter().filter(|(_, consumer)| unwanted(consumer)).map(|(at, _)| at).collect();
        numbers.into_iter().for_each(|number| drop(self.remove(number)));
    }

    pub fn get_mut(&mut self, number: usize) -> Option<&mut SessionConsumer> {
        self.all.get_mut(number)
    }

    pub fn iter_mut(&mut self) -> slab::IterMut<'_, SessionConsumer> {
        self.all.iter_mut()
    }

    /// The consumers of one queue, with their numbers.
    pub fn of(&self, group: GroupId) -> impl Iterator<Item = (usize, &SessionConsumer)> {
        self.by_queue.range((group, 0)..=(group, usize::MAX)).map(|(_, number)| (*number, &self.all[*number]))
    }

    /// The queue of each consumer.
    pub fn queues(&self) -> impl Iterator<Item = GroupId> {
        self.by_queue.iter().map(|(group, _)| *group)
    }

    /// Changes the consumers of one queue that were not cancelled.
    pub fn update_live(&mut self, group: GroupId, mut change: impl FnMut(&mut SessionConsumer)) {
        for (_, number) in self.by_queue.range((group, 0)..=(group, usize::MAX)) {
            if !self.all[*number].cancelled {
                change(&mut self.all[*number]);
            }
        }
    }

    pub fn remove_of(&mut self, group: GroupId) {
        let numbers: SmallVec<usize, 4> = self.of(group).map(|(number, _)| number).collect();
        for number in numbers {
            // Free the tag too. It is still registered if the consumer subscribed after the session learned that the
            // queue was deleted.
            let tag = self.remove(number).tag;
            if self.number_of(&tag) == Some(number as u32) {
                self.by_tag.remove(&tag);
            }
        }
    }

    /// Adds a consumer, registers its tag, and returns its number.
    pub fn subscribe(&mut self, consumer: SessionConsumer) -> u32 {
        let tag = consumer.tag.clone();
        let number = self.insert(consumer) as u32;
        self.by_tag.insert(tag, number);
        number
    }

    /// Frees a tag, and returns the number of its consumer, which the caller goes on to retire or remove.
    pub fn unsubscribe(&mut self, tag: &[u8]) -> Option<u32> {
        self.by_tag.remove(tag)
    }

    /// The tags that are in use, with the numbers of their consumers.
    pub fn tags(&self) -> impl ExactSizeIterator<Item = (&Bytes, u32)> {
        self.by_tag.iter().map(|(tag, number)| (tag, *number))
    }

    /// The number of the consumer whose client-chosen tag is `tag`, unless that consumer has ended.
    pub fn number_of(&self, tag: &[u8]) -> Option<u32> {
        self.by_tag.get(tag).copied()
    }

    /// The subscription that a queue knows by that tag, unless it was cancelled.
    pub fn subscription(&self, group: GroupId, tag: &Bytes) -> Option<u32> {
        let number = *self.by_tag.get(client_tag(tag))?;
        let consumer = &self.all[number as usize];
        (consumer.group == group && consumer.handle.tag == *tag).then_some(number)
    }

    /// The stall timer of a consumer, or of the one that has [replaced](Self::replace) it.
    #[inline]
    pub fn stall_timer(&mut self, number: u32) -> Option<&mut StallTimer> {
        let consumer = self.all.get(number as usize)?;
        let current = if consumer.cancelled { self.number_of(&consumer.tag)? } else { number };
        self.all[current as usize].credit.as_mut()?.stall_timer.as_mut()
    }

    /// Marks a consumer as ended. Removes it at once if it has no unacknowledged deliveries.
    pub fn retire(&mut self, number: u32) {
        let consumer = &mut self.all[number as usize];
        consumer.cancelled = true;
        if consumer.unsettled == 0 {
            self.remove(number as usize);
        }
    }

    /// Continues a subscription under a new number. Earlier deliveries stay with the old one and its key, so that a
    /// late acknowledgement cannot settle a new delivery with the same message id.
    pub fn replace(&mut self, number: u32) -> u32 {
        let old = &mut self.all[number as usize];
        let new = SessionConsumer {
            tag: old.tag.clone(),
            handle: old.handle.clone(),
            unsettled: 0,
            unreported: std::mem::take(&mut old.unreported),
            resync: None,
            is_withheld: false,
            withholding: None,
            attach: old.attach.take(),
            credit: old.credit.take(),
            feed: old.feed.take(),
            ..*old
        };

        self.retire(number);
        self.subscribe(new)
    }

    /// Ends the consumers of a deleted queue. `notify` gets the tags of those that the client was not cancelling.
    pub fn cancel_of(&mut self, group: GroupId, mut notify: impl FnMut(Bytes)) {
        for (_, number) in self.by_queue.range((group, 0)..=(group, usize::MAX)) {
            let consumer = &mut self.all[*number];
            if std::mem::replace(&mut consumer.cancelled, true) {
                continue;
            }
            self.by_tag.remove(&consumer.tag);
            if !consumer.cancelling {
                notify(consumer.tag.clone());
            }
        }
    }

    pub fn check_invariants(&self) {
        assert_eq!(self.by_queue.len(), self.all.len(), "each consumer is listed under one queue");
        for (group, number) in &self.by_queue {
            assert_eq!(self.all.get(*number).map(|c| c.group), Some(*group), "a queue lists a wrong consumer");
        }

        for (tag, number) in self.tags() {
            let consumer = self.all.get(number as usize).filter(|c| c.tag == *tag && !c.cancelled);
            assert!(consumer.is_some(), "the tag {tag:?} has outlived its consumer");
        }
    }
}

impl Deref for Consumers {
    type Target = Slab<SessionConsumer>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl Index<usize> for Consumers {
    type Output = SessionConsumer;

    fn index(&self, number: usize) -> &SessionConsumer {
        &self.all[number]
    }
}

impl IndexMut<usize> for Consumers {
    fn index_mut(&mut self, number: usize) -> &mut SessionConsumer {
        &mut self.all[number]
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::session::fixtures::{GROUP, consumer};

    #[test]
    fn a_replaced_consumer_keeps_its_deliveries_and_passes_its_tag_on() {
        let mut consumers = Consumers::default();
        let old = consumers.subscribe(consumer("a", 2));
        let new = consumers.replace(old);

        assert_eq!(consumers.subscription(GROUP, &consumers[old as usize].handle.tag), Some(new));
        assert_eq!((consumers[old as usize].unsettled, consumers[new as usize].unsettled), (2, 0));
        consumers.check_invariants();
    }

    #[test]
    fn a_deletion_is_announced_once_and_not_to_a_client_that_cancels() {
        let mut consumers = Consumers::default();
        consumers.subscribe(consumer("a", 1));
        consumers.subscribe(SessionConsumer { cancelling: true, ..consumer("b", 0) });

        let mut told = Vec::new();
        for _ in 0..2 {
            consumers.cancel_of(GROUP, |tag| told.push(tag));
        }
        assert_eq!(told, ["a"]);
        consumers.check_invariants();
    }

    #[test]
    fn forgetting_a_queue_frees_its_tags_unless_they_were_reused() {
        let mut consumers = Consumers::default();
        consumers.subscribe(consumer("reused", 0));
        consumers.cancel_of(GROUP, drop);
        consumers.subscribe(consumer("late", 0));
        let reused = consumers.subscribe(SessionConsumer { group: GroupId(8), ..consumer("reused", 0) });

        consumers.remove_of(GROUP);
        assert_eq!((consumers.number_of(b"late"), consumers.number_of(b"reused")), (None, Some(reused)));
        consumers.check_invariants();
    }
}
