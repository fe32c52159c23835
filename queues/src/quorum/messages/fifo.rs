//! FIFOs from whose middle messages are deleted without moving the others.
//!
//! A deleted item stays in place under a tombstone until it reaches the front, or until most items are deleted.

use std::collections::{BTreeSet, VecDeque};

use warren_proto::ids::Reference;

use super::lazy_index::{Index, LazyIndex};
use super::{Message, Pending, When};
use crate::selection::{Page, Selection, count_steps};

/// What stands for a message in a FIFO.
pub(in crate::quorum) trait Item: Clone {
    fn reference(&self) -> Reference;

    fn expiry(&self) -> When;
}

impl Item for Message {
    fn reference(&self) -> Reference {
        self.reference
    }

    fn expiry(&self) -> When {
        self.expiry
    }
}

impl Item for Pending {
    fn reference(&self) -> Reference {
        self.reference
    }

    fn expiry(&self) -> When {
        self.expiry
    }
}

/// A message that had to wait for its group or its time, with the log position at which it became ready.
impl Item for (Reference, Message) {
    fn reference(&self) -> Reference {
        self.1.reference
    }

    fn expiry(&self) -> When {
        self.1.expiry
    }
}

/// Deleted items that still take their place. A deleted message never comes back, so its reference names just that
/// item.
#[derive(Debug, Default)]
struct Tombstones(BTreeSet<Reference>);

#[derive(Debug)]
pub(in crate::quorum) struct Fifo<T> {
    /// The first is never a deleted one.
    items: VecDeque<T>,
    /// Boxed, since each message group has a FIFO. Not part of the replicated state: a snapshot leaves the deleted
    /// items out.
    tombstones: Option<Box<Tombstones>>,
}

impl<T> Fifo<T> {
    pub const fn new() -> Self {
        Fifo { items: VecDeque::new(), tombstones: None }
    }
}

impl<T> Default for Fifo<T> {
    fn default() -> Self {
        Fifo::new()
    }
}

impl<T: Item> Fifo<T> {
    pub fn len(&self) -> usize {
        self.items.len() - self.tombstones.as_ref().map_or(0, |deleted| deleted.0.len())
    }

    pub fn front(&self) -> Option<&T> {
        self.items.front()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.iter().filter(|item| {
            count_steps(1);
            self.tombstones.as_ref().is_none_or(|deleted| !deleted.0.contains(&item.reference()))
        })
    }

    pub fn push_back(&mut self, item: T) {
        self.items.push_back(item);
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        let item = self.items.pop_front()?;
        self.trim();
        Some(item)
    }

    /// Inserts an item into a FIFO whose references ascend.
    pub fn insert_ascending(&mut self, item: T) {
        let at = self.items.partition_point(|other| other.reference() < item.reference());
        self.items.insert(at, item);
    }

    /// Finds an item in a FIFO whose references ascend. The item must not have been deleted.
    pub fn find_ascending(&self, reference: Reference) -> Option<&T> {
        self.items.get(self.items.binary_search_by_key(&reference, T::reference).ok()?)
    }

    /// Deletes an item that is in the FIFO.
    pub fn delete(&mut self, reference: Reference) {
        let is_new = self.tombstones.get_or_insert_default().0.insert(reference);
        debug_assert!(is_new, "{reference:?} is deleted twice");
        if self.len() < self.items.len() / 2 {
            self.compact();
        }
        self.trim();
    }

    fn compact(&mut self) {
        if let Some(deleted) = self.tombstones.take() {
            count_steps(self.items.len());
            self.items.retain(|item| !deleted.0.contains(&item.reference()));
        }
    }

    /// Drops the deleted items at the front, and gives spare memory back.
    fn trim(&mut self) {
        if let Some(deleted) = &mut self.tombstones {
            while self.items.pop_front_if(|item| deleted.0.remove(&item.reference())).is_some() {}
            if deleted.0.is_empty() {
                self.tombstones = None;
            }
        }
        if super::is_sparse(self.items.len(), self.items.capacity()) {
            self.items.shrink_to(2 * self.items.len());
        }
    }
}

/// A FIFO whose references need not ascend, with an index for paging through its items in order of reference.
#[derive(Debug)]
pub(in crate::quorum) struct IndexedFifo<T> {
    fifo: Fifo<T>,
    /// Has copies rather than positions, which each insertion would shift.
    index: LazyIndex<T>,
    early: EarlyItems,
}

/// The items that expire before one ahead of them, and perhaps others. It stays empty while items expire in their order.
#[derive(Debug, Default)]
struct EarlyItems {
    by_expiry: BTreeSet<(u64, Reference)>,
    /// The latest expiry time since the FIFO was last empty.
    latest_ms: u64,
    /// Whether all items with an expiry time are listed, because some were not added at the back.
    has_all: bool,
}

impl EarlyItems {
    #[inline]
    fn add(&mut self, item: &impl Item) {
        let expiry_ms = item.expiry().or_max();
        if expiry_ms < self.latest_ms {
            self.by_expiry.insert((expiry_ms, item.reference()));
        }
        self.latest_ms = self.latest_ms.max(expiry_ms);
    }

    #[inline]
    fn remove(&mut self, item: &impl Item) {
        self.by_expiry.remove(&(item.expiry().or_max(), item.reference()));
    }

    /// Comes before a change of the order, after which any item can be behind one that lives longer.
    fn add_all<T: Item>(&mut self, fifo: &Fifo<T>) {
        if !std::mem::replace(&mut self.has_all, true) {
            self.latest_ms = u64::MAX;
            fifo.iter().for_each(|item| self.add(item));
        }
    }
}

impl<T: Item> From<VecDeque<T>> for IndexedFifo<T> {
    fn from(items: VecDeque<T>) -> Self {
        let mut early = EarlyItems::default();
        items.iter().for_each(|item| early.add(item));
        IndexedFifo { fifo: Fifo { items, tombstones: None }, index: LazyIndex::default(), early }
    }
}

impl<T: Item> Default for IndexedFifo<T> {
    fn default() -> Self {
        VecDeque::new().into()
    }
}

impl<T: Item> IndexedFifo<T> {
    pub fn len(&self) -> usize {
        self.fifo.len()
    }

    pub fn front(&self) -> Option<&T> {
        self.fifo.front()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.fifo.iter()
    }

    pub fn memory(&self) -> usize {
        let early = 2 * self.early.by_expiry.len() * size_of::<(u64, Reference)>();
        self.fifo.items.capacity() * size_of::<T>() + self.index.memory() + early
    }

    pub fn push_back(&mut self, item: T) {
        if self.front().is_none() {
            self.early = EarlyItems::default();
        }
        self.early.add(&item);
        self.index.insert(item.reference(), || item.clone());
        self.fifo.push_back(item);
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        let item = self.fifo.pop_front()?;
        self.index.remove(item.reference());
        self.early.remove(&item);
        Some(item)
    }

    /// No item expires before this time.
    #[inline]
    pub fn earliest_expiry(&self) -> Option<u64> {
        let front_ms = self.front()?.expiry().get();
        front_ms.into_iter().chain(self.early.by_expiry.first().map(|(expiry_ms, _)| *expiry_ms)).min()
    }

    /// Takes up to `limit` items that expire by `cutoff_ms`: those at the front, and then those that expire first.
    pub fn take_expired(&mut self, cutoff_ms: u64, limit: usize) -> Vec<T> {
        let at_front = std::iter::from_fn(|| self.pop_front_if(|item| item.expiry().is_past(cutoff_ms)));
        let mut expired: Vec<T> = at_front.take(limit).collect();

        let due = self.early.by_expiry.iter().take_while(|(expiry_ms, _)| *expiry_ms <= cutoff_ms);
        let selection: Selection = due.take(limit - expired.len()).map(|(_, reference)| reference.0).collect();
        if !selection.ids().is_empty() {
            expired.extend(self.delete(&selection));
        }
        expired
    }

    pub fn pop_front_if(&mut self, is_wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        if self.front().is_some_and(is_wanted) { self.pop_front() } else { None }
    }

    /// A position for [`insert`](Self::insert) in a sorted FIFO, unless that would shift more than `max_shift` items.
    pub fn position_near_an_end(&mut self, max_shift: usize, is_before: impl Fn(&T) -> bool) -> Option<usize> {
        let find = |items: &VecDeque<T>| {
            let at = items.partition_point(&is_before);
            (at.min(items.len() - at) <= max_shift).then_some(at)
        };
        // Deleted items are sorted too, and only add to the distance. Replicas differ in which tombstones they still
        // have but must all decide alike, so a failed search is repeated after compacting.
        find(&self.fifo.items).or_else(|| {
            self.fifo.compact();
            find(&self.fifo.items)
        })
    }

    pub fn insert(&mut self, at: usize, item: T) {
        if at == self.fifo.items.len() {
            return self.push_back(item);
        }
        self.early.add_all(&self.fifo);
        self.early.add(&item);
        self.index.insert(item.reference(), || item.clone());
        self.fifo.items.insert(at, item);
    }

    /// Inserts an item behind the last one with a lower reference.
    pub fn insert_behind_older(&mut self, item: T) {
        // Replicas differ in which tombstones they still have, so those must not affect the position.
        self.fifo.compact();
        let older = self.fifo.items.iter().rposition(|other| other.reference() < item.reference());
        self.insert(older.map_or(0, |at| at + 1), item);
    }

    pub fn sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K) {
        self.early.add_all(&self.fifo);
        self.fifo.compact();
        self.fifo.items.make_contiguous().sort_by_key(key);
    }

    /// Offers the `message` of each item to a page.
    pub fn fill(&self, page: &mut Page<Message>, message: impl Fn(&T) -> &Message) {
        self.index().fill(page, |_, item| Some(message(item).clone()));
    }

    /// Removes the selected items. The others keep their order.
    pub fn delete(&mut self, selection: &Selection) -> Vec<T> {
        let index = self.index();
        let deleted: Vec<T> = selection.references().filter_map(|reference| index.get(reference).cloned()).collect();
        for item in &deleted {
            self.index.remove(item.reference());
            self.early.remove(item);
            self.fifo.delete(item.reference());
        }
        deleted
    }

    fn index(&self) -> &Index<T> {
        self.index.get_or_build(self.len(), self.iter().map(|item| (item.reference(), item.clone())))
    }
}
