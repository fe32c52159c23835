//! The messages of a classic queue: which are ready in what order, how many there are, and how many bytes.

use super::entry::{Entry, Packed};
use super::returned::Returned;
use crate::selection::{Page, Selection};

/// A number of messages, and the bytes of their bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub messages: u64,
    pub bytes: u64,
    /// How many of the messages are not durable.
    pub transient: u64,
    pub transient_bytes: u64,
    /// How many of the messages have an expiry time.
    pub expiring: u64,
}

impl Tally {
    /// Counts a message in (`sign` 1) or out (-1).
    pub fn count(&mut self, sign: i64, entry: &Entry) {
        let bytes = sign * i64::from(entry.body_size);
        self.messages = self.messages.wrapping_add_signed(sign);
        self.bytes = self.bytes.wrapping_add_signed(bytes);
        if entry.expires_at_ms != Entry::NEVER {
            self.expiring = self.expiring.wrapping_add_signed(sign);
        }
        if !entry.durable {
            self.transient = self.transient.wrapping_add_signed(sign);
            self.transient_bytes = self.transient_bytes.wrapping_add_signed(bytes);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Totals {
    pub ready: Tally,
    pub held: Tally,
}

/// The ready messages of one priority.
#[derive(Debug, Default)]
struct Band {
    priority: u8,
    /// Requeued, by position: all of them before the fresh ones.
    returned: Returned,
    fresh: Packed,
    /// The position behind the last message that was marked as redelivered while it was fresh.
    marked_end: u64,
}

impl Band {
    fn push(&mut self, entry: Entry) {
        if entry.redelivered {
            self.marked_end = entry.position + 1;
        }
        self.fresh.push(entry);
    }

    fn front(&self) -> Option<&Entry> {
        self.returned.front().or(self.fresh.front())
    }

    fn pop(&mut self) -> Option<Entry> {
        self.returned.pop().or_else(|| self.fresh.pop())
    }
}

#[derive(Debug, Default)]
pub(super) struct Messages {
    /// The priorities that were ever used, descending.
    bands: Vec<Band>,
    totals: Totals,
}

impl Messages {
    pub fn ready(&self) -> u64 {
        self.totals.ready.messages
    }

    pub fn returned(&self) -> u64 {
        self.bands.iter().map(|band| band.returned.len() as u64).sum()
    }

    /// An upper bound on the ready messages up to each band's last redelivered one. It is computed from ranges of
    /// positions, which may include deleted messages and those of other priorities.
    pub fn up_to_last_marked(&self) -> u64 {
        let fresh = |band: &Band| band.fresh.front().map_or(0, |first| band.marked_end.saturating_sub(first.position));
        self.ready().min(self.returned() + self.bands.iter().map(fresh).sum::<u64>())
    }

    pub fn totals(&self) -> &Totals {
        &self.totals
    }

    pub fn enqueue(&mut self, entry: Entry) {
        self.admit(&entry).push(entry);
    }

    /// Takes over a ready message of another machine.
    pub fn restore_ready(&mut self, entry: Entry) {
        let band = self.admit(&entry);
        // A message that was marked as redelivered when it was published keeps its place among the fresh ones.
        if entry.redelivered && band.fresh.front().is_none() { band.returned.insert(entry) } else { band.push(entry) }
    }

    /// Counts a message that a consumer got from another machine.
    pub fn restore_held(&mut self, entry: &Entry) {
        self.totals.held.count(1, entry);
    }

    /// Counts a message as ready, and returns the band to put it in.
    fn admit(&mut self, entry: &Entry) -> &mut Band {
        self.totals.ready.count(1, entry);
        let at = self.bands.binary_search_by(|band| entry.priority.cmp(&band.priority)).unwrap_or_else(|at| {
            self.bands.insert(at, Band { priority: entry.priority, ..Band::default() });
            at
        });
        &mut self.bands[at]
    }

    /// Removes the head of the highest priority whose head is `wanted`.
    pub fn pop_if(&mut self, wanted: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let entry = self.bands.iter_mut().find(|band| band.front().is_some_and(&wanted))?.pop()?;
        self.totals.ready.count(-1, &entry);
        Some(entry)
    }

    /// Removes the next message.
    pub fn pop(&mut self) -> Option<Entry> {
        self.pop_if(|_| true)
    }

    /// Hands out the next message: the caller holds it from here on.
    pub fn take(&mut self) -> Option<Entry> {
        let entry = self.pop()?;
        self.totals.held.count(1, &entry);
        Some(entry)
    }

    /// A held message is gone for good.
    pub fn release(&mut self, entry: &Entry) {
        self.totals.held.count(-1, entry);
    }

    /// A held message returns to its position.
    pub fn requeue(&mut self, mut entry: Entry, failed: bool) {
        entry.redelivered = true;
        entry.delivery_count = entry.delivery_count.saturating_add(u32::from(failed));
        self.put_back(entry);
    }

    /// A held message returns to its position as it is, without a mark.
    pub fn put_back(&mut self, entry: Entry) {
        self.release(&entry);
        self.admit(&entry).returned.insert(entry);
    }

    /// Offers the ready messages to a page.
    pub fn fill(&self, page: &mut Page<Entry>) {
        for band in &self.bands {
            band.returned.fill(page);
            band.fresh.fill(page);
        }
    }

    /// Removes those of the selected messages that are ready.
    pub fn delete(&mut self, selection: &Selection) -> Vec<Entry> {
        let mut deleted = Vec::new();
        for band in &mut self.bands {
            band.returned.delete(selection, &mut deleted);
            band.fresh.delete(selection, &mut deleted);
        }
        deleted.iter().for_each(|entry| self.totals.ready.count(-1, entry));
        deleted
    }

    /// The position of the ready message that was published first.
    pub fn lowest_position(&self) -> Option<u64> {
        self.bands.iter().filter_map(Band::front).map(|entry| entry.position).min()
    }

    /// When the first head expires.
    pub fn next_expiry(&self) -> u64 {
        self.bands.iter().filter_map(Band::front).map(|entry| entry.expires_at_ms).min().unwrap_or(Entry::NEVER)
    }

    /// Ready messages in the order in which they will leave.
    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.bands.iter().flat_map(|band| band.returned.iter().chain(band.fresh.iter()))
    }
}
