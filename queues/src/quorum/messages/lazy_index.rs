//! Finds messages by their references in a container that has another order.
//!
//! Only paging and deletion need that, so the index is built at its first use, and dropped once maintaining it has cost
//! more than rebuilding it would. It is not replicated: members may differ in whether they have one.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use warren_proto::ids::Reference;

use super::Message;
use crate::selection::{Page, count_steps};

/// An index is kept for this many changes for each step that it took to build.
const CHANGES_PER_STEP: usize = 4;
/// The changes for which an index is kept in addition, however cheap it was to build.
const MIN_CHANGES: usize = 1024;

/// `P` tells where a message is.
#[derive(Debug)]
pub(super) struct LazyIndex<P>(OnceLock<Box<Index<P>>>);

#[derive(Debug)]
pub(super) struct Index<P> {
    places: BTreeMap<Reference, P>,
    changes_left: usize,
}

impl<P> Default for LazyIndex<P> {
    fn default() -> Self {
        LazyIndex(OnceLock::new())
    }
}

impl<P> LazyIndex<P> {
    /// Returns the index, and builds it from `all` if there is none. `steps` is the cost of iterating over `all`.
    pub fn get_or_build(&self, steps: usize, all: impl Iterator<Item = (Reference, P)>) -> &Index<P> {
        self.0.get_or_init(|| {
            count_steps(steps);
            Box::new(Index { places: all.collect(), changes_left: CHANGES_PER_STEP * steps + MIN_CHANGES })
        })
    }

    #[inline]
    pub fn insert(&mut self, reference: Reference, place: impl FnOnce() -> P) {
        self.change(|places| places.insert(reference, place()));
    }

    #[inline]
    pub fn remove(&mut self, reference: Reference) {
        self.change(|places| places.remove(&reference));
    }

    #[inline]
    fn change(&mut self, change: impl FnOnce(&mut BTreeMap<Reference, P>) -> Option<P>) {
        let Some(index) = self.0.get_mut() else { return };
        change(&mut index.places);
        index.changes_left -= 1;
        if index.changes_left == 0 {
            self.0.take();
        }
    }

    pub fn memory(&self) -> usize {
        self.0.get().map_or(0, |index| index.places.len() * size_of::<(Reference, P)>())
    }
}

impl<P> Index<P> {
    pub fn get(&self, reference: Reference) -> Option<&P> {
        self.places.get(&reference)
    }

    /// Offers a page the messages that can be on it. `read` gets one from its place.
    pub fn fill(&self, page: &mut Page<Message>, read: impl Fn(Reference, &P) -> Option<Message>) {
        let messages = self.places.range(Reference(page.ids.start)..).filter_map(|(reference, place)| {
            let message = read(*reference, place);
            debug_assert!(message.is_some(), "the index has {reference:?}, and its container does not");
            message
        });
        page.offer_ascending(messages, |message| message.reference.0);
    }
}
