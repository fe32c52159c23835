//! Message groups. Only the oldest message of a group, its *head*, is scheduled, ready, held or requeued like any other
//! message. The rest are *blocked* here, so dispatch never has to skip a message.
//!
//! A consumer may be given later messages of the group, called *followers*, together with the head. Followers count as
//! heads while the consumer holds them. A requeued follower is blocked again, so that no other consumer gets it while
//! the first consumer still works on the group.

#![allow(clippy::disallowed_types, reason = "clients choose the keys, so the map needs a seed; listings are sorted")]

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::BufMut;
use warren_proto::ids::Reference;

use super::ascending::AscendingMap;
use super::fifo::Fifo;
use super::lazy_index::{Index, LazyIndex};
use super::message::{Message, When};
use super::pending::Pending;
use crate::selection::{Page, Selection};
use crate::wire::{DecodeError, Reader, put_varint};

/// The memory of a group's entries in both maps.
const GROUP_BYTES: usize = 112;
/// The memory of an entry in the map of expiry times, whose nodes are half empty.
const EXPIRY_BYTES: usize = 48;

#[derive(Debug, Default)]
struct Group {
    heads: usize,
    /// Oldest first.
    backlog: Fifo<Pending>,
}

#[derive(Debug, Default)]
pub(in crate::quorum) struct Groups {
    heads: AscendingMap<Reference, u64>,
    by_id: HashMap<u64, Group, foldhash::fast::RandomState>,
    /// The counts and annotations of those blocked messages that were delivered before.
    pub requeued: BTreeMap<Reference, Message>,
    /// The group of each blocked message. Snapshots do not store it.
    index: LazyIndex<u64>,
    /// The group of each blocked message that can expire, by expiry time. It is rebuilt when a snapshot is read.
    expiring: BTreeMap<(u64, Reference), u64>,
    pub blocked: u64,
    pub blocked_bytes: u64,
}

impl Groups {
    pub fn len(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub fn memory(&self) -> usize {
        self.heads.len() * GROUP_BYTES
            + self.blocked as usize * size_of::<Pending>()
            + self.requeued.len() * 2 * size_of::<Message>()
            + self.expiring.len() * EXPIRY_BYTES
            + self.index.memory()
    }

    /// Returns whether the message is its group's head. Otherwise it is kept here.
    pub fn join(&mut self, id: u64, pending: Pending) -> bool {
        let group = self.by_id.entry(id).or_default();
        if group.heads == 0 {
            group.heads = 1;
            self.heads.insert(pending.reference, id);
            return true;
        }
        group.backlog.push_back(pending);
        self.count_blocked(id, &pending);
        false
    }

    fn count_blocked(&mut self, id: u64, pending: &Pending) {
        self.index.insert(pending.reference, || id);
        if let Some(at) = pending.expiry.get() {
            self.expiring.insert((at, pending.reference), id);
        }
        self.blocked += 1;
        self.blocked_bytes += u64::from(pending.size);
    }

    fn count_unblocked(&mut self, pending: &Pending) {
        self.index.remove(pending.reference);
        if let Some(at) = pending.expiry.get() {
            self.expiring.remove(&(at, pending.reference));
        }
        self.blocked -= 1;
        self.blocked_bytes -= u64::from(pending.size);
    }

    /// Removes a message from the heads. If it was its group's last head, unblocks and returns the next message.
    pub fn depart(&mut self, reference: Reference) -> Option<Pending> {
        let id = self.heads.remove(&reference)?;
        let group = self.by_id.get_mut(&id)?;
        if group.heads > 1 {
            group.heads -= 1;
            return None;
        }

        let Some(next) = self.pop(id) else {
            self.by_id.remove(&id);
            if super::is_sparse(self.by_id.len(), self.by_id.capacity()) {
                self.by_id.shrink_to(2 * self.by_id.len());
            }
            return None;
        };
        self.heads.insert(next.reference, id);
        Some(next)
    }

    /// The group of a head.
    pub fn of(&self, head: Reference) -> Option<u64> {
        self.heads.get(&head).copied()
    }

    /// Takes a group's next message if it can be delivered now.
    pub fn take_follower(&mut self, id: u64, now_ms: u64) -> Option<Pending> {
        let group = self.by_id.get_mut(&id)?;
        let next = group.backlog.front()?;
        if next.not_before_ms > now_ms || next.expiry.is_past(now_ms) || self.requeued.contains_key(&next.reference) {
            return None;
        }

        group.heads += 1;
        self.heads.insert(next.reference, id);
        self.pop(id)
    }

    /// Blocks a requeued message unless it is the oldest and only head of its group, and returns whether it did. The
    /// caller then has it [`depart`](Self::depart).
    pub fn block_again(&mut self, message: &Message, not_before_ms: u64) -> bool {
        let Message { reference, size, expiry, .. } = *message;
        let Some(id) = self.of(reference) else { return false };
        let Some(group) = self.by_id.get_mut(&id) else { return false };
        let is_oldest = group.backlog.front().is_none_or(|blocked| blocked.reference >= reference);
        if is_oldest && group.heads == 1 {
            return false;
        }

        let pending = Pending { not_before_ms, reference, size, carried: message.carried(), expiry, priority: None };
        group.backlog.insert_ascending(pending);
        self.requeued.insert(reference, message.clone());
        self.count_blocked(id, &pending);
        true
    }

    fn pop(&mut self, id: u64) -> Option<Pending> {
        let next = self.by_id.get_mut(&id)?.backlog.pop_front()?;
        self.count_unblocked(&next);
        Some(next)
    }

    /// Takes the first blocked message of the oldest group that has one. The search is short: this is only asked when
    /// consumers hold all heads.
    pub fn take_blocked(&mut self) -> Option<Message> {
        let (_, id, _) = self.iter().find(|(.., backlog)| backlog.front().is_some())?;
        let pending = self.pop(id)?;
        Some(self.requeued.remove(&pending.reference).unwrap_or_else(|| pending.message()))
    }

    /// When the first blocked message expires.
    pub fn next_expiry(&self) -> Option<u64> {
        self.expiring.first_key_value().map(|((at, _), _)| *at)
    }

    /// Takes a blocked message that has expired, wherever it is in its group.
    pub fn take_expired(&mut self, now_ms: u64) -> Option<Message> {
        let (&(_, reference), &id) = self.expiring.first_key_value().filter(|((at, _), _)| *at <= now_ms)?;
        let pending = self.remove(id, reference)?;
        Some(self.requeued.remove(&reference).unwrap_or_else(|| pending.message()))
    }

    fn index(&self) -> &Index<u64> {
        let groups = self.iter().take_while(|_| self.blocked > 0);
        let all = groups.flat_map(|(_, id, backlog)| backlog.iter().map(move |pending| (pending.reference, id)));
        self.index.get_or_build(self.heads.len() + self.blocked as usize, all)
    }

    /// A blocked message, with its group.
    pub fn find_blocked(&self, reference: Reference) -> Option<(u64, &Pending)> {
        let id = *self.index().get(reference)?;
        Some((id, self.by_id.get(&id)?.backlog.find_ascending(reference)?))
    }

    /// Offers the blocked messages to a page.
    pub fn fill(&self, page: &mut Page<Message>) {
        let read = |reference, id: &u64| Some(self.message(self.by_id.get(id)?.backlog.find_ascending(reference)?));
        self.index().fill(page, read);
    }

    /// Removes those of the selected messages that are blocked.
    pub fn delete(&mut self, selection: &Selection) -> Vec<Pending> {
        selection.references().filter_map(|reference| self.delete_blocked(reference)).collect()
    }

    fn delete_blocked(&mut self, reference: Reference) -> Option<Pending> {
        let id = *self.index().get(reference)?;
        self.requeued.remove(&reference);
        self.remove(id, reference)
    }

    /// Removes a message from any place in its group's backlog.
    pub fn remove(&mut self, id: u64, reference: Reference) -> Option<Pending> {
        let backlog = &mut self.by_id.get_mut(&id)?.backlog;
        let pending = *backlog.find_ascending(reference)?;
        backlog.delete(reference);
        self.count_unblocked(&pending);
        Some(pending)
    }

    /// Drops all blocked messages, and the groups whose heads do not stay.
    pub fn purge(&mut self, stays: impl Fn(&Reference) -> bool) {
        let heads = std::mem::take(self).heads;
        heads.iter().filter(|(head, _)| stays(head)).for_each(|(head, id)| self.add_head(*head, *id));
    }

    /// Adds a message to the heads of its group.
    pub fn add_head(&mut self, head: Reference, id: u64) {
        self.heads.insert(head, id);
        self.by_id.entry(id).or_default().heads += 1;
    }

    /// Each head, oldest first, with its group's id. A group's blocked messages come with its oldest head.
    pub fn iter(&self) -> impl Iterator<Item = (Reference, u64, &Fifo<Pending>)> {
        static NONE: Fifo<Pending> = Fifo::new();
        let mut seen = BTreeSet::new();
        self.heads.iter().filter_map(move |(head, id)| {
            // Skip the look-up if no group has blocked messages. Each look-up misses the processor's cache, which would
            // dominate the cost of a snapshot with many one-message groups.
            if self.blocked == 0 {
                return Some((*head, *id, &NONE));
            }
            let group = self.by_id.get(id)?;
            Some((*head, *id, if group.heads == 1 || seen.insert(*id) { &group.backlog } else { &NONE }))
        })
    }

    pub fn messages(&self) -> impl Iterator<Item = &Pending> {
        self.iter().flat_map(|(.., backlog)| backlog.iter())
    }

    /// For each group with blocked messages, in no order: its id, and the number of all its messages.
    pub fn sizes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let blocking = self.by_id.iter().filter(|(_, group)| group.backlog.len() > 0);
        blocking.map(|(id, group)| (*id, (group.heads + group.backlog.len()) as u64))
    }

    /// A group's next blocked message.
    pub fn first_blocked(&self, id: u64) -> Option<Message> {
        self.by_id.get(&id)?.backlog.front().map(|pending| self.message(pending))
    }

    /// A blocked message with its counts.
    pub fn message(&self, pending: &Pending) -> Message {
        self.requeued.get(&pending.reference).cloned().unwrap_or_else(|| pending.message())
    }

    pub fn is_consistent(&self) -> bool {
        let is_requeued = |pending: &Pending| {
            let message = self.requeued.get(&pending.reference);
            message.is_some_and(|m| m.deadline == When::NEVER && m.delivery_count <= m.acquired_count)
        };
        let in_order = self.iter().all(|(head, _, backlog)| {
            backlog.iter().is_sorted_by(|a, b| a.reference < b.reference)
                && backlog.iter().take_while(|pending| pending.reference <= head).all(is_requeued)
        });

        let mut heads = BTreeMap::<u64, usize>::new();
        self.heads.values().for_each(|id| *heads.entry(*id).or_default() += 1);
        in_order
            && heads.len() == self.by_id.len()
            && heads.iter().all(|(id, count)| self.by_id.get(id).is_some_and(|group| group.heads == *count))
            && self.requeued.len() == self.messages().filter(|pending| is_requeued(pending)).count()
            && self.expiring.len() == self.messages().filter(|pending| pending.expiry != When::NEVER).count()
            && self.blocked
                == heads.keys().filter_map(|id| self.by_id.get(id)).map(|group| group.backlog.len() as u64).sum::<u64>()
            && self.blocked_bytes == self.messages().map(|pending| u64::from(pending.size)).sum::<u64>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.heads.len() as u64);
        let mut last = 0;
        for (head, id, backlog) in self.iter() {
            put_varint(out, head.0 - last);
            last = head.0;
            out.put_u64_le(id);
            Pending::encode_list(out, backlog.len(), backlog.iter());
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut groups = Groups::default();
        let mut head = 0u64;
        for _ in 0..r.count(10)? {
            head = head.saturating_add(r.varint()?);
            let id = r.u64_le()?;
            groups.add_head(Reference(head), id);
            Pending::decode_list(r, |pending| _ = groups.join(id, pending))?;
        }
        Ok(groups)
    }
}
