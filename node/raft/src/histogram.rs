//! A distribution of fixed size, cheap to record, copy and add up.

use std::ops::AddAssign;

const BUCKETS: usize = 32;

/// Counts of values, in buckets that end at the powers of two. The last bucket has no end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Histogram {
    buckets: [u64; BUCKETS],
    sum: u64,
}

impl Histogram {
    /// Counts one value.
    pub fn record(&mut self, value: u64) {
        let exponent = u64::BITS - value.saturating_sub(1).leading_zeros();
        self.buckets[(exponent as usize).min(BUCKETS - 1)] += 1;
        self.sum += value;
    }

    /// The number of values up to and including 2 to the power of `exponent`, which is at most 30.
    pub fn up_to(&self, exponent: usize) -> u64 {
        self.buckets.iter().take(exponent + 1).sum()
    }

    /// The number of values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Their sum.
    pub fn sum(&self) -> u64 {
        self.sum
    }
}

impl AddAssign for Histogram {
    fn add_assign(&mut self, other: Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
        self.sum += other.sum;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let mut histogram = Histogram::default();
        for value in [0, 1, 2, 3, 4, 5, 1 << 40] {
            histogram.record(value);
        }
        assert_eq!([0, 1, 2, 3, 30].map(|exponent| histogram.up_to(exponent)), [2, 3, 5, 6, 6]);
        assert_eq!((histogram.count(), histogram.sum()), (7, (1 << 40) + 15));
    }
}
