//! A target queue's record of the stamps that it has accepted from other queues' outboxes, by which it recognises
//! resends.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;

use super::stamp::{Epoch, Stamp};
use crate::wire::{DecodeError, Reader, put_varint};

/// The most epochs that a target remembers, at about 150 bytes each. A receipt is needed only until its source has a
/// leader again and has resent, so the least recently used epoch is evicted first.
pub(super) const MAX_EPOCHS: usize = 16_384;
/// An epoch that was not used for a week makes way for a new one. No target learns when a source is deleted.
pub(super) const MAX_AGE_MS: u64 = 7 * 24 * 3600 * 1000;

/// The stamps of the envelopes that a queue or stream has taken.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Receipts {
    windows: BTreeMap<Epoch, StampWindow>,
    /// The same epochs by their last use.
    by_age: BTreeSet<(u64, Epoch)>,
}

/// A sliding window over the numbers of one epoch.
#[derive(Debug, Clone, Default, PartialEq)]
struct StampWindow {
    /// Every lower number was taken, or given up by the source.
    floor: u64,
    /// Numbers that were taken after a lower one was refused. They are no more than the source has in flight.
    above: BTreeSet<u64>,
    used_ms: u64,
}

impl StampWindow {
    fn insert(&mut self, stamp: Stamp) {
        self.floor = self.floor.max(stamp.floor);
        if stamp.seq == self.floor {
            self.floor = self.floor.saturating_add(1);
        } else {
            self.above.insert(stamp.seq);
        }

        while let Some(&lowest) = self.above.first()
            && lowest <= self.floor
        {
            self.above.pop_first();
            self.floor = self.floor.max(lowest.saturating_add(1));
        }
    }
}

impl Receipts {
    pub fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    /// Whether the envelope must not be enqueued again.
    pub fn contains(&self, stamp: Stamp) -> bool {
        self.windows
            .get(&stamp.epoch)
            .is_some_and(|window| stamp.seq < window.floor || window.above.contains(&stamp.seq))
    }

    /// Records that the envelope was taken.
    pub fn insert(&mut self, stamp: Stamp, now_ms: u64) {
        let Some(window) = self.windows.get_mut(&stamp.epoch) else { return self.open_window(stamp, now_ms) };
        window.insert(stamp);

        // Update the age index only if the time has changed. All envelopes of a log entry have the same time, so most
        // skip this.
        if window.used_ms != now_ms {
            self.by_age.remove(&(window.used_ms, stamp.epoch));
            self.by_age.insert((now_ms, stamp.epoch));
            window.used_ms = now_ms;
        }
    }

    fn open_window(&mut self, stamp: Stamp, now_ms: u64) {
        self.make_room(now_ms);
        let mut window = StampWindow { used_ms: now_ms, ..StampWindow::default() };
        window.insert(stamp);
        self.windows.insert(stamp.epoch, window);
        self.by_age.insert((now_ms, stamp.epoch));
    }

    fn make_room(&mut self, now_ms: u64) {
        while let Some(&(used_ms, oldest)) = self.by_age.first()
            && (self.windows.len() >= MAX_EPOCHS || now_ms.saturating_sub(used_ms) > MAX_AGE_MS)
        {
            self.by_age.pop_first();
            self.windows.remove(&oldest);
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.windows.len() as u64);
        for (epoch, window) in &self.windows {
            out.put_u64_le(epoch.0);
            put_varint(out, window.used_ms);
            put_varint(out, window.floor);
            put_varint(out, window.above.len() as u64);
            window.above.iter().for_each(|seq| put_varint(out, *seq));
        }
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut windows = BTreeMap::new();
        for _ in 0..r.count(11)? {
            let epoch = Epoch(r.u64_le()?);
            let used_ms = r.time()?;
            let floor = r.varint()?;
            let above = (0..r.count(1)?).map(|_| r.varint()).collect::<Result<_, _>>()?;
            windows.insert(epoch, StampWindow { floor, above, used_ms });
        }

        let by_age = windows.iter().map(|(epoch, window)| (window.used_ms, *epoch)).collect();
        Ok(Receipts { windows, by_age })
    }
}
