//! The Bloom filter of a chunk's filter values. Bit 0 is set if some entry has no filter value. The filter is empty if
//! no entry has one.

/// The two bits of a value in a filter of `len` bytes. Part of the storage format.
fn bits(value: &[u8], len: usize) -> [usize; 2] {
    let hash = u64::from(crc32fast::hash(value)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [hash >> 48, (hash >> 32) & 0xffff].map(|half| 1 + half as usize % (len * 8 - 1))
}

pub(super) fn insert(bloom: &mut [u8], value: &[u8]) {
    for bit in bits(value, bloom.len()) {
        bloom[bit / 8] |= 1 << (bit % 8);
    }
}

/// The filter values that a consumer wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChunkFilter {
    /// Any of them. Without values every chunk matches.
    pub values: Vec<String>,
    /// Messages without a filter value match too.
    pub match_unfiltered: bool,
}

impl ChunkFilter {
    /// Whether a chunk with this Bloom filter may hold a wanted message.
    pub fn matches(&self, bloom: &[u8]) -> bool {
        let is_set = |bit: usize| bloom[bit / 8] & (1 << (bit % 8)) != 0;
        let holds = |value: &String| bits(value.as_bytes(), bloom.len()).into_iter().all(is_set);
        self.values.is_empty()
            || (self.match_unfiltered && (bloom.is_empty() || is_set(0)))
            || (!bloom.is_empty() && self.values.iter().any(holds))
    }
}
