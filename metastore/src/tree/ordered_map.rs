//! A persistent ordered map that costs little while it is small.
//!
//! Most nodes of the tree, of the watch index and of a topic trie have one or two children, a few have a hundred
//! thousand. Up to [`SMALL`] entries lie in one sorted array that is copied on write; beyond that they move to a
//! persistent B-tree, where a change copies O(log n).

use std::borrow::Borrow;
use std::fmt;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

/// Entries that are kept in a plain array.
const SMALL: usize = 32;

/// See the module. No struct hides the variants: these maps nest, and each level counts towards the compiler's
/// recursion limit.
#[derive(Clone)]
pub enum OrderedMap<K, V> {
    Small(Vec<(K, V)>),
    Large(OrdMap<K, Slot<V>>),
}

/// A value in the B-tree. Two are equal if two versions of the map share them, so a comparison never looks inside.
#[derive(Clone)]
pub struct Slot<V>(V);

impl<V> PartialEq for Slot<V> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self::Small(Vec::new())
    }
}

impl<K: Ord + Clone, V: Clone> OrderedMap<K, V> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Small(list) => list.len(),
            Self::Large(map) => map.len(),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Small(list) => find(list, key).ok().map(|at| &list[at].1),
            Self::Large(map) => map.get(key).map(|slot| &slot.0),
        }
    }

    /// The key that is equal to this one.
    pub fn key<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&K>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Small(list) => find(list, key).ok().map(|at| &list[at].0),
            Self::Large(map) => map.get_key_value(key).map(|(key, _)| key),
        }
    }

    /// The value of a key, to change; copies what others share.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Small(list) => find(list, key).ok().map(|at| &mut list[at].1),
            Self::Large(map) => map.get_mut(key).map(|slot| &mut slot.0),
        }
    }

    /// Sets a value; returns the old one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Self::Small(list) => match find(list, &key) {
                Ok(at) => Some(std::mem::replace(&mut list[at].1, value)),
                Err(at) if list.len() < SMALL => {
                    list.reserve_exact(1);
                    list.insert(at, (key, value));
                    None
                }
                Err(_) => {
                    let mut map: OrdMap<K, Slot<V>> = list.drain(..).map(|(key, value)| (key, Slot(value))).collect();
                    map.insert(key, Slot(value));
                    *self = Self::Large(map);
                    None
                }
            },
            Self::Large(map) => map.insert(key, Slot(value)).map(|slot| slot.0),
        }
    }

    /// Removes an entry; returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Small(list) => find(list, key).ok().map(|at| list.remove(at).1),
            Self::Large(map) => {
                let Slot(old) = map.remove(key)?;
                if map.len() <= SMALL / 2 {
                    *self = Self::Small(std::mem::take(map).into_iter().map(|(key, slot)| (key, slot.0)).collect());
                }
                Some(old)
            }
        }
    }

    /// Entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        match self {
            Self::Small(list) => Iter::Small(list.iter()),
            Self::Large(map) => Iter::Large(map.iter()),
        }
    }

    /// Entries in key order, from `first` on.
    pub(crate) fn iter_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let (small, large) = match self {
            Self::Small(list) => (&list[list.partition_point(|(key, _)| *key < first)..], None),
            Self::Large(map) => (&[][..], Some(map.range(first..))),
        };
        small
            .iter()
            .map(|(key, value)| (key, value))
            .chain(large.into_iter().flatten().map(|(key, slot)| (key, &slot.0)))
    }

    /// The keys whose entries may differ in another version of the map, in order. What both share is skipped unread.
    pub(crate) fn unshared_keys<'m>(&'m self, other: &'m Self) -> Vec<&'m K> {
        if let (Self::Large(ours), Self::Large(theirs)) = (self, other) {
            let keys = ours.diff(theirs).map(|item| match item {
                DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { old: (key, _), .. } => key,
            });
            return keys.collect();
        }
        let mut keys: Vec<_> = self.keys().chain(other.keys()).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for OrderedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = OrderedMap::default();
        entries.into_iter().for_each(|(key, value)| drop(map.insert(key, value)));
        map
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for OrderedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(list: &[(K, V)], key: &Q) -> Result<usize, usize> {
    list.binary_search_by(|(k, _)| k.borrow().cmp(key))
}

/// Entries in key order.
pub enum Iter<'a, K, V> {
    #[doc(hidden)]
    Small(std::slice::Iter<'a, (K, V)>),
    #[doc(hidden)]
    Large(imbl::ordmap::Iter<'a, K, Slot<V>, imbl::shared_ptr::DefaultSharedPtr>),
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Iter::Small(iter) => iter.next().map(|(key, value)| (key, value)),
            Iter::Large(iter) => iter.next().map(|(key, slot)| (key, &slot.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    proptest::proptest! {
        #[test]
        fn the_unshared_keys_are_those_near_a_change(
            len in 0u16..5000,
            steps in proptest::collection::vec((0u16..5000, proptest::bool::ANY), 0..12)
        ) {
            let old: OrderedMap<_, _> = (0..len).map(|key| (key * 2, 0)).collect();
            let mut new = old.clone();
            for &(key, insert) in &steps {
                let _ = if insert { new.insert(key, 1) } else { new.remove(&key) };
            }
            let unshared = new.unshared_keys(&old);
            assert!(unshared.is_sorted_by(|a, b| a < b) && unshared.len() <= SMALL + 200 * steps.len());
            assert!(steps.iter().all(|(key, _)| old.get(key) == new.get(key) || unshared.contains(&key)));
        }

        #[test]
        fn it_behaves_like_an_ordered_map_and_a_clone_never_changes(
            steps in proptest::collection::vec((0u8..80, proptest::bool::ANY), 0..240)
        ) {
            let mut map = OrderedMap::default();
            let mut model = BTreeMap::new();
            for (i, (key, insert)) in steps.into_iter().enumerate() {
                let before = map.clone();
                let was = model.clone();
                if insert {
                    assert_eq!(map.insert(key, i), model.insert(key, i));
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
                assert!(map.iter().eq(model.iter()));
                assert!(before.iter().eq(was.iter()));
                assert_eq!(map.len(), model.len());
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.key(&key), model.get_key_value(&key).map(|(key, _)| key));
            }
        }
    }
}
