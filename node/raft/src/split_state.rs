//! A snapshot's state in which long stretches are shared with the snapshots before it.
//!
//! The state is still one string of bytes, and that is what peers get and what a machine is restored from. A split only
//! lets a store keep each stretch once. Every write has the whole state, so no snapshot depends on another having been
//! stored.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

/// The start of the SHA-256 of a block's bytes.
pub(crate) type Digest = [u8; 16];

/// About what a store writes for a block that it has already: its digest, its length and its place.
const LISTED_BYTES: u64 = 20;

/// A stretch of a state that later snapshots are likely to have too. Clones share it.
#[derive(Clone)]
pub struct StateBlock(Arc<Hashed>);

struct Hashed {
    bytes: Bytes,
    digest: Digest,
    crc: u32,
    /// What the checksum of the bytes before the block is multiplied by.
    crc_shift: u32,
}

impl StateBlock {
    /// Reads all of `bytes`, so keep the block for the next snapshot.
    pub fn new(bytes: Bytes) -> Self {
        let mut digest = Digest::default();
        digest.copy_from_slice(&Sha256::digest(&bytes)[..size_of::<Digest>()]);
        StateBlock(Arc::new(Hashed { digest, crc: crc32c::crc32c(&bytes), crc_shift: shift_of(bytes.len()), bytes }))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    pub(crate) fn digest(&self) -> &Digest {
        &self.0.digest
    }
}

/// A state as its blocks, and the bytes around them.
#[derive(Clone, Default)]
pub struct SplitState {
    rest: Bytes,
    /// In order, each with the offset in `rest` at which it belongs.
    blocks: Vec<(usize, StateBlock)>,
}

impl SplitState {
    /// Each block comes with the offset in `rest` at which it belongs. The offsets must not descend.
    pub fn new(rest: Bytes, blocks: Vec<(usize, StateBlock)>) -> Self {
        assert!(blocks.iter().map(|(offset, _)| *offset).chain([rest.len()]).is_sorted());
        SplitState { rest, blocks }
    }

    /// The state with `prefix` in front of it.
    pub fn behind(mut self, prefix: &[u8]) -> Self {
        self.blocks.iter_mut().for_each(|(offset, _)| *offset += prefix.len());
        SplitState { rest: [prefix, &self.rest].concat().into(), ..self }
    }

    /// The whole state. Copies it, unless it has no blocks.
    pub fn to_bytes(&self) -> Bytes {
        if self.blocks.is_empty() {
            return self.rest.clone();
        }

        let mut out = Vec::with_capacity(self.len() as usize);
        let mut from = 0;
        for (offset, block) in &self.blocks {
            out.extend_from_slice(&self.rest[from..*offset]);
            out.extend_from_slice(block.bytes());
            from = *offset;
        }
        out.extend_from_slice(&self.rest[from..]);
        out.into()
    }

    /// The CRC-32C of the whole state. Reads no block.
    pub(crate) fn crc(&self) -> u32 {
        let mut crc = 0;
        let mut from = 0;
        for (offset, StateBlock(block)) in &self.blocks {
            crc = crc32c::crc32c_append(crc, &self.rest[from..*offset]);
            crc = multiply(crc, block.crc_shift) ^ block.crc;
            from = *offset;
        }
        crc32c::crc32c_append(crc, &self.rest[from..])
    }

    /// Bytes of the whole state.
    pub(crate) fn len(&self) -> u64 {
        self.rest.len() as u64 + self.block_bytes()
    }

    pub(crate) fn rest(&self) -> &Bytes {
        &self.rest
    }

    pub(crate) fn blocks(&self) -> &[(usize, StateBlock)] {
        &self.blocks
    }

    pub(crate) fn block_bytes(&self) -> u64 {
        self.blocks.iter().map(|(_, block)| block.bytes().len() as u64).sum()
    }
}

impl From<Bytes> for SplitState {
    fn from(whole: Bytes) -> Self {
        SplitState { rest: whole, blocks: Vec::new() }
    }
}

impl fmt::Debug for SplitState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SplitState").field("len", &self.len()).field("blocks", &self.blocks.len()).finish()
    }
}

/// The bytes that a store saves by listing `count` blocks of `bytes` in all, rather than writing them.
pub(crate) fn saved_bytes(count: usize, bytes: u64) -> u64 {
    bytes.saturating_sub(count as u64 * LISTED_BYTES)
}

/// Multiplies two polynomials modulo that of CRC-32C. The highest bit is the coefficient of x^0.
///
/// `crc32c::crc32c_combine` squares a matrix for each bit of a length on every call, which for thousands of blocks
/// would cost more than all the rest of a snapshot.
fn multiply(a: u32, mut b: u32) -> u32 {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= b * (a >> bit & 1);
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

/// x^(8 `len`), by squaring and multiplying.
fn shift_of(mut len: usize) -> u32 {
    let mut shift = 1 << 31;
    let mut square = 1 << (31 - 8);
    while len > 0 {
        if len & 1 == 1 {
            shift = multiply(shift, square);
        }
        square = multiply(square, square);
        len >>= 1;
    }
    shift
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_split_state_has_the_bytes_and_checksum_of_the_whole(
            prefix in any::<Vec<u8>>(),
            stretches in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 0..300)), 0..8),
        ) {
            let mut whole = prefix.clone();
            let mut rest = Vec::new();
            let mut blocks = Vec::new();
            for (is_block, bytes) in stretches {
                whole.extend_from_slice(&bytes);
                match is_block {
                    true => blocks.push((rest.len(), StateBlock::new(bytes.into()))),
                    false => rest.extend(bytes),
                }
            }

            let state = SplitState::new(rest.into(), blocks).behind(&prefix);
            prop_assert_eq!((state.len(), state.crc()), (whole.len() as u64, crc32c::crc32c(&whole)));
            prop_assert_eq!(state.to_bytes(), whole);
        }
    }
}
