//! A recorder's counts for queues and exchanges that are not in their meters yet.

use std::num::NonZeroU16;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use slab::Slab;

use super::meter::Counts;
use super::{Flow, Meter, Stats, Subject};

/// Counts for one object, and for up to two flows through it.
#[derive(Debug)]
pub(super) struct Pending {
    meter: Arc<Meter>,
    flows: [Option<Arc<Meter>>; 2],
    pub counts: Counts,
}

impl Pending {
    pub fn new(stats: &Stats, subject: Subject, flows: [Option<Flow>; 2]) -> Self {
        let flows = flows.map(|flow| stats.flows().meter(flow?));
        Pending { meter: stats.meter(subject), flows, counts: Counts::default() }
    }

    pub fn flush(&mut self) -> Counts {
        self.meter.add_all(&self.counts);
        self.flows.iter().flatten().for_each(|meter| meter.add_all(&self.counts));
        std::mem::take(&mut self.counts)
    }
}

/// A recorder's number for an exchange. It is small enough to cost an unconfirmed publish no memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ExchangeSlot(NonZeroU16);

impl ExchangeSlot {
    /// The slot of the exchange at this index, if the index fits.
    pub fn new(index: usize) -> Option<Self> {
        NonZeroU16::new(u16::try_from(index + 1).ok()?).map(ExchangeSlot)
    }

    /// The index that it was made from.
    pub fn index(self) -> usize {
        usize::from(self.0.get()) - 1
    }
}

#[derive(Debug)]
struct Exchange {
    name: Arc<str>,
    pending: Pending,
    dirty: bool,
}

/// The exchanges that a client has published to lately.
#[derive(Debug, Default)]
pub(super) struct Exchanges {
    slots: Slab<Exchange>,
    by_name: FxHashMap<Arc<str>, ExchangeSlot>,
    /// Most clients publish to the same exchange as before, which takes no hashing.
    last: Option<ExchangeSlot>,
    dirty: Vec<ExchangeSlot>,
}

impl Exchanges {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn name(&self, slot: ExchangeSlot) -> &Arc<str> {
        &self.slots[slot.index()].name
    }

    /// `None` if all slots are taken.
    #[inline]
    pub fn slot(&mut self, name: &Arc<str>, new: impl FnOnce() -> Pending) -> Option<ExchangeSlot> {
        if !self.last.map(|slot| self.name(slot)).is_some_and(|last| Arc::ptr_eq(last, name) || last == name) {
            self.last = self.by_name.get(name).copied().or_else(|| self.insert(name, new()));
        }
        self.last
    }

    fn insert(&mut self, name: &Arc<str>, pending: Pending) -> Option<ExchangeSlot> {
        let slot = ExchangeSlot::new(self.slots.vacant_key())?;
        if self.slots.is_empty() {
            self.slots.reserve_exact(1);
        }
        self.slots.insert(Exchange { name: Arc::clone(name), pending, dirty: false });
        self.by_name.insert(Arc::clone(name), slot);
        Some(slot)
    }

    #[inline]
    pub fn counts(&mut self, slot: ExchangeSlot) -> &mut Counts {
        let exchange = &mut self.slots[slot.index()];
        if !std::mem::replace(&mut exchange.dirty, true) {
            self.dirty.push(slot);
        }
        &mut exchange.pending.counts
    }

    pub fn flush(&mut self) {
        for slot in self.dirty.drain(..) {
            let exchange = &mut self.slots[slot.index()];
            exchange.pending.flush();
            exchange.dirty = false;
        }
    }

    /// Frees the other slots for reuse.
    pub fn retain(&mut self, keep: impl Fn(ExchangeSlot) -> bool) {
        self.flush();
        self.last = None;
        for (_, slot) in self.by_name.extract_if(|_, slot| !keep(*slot)) {
            self.slots.remove(slot.index());
        }
    }
}
