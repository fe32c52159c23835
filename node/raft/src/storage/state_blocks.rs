//! Keeps each block of a [`SplitState`] once, under its digest.
//!
//! A group has exactly the blocks that its newest snapshot lists. One batch writes the snapshot, its list and its new
//! blocks, and deletes the blocks that it no longer lists, so a crash leaves neither a missing block nor an unused one.

use bytes::Buf;
use prost::encoding::{decode_varint, encode_varint};
use rocksdb::DB;
use rustc_hash::FxHashSet;
use warren_proto::ids::GroupId;

use super::keys::{self, GroupKey};
use super::values::{self, corrupt};
use super::{family, read_error};
use crate::log_store::StoreError;
use crate::split_state::{Digest, SplitState, saved_bytes};

/// The blocks of a snapshot, in the order of its state. A block may occur more than once.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct BlockList(Vec<Listed>);

#[derive(Debug, PartialEq, Eq)]
struct Listed {
    /// Bytes of the state between the previous block and this one.
    gap: u64,
    len: u32,
    digest: Digest,
}

/// What the index keeps of a [`BlockList`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StoredBlocks {
    pub digests: FxHashSet<Digest>,
    /// Their part of the state's length.
    pub bytes: u64,
    /// See [`LogStore::reused_state_bytes`](crate::log_store::LogStore::reused_state_bytes).
    pub reused_bytes: u64,
}

impl BlockList {
    pub fn of(state: &SplitState) -> Self {
        let mut previous = 0;
        let listed = state.blocks().iter().map(|(offset, block)| Listed {
            gap: (offset - std::mem::replace(&mut previous, *offset)) as u64,
            len: block.bytes().len() as u32,
            digest: *block.digest(),
        });
        BlockList(listed.collect())
    }

    /// The list of a group's newest snapshot, which is empty if that was stored whole.
    pub fn read(db: &DB, group: GroupId) -> Result<Self, StoreError> {
        let value = db.get_pinned_cf(family(db, keys::META)?, keys::group(GroupKey::Blocks, group));
        value.map_err(read_error)?.map_or(Ok(BlockList::default()), |value| BlockList::parse(&value))
    }

    pub fn parse(value: &[u8]) -> Result<Self, StoreError> {
        let bad = || corrupt("the list of a snapshot's blocks cannot be decoded");
        let mut rest = value.strip_prefix(&[values::VERSION]).ok_or_else(bad)?;
        let mut list = Vec::new();
        while rest.has_remaining() {
            let gap = decode_varint(&mut rest).map_err(|_| bad())?;
            let len = decode_varint(&mut rest).ok().and_then(|len| u32::try_from(len).ok()).ok_or_else(bad)?;
            let (digest, behind) = rest.split_first_chunk().ok_or_else(bad)?;
            list.push(Listed { gap, len, digest: *digest });
            rest = behind;
        }
        Ok(BlockList(list))
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![values::VERSION];
        for Listed { gap, len, digest } in &self.0 {
            encode_varint(*gap, &mut out);
            encode_varint(u64::from(*len), &mut out);
            out.extend_from_slice(digest);
        }
        out
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The blocks' part of the state's length.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|listed| u64::from(listed.len)).sum()
    }

    /// `None` for an empty list.
    pub fn stored(&self) -> Option<StoredBlocks> {
        (!self.is_empty()).then(|| StoredBlocks {
            digests: self.0.iter().map(|listed| listed.digest).collect(),
            bytes: self.bytes(),
            reused_bytes: saved_bytes(self.0.len(), self.bytes()),
        })
    }

    /// The whole state, from the bytes around the blocks and the values that `fetch` finds under their keys. The caller
    /// verifies its checksum.
    pub fn join<V: AsRef<[u8]>>(
        &self,
        group: GroupId,
        mut rest: &[u8],
        mut fetch: impl FnMut(&[u8]) -> Result<Option<V>, StoreError>,
    ) -> Result<Vec<u8>, StoreError> {
        let bad = || corrupt(format_args!("group {group}: a block of the snapshot is missing or misplaced"));
        let mut state = Vec::new();
        for listed in &self.0 {
            let gap = usize::try_from(listed.gap).ok().and_then(|gap| rest.split_off(..gap)).ok_or_else(bad)?;
            let value = fetch(&keys::block(group, &listed.digest))?.ok_or_else(bad)?;
            state.extend_from_slice(gap);
            state.extend_from_slice(value.as_ref().strip_prefix(&[values::VERSION]).ok_or_else(bad)?);
        }
        state.extend_from_slice(rest);
        Ok(state)
    }
}
