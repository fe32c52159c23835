//! Which messages of a segment have left their queues.
//!
//! Removals lie beside the segment that they concern and are deleted with it, so no segment depends on another one.

use std::io::Write;

use bytes::{Buf, BufMut};
use crc32c::crc32c_append;
use rustc_hash::FxHashMap;
use warren_files::File;
use warren_files::stats::{Counted, INDEX_READS, INDEX_WRITES, SYNCS};

use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::{Result, at};

const ENTRY_BYTES: usize = 16;
const CHECKED_BYTES: usize = 12;

/// The bitmap `live` of the messages that remain in the block at `offset`. The bitmaps of one block are intersected on
/// loading, so their order in the file does not matter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Removal {
    pub segment: SegmentId,
    pub offset: u32,
    pub live: u64,
}

/// Appends each removal to its segment's file.
pub(crate) fn append(directory: &Directory, mut removals: Vec<Removal>, sync: bool) -> Result<()> {
    removals.sort_unstable_by_key(|removal| removal.segment);
    for same in removals.chunk_by(|a, b| a.segment == b.segment) {
        let mut data = Vec::with_capacity(same.len() * ENTRY_BYTES);
        for removal in same {
            data.put_u32_le(removal.offset);
            data.put_u64_le(removal.live);
            data.put_u32_le(crc32c_append(removal.segment, &data[data.len() - CHECKED_BYTES..]));
        }

        let path = directory.path(same[0].segment, Part::Removals);
        let mut file = directory::open(&path, File::options().append(true).create(true)).map_err(at(&path))?;
        INDEX_WRITES.time(|| Counted(&mut file).write_all(&data)).map_err(at(&path))?;
        if sync {
            SYNCS.time(|| file.sync_data()).map_err(at(&path))?;
        }
    }
    Ok(())
}

/// What is left of a segment's blocks, by offset. A corrupt entry is skipped: its messages are delivered again.
pub(crate) fn load(directory: &Directory, segment: SegmentId) -> Result<FxHashMap<u32, u64>> {
    let path = directory.path(segment, Part::Removals);
    let data = INDEX_READS.time(|| directory::read(&path))?;

    // Cut off a torn last entry, which would misalign later appends.
    let torn = data.len() % ENTRY_BYTES;
    if torn > 0 {
        directory::truncate(&path, data.len() - torn)?;
    }

    let (live, bytes) = parse(segment, &data);
    if bytes > 0 {
        tracing::warn!(path = %path.display(), bytes, "skipped corrupt acknowledgements; messages may be redelivered");
    }
    Ok(live)
}

/// Parses the content of a removals file. Returns the live messages of each block by offset, and the number of corrupt
/// bytes.
pub(crate) fn parse(segment: SegmentId, data: &[u8]) -> (FxHashMap<u32, u64>, usize) {
    let mut live = FxHashMap::default();
    let mut bytes = data.len() % ENTRY_BYTES;
    for entry in data.as_chunks::<ENTRY_BYTES>().0 {
        let (mut fields, mut checksum) = entry.split_at(CHECKED_BYTES);
        if crc32c_append(segment, fields) == checksum.get_u32_le() {
            let offset = fields.get_u32_le();
            let left = fields.get_u64_le();
            *live.entry(offset).or_insert(u64::MAX) &= left;
        } else {
            bytes += ENTRY_BYTES;
        }
    }
    (live, bytes)
}
