//! An index of bindings by their destination. The tree itself already lists them by their source.

use std::sync::Arc;

use super::Map;
use crate::records::DestinationKind;
use crate::tree::ordered_map::OrderedMap;

/// A source and a binding key.
type Origin = (Arc<str>, Arc<[u8]>);

#[derive(Clone, Debug, Default)]
pub(super) struct BindingsByDestination(Map<(DestinationKind, Arc<str>), OrderedMap<Origin, ()>>);

impl BindingsByDestination {
    pub(super) fn insert(&mut self, kind: DestinationKind, name: &Arc<str>, origin: Origin) {
        let place = (kind, name.clone());
        if let Some(origins) = self.0.get_mut(&place) {
            origins.insert(origin, ());
        } else {
            self.0.insert(place, [(origin, ())].into_iter().collect());
        }
    }

    pub(super) fn remove(&mut self, kind: DestinationKind, name: &Arc<str>, origin: &Origin) {
        let place = (kind, name.clone());
        if let Some(origins) = self.0.get_mut(&place) {
            origins.remove(origin);
            if origins.is_empty() {
                self.0.remove(&place);
            }
        }
    }

    /// The sources and keys that lead to a destination, in order.
    pub(super) fn of(&self, kind: DestinationKind, name: &str) -> impl Iterator<Item = &Origin> {
        self.0.get(&(kind, Arc::from(name))).into_iter().flat_map(OrderedMap::keys)
    }

    /// Sources and keys.
    pub(super) fn len(&self) -> usize {
        self.0.values().map(OrderedMap::len).sum()
    }
}
