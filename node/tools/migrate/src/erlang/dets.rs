//! `dets` files of version 9: Mnesia's schema and its disc-only tables.
//!
//! The header points to parts, a part to 512 segments, a segment's 256 slots to buckets. A bucket is a size, a status
//! word and length-prefixed objects. All slots are visited, so the hash function is not needed.

use md5::{Digest as _, Md5};

use super::{Term, decode};

const COOKIE: usize = 0x00ab_cdef;
const ACTIVE: usize = 0x1234_5678;
const SET: usize = 1;
/// Buckets are aligned to this many bytes.
const ALIGNMENT: usize = 8;

/// Offsets in the header.
mod header {
    pub const COOKIE: usize = 4;
    pub const CLOSED: usize = 8;
    pub const TYPE: usize = 12;
    pub const VERSION: usize = 16;
    pub const SLOTS: usize = 24;
    pub const MD5: usize = 168;
    pub const PARTS: usize = 312;
}

/// What was wrong with a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repair {
    /// The header or a pointer was corrupt, so buckets were found by searching.
    pub index_corrupt: bool,
    /// Bytes of the buckets found that held no valid object.
    pub lost_bytes: usize,
}

/// Visits every object of the file.
pub fn scan(file: &[u8], mut visit: impl FnMut(Term)) -> Repair {
    let indexed = indexed_buckets(file);
    let mut repair = Repair { index_corrupt: indexed.is_none(), lost_bytes: 0 };
    // Use the index only if the file was closed properly. Otherwise its slot count may be out of date.
    let indexed = indexed.filter(|_| word(file, header::CLOSED) == Some(1));
    let grouped_by_key = !repair.index_corrupt && word(file, header::TYPE) != Some(SET);
    let mut object = |bytes: &[u8]| match decode(bytes) {
        Ok((term, trailing)) => {
            visit(term);
            trailing
        }
        Err(_) => bytes.len(),
    };
    for bucket in indexed.unwrap_or_else(|| search_buckets(file)) {
        repair.lost_bytes +=
            entries(bucket, |entry| if grouped_by_key { entries(entry, &mut object) } else { object(entry) });
    }
    repair
}

/// Visits length-prefixed entries and adds up the bytes lost.
fn entries(mut bytes: &[u8], mut visit: impl FnMut(&[u8]) -> usize) -> usize {
    let mut lost = 0;
    while let Some(entry) = word(bytes, 0).and_then(|length| bytes.get(4..length)) {
        lost += visit(entry);
        bytes = &bytes[4 + entry.len()..];
    }
    lost + bytes.len()
}

fn word(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

fn bucket(file: &[u8], at: usize) -> Option<&[u8]> {
    if word(file, at + 4)? == ACTIVE { file.get(at + 8..at + word(file, at)?) } else { None }
}

fn indexed_buckets(file: &[u8]) -> Option<Vec<&[u8]>> {
    let slots = word(file, header::SLOTS)?;
    let digest = Md5::digest(file.get(header::TYPE..header::MD5)?);
    let valid = word(file, header::COOKIE)? == COOKIE
        && word(file, header::VERSION)? == 9
        && file[header::MD5..].starts_with(&digest)
        && slots <= file.len() / 8;
    if !valid {
        return None;
    }
    // Valid buckets do not overlap, so their total size cannot exceed the file's. Checking that bounds the work on a
    // corrupt file.
    let mut unclaimed = file.len();
    let mut buckets = Vec::new();
    for slot in 0..slots {
        let part = word(file, header::PARTS + 4 * (slot >> 17))?;
        let segment = word(file, part + 4 * (slot >> 8 & 511))?;
        let pointer = word(file, segment + 8 * (slot & 255) + 4)?;
        if pointer != 0 {
            let bucket = bucket(file, pointer)?;
            unclaimed = unclaimed.checked_sub(bucket.len())?;
            buckets.push(bucket);
        }
    }
    Some(buckets)
}

fn search_buckets(file: &[u8]) -> Vec<&[u8]> {
    let mut buckets = Vec::new();
    let mut at = 0;
    while at < file.len() {
        let found = bucket(file, at);
        at += (8 + found.map_or(0, <[u8]>::len)).next_multiple_of(ALIGNMENT);
        buckets.extend(found);
    }
    buckets
}
