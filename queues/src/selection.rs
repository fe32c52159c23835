//! Naming messages in the middle of a queue. A message's *id* is its reference in a quorum queue and its position in a
//! classic one, so ids ascend in the order of publishing.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BufMut;
use warren_proto::ids::Reference;

use crate::wire::{DecodeError, Reader, put_varint};

#[cfg(test)]
thread_local! {
    /// How many messages this thread has looked at, to page or to delete.
    pub(crate) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Counts work for tests, and does nothing in other builds.
#[inline]
pub(crate) fn count_steps(_steps: usize) {
    #[cfg(test)]
    STEPS.set(STEPS.get() + _steps);
}

/// A set of message ids.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection(Vec<u64>);

impl Selection {
    /// The ids, ascending.
    pub fn ids(&self) -> &[u64] {
        &self.0
    }

    /// The ids as references into a quorum queue's log.
    pub(crate) fn references(&self) -> impl Iterator<Item = Reference> {
        count_steps(self.0.len());
        self.0.iter().map(|id| Reference(*id))
    }

    /// The shortest range with all of them.
    pub(crate) fn span(&self) -> Range<u64> {
        self.0.first().zip(self.0.last()).map_or(0..0, |(first, last)| *first..last.saturating_add(1))
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        count_steps(1);
        self.span().contains(&id) && self.0.binary_search(&id).is_ok()
    }

    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        put_varint(out, self.0.len() as u64);
        let mut last = 0;
        for id in &self.0 {
            put_varint(out, id - std::mem::replace(&mut last, *id));
        }
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = r.count(1)?;
        let mut last = 0u64;
        let next = |_| {
            last = last.saturating_add(r.varint()?);
            Ok(last)
        };
        (0..count).map(next).collect()
    }
}

impl FromIterator<u64> for Selection {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        let mut ids = Vec::from_iter(ids);
        ids.sort_unstable();
        ids.dedup();
        Selection(ids)
    }
}

/// Collects the messages with the lowest ids of a range, from lists in any order.
pub(crate) struct Page<T> {
    /// The ids that can still enter the page. The end is lowered whenever the page overflows.
    pub ids: Range<u64>,
    limit: usize,
    messages: BTreeMap<u64, T>,
}

impl<T> Page<T> {
    pub fn new(ids: Range<u64>, limit: usize) -> Self {
        Page { ids, limit, messages: BTreeMap::new() }
    }

    fn offer(&mut self, id: u64, message: impl FnOnce() -> T) {
        count_steps(1);
        if !self.ids.contains(&id) {
            return;
        }
        self.messages.insert(id, message());
        if self.messages.len() > self.limit
            && let Some((last, _)) = self.messages.pop_last()
        {
            self.ids.end = last;
        }
    }

    /// Reads no more of a list than can be on the page.
    pub fn offer_ascending(&mut self, messages: impl Iterator<Item = T>, id: impl Fn(&T) -> u64) {
        for message in messages {
            if id(&message) >= self.ids.end {
                break;
            }
            self.offer(id(&message), || message);
        }
    }

    pub fn into_messages(self) -> impl Iterator<Item = T> {
        self.messages.into_values()
    }
}
