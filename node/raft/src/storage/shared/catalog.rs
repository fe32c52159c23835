//! Tracks which records of the shared blob files are alive, and thereby which files can be deleted.
//!
//! A segment's list of records is stored once, in the batch that closes the segment. Recovery leaves out the records
//! that have died since. The list repeats the pointers in the `log` family, so a salvage can still find a record whose
//! pointer is in a corrupt block.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use warren_proto::ids::GroupId;

use super::{Pointer, Position};
use crate::log_store::StoreError;
use crate::storage::index::Run;
use crate::storage::keys::EntryKey;
use crate::storage::values::{VERSION, corrupt};

/// An entry in a shared blob file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blob {
    pub key: EntryKey,
    pub pointer: Pointer,
}

impl Blob {
    /// The length of the encoded form.
    const BYTES: usize = 4 * size_of::<u64>() + Pointer::BYTES;

    /// Unique among a group's alive entries in a segment. In this order, the entries of a run are adjacent.
    fn order(&self) -> (u64, u64) {
        (self.key.staged, self.key.index)
    }
}

/// The stored form of one segment's list.
pub fn encode_list(blobs: &[Blob]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + blobs.len() * Blob::BYTES);
    out.put_u8(VERSION);
    for Blob { key, pointer } in blobs {
        for number in [key.group.0, key.index, key.term, key.staged] {
            out.put_u64_le(number);
        }
        pointer.encode(&mut out);
    }
    out
}

/// The inverse of [`encode_list`].
pub fn parse_list(segment: u32, value: &[u8]) -> Result<Vec<Blob>, StoreError> {
    let parse = |mut item: &[u8]| {
        let mut number = || item.try_get_u64_le().ok();
        let key = EntryKey { segment, group: GroupId(number()?), index: number()?, term: number()?, staged: number()? };
        Some(Blob { key, pointer: Pointer::parse(item)? })
    };
    let blobs: Option<Vec<Blob>> =
        value.strip_prefix(&[VERSION]).and_then(|items| items.chunks(Blob::BYTES).map(parse).collect());
    blobs.ok_or_else(|| corrupt(format_args!("the blob list of segment {segment} cannot be decoded")))
}

/// The shared blob files of one segment.
#[derive(Default)]
struct Files {
    /// By stripe.
    lengths: BTreeMap<u8, u64>,
    /// The alive entries. No list is empty, and each is sorted by [`Blob::order`].
    entries: BTreeMap<GroupId, Vec<Blob>>,
    /// The number of alive bodies. The table of bodies knows where they are.
    bodies: u64,
}

impl Files {
    fn has_alive(&self) -> bool {
        !self.entries.is_empty() || self.bodies > 0
    }
}

/// The shared blob files of all segments. While a batch is being filled, it is ahead of the disk.
#[derive(Default)]
pub struct Catalog {
    segments: BTreeMap<u32, Files>,
    /// The number of alive entries in all segments.
    entry_records: usize,
    /// The segments that have closed since the last [`Catalog::take_closed`].
    closed: Vec<u32>,
    /// Set when a segment closes or loses its last record, so that other writes need not look at every segment.
    may_have_dead: bool,
    /// The open segment at the last [`Catalog::take_dead`]. The files of earlier segments may have been deleted.
    swept_below: u32,
}

impl Catalog {
    /// Registers a file, or raises its length. Returns the length.
    pub fn add_file(&mut self, segment: u32, stripe: u8, min_length: u64) -> u64 {
        debug_assert!(segment >= self.swept_below, "a closed segment takes no records");
        let length = self.segments.entry(segment).or_default().lengths.entry(stripe).or_default();
        *length = min_length.max(*length);
        *length
    }

    pub fn has_file(&self, segment: u32, stripe: u8) -> bool {
        self.segments.get(&segment).is_some_and(|files| files.lengths.contains_key(&stripe))
    }

    pub fn has_alive(&self, segment: u32) -> bool {
        self.segments.get(&segment).is_some_and(Files::has_alive)
    }

    pub fn entry_records(&self) -> usize {
        self.entry_records
    }

    pub fn insert(&mut self, blob: Blob) {
        let Blob { key, pointer } = blob;
        self.add_file(key.segment, pointer.stripe, pointer.offset.saturating_add(pointer.record_bytes()));

        let alive = self.segments.entry(key.segment).or_default().entries.entry(key.group).or_default();
        alive.insert(alive.partition_point(|other| other.order() < blob.order()), blob);
        self.entry_records += 1;
    }

    /// Forgets the records of these entries of a run, as far as they have any.
    pub fn remove(&mut self, group: GroupId, run: &Run, dead: &RangeInclusive<u64>) {
        debug_assert!(dead.start() <= dead.end(), "the range of dead entries is inverted");
        let Some(files) = self.segments.get_mut(&run.segment) else { return };
        let Some(alive) = files.entries.get_mut(&group) else { return };
        let start = alive.partition_point(|blob| blob.order() < (run.staged, *dead.start()));
        let count = alive[start..].partition_point(|blob| blob.order() <= (run.staged, *dead.end()));
        alive.drain(start..start + count);

        self.entry_records -= count;
        if alive.is_empty() {
            files.entries.remove(&group);
        }
        self.may_have_dead |= !files.has_alive();
    }

    pub fn insert_body(&mut self, segment: u32, position: Position, bytes: u64) {
        self.add_file(segment, position.stripe, position.offset.saturating_add(bytes));
        self.segments.entry(segment).or_default().bodies += 1;
    }

    pub fn remove_body(&mut self, segment: u32) {
        let files = self.segments.get_mut(&segment).expect("a segment with an alive body is listed");
        files.bodies -= 1;
        self.may_have_dead |= !files.has_alive();
    }

    /// Notes that a segment takes no more records, and returns its alive entries.
    pub fn close(&mut self, segment: u32) -> Vec<Blob> {
        let Some(files) = self.segments.get_mut(&segment) else { return Vec::new() };
        self.may_have_dead = true;
        self.closed.push(segment);
        files.entries.values_mut().for_each(Vec::shrink_to_fit);
        files.entries.values().flatten().copied().collect()
    }

    /// The segment, stripe and length of each file that has closed since the last call.
    pub fn take_closed(&mut self) -> impl Iterator<Item = (u32, u8, u64)> {
        let segments = &self.segments;
        self.closed.drain(..).flat_map(move |segment| {
            let lengths = segments.get(&segment).into_iter().flat_map(|files| &files.lengths);
            lengths.map(move |(stripe, length)| (segment, *stripe, *length))
        })
    }

    /// Forgets the files of closed segments without an alive record, and returns their segments and stripes.
    pub fn take_dead(&mut self, open: u32) -> Vec<(u32, u8)> {
        debug_assert!(open >= self.swept_below, "a closed segment was opened again");
        self.swept_below = open;

        let mut dead = Vec::new();
        if std::mem::take(&mut self.may_have_dead) {
            self.segments.retain(|segment, files| {
                let is_dead = *segment < open && !files.has_alive();
                if is_dead {
                    dead.extend(files.lengths.keys().map(|stripe| (*segment, *stripe)));
                }
                !is_dead
            });
        }
        // Only the oldest segment is checked, to keep the cost constant. A segment that was missed becomes the oldest.
        debug_assert!(
            self.segments.first_key_value().is_none_or(|(segment, files)| *segment >= open || files.has_alive()),
            "a segment died without setting `may_have_dead`"
        );
        dead
    }

    /// The alive entries of one group in a segment.
    pub fn alive_of(&self, segment: u32, group: GroupId) -> &[Blob] {
        self.segments.get(&segment).and_then(|files| files.entries.get(&group)).map_or(&[], Vec::as_slice)
    }

    /// The bytes of a group's alive records in a segment, above an index.
    pub fn bytes_of(&self, segment: u32, group: GroupId, above: u64) -> u64 {
        let blobs = self.alive_of(segment, group).iter().filter(|blob| blob.key.index > above);
        blobs.map(|blob| blob.pointer.record_bytes()).sum()
    }

    /// The size of the files of these segments, dead records included.
    pub fn file_bytes(&self, segments: RangeInclusive<u32>) -> u64 {
        self.segments.range(segments).flat_map(|(_, files)| files.lengths.values()).sum()
    }

    pub fn memory_bytes(&self) -> u64 {
        let lists = self.segments.values().flat_map(|files| files.entries.values());
        lists.map(|list| (size_of::<(GroupId, Vec<Blob>)>() + list.capacity() * size_of::<Blob>()) as u64).sum()
    }
}
