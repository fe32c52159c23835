//! A channel's last publish, checked, routed and encoded.
//!
//! Most publishers repeat one method frame with one of a few property blocks (say, another priority). Such a publish
//! costs two comparisons.

use bytes::Bytes;
use smallvec::SmallVec;
use warren_broker::{Publisher, Route, Traits};

/// Property blocks cached for one method frame: ten priorities and some more.
const VARIANTS: usize = 16;
/// In a long run of misses, one publish in so many is cached.
const SAMPLE_INTERVAL: u32 = 64;

/// The cache of one channel.
#[derive(Default)]
pub struct PublishCache {
    last: Option<CachedPublish>,
    /// Consecutive misses.
    misses: u32,
}

/// A method frame with the property blocks that were seen with it. All of them take the same route.
pub struct CachedPublish {
    /// The method frame's payload.
    pub payload: Bytes,
    pub variants: SmallVec<[Variant; 1]>,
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
    pub traits: Traits,
}

impl CachedPublish {
    fn has_route_of(&self, other: &CachedPublish) -> bool {
        self.by_key && other.by_key && self.route.generation == other.route.generation && self.payload == other.payload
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
    /// The cached publish.
    pub fn last(&self) -> Option<&CachedPublish> {
        self.last.as_ref()
    }

    /// Whether a property block is cached, and so known to be valid. Selects its variant for [`hit`](Self::hit).
    pub fn knows(&mut self, block: &[u8]) -> bool {
        let Some(last) = &mut self.last else { return false };
        let found = last.variants.iter().position(|variant| variant.block == block);
        last.at = found.unwrap_or(last.at);
        found.is_some()
    }

    /// The selected variant, if it has this property block and its route is still valid.
    #[inline]
    pub fn hit(&mut self, block: &[u8], publisher: &Publisher) -> Option<(&CachedPublish, &Variant)> {
        let last = self.last.as_ref().filter(|last| publisher.may_reuse(&last.route))?;
        let variant = last.variants.get(last.at).filter(|variant| variant.block == block)?;
        self.misses = 0;
        Some((last, variant))
    }

    /// Counts a miss and returns whether to cache that publish. Not every one is: publishers whose messages all differ
    /// would pay for nothing.
    pub fn missed(&mut self) -> bool {
        self.misses = self.misses.wrapping_add(1);
        self.misses.is_power_of_two() || self.misses.is_multiple_of(SAMPLE_INTERVAL)
    }

    /// Caches a publish beside those with the same method and route, or in place of others.
    pub fn insert(&mut self, publish: CachedPublish) {
        // Messages that all differ are not worth searching among many.
        let differ = self.misses >= SAMPLE_INTERVAL;
        match &mut self.last {
            Some(last) if !differ && last.has_route_of(&publish) => {
                publish.variants.into_iter().for_each(|variant| last.add(variant));
            }
            last => *last = Some(publish),
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::amqp091::Properties;

    use super::*;

    fn cached(key: &'static [u8], priority: u8, generation: u64) -> CachedPublish {
        let block = Properties { priority: Some(priority), ..Properties::default() }.to_bytes();
        let traits = Traits { priority: Some(priority), ..Traits::default() };
        CachedPublish {
            payload: Bytes::from_static(key),
            variants: SmallVec::from_buf([Variant { block, head: Bytes::new(), traits }]),
            at: 0,
            route: Route { generation, ..Route::default() },
            mandatory: false,
            by_key: true,
        }
    }

    fn known_priority(cache: &mut PublishCache, priority: u8) -> Option<u8> {
        let block = Properties { priority: Some(priority), ..Properties::default() }.to_bytes();
        let known = cache.knows(&block);
        let last = cache.last.as_ref()?;
        known.then(|| last.variants[last.at].traits.priority)?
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
        assert_eq!(cache.last.as_ref().map(|last| last.variants.len()), Some(VARIANTS));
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
