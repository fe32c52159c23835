//! What a classic queue knows of a message, and a compact FIFO of such entries.

use std::collections::VecDeque;
use std::ops::Range;

use crate::selection::{Page, Selection, count_steps};
use crate::wire::{DecodeError, Reader, put_varint, put_zigzag};

/// Bytes of one chunk of a [`Packed`] list.
const CHUNK_BYTES: usize = 4096;
/// Bytes of one packed entry at most.
const MAX_ENTRY_BYTES: usize = 40;

const NEW_POSITION: u64 = 1;
const NEW_EXPIRY: u64 = 2;
const NEW_STATE: u64 = 4;
const NEW_HEAD: u64 = 8;

/// A message without its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Entry {
    /// Its place in the order of publishing; the host finds the content by it.
    pub position: u64,
    /// When it expires, in ms since 1970; [`Entry::NEVER`] if it does not.
    pub expires_at_ms: u64,
    /// Bytes of its head.
    pub head_size: u32,
    /// Bytes of its body: what limits and statistics count.
    pub body_size: u32,
    /// Failed deliveries.
    pub delivery_count: u32,
    /// Its priority, not above the queue's highest.
    pub priority: u8,
    /// Whether it survives a restart.
    pub durable: bool,
    /// Whether it was, or may have been, handed out before.
    pub redelivered: bool,
}

impl Entry {
    /// The expiry of a message without a time to live.
    pub const NEVER: u64 = u64::MAX;

    /// Bytes of its content.
    pub fn size(&self) -> u32 {
        self.head_size.saturating_add(self.body_size)
    }

    fn state(&self) -> u64 {
        u64::from(self.delivery_count) << 10
            | u64::from(self.priority) << 2
            | u64::from(self.durable) << 1
            | u64::from(self.redelivered)
    }

    /// Writes the size, and whatever differs from the entry before.
    fn pack(&self, before: &Entry, out: &mut Vec<u8>) {
        let gap = self.position.wrapping_sub(before.position).wrapping_sub(1);
        let later = self.expires_at_ms.wrapping_sub(before.expires_at_ms);
        let flag = |set: bool, flag: u64| if set { flag } else { 0 };
        let new_state = self.state() != before.state();
        let new_head = self.head_size != before.head_size;
        let flags = flag(gap != 0, NEW_POSITION)
            | flag(later != 0, NEW_EXPIRY)
            | flag(new_state, NEW_STATE)
            | flag(new_head, NEW_HEAD);

        put_varint(out, u64::from(self.body_size) << 4 | flags);
        [gap, later].into_iter().filter(|delta| *delta != 0).for_each(|delta| put_zigzag(out, delta as i64));
        if new_state {
            put_varint(out, self.state());
        }
        if new_head {
            put_varint(out, self.head_size.into());
        }
    }

    fn unpack(before: &Entry, reader: &mut Reader<'_>) -> Result<Entry, DecodeError> {
        let word = reader.varint()?;
        let gap = if word & NEW_POSITION != 0 { reader.zigzag()? } else { 0 };
        let later = if word & NEW_EXPIRY != 0 { reader.zigzag()? } else { 0 };
        let state = if word & NEW_STATE != 0 { reader.varint()? } else { before.state() };

        Ok(Entry {
            position: before.position.wrapping_add(1).wrapping_add_signed(gap),
            expires_at_ms: before.expires_at_ms.wrapping_add_signed(later),
            head_size: if word & NEW_HEAD != 0 { reader.varint()? as u32 } else { before.head_size },
            body_size: (word >> 4) as u32,
            delivery_count: (state >> 10) as u32,
            priority: (state >> 2) as u8,
            durable: state & 2 != 0,
            redelivered: state & 1 != 0,
        })
    }
}

/// Packed entries. It can be read and rewritten without the chunks around it.
#[derive(Debug)]
struct Chunk {
    /// What its first entry is packed against: the one that preceded it, which may be gone since.
    base: Entry,
    bytes: Vec<u8>,
}

/// A FIFO of entries, each stored as its difference from the one before: two or three bytes as a rule.
#[derive(Debug, Default)]
pub(crate) struct Packed {
    /// The first entry, unpacked: a queue whose consumers keep up allocates nothing.
    front: Option<Entry>,
    back: Entry,
    chunks: VecDeque<Chunk>,
    /// Bytes of the first chunk that have been read.
    read: usize,
}

impl Packed {
    pub fn front(&self) -> Option<&Entry> {
        self.front.as_ref()
    }

    pub fn push(&mut self, entry: Entry) {
        let before = std::mem::replace(&mut self.back, entry);
        if self.front.is_none() {
            self.front = Some(entry);
            return;
        }

        match self.chunks.back_mut().filter(|chunk| chunk.bytes.len() + MAX_ENTRY_BYTES <= CHUNK_BYTES) {
            Some(chunk) => entry.pack(&before, &mut chunk.bytes),
            None => {
                let mut bytes = Vec::with_capacity(64);
                entry.pack(&before, &mut bytes);
                self.chunks.push_back(Chunk { base: before, bytes });
            }
        }
    }

    pub fn pop(&mut self) -> Option<Entry> {
        let entry = self.front.take()?;
        if let Some(chunk) = self.chunks.front() {
            let mut reader = Reader::new(&chunk.bytes[self.read..]);
            self.front = Entry::unpack(if self.read == 0 { &chunk.base } else { &entry }, &mut reader).ok();
            self.read = chunk.bytes.len() - reader.remaining();
            if reader.remaining() == 0 {
                self.chunks.pop_front();
                self.read = 0;
            }
        }
        Some(entry)
    }

    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.front.into_iter().chain((0..self.chunks.len()).flat_map(|at| self.entries_of(at)))
    }

    /// The unread entries of a chunk.
    fn entries_of(&self, at: usize) -> impl Iterator<Item = Entry> {
        let chunk = &self.chunks[at];
        let (mut before, read) = match self.front {
            Some(front) if at == 0 && self.read > 0 => (front, self.read),
            _ => (chunk.base, 0),
        };
        let mut reader = Reader::new(&chunk.bytes[read..]);
        std::iter::from_fn(move || Entry::unpack(&before, &mut reader).ok().inspect(|entry| before = *entry))
    }

    /// The chunks that may have these positions, which must ascend in the list.
    fn chunks_with(&self, positions: &Range<u64>) -> Range<usize> {
        if self.back.position < positions.start {
            return 0..0;
        }
        let before = |position| self.chunks.partition_point(|chunk| chunk.base.position < position);
        before(positions.start).saturating_sub(1)..before(positions.end)
    }

    /// The entries with these positions, which must ascend in the list.
    pub fn range(&self, positions: Range<u64>) -> impl Iterator<Item = Entry> {
        let packed = self.chunks_with(&positions).flat_map(|at| self.entries_of(at));
        let all = self.front.into_iter().chain(packed).inspect(|_| count_steps(1));
        all.filter(move |entry| positions.contains(&entry.position))
    }

    /// Offers its entries to a page. Positions must ascend in the list.
    pub fn fill(&self, page: &mut Page<Entry>) {
        let packed = self.chunks_with(&page.ids).flat_map(|at| self.entries_of(at));
        page.offer_ascending(self.front.into_iter().chain(packed), |entry| entry.position);
    }

    /// Moves the selected entries to `deleted`, and rewrites only the chunks around them. Positions must ascend in the
    /// list.
    pub fn delete(&mut self, selection: &Selection, deleted: &mut Vec<Entry>) {
        while self.front.is_some_and(|front| selection.contains(front.position)) {
            deleted.extend(self.pop());
        }

        // Visit the chunks from the back, so that removing one does not shift the indexes that are still to be visited.
        for at in self.chunks_with(&selection.span()).rev() {
            let mut before = self.chunks[at].base;
            let last = self.chunks.get(at + 1).map_or(u64::MAX, |next| next.base.position);
            let later = selection.ids().partition_point(|position| *position <= before.position);
            if selection.ids().get(later).is_none_or(|position| *position > last) {
                continue;
            }

            let mut bytes = Vec::new();
            for entry in self.entries_of(at) {
                match selection.contains(entry.position) {
                    true => deleted.push(entry),
                    false => entry.pack(&std::mem::replace(&mut before, entry), &mut bytes),
                }
            }

            if at == 0 {
                self.read = 0;
            }
            let was_last = at + 1 == self.chunks.len();
            match bytes.is_empty() {
                true => drop(self.chunks.remove(at)),
                false => self.chunks[at].bytes = bytes,
            }

            if was_last {
                // The next push is encoded relative to `back`, so `back` must be the last entry that remains.
                let last = self.chunks.len().checked_sub(1).and_then(|at| self.entries_of(at).last());
                self.back = last.or(self.front).unwrap_or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn entries_come_out_as_they_went_in(
            steps in proptest::collection::vec(proptest::option::weighted(0.7, any::<(u64, u64, u32, u32, u8, bool)>()), 0..800)
        ) {
            let mut packed = Packed::default();
            let mut model = VecDeque::new();
            for step in steps {
                match step {
                    Some((position, expires_at_ms, body_size, delivery_count, priority, redelivered)) => {
                        let head_size = body_size.swap_bytes();
                        let durable = position % 2 == 0;
                        let entry =
                            Entry { position, expires_at_ms, head_size, body_size, delivery_count, priority, durable, redelivered };
                        packed.push(entry);
                        model.push_back(entry);
                    }
                    None => prop_assert_eq!(packed.pop(), model.pop_front()),
                }
            }
            prop_assert!(packed.iter().eq(model));
        }
    }

    #[test]
    fn entries_are_paged_and_deleted_anywhere_between_pushes_and_pops() {
        let entry = |position| Entry { position, expires_at_ms: position * position, ..Entry::default() };
        let mut packed = Packed::default();
        let mut model = VecDeque::new();
        let mut end = 0;
        for (ids, step) in
            [(5..900, 3), (1000..9000, 1), (11_000..15_000, 1), (0..20_000, 7), (0..25_000, 1), (0..0, 1)]
        {
            for position in end..end + 5000 {
                packed.push(entry(position));
                model.push_back(entry(position));
            }
            end += 5000;
            (0..3).for_each(|_| assert_eq!(packed.pop(), model.pop_front()));
            let mut page = Page::new(ids.clone(), 2000);
            packed.fill(&mut page);
            assert!(page.into_messages().eq(model.iter().copied().filter(|e| ids.contains(&e.position)).take(2000)));
            let selection = ids.step_by(step).collect::<Selection>();
            let mut deleted = Vec::new();
            packed.delete(&selection, &mut deleted);
            deleted.sort_by_key(|entry| entry.position);
            let (gone, kept): (VecDeque<_>, _) = model.into_iter().partition(|e| selection.contains(e.position));
            model = kept;
            assert_eq!(gone, deleted);
            assert!(packed.iter().eq(model.iter().copied()));
        }
    }

    #[test]
    fn a_plain_message_takes_about_two_bytes() {
        let mut packed = Packed::default();
        for position in 0..100_000 {
            packed.push(Entry { position, expires_at_ms: Entry::NEVER, body_size: 1000, ..Entry::default() });
        }
        assert!(packed.chunks.iter().map(|chunk| chunk.bytes.capacity()).sum::<usize>() < 210_000);
    }
}
