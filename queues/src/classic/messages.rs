//! The messages of a classic queue: which are ready in what order, how many there are, and how many bytes.

use super::entry::{Entry, Packed};
use super::returned::Returned;
use crate::early_expiry::{ExpiryBounds, LatestExpiry, sweep_cutoff, sweep_time};
use crate::selection::{Page, Selection};

/// The positions that share a bound on their expiry times: about as many as one packed chunk holds.
const STRETCH: u64 = 1024;

/// A number of messages, and the bytes of their bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Tally {
    pub messages: u64,
    pub bytes: u64,
    /// How many of the messages have an expiry time.
    pub expiring: u64,
}

impl Tally {
    /// Counts a message in (`sign` 1) or out (-1).
    pub fn count(&mut self, sign: i64, entry: &Entry) {
        self.messages = self.messages.wrapping_add_signed(sign);
        self.bytes = self.bytes.wrapping_add_signed(sign * i64::from(entry.body_size));
        if entry.expires_at_ms != Entry::NEVER {
            self.expiring = self.expiring.wrapping_add_signed(sign);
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
    latest: LatestExpiry,
    /// Covers the requeued messages, and the fresh ones that expire before a fresh one ahead of them.
    early: ExpiryBounds,
}

impl Band {
    fn push(&mut self, entry: Entry) {
        if entry.redelivered {
            self.marked_end = entry.position + 1;
        }
        if self.latest.append(entry.position, entry.expires_at_ms, self.fresh.front().map(|head| head.position)) {
            self.mark(&entry);
        }
        self.fresh.push(entry);
    }

    fn insert_returned(&mut self, entry: Entry) {
        if entry.expires_at_ms != Entry::NEVER {
            self.mark(&entry);
        }
        self.returned.insert(entry);
    }

    fn mark(&mut self, entry: &Entry) {
        let lowest = self.heads().map(|head| head.position).min().unwrap_or(entry.position);
        self.early.mark(entry.position - entry.position % STRETCH, entry.position, entry.expires_at_ms, lowest);
    }

    /// The first requeued message and the first fresh one.
    fn heads(&self) -> impl Iterator<Item = &Entry> {
        self.returned.front().into_iter().chain(self.fresh.front())
    }

    fn front(&self) -> Option<&Entry> {
        self.returned.front().or(self.fresh.front())
    }

    fn pop_if(&mut self, wanted: impl Fn(&Entry) -> bool) -> Option<Entry> {
        if self.returned.front().is_some_and(&wanted) {
            return self.returned.pop();
        }
        if self.fresh.front().is_some_and(&wanted) { self.fresh.pop() } else { None }
    }

    /// Removes up to `limit` marked messages that expire by `cutoff_ms`.
    fn sweep(&mut self, cutoff_ms: u64, limit: usize, expired: &mut Vec<Entry>) {
        let selection = self.early.sweep(cutoff_ms, limit, |positions| {
            let entries = self.returned.range(positions.clone()).chain(self.fresh.range(positions));
            entries.map(|entry| (entry.position, entry.expires_at_ms))
        });
        if !selection.ids().is_empty() {
            self.returned.delete(&selection, expired);
            self.fresh.delete(&selection, expired);
        }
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
        if entry.redelivered && band.fresh.front().is_none() { band.insert_returned(entry) } else { band.push(entry) }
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

    /// Removes the first head that is `wanted`. Each priority has one of its requeued and one of its fresh messages.
    pub fn pop_if(&mut self, wanted: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let entry = self.bands.iter_mut().find_map(|band| band.pop_if(&wanted))?;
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
        self.admit(&entry).insert_returned(entry);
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

    /// Removes up to `limit` expired messages from behind the heads, in the order of their expiry.
    pub fn take_swept(&mut self, now_ms: u64, limit: usize) -> Vec<Entry> {
        let mut expired = Vec::new();
        let ready = self.ready();
        for band in &mut self.bands {
            if band.early.earliest_ms().is_some_and(|earliest_ms| earliest_ms <= sweep_cutoff(now_ms, ready)) {
                band.sweep(sweep_cutoff(now_ms, ready), limit - expired.len(), &mut expired);
            }
        }

        expired.sort_unstable_by_key(|entry| (entry.expires_at_ms, entry.position));
        expired.iter().for_each(|entry| self.totals.ready.count(-1, entry));
        expired
    }

    /// When the first head expires, or a sweep may find a message.
    pub fn next_expiry(&self) -> u64 {
        if self.totals.ready.expiring == 0 {
            return Entry::NEVER;
        }
        let heads = self.bands.iter().flat_map(Band::heads).map(|entry| entry.expires_at_ms);
        let early = self.bands.iter().filter_map(|band| band.early.earliest_ms());
        heads.chain(early.map(|expiry_ms| sweep_time(expiry_ms, self.ready()))).min().unwrap_or(Entry::NEVER)
    }

    /// Ready messages in the order in which they will leave.
    pub fn iter(&self) -> impl Iterator<Item = Entry> {
        self.bands.iter().flat_map(|band| band.returned.iter().chain(band.fresh.iter()))
    }
}
