//! Which log entries and commands the state still needs.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::RangeInclusive;

use warren_proto::ids::Reference;

use super::messages::{Message, PackedFifo};
use super::state::Queue;

impl Queue {
    /// The log indexes whose entries hold a message that is still in the queue, or its annotations: ascending, disjoint, not adjacent.
    pub fn live(&self) -> Vec<RangeInclusive<u64>> {
        live_entries(self.outside_fifos(), self.messages.bands().iter().map(|(_, band)| band))
    }

    /// The reference and body size of each message that is still in the queue, in the order of the log. A command with
    /// annotations of such messages is listed like a message.
    pub fn live_messages(&self) -> impl Iterator<Item = (Reference, u32)> + '_ {
        live_messages(self.outside_fifos(), self.messages.bands().iter().map(|(_, band)| band))
    }

    /// The part of [`live_messages`](Self::live_messages) that is in no band's FIFO.
    pub(super) fn outside_fifos(&self) -> impl Iterator<Item = (Reference, u32)> + '_ {
        let gated = self.messages.gates().into_iter().flat_map(|gates| gates.messages());
        let unpacked = self.whole_messages().map(|m| (m.reference, m.size));
        let messages = unpacked.chain(gated.map(|pending| (pending.reference, pending.size)));
        messages.chain(self.outbox_messages()).chain(self.annotation_commands())
    }

    /// The messages that are neither in a FIFO, nor behind a gate, nor in an outbox.
    fn whole_messages(&self) -> impl Iterator<Item = &Message> {
        let returned = self.messages.returns().iter().chain(self.messages.delayed().values());
        let dead = self.dlx.iter().map(|(_, m)| m);
        let held = self.consumers.iter().flat_map(|consumer| consumer.held.iter()).map(|(_, m)| m);
        let admitted = self.messages.bands().admitted().map(|(.., m)| m);
        returned.chain(dead).chain(held).chain(admitted)
    }

    /// The commands that hold values of annotations, with the bytes of those. One command can serve many messages.
    pub(super) fn annotation_commands(&self) -> BTreeMap<Reference, u32> {
        let blocked = self.messages.gates().into_iter().flat_map(|gates| gates.groups.requeued.values());
        let of_messages = self.whole_messages().chain(blocked).filter_map(Message::annotations);
        let of_letters = self.outbox.stored().filter_map(|letter| letter.annotations.as_ref());
        let mut commands = BTreeMap::<Reference, u32>::new();
        for (command, size) in of_messages.chain(of_letters).flat_map(|annotations| annotations.commands()) {
            // The result must not depend on the order of the messages, because a standby compares it.
            let largest = commands.entry(command).or_default();
            *largest = size.max(*largest);
        }
        commands
    }
}

/// [`Queue::live`] for the messages of some FIFOs, and those outside them.
fn live_entries<'a>(
    outside: impl Iterator<Item = (Reference, u32)>,
    fifos: impl Iterator<Item = &'a PackedFifo>,
) -> Vec<RangeInclusive<u64>> {
    let mut scattered: Vec<u64> = outside.map(|(reference, _)| reference.index()).collect();
    scattered.sort_unstable();
    let mut live = ranges(scattered.into_iter().map(|index| index..=index));
    for fifo in fifos {
        let indexes = fifo.outlines().map(|(reference, ..)| reference.index());
        live = merge(live, ranges(indexes.map(|index| index..=index)));
    }
    live
}

/// [`Queue::live_messages`] for the same.
fn live_messages<'a>(
    outside: impl Iterator<Item = (Reference, u32)>,
    fifos: impl Iterator<Item = &'a PackedFifo>,
) -> impl Iterator<Item = (Reference, u32)> {
    let mut scattered: Vec<_> = outside.collect();
    scattered.sort_unstable();

    // Merge the FIFOs through iterators: they are already sorted, and too long to copy.
    let mut sources: Vec<Box<dyn Iterator<Item = (Reference, u32)> + 'a>> = vec![Box::new(scattered.into_iter())];
    for fifo in fifos {
        sources.push(Box::new(fifo.outlines().map(|(reference, size, _)| (reference, size))));
    }

    let heads = sources.iter_mut().enumerate().filter_map(|(at, source)| Some(Reverse((source.next()?, at))));
    let mut heads: BinaryHeap<_> = heads.collect();
    std::iter::from_fn(move || {
        let mut head = heads.peek_mut()?;
        let Reverse((message, at)) = *head;
        match sources[at].next() {
            Some(next) => *head = Reverse((next, at)),
            None => _ = PeekMut::pop(head),
        }
        Some(message)
    })
}

/// Ascending ranges, joined where they touch.
fn ranges(ascending: impl Iterator<Item = RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
    let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
    for next in ascending {
        match ranges.last_mut() {
            Some(last) if *next.start() <= last.end().saturating_add(1) => {
                *last = *last.start()..=*next.end().max(last.end());
            }
            _ => ranges.push(next),
        }
    }
    ranges
}

/// The union of two lists of ranges.
fn merge(a: Vec<RangeInclusive<u64>>, b: Vec<RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
    if a.is_empty() {
        return b;
    }
    let mut a = a.into_iter().peekable();
    let mut b = b.into_iter().peekable();
    ranges(std::iter::from_fn(|| match (a.peek(), b.peek()) {
        (Some(x), Some(y)) if x.start() <= y.start() => a.next(),
        (_, Some(_)) => b.next(),
        (_, None) => a.next(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_join_and_repeats_count_once() {
        let of = |indexes: &[u64]| ranges(indexes.iter().map(|index| *index..=*index));
        assert_eq!(merge(of(&[1, 1, 2, 7, 9]), of(&[3, 7, 8, 20])), [1..=3, 7..=9, 20..=20]);
        assert_eq!(merge(of(&[]), of(&[4])), [4..=4]);
    }
}
