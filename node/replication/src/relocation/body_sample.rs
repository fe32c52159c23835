//! Estimates how many bytes of shared bodies one node lacks of those that others have, without listing them all.
//!
//! This is priority sampling. A body's *rank* is its random id divided by its length, and a node reports the bodies of
//! the lowest ranks. All nodes rank a body alike, so their samples can be compared, and large bodies are rarely missed.

use std::collections::{BTreeSet, BinaryHeap};

use serde::{Deserialize, Serialize};
use warren_proto::batch::BodyKey;

/// The estimate is exact up to this many bodies, and has a standard error of about 5% of their bytes beyond.
const SIZE: usize = 512;

/// A body's rank, id and length.
type Ranked = (u64, u64, u32);

/// The shared bodies of a node that have the lowest ranks.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct BodySample(BinaryHeap<Ranked>);

impl BodySample {
    pub fn add(&mut self, key: BodyKey) {
        let body = (key.id / u64::from(key.length.max(1)), key.id, key.length);
        if self.0.len() < SIZE {
            self.0.push(body);
        } else if let Some(mut highest) = self.0.peek_mut().filter(|highest| body < **highest) {
            *highest = body;
        }
    }

    /// The sample has all of its node's bodies below this rank.
    fn threshold(&self) -> u64 {
        self.0.peek().filter(|_| self.0.len() >= SIZE).map_or(u64::MAX, |(rank, ..)| *rank)
    }

    /// The bytes of the bodies that any of the `sources` has, and this node has not.
    pub fn lacks(&self, sources: &[&BodySample]) -> u64 {
        let threshold = sources.iter().map(|source| source.threshold()).fold(self.threshold(), u64::min);
        let mut lacking: BTreeSet<&Ranked> = sources.iter().flat_map(|source| &source.0).collect();
        self.0.iter().for_each(|body| _ = lacking.remove(body));

        // A body below this length is sampled only by chance, so it also stands for those that were not.
        let least_weight = u64::MAX / threshold.max(1);
        let compared = lacking.into_iter().filter(|(rank, ..)| *rank < threshold);
        compared.map(|(_, _, length)| least_weight.max((*length).into())).fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hash, Hasher};
    use std::ops::Range;

    use super::*;

    /// Every thousandth body is a thousand times as large as the others.
    fn key(number: u64) -> BodyKey {
        let mut hasher = DefaultHasher::new();
        number.hash(&mut hasher);
        BodyKey { id: hasher.finish(), length: if number.is_multiple_of(1000) { 4 << 20 } else { 4 << 10 }, crc: 0 }
    }

    fn sample(numbers: Range<u64>) -> BodySample {
        let mut sample = BodySample::default();
        numbers.for_each(|number| sample.add(key(number)));
        sample
    }

    fn bytes(numbers: Range<u64>) -> u64 {
        numbers.map(|number| u64::from(key(number).length)).sum()
    }

    #[test]
    fn few_bodies_are_counted_exactly_and_once() {
        assert_eq!(sample(50..100).lacks(&[&sample(0..80), &sample(0..60)]), bytes(0..50));
    }

    #[test]
    fn many_bodies_are_estimated_closely() {
        let source = sample(0..100_000);
        assert_eq!(sample(0..200_000).lacks(&[&source]), 0);
        for had in [0, 50_000] {
            let estimate = sample(0..had).lacks(&[&source]);
            assert!(estimate.abs_diff(bytes(had..100_000)) < bytes(0..100_000) / 7, "{estimate} beside {had} bodies");
        }
    }
}
