//! A channel's recent publishes, checked, routed and encoded.
//!
//! Most publishers repeat a few method frames, each with one of a few property blocks (say, another priority). Such a
//! publish costs some comparisons.

use bytes::Bytes;
use smallvec::SmallVec;
use warren_broker::{Attributes, Publisher, Route};

/// Method frames cached for one channel.
const METHODS: usize = 8;
/// The size limit of a cached method with its variants. Only the newest one may exceed it.
const METHOD_BYTES: usize = 4 << 10;
/// Property blocks cached for one method frame: ten priorities and some more.
const VARIANTS: usize = 16;
/// In a long run of misses, one publish in this many is cached.
const SAMPLE_INTERVAL: u32 = 64;

/// The cache of one channel.
#[derive(Default)]
pub struct PublishCache {
    /// Oldest first.
    methods: Vec<CachedPublish>,
    selected: usize,
    /// Consecutive misses.
    misses: u32,
}

/// A method frame with the property blocks that were seen with it. All of them take the same route.
pub struct CachedPublish {
    /// The method frame's payload.
    pub payload: Bytes,
    pub variants: SmallVec<Variant, 1>,
    /// The variant that matched last.
    pub at: usize,
    pub route: Route,
    pub mandatory: bool,
    /// Only the exchange and the routing key decided the route.
    pub by_key: bool,
}

/// What depends on a message's properties.
pub struct Variant {
    /// The property block as it was sent.
    pub block: Bytes,
    /// The stored message's head.
    pub head: Bytes,
    pub attributes: Attributes,
}

impl CachedPublish {
    fn has_route_of(&self, other: &CachedPublish) -> bool {
        self.by_key && other.by_key && self.route.generation == other.route.generation && self.payload == other.payload
    }

    fn bytes(&self) -> usize {
        self.variant_bytes() + self.route.queues.len() * size_of::<usize>()
    }

    fn variant_bytes(&self) -> usize {
        self.variants.iter().map(|variant| variant.block.len() + variant.head.len()).sum()
    }

    /// Adds a variant. A full cache evicts the one after the last match.
    fn add(&mut self, variant: Variant) {
        if self.variants.len() < VARIANTS {
            self.variants.push(variant);
        } else {
            self.at = (self.at + 1) % VARIANTS;
            self.variants[self.at] = variant;
        }
    }
}

impl PublishCache {
    /// Selects the cached publish with this method frame; false if there is none.
    pub fn select(&mut self, payload: &[u8]) -> bool {
        let found = self.methods.iter().rposition(|method| method.payload == payload);
        self.selected = found.unwrap_or(self.selected);
        found.is_some()
    }

    /// The publish that was selected or cached last.
    pub fn last(&self) -> Option<&CachedPublish> {
        self.methods.get(self.selected)
    }

    /// Whether a property block is cached, and so known to be valid. Selects its variant for [`hit`](Self::hit).
    pub fn knows(&mut self, block: &[u8]) -> bool {
        let Some(last) = self.methods.get_mut(self.selected) else { return false };
        let found = last.variants.iter().position(|variant| variant.block == block);
        last.at = found.unwrap_or(last.at);
        found.is_some()
    }

    /// The selected variant, if it has this property block and its route is still valid.
    #[inline]
    pub fn hit(&mut self, block: &[u8], publisher: &Publisher) -> Option<(&CachedPublish, &Variant)> {
        let last = self.methods.get(self.selected).filter(|last| publisher.may_reuse(&last.route))?;
        let variant = last.variants.get(last.at).filter(|variant| variant.block == block)?;
        self.misses = 0;
        Some((last, variant))
    }

    /// Counts a miss and returns whether to cache that publish. Consecutive misses are only sampled, so that a
    /// publisher whose messages all differ does not pay for copies that are never used.
    pub fn missed(&mut self) -> bool {
        self.misses = self.misses.wrapping_add(1);
        self.misses.is_power_of_two() || self.misses.is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Caches a publish. If its method frame is cached with the same route, it becomes another variant of that entry;
    /// with another route, it replaces the entry.
    pub fn insert(&mut self, mut publish: CachedPublish) {
        // Empty the cache after a long run of misses. These publishes do not repeat, so more entries would only make
        // each search slower.
        let differ = self.misses >= SAMPLE_INTERVAL;
        if differ {
            self.methods.clear();
        } else if self.select(&publish.payload) {
            let mut known = self.methods.remove(self.selected);
            if known.has_route_of(&publish) && known.variant_bytes() <= METHOD_BYTES {
                publish.variants.into_iter().for_each(|variant| known.add(variant));
                publish = known;
            }
        }

        // Make room: first by size, then by age.
        self.methods.retain(|method| method.bytes() <= METHOD_BYTES);
        if self.methods.len() == METHODS {
            self.methods.remove(0);
        }

        self.selected = self.methods.len();
        self.methods.reserve_exact(1);
        self.methods.push(publish);
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::amqp091::Properties;

    use super::*;

    fn cached(key: &'static [u8], priority: u8, generation: u64) -> CachedPublish {
        let block = Properties { priority: Some(priority), ..Properties::default() }.to_bytes();
        let attributes = Attributes { priority: Some(priority), ..Attributes::default() };
        CachedPublish {
            payload: Bytes::from_static(key),
            variants: SmallVec::from([Variant { block, head: Bytes::new(), attributes }]),
            at: 0,
            route: Route { generation, ..Route::default() },
            mandatory: false,
            by_key: true,
        }
    }

    fn known_priority(cache: &mut PublishCache, priority: u8) -> Option<u8> {
        let block = Properties { priority: Some(priority), ..Properties::default() }.to_bytes();
        let known = cache.knows(&block);
        let last = cache.last()?;
        known.then(|| last.variants[last.at].attributes.priority)?
    }

    #[test]
    fn the_newest_small_methods_stay_cached() {
        let mut cache = PublishCache::default();
        let keys: Vec<&'static [u8]> = b"0123456789".chunks(1).collect();
        keys.iter().for_each(|key| cache.insert(cached(key, key[0], 1)));
        for (age, key) in keys.iter().rev().enumerate() {
            assert_eq!(cache.select(key), age < METHODS);
            assert_eq!(known_priority(&mut cache, key[0]), (age < METHODS).then_some(key[0]));
        }
        let mut large = cached(b"large", 1, 1);
        large.variants[0].head = vec![0; METHOD_BYTES].into();
        cache.insert(large);
        assert!(cache.select(b"large"));
        cache.insert(cached(b"small", 1, 1));
        assert!(!cache.select(b"large") && cache.select(b"9"));
    }

    #[test]
    fn property_blocks_of_publishes_with_one_route_are_cached_beside_each_other() {
        let mut cache = PublishCache::default();
        for priority in 0..10 {
            cache.insert(cached(b"a", priority, 1));
        }
        for priority in (0..10).rev() {
            assert_eq!(known_priority(&mut cache, priority), Some(priority));
        }
        // Many, and the last ones are there.
        for priority in 0..100 {
            cache.insert(cached(b"a", priority, 1));
            assert_eq!(known_priority(&mut cache, priority), Some(priority));
        }
        assert_eq!(cache.last().map(|last| last.variants.len()), Some(VARIANTS));
    }

    #[test]
    fn large_property_blocks_do_not_add_up() {
        let mut cache = PublishCache::default();
        for priority in 0..10 {
            let mut large = cached(b"a", priority, 1);
            large.variants[0].head = vec![0; METHOD_BYTES].into();
            cache.insert(large);
        }
        assert_eq!((known_priority(&mut cache, 8), known_priority(&mut cache, 9)), (None, Some(9)));
    }

    #[test]
    fn what_goes_elsewhere_is_cached_instead() {
        let other_generation = cached(b"a", 2, 2);
        let by_headers = CachedPublish { by_key: false, ..cached(b"a", 2, 1) };
        for other in [cached(b"b", 2, 1), other_generation, by_headers] {
            let mut cache = PublishCache::default();
            cache.insert(cached(b"a", 1, 1));
            cache.insert(other);
            assert_eq!(known_priority(&mut cache, 1), None);
            assert_eq!(known_priority(&mut cache, 2), Some(2));
        }
        // Messages that all differ: one is enough.
        let mut cache = PublishCache::default();
        cache.insert(cached(b"a", 1, 1));
        cache.misses = SAMPLE_INTERVAL;
        cache.insert(cached(b"a", 2, 1));
        assert_eq!((known_priority(&mut cache, 1), known_priority(&mut cache, 2)), (None, Some(2)));
    }
}
