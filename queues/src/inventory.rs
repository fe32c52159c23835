//! The list of all messages that a queue has at one moment.

use std::collections::VecDeque;

use crate::quorum::Annotations;
use crate::wire::{DecodeError, Reader, put_varint, put_zigzag};

/// A long list is kept in chunks of about this size, so that growing never copies it and reading frees it.
const CHUNK_BYTES: usize = 16_000;

const STANDING: u8 = 3;
const NEW_EXPIRY: u8 = 4;
const NEW_DUE: u8 = 8;
const NEW_COUNT: u8 = 16;
const ANNOTATED: u8 = 32;

/// What a message waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    /// It waits for a consumer, or for an earlier message of its group.
    #[default]
    Ready,
    /// It waits for the acknowledgement of the consumer that holds it.
    Unacknowledged,
    /// It waits for its delay to end.
    Delayed,
    /// It waits for the confirm of the queues that it is dead-lettered or forwarded to.
    Dead,
}

impl Standing {
    /// In the order of their discriminants.
    const ALL: [Standing; 4] = [Self::Ready, Self::Unacknowledged, Self::Delayed, Self::Dead];
}

/// A message without its content.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listed {
    /// Its reference in a quorum queue's log, or its position in a classic queue. A later publish has a higher one.
    pub id: u64,
    /// Bytes of its body; in a classic queue, with its head.
    pub size: u32,
    /// What it waits for.
    pub standing: Standing,
    /// Failed deliveries.
    pub delivery_count: u32,
    /// When it expires, in the queue's time.
    pub expires_at_ms: Option<u64>,
    /// When it may be delivered, in the queue's time.
    pub due_at_ms: Option<u64>,
    /// What consumers noted on it.
    pub annotations: Option<Annotations>,
}

/// A FIFO of messages, each stored as its difference from the one before: about four bytes.
#[derive(Debug, Default)]
pub struct Inventory {
    chunks: VecDeque<Vec<u8>>,
    /// Bytes of the first chunk that have been read.
    read: usize,
    annotations: VecDeque<Annotations>,
    written_last: Listed,
    read_last: Listed,
    len: usize,
    largest: u32,
}

impl Inventory {
    /// Adds a message behind the others.
    pub fn push(&mut self, mut message: Listed) {
        let before = &self.written_last;
        let later = |now: Option<u64>, then: Option<u64>| now.unwrap_or(0).wrapping_sub(then.unwrap_or(0)) as i64;
        let changes = [
            (NEW_EXPIRY, later(message.expires_at_ms, before.expires_at_ms)),
            (NEW_DUE, later(message.due_at_ms, before.due_at_ms)),
            (NEW_COUNT, i64::from(message.delivery_count) - i64::from(before.delivery_count)),
        ];
        let changes = changes.into_iter().filter(|(_, change)| *change != 0);
        let flags = changes.clone().fold(message.standing as u8, |flags, (flag, _)| flags | flag);

        let mut out = self.chunks.pop_back_if(|chunk| chunk.len() < CHUNK_BYTES).unwrap_or_default();
        out.push(flags | if message.annotations.is_some() { ANNOTATED } else { 0 });
        put_zigzag(&mut out, message.id.wrapping_sub(before.id) as i64);
        put_varint(&mut out, message.size.into());
        changes.for_each(|(_, change)| put_zigzag(&mut out, change));
        self.chunks.push_back(out);

        self.annotations.extend(message.annotations.take());
        self.largest = self.largest.max(message.size);
        self.written_last = message;
        self.len += 1;
    }

    /// The size of the largest message that was ever added.
    pub fn largest(&self) -> u32 {
        self.largest
    }

    /// The bytes that it takes.
    pub fn memory(&self) -> usize {
        self.chunks.iter().map(Vec::capacity).sum()
    }
}

/// The message that follows `before`, and whether it has annotations.
fn unpack(before: &Listed, reader: &mut Reader<'_>) -> Result<(Listed, bool), DecodeError> {
    let flags = reader.u8()?;
    let gap = reader.zigzag()?;
    let size = reader.u32("size")?;
    let mut change = |flag: u8| if flags & flag == 0 { Ok(0) } else { reader.zigzag() };
    let time = |then: Option<u64>, later| Some(then.unwrap_or(0).wrapping_add_signed(later)).filter(|ms| *ms != 0);

    let message = Listed {
        id: before.id.wrapping_add_signed(gap),
        size,
        standing: Standing::ALL[usize::from(flags & STANDING)],
        expires_at_ms: time(before.expires_at_ms, change(NEW_EXPIRY)?),
        due_at_ms: time(before.due_at_ms, change(NEW_DUE)?),
        delivery_count: (i64::from(before.delivery_count) + change(NEW_COUNT)?) as u32,
        annotations: None,
    };
    Ok((message, flags & ANNOTATED != 0))
}

impl Iterator for Inventory {
    type Item = Listed;

    fn next(&mut self) -> Option<Listed> {
        let chunk = self.chunks.front()?;
        let mut reader = Reader::new(&chunk[self.read..]);
        let (message, annotated) = unpack(&self.read_last, &mut reader).ok()?;

        self.read = chunk.len() - reader.remaining();
        if self.read == chunk.len() {
            self.chunks.pop_front();
            self.read = 0;
        }

        self.len -= 1;
        self.read_last = message.clone();
        Some(Listed { annotations: self.annotations.pop_front_if(|_| annotated), ..message })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl ExactSizeIterator for Inventory {}

impl Extend<Listed> for Inventory {
    fn extend<I: IntoIterator<Item = Listed>>(&mut self, messages: I) {
        messages.into_iter().for_each(|message| self.push(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_out_as_they_went_in() {
        let message = |n: u64| Listed {
            id: n.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            size: n as u32,
            standing: Standing::ALL[n as usize % 4],
            delivery_count: if n.is_multiple_of(7) { u32::MAX } else { 0 },
            expires_at_ms: n.is_multiple_of(3).then_some(u64::MAX - n),
            due_at_ms: n.is_multiple_of(5).then_some(n + 1),
            annotations: n.is_multiple_of(11).then(Annotations::default),
        };
        let mut inventory = Inventory::default();
        inventory.extend((0..10_000).map(message));
        assert_eq!((inventory.len(), inventory.largest()), (10_000, 9_999));
        assert!(inventory.eq((0..10_000).map(message)));
    }
}
