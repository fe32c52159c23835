//! Finds a delayed message by the id that its publisher gave it.
//!
//! The ids are indexed, so replacing or cancelling a message never scans the backlog.

#![allow(clippy::disallowed_types, reason = "the map is never listed, and clients choose its keys, so it needs a seed")]

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::BufMut;
use warren_proto::ids::Reference;

use super::ascending::AscendingMap;
use crate::quorum::handling::Key;
use crate::wire::{DecodeError, Reader, put_varint, put_zigzag};

/// The memory of an id's entries in both maps, whatever the length of its header.
const ID_BYTES: usize = 112;
/// The memory of a remembered call.
const CALL_BYTES: usize = 48;
/// A call is remembered for much longer than its caller repeats it.
const CALL_MEMORY_MS: u64 = 120_000;
const MAX_CALLS: usize = 16_384;

/// What is needed to take a delayed message out of its container without a search.
#[derive(Debug, Clone, Copy)]
pub(in crate::quorum) struct Named {
    pub id: Key,
    pub due_ms: u64,
    /// Its group, which matters only while it is blocked there.
    pub group: u64,
}

/// Both maps have the same messages. A message stays in them until it gets ready or leaves the queue, which may be
/// after it is due.
#[derive(Debug, Default)]
pub(in crate::quorum) struct ScheduleIds {
    by_id: HashMap<Key, Reference, foldhash::fast::RandomState>,
    by_reference: AscendingMap<Reference, Named>,
    /// The time and number of recent calls to cancel a message, oldest first.
    calls: VecDeque<(u64, u64)>,
    /// Whether each of those calls removed a message.
    results: BTreeMap<u64, bool>,
}

impl ScheduleIds {
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty() && self.calls.is_empty()
    }

    pub fn memory(&self) -> usize {
        self.by_id.len() * ID_BYTES + self.calls.len() * CALL_BYTES
    }

    /// The message with this id, unless it is due.
    pub fn waiting(&self, id: &Key, now_ms: u64) -> Option<(Reference, Named)> {
        let reference = *self.by_id.get(id)?;
        self.by_reference.get(&reference).filter(|named| named.due_ms > now_ms).map(|named| (reference, *named))
    }

    /// Gives an id to a message. Another message that had the id loses it.
    pub fn insert(&mut self, reference: Reference, named: Named) {
        if let Some(previous) = self.by_id.insert(named.id, reference) {
            self.by_reference.remove(&previous);
        }
        self.by_reference.insert(reference, named);
    }

    /// Frees a message's id, if it has one.
    #[inline]
    pub fn remove(&mut self, reference: Reference) {
        if !self.by_id.is_empty()
            && let Some(named) = self.by_reference.remove(&reference)
        {
            self.by_id.remove(&named.id);
            if super::is_sparse(self.by_id.len(), self.by_id.capacity()) {
                self.by_id.shrink_to(2 * self.by_id.len());
            }
        }
    }

    /// Frees all ids.
    pub fn clear(&mut self) {
        self.by_id = HashMap::default();
        self.by_reference = AscendingMap::default();
    }

    /// The messages that have an id.
    pub fn references(&self) -> impl Iterator<Item = Reference> + '_ {
        self.by_reference.iter().map(|(reference, _)| *reference)
    }

    /// What a recent call with this number did.
    pub fn result_of(&self, call: u64) -> Option<bool> {
        self.results.get(&call).copied()
    }

    /// Remembers a new call, so that a repeat gets the same reply and spares a later message with the same id.
    pub fn record_call(&mut self, call: u64, is_cancelled: bool, now_ms: u64) {
        while let Some(&(at_ms, old)) = self.calls.front()
            && (self.calls.len() >= MAX_CALLS || at_ms.saturating_add(CALL_MEMORY_MS) < now_ms)
        {
            self.calls.pop_front();
            self.results.remove(&old);
        }
        self.calls.push_back((now_ms, call));
        self.results.insert(call, is_cancelled);
    }

    pub fn is_consistent(&self) -> bool {
        self.by_id.len() == self.by_reference.len()
            && self.by_reference.iter().all(|(reference, named)| self.by_id.get(&named.id) == Some(reference))
            && self.calls.len() == self.results.len()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.by_reference.len() as u64);
        let mut last = 0;
        let mut last_ms = 0;
        for (reference, Named { id, due_ms, group }) in self.by_reference.iter() {
            put_varint(out, reference.0 - last);
            put_zigzag(out, due_ms.wrapping_sub(last_ms) as i64);
            put_varint(out, *group);
            out.put_slice(id);
            last = reference.0;
            last_ms = *due_ms;
        }

        put_varint(out, self.calls.len() as u64);
        for (at_ms, call) in &self.calls {
            put_varint(out, *at_ms);
            out.put_u64_le(*call);
            out.put_u8(u8::from(self.result_of(*call) == Some(true)));
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut ids = ScheduleIds::default();
        let mut reference = Reference(0);
        let mut due_ms = 0u64;
        for _ in 0..r.count(19)? {
            reference.0 = reference.0.saturating_add(r.varint()?);
            due_ms = due_ms.wrapping_add_signed(r.zigzag()?);
            let group = r.varint()?;
            ids.insert(reference, Named { id: r.array()?, due_ms: r.rebase(due_ms), group });
        }

        for _ in 0..r.count(10)? {
            let at_ms = r.time()?;
            let call = r.u64_le()?;
            ids.calls.push_back((at_ms, call));
            ids.results.insert(call, r.flag("result of a cancellation")?);
        }
        Ok(ids)
    }
}
