//! Message groups. Only the oldest message of a group, its *head*, is at large in the queue: scheduled, ready, held or
//! requeued like any other. The rest are *blocked* here, so dispatch never has to skip a message.

#![allow(clippy::disallowed_types, reason = "the map is never listed, and clients choose its keys, so it needs a seed")]

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::BufMut;
use warren_proto::ids::Reference;

use super::pending::Pending;
use crate::wire::{DecodeError, Reader, put_varint};

/// The memory of a group's entries in both maps.
const GROUP_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(in crate::quorum) struct Groups {
    heads: BTreeMap<Reference, u64>,
    /// One for each head, oldest message first.
    backlogs: HashMap<u64, VecDeque<Pending>, foldhash::fast::RandomState>,
    pub blocked: u64,
    pub blocked_bytes: u64,
}

impl Groups {
    pub fn len(&self) -> u64 {
        self.heads.len() as u64
    }

    pub fn memory(&self) -> usize {
        self.heads.len() * GROUP_BYTES + self.blocked as usize * size_of::<Pending>()
    }

    /// Returns whether the message is its group's head. Otherwise it is kept here.
    pub fn join(&mut self, group: u64, pending: Pending) -> bool {
        match self.backlogs.entry(group) {
            Entry::Vacant(place) => {
                place.insert(VecDeque::new());
                self.heads.insert(pending.reference, group);
                true
            }
            Entry::Occupied(mut backlog) => {
                backlog.get_mut().push_back(pending);
                self.blocked += 1;
                self.blocked_bytes += u64::from(pending.size);
                false
            }
        }
    }

    /// A message has left the queue. If it was a head, returns the next one.
    pub fn depart(&mut self, reference: Reference) -> Option<Pending> {
        let group = self.heads.remove(&reference)?;
        let Some(next) = self.pop(group) else {
            self.backlogs.remove(&group);
            if super::is_sparse(self.backlogs.len(), self.backlogs.capacity()) {
                self.backlogs.shrink_to(2 * self.backlogs.len());
            }
            return None;
        };
        self.heads.insert(next.reference, group);
        Some(next)
    }

    fn pop(&mut self, group: u64) -> Option<Pending> {
        let backlog = self.backlogs.get_mut(&group)?;
        let next = backlog.pop_front()?;
        if super::is_sparse(backlog.len(), backlog.capacity()) {
            backlog.shrink_to(2 * backlog.len());
        }
        self.blocked -= 1;
        self.blocked_bytes -= u64::from(next.size);
        Some(next)
    }

    /// Takes the first blocked message of the oldest group that has one. The search is short: this is only asked when
    /// consumers hold all heads.
    pub fn take_blocked(&mut self) -> Option<Pending> {
        let (_, group, _) = self.iter().find(|(.., backlog)| !backlog.is_empty())?;
        self.pop(group)
    }

    /// Drops all blocked messages, and the groups whose heads do not stay.
    pub fn purge(&mut self, stays: impl Fn(&Reference) -> bool) {
        self.heads.retain(|head, _| stays(head));
        self.backlogs = self.heads.values().map(|group| (*group, VecDeque::new())).collect();
        (self.blocked, self.blocked_bytes) = (0, 0);
    }

    /// Head, id and blocked messages of each group, the oldest head first.
    pub fn iter(&self) -> impl Iterator<Item = (Reference, u64, &VecDeque<Pending>)> {
        self.heads.iter().filter_map(|(head, group)| Some((*head, *group, self.backlogs.get(group)?)))
    }

    pub fn messages(&self) -> impl Iterator<Item = &Pending> {
        self.iter().flat_map(|(.., backlog)| backlog)
    }

    pub fn is_consistent(&self) -> bool {
        let in_order = self.iter().all(|(head, _, backlog)| {
            std::iter::once(head).chain(backlog.iter().map(|pending| pending.reference)).is_sorted_by(|a, b| a < b)
        });
        in_order
            && [self.backlogs.len(), self.iter().count()] == [self.heads.len(); 2]
            && self.blocked == self.messages().count() as u64
            && self.blocked_bytes == self.messages().map(|pending| u64::from(pending.size)).sum::<u64>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len());
        let mut last = 0;
        for (head, group, backlog) in self.iter() {
            put_varint(out, head.0 - last);
            last = head.0;
            out.put_u64_le(group);
            Pending::encode_list(out, backlog.iter());
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (mut groups, mut head) = (Groups::default(), Pending::default());
        for _ in 0..r.count(10)? {
            head.reference.0 = head.reference.0.saturating_add(r.varint()?);
            let group = r.u64_le()?;
            if !groups.join(group, head) {
                return Err(DecodeError::Value("message group"));
            }
            Pending::decode_list(r, |pending| _ = groups.join(group, pending))?;
        }
        Ok(groups)
    }
}
