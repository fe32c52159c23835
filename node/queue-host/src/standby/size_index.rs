//! Tells how many bytes of a queue lie beyond any point that a copy has reached.

use std::ops::Range;

/// A merged run has at most `1 / PRECISION` of the bytes after it, which bounds the error. The number of runs then
/// grows with the logarithm of the backlog.
const PRECISION: u64 = 100;

/// The sizes of a queue's messages by the index of their entries, or of a stream's by their offsets.
#[derive(Default)]
pub struct SizeIndex {
    /// Non-empty, ascending ranges with their bytes. Within a range, the bytes count as evenly spread.
    runs: Vec<(Range<u64>, u64)>,
}

impl SizeIndex {
    /// `parts` ascend, and their bytes add up to about `total`.
    pub fn new(parts: impl Iterator<Item = (Range<u64>, u64)>, total: u64) -> Self {
        let mut runs: Vec<(Range<u64>, u64)> = Vec::new();
        let mut left = total;
        for (part, bytes) in parts.filter(|(part, bytes)| !part.is_empty() && *bytes > 0) {
            left = left.saturating_sub(bytes);
            match runs.last_mut() {
                Some((run, sum)) if *run == part || *sum + bytes <= left / PRECISION => {
                    run.end = part.end;
                    *sum += bytes;
                }
                _ => runs.push((part, bytes)),
            }
        }
        SizeIndex { runs }
    }

    /// The bytes at this index or offset, and after it.
    pub fn bytes_from(&self, first: u64) -> u64 {
        let share = |(run, bytes): &(Range<u64>, u64)| {
            let lacking = run.end - first.max(run.start);
            (u128::from(*bytes) * u128::from(lacking) / u128::from(run.end - run.start)) as u64
        };
        self.runs.iter().rev().take_while(|(run, _)| first < run.end).map(share).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remainder_is_right_within_a_hundredth_however_the_sizes_vary() {
        let size = |index: u64| if index % 5000 == 7 { 20 << 20 } else { index % 3 * 500 };
        let mut left: u64 = (0..20_000).map(size).sum();
        let backlog = SizeIndex::new((0..20_000).map(|index| (index..index + 1, size(index))), left);
        assert!(backlog.runs.len() < 1000);

        for index in 0..20_000 {
            assert!(backlog.bytes_from(index).abs_diff(left) <= left / PRECISION, "from {index}");
            left -= size(index);
        }
        assert_eq!(backlog.bytes_from(20_000), 0);
    }
}
