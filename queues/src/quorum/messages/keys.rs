//! The deduplication keys that a queue knows.

use warren_proto::ids::Reference;

use super::ascending::AscendingMap;
use super::key_set::KeySet;
use crate::quorum::handling::Key;
use crate::wire::{DecodeError, Reader, put_varint, put_zigzag};

/// An idle queue frees expired keys at multiples of this time, so that they cost few log entries.
const SWEEP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct Keys {
    /// The keys of both `queued` and `lingering`.
    known: KeySet,
    /// The keys of messages in the queue, each with the end of its deduplication window.
    queued: AscendingMap<Reference, (u64, Key)>,
    /// The keys of messages that have left, ordered by the end of their window.
    lingering: AscendingMap<(u64, Reference), Key>,
    pub duplicates: u64,
    pub evictions: u64,
}

impl Keys {
    pub fn len(&self) -> u64 {
        self.known.len() as u64
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.known.contains(key)
    }

    /// Returns whether the key is new. A duplicate does not extend the window.
    pub fn insert(&mut self, key: Key, reference: Reference, until_ms: u64) -> bool {
        let is_new = self.known.insert(key);
        if is_new {
            self.queued.insert(reference, (until_ms, key));
        } else {
            self.duplicates = self.duplicates.saturating_add(1);
        }
        is_new
    }

    /// Evicts the keys that would expire first, and then those of the oldest messages.
    pub fn evict_beyond(&mut self, max_keys: u64) {
        while self.len() > max_keys {
            let lingering = self.lingering.pop_first();
            let Some(key) = lingering.or_else(|| self.queued.pop_first().map(|(_, key)| key)) else { return };
            self.known.remove(&[key]);
            self.evictions = self.evictions.saturating_add(1);
        }
    }

    /// Like [`Self::evict_beyond`], and frees the spare memory, which may take a pass over all keys.
    pub fn shrink_to(&mut self, max_keys: u64) {
        self.evict_beyond(max_keys);
        self.known.shrink();
        self.queued.shrink();
        self.lingering.shrink();
    }

    /// A message has left the queue.
    pub fn depart(&mut self, reference: Reference, now_ms: u64) {
        match self.queued.remove(&reference) {
            Some((until_ms, key)) if until_ms > now_ms => self.lingering.insert((until_ms, reference), key),
            Some((_, key)) => self.known.remove(&[key]),
            None => {}
        }
    }

    pub fn expire(&mut self, now_ms: u64) {
        self.known.remove_all(std::iter::from_fn(|| {
            self.lingering.first_key().filter(|(until_ms, _)| *until_ms <= now_ms)?;
            self.lingering.pop_first()
        }));
    }

    pub fn clear(&mut self) {
        *self = Keys { duplicates: self.duplicates, evictions: self.evictions, ..Keys::default() };
    }

    pub fn next_sweep(&self) -> Option<u64> {
        self.lingering.first_key()?.0.checked_next_multiple_of(SWEEP_MS)
    }

    /// The messages in the queue whose keys are known.
    pub fn references(&self) -> impl Iterator<Item = Reference> + '_ {
        self.queued.iter().map(|(reference, _)| *reference)
    }

    /// The same keys for a machine that numbers the messages anew. The counts of duplicates and evictions start again.
    pub fn renumbered(&self, mut new_id: impl FnMut(u64) -> Option<u64>) -> Keys {
        let mut keys = Keys::default();
        for (old, (until_ms, key)) in self.queued.iter() {
            if let Some(new) = new_id(old.0) {
                keys.insert(*key, Reference(new), *until_ms);
            }
        }

        // Renumber the keys of messages that have left the queue, and so have no new id. Their references only
        // distinguish keys that expire in the same millisecond, so use the lowest numbers that no queued message's key
        // has.
        let mut last_ms = None;
        let mut spare = 0;
        for ((until_ms, _), key) in self.lingering.iter() {
            spare = if last_ms.replace(*until_ms) == Some(*until_ms) { spare + 1 } else { 0 };
            while keys.queued.get(&Reference(spare)).is_some() {
                spare += 1;
            }
            keys.known.insert(*key);
            keys.lingering.insert((*until_ms, Reference(spare)), *key);
        }
        keys
    }

    /// The highest reference among the keys of messages that have left.
    pub fn last_departed(&self) -> Option<Reference> {
        self.lingering.iter().map(|((_, reference), _)| *reference).max()
    }

    pub fn is_consistent(&self) -> bool {
        let mut listed = self.queued.values().map(|(_, key)| key).chain(self.lingering.values());
        self.known.len() == self.queued.len() + self.lingering.len() && listed.all(|key| self.known.contains(key))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.duplicates);
        put_varint(out, self.evictions);
        put_varint(out, self.queued.len() as u64);
        put_keys(out, self.queued.iter().map(|(reference, (until_ms, key))| (*reference, *until_ms, key)));
        put_varint(out, self.lingering.len() as u64);
        put_keys(out, self.lingering.iter().map(|((until_ms, reference), key)| (*reference, *until_ms, key)));
    }

    pub fn decode(r: &mut Reader<'_>, applied: Reference) -> Result<Self, DecodeError> {
        let mut keys = Keys { duplicates: r.varint()?, evictions: r.varint()?, ..Keys::default() };
        for is_queued in [true, false] {
            let mut reference = Reference(0);
            let mut until_ms = 0u64;
            for _ in 0..r.count(18)? {
                reference.0 = reference.0.wrapping_add_signed(r.zigzag()?);
                until_ms = until_ms.wrapping_add_signed(r.zigzag()?);
                let key = r.array()?;
                if reference > applied || keys.queued.get(&reference).is_some() || !keys.known.insert(key) {
                    return Err(DecodeError::Value("deduplication key"));
                }
                if is_queued {
                    keys.queued.insert(reference, (r.rebase(until_ms), key));
                } else {
                    keys.lingering.insert((r.rebase(until_ms), reference), key);
                }
            }
        }
        Ok(keys)
    }
}

fn put_keys<'a>(out: &mut Vec<u8>, list: impl Iterator<Item = (Reference, u64, &'a Key)>) {
    let mut last = 0;
    let mut last_ms = 0;
    for (reference, until_ms, key) in list {
        put_zigzag(out, reference.0.wrapping_sub(last) as i64);
        put_zigzag(out, until_ms.wrapping_sub(last_ms) as i64);
        out.extend_from_slice(key);
        last = reference.0;
        last_ms = until_ms;
    }
}
