//! Checkpoint files, which make recovery faster or more exact but are never required. An unreadable one is treated as
//! absent.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;

use bincode::{Decode, Encode};
use crc32c::crc32c;
use warren_files::stats::{Counted, INDEX_READS, INDEX_WRITES};
use warren_files::{self as fs, File};
use warren_proto::batch::BodyKey;

use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::{Result, at};
use crate::record::{BodyId, Summary};
use crate::segment::{self, Location};

/// Changes with these files' types and with the format of segments.
const VERSION: u8 = 1;
/// Bytes that decoding one file may allocate.
const DECODE_LIMIT: usize = 1 << 30;

/// The index of one segment: the summaries of its records, so that a start reads no message content.
#[derive(Debug, Encode, Decode)]
pub(crate) struct Checkpoint {
    /// The length of the segment.
    pub bytes: u32,
    /// Offset and length of each frame.
    frames: Vec<(u32, u32)>,
    /// Their summaries, one after the other.
    summaries: Vec<u8>,
    /// The [keys](crate::body_keys) of its bodies, encoded. Earlier releases neither write nor read this last field.
    body_keys: Vec<(BodyId, [u8; BodyKey::BYTES])>,
}

impl Checkpoint {
    pub fn new(bytes: u32) -> Self {
        Checkpoint { bytes, frames: Vec::new(), summaries: Vec::new(), body_keys: Vec::new() }
    }

    /// Reads a checkpoint of this release or an earlier one.
    pub fn load(path: &Path) -> Option<Self> {
        load(path).or_else(|| {
            let (bytes, frames, summaries) = load(path)?;
            Some(Checkpoint { bytes, frames, summaries, body_keys: Vec::new() })
        })
    }

    /// The checkpoint of a segment that is no longer written, rebuilt if need be.
    pub fn of(directory: &Directory, segment: SegmentId) -> Result<Self> {
        Self::checked(directory, segment, |_, _| Ok(()))
    }

    /// Like [`of`](Self::of). If the segment has lost its end, it first calls `shortened` with the old checkpoint and
    /// the segment's length.
    pub fn checked(
        directory: &Directory,
        segment: SegmentId,
        shortened: impl FnOnce(&Checkpoint, u64) -> Result<()>,
    ) -> Result<Self> {
        let records = directory.path(segment, Part::Records);
        let path = directory.path(segment, Part::Checkpoint);
        let bytes = fs::metadata(&records).map_err(at(&records))?.len;
        match Checkpoint::load(&path) {
            Some(checkpoint) if u64::from(checkpoint.bytes) == bytes => return Ok(checkpoint),
            Some(checkpoint) if u64::from(checkpoint.bytes) > bytes => shortened(&checkpoint, bytes)?,
            Some(_) | None => {}
        }

        let checkpoint = segment::scan(directory, segment)?;
        // A killed process may have left the segment unsynced. The checkpoint must not reach the disk first, and a
        // confirm may come to rely on these messages, as that of a duplicate does.
        directory::sync(&records)?;
        save(&path, &checkpoint)?;
        Ok(checkpoint)
    }

    pub fn add(&mut self, location: Location, record: &[u8]) {
        self.bytes = location.offset + location.len;
        if let Some(summary) = Summary::parse(record) {
            self.frames.push((location.offset, location.len));
            self.summaries.extend_from_slice(&record[..summary.encoded_len()]);
        }
    }

    pub fn add_body_key(&mut self, id: BodyId, key: BodyKey) {
        let mut encoded = [0; BodyKey::BYTES];
        key.encode(&mut &mut encoded[..]);
        self.body_keys.push((id, encoded));
    }

    pub fn body_keys(&self) -> impl Iterator<Item = (BodyId, BodyKey)> {
        self.body_keys.iter().filter_map(|(id, encoded)| Some((*id, BodyKey::take(&mut &encoded[..])?)))
    }

    pub fn records(&self, segment: SegmentId) -> impl Iterator<Item = (Location, Summary<'_>)> {
        let mut rest = &self.summaries[..];
        self.frames.iter().map_while(move |&(offset, len)| {
            let summary = Summary::parse(rest)?;
            rest = &rest[summary.encoded_len()..];
            Some((Location { segment, offset, len }, summary))
        })
    }
}

/// Written by an orderly stop. Without it, any message may have been delivered.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct CleanShutdown {
    /// By queue, the ascending ranges of positions that were delivered.
    pub delivered: BTreeMap<u64, Vec<Range<u64>>>,
}

/// By queue, the number of durable messages. It follows [`CleanShutdown`] in its file, where Warren 0.2 neither writes
/// nor reads it.
pub(crate) type MessageCounts = BTreeMap<u64, u64>;

pub(crate) fn save(path: &Path, value: &impl Encode) -> Result<()> {
    let write = || {
        let mut data = vec![VERSION];
        bincode::encode_into_std_write(value, &mut data, bincode::config::standard()).map_err(io::Error::other)?;
        data.extend(crc32c(&data).to_le_bytes());
        Counted(directory::open(path, File::options().write(true).create(true).truncate(true))?).write_all(&data)
    };
    INDEX_WRITES.time(write).map_err(at(path))
}

pub(crate) fn load<T: Decode<()>>(path: &Path) -> Option<T> {
    let file = INDEX_READS.time(|| directory::read(path)).ok()?;
    let (data, checksum) = file.split_last_chunk()?;
    let encoded = data.strip_prefix(&[VERSION]).filter(|_| crc32c(data) == u32::from_le_bytes(*checksum))?;
    let config = bincode::config::standard().with_limit::<DECODE_LIMIT>();
    bincode::decode_from_slice(encoded, config).ok().map(|(value, _)| value)
}
