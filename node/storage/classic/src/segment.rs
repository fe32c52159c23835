//! Segment files: checksummed frames, one record each.

use std::io::{self, ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::path::PathBuf;

use bytes::{Buf, Bytes};
use crc32c::crc32c;
use warren_files::File;
use warren_files::stats::{Counted, READS, REOPENS, SYNCS};
use warren_proto::egress::{Egress, FrameSink};

use crate::checkpoint::Checkpoint;
use crate::directory::{self, Directory, Part, SegmentId};
use crate::error::{Result, StoreError, at};
use crate::record::{Key, Prepared, Record, Summary};

/// Begins every segment; the last byte is the format version.
pub(crate) const MAGIC: &[u8; 8] = b"WARRENC1";
/// Bytes of a frame before its record.
pub(crate) const FRAME_HEADER: usize = 12;
/// Records are gathered into writes of this size. Only small ones are copied for that.
const WRITE_BYTES: usize = 512 << 10;
/// Parts of one vectored write.
const IO_SLICES: usize = 64;
/// Preallocation doubles the bytes written. That pays only for syncs up to this size, whose time is the disk's latency.
const MAX_SMALL_SYNC: u32 = 16 << 10;
/// One preallocation lasts for this many syncs, within the two bounds below.
const SYNCS_PER_PREALLOCATION: u32 = 256;
const MIN_PREALLOCATION: u32 = 16 << 10;
const MAX_PREALLOCATION: u32 = 2 << 20;
const PAGE: u32 = 4 << 10;

/// Where a frame is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Location {
    /// 0 while the record is in memory only.
    pub segment: SegmentId,
    pub offset: u32,
    pub len: u32,
}

impl Location {
    pub fn is_on_disk(self) -> bool {
        self.segment != 0
    }
}

/// The header's checksum covers the frame's location, so that a frame inside a message is not taken for one.
fn header_checksum(at: Location, checksum: u32) -> u32 {
    crc32c([at.segment, at.offset, at.len, checksum].map(u32::to_le_bytes).as_flattened())
}

fn frame_header(at: Location, checksum: u32) -> [[u8; 4]; 3] {
    [at.len, checksum, header_checksum(at, checksum)].map(u32::to_le_bytes)
}

/// The record of the frame that `data` begins with, if that is intact.
pub(crate) fn unframe(segment: SegmentId, offset: u32, data: &[u8]) -> Option<(Location, &[u8])> {
    let mut header = data.get(..FRAME_HEADER)?;
    let at = Location { segment, offset, len: header.get_u32_le() };
    let checksum = header.get_u32_le();
    let record = data.get(FRAME_HEADER..at.len as usize)?;
    (header.get_u32_le() == header_checksum(at, checksum) && crc32c(record) == checksum).then_some((at, record))
}

/// What an active segment's file holds behind its last record.
///
/// If there is anything, each write ends with an empty frame, the *end marker*, which the next write overwrites.
/// Recovery then neither searches those bytes nor takes them for a torn write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tail {
    Empty,
    /// The bytes of a dead segment, in a reused file.
    Stale,
    /// Preallocated space up to this offset, which the records may have passed.
    Zeroes(u32),
}

/// The segment that is being appended to.
pub(crate) struct ActiveSegment {
    pub id: SegmentId,
    pub checkpoint: Checkpoint,
    path: PathBuf,
    file: Counted<File>,
    unwritten: Egress,
    tail: Tail,
    /// The size at which the segment is sealed. Nothing is preallocated beyond it.
    full_size: u32,
    /// The segment's length at the last [`sync`](Self::sync).
    synced_bytes: u32,
    /// The new bytes of a sync, on average over the last few.
    typical_sync: u32,
}

impl ActiveSegment {
    pub fn create(directory: &Directory, id: SegmentId, full_size: u32) -> Result<Self> {
        let path = directory.path(id, Part::Records);
        let file = directory::open(&path, File::options().write(true).create_new(true)).map_err(at(&path))?;
        Ok(Self::new(id, path, file, full_size))
    }

    /// Makes an empty segment of the spare file, which the caller then renames.
    pub fn in_spare(directory: &Directory, id: SegmentId, full_size: u32) -> Result<Self> {
        let spare = directory.spare();
        let file = directory::open(&spare, File::options().write(true)).map_err(at(&spare))?;
        let mut active =
            Self { tail: Tail::Stale, ..Self::new(id, directory.path(id, Part::Records), file, full_size) };
        active.flush()?;
        Ok(active)
    }

    fn new(id: SegmentId, path: PathBuf, file: File, full_size: u32) -> Self {
        let checkpoint = Checkpoint::new(MAGIC.len() as u32);
        let mut unwritten = Egress::new();
        unwritten.buffer().extend_from_slice(MAGIC);
        ActiveSegment {
            id,
            checkpoint,
            path,
            file: Counted(file),
            unwritten,
            tail: Tail::Empty,
            full_size,
            synced_bytes: 0,
            typical_sync: 0,
        }
    }

    /// Buffers a record; it can be read after [`flush`](Self::flush).
    pub fn append(&mut self, prepared: &Prepared) -> Result<Location> {
        let record = &prepared.record;
        let start = record.start();
        let rest = record.rest();
        let location = self.put_header(start.len() + rest.len(), prepared.checksum());
        match record {
            Record::Encoded(whole) => self.unwritten.put_body(whole),
            Record::Body { .. } => {
                self.unwritten.buffer().extend_from_slice(start);
                self.unwritten.put_body(&rest);
            }
        }
        self.checkpoint.add(location, start);
        if self.unwritten.len() >= WRITE_BYTES {
            self.flush()?;
        }
        Ok(location)
    }

    fn put_header(&mut self, record_len: usize, checksum: u32) -> Location {
        let len = (FRAME_HEADER + record_len) as u32;
        let location = Location { segment: self.id, offset: self.checkpoint.bytes, len };
        self.unwritten.buffer().extend_from_slice(frame_header(location, checksum).as_flattened());
        location
    }

    /// Hands the buffered records to the operating system.
    pub fn flush(&mut self) -> Result<()> {
        self.write().map_err(at(&self.path))
    }

    /// Syncs the flushed records for a caller that waits, and preallocates space for the next ones if they are small.
    pub fn sync(&mut self) -> Result<()> {
        debug_assert!(self.unwritten.is_empty());
        let new_bytes = self.checkpoint.bytes - std::mem::replace(&mut self.synced_bytes, self.checkpoint.bytes);
        self.typical_sync = self.typical_sync - self.typical_sync / 8 + new_bytes / 8;

        if new_bytes.max(self.typical_sync) <= MAX_SMALL_SYNC
            && let Err(error) = self.preallocate()
        {
            // The records may still fit on a disk that has no room for the zeroes.
            tracing::debug!(path = %self.path.display(), %error, "failed to preallocate a classic queue segment");
        }
        SYNCS.time(|| self.file.0.sync_data()).map_err(at(&self.path))
    }

    /// Writes zeroes behind the records, unless there are enough for the next sync.
    ///
    /// Syncing a file that has grown also writes its new length, through the file system's journal. Records that
    /// overwrite zeroes avoid that. Space from `fallocate` would not, because its first write changes metadata too.
    fn preallocate(&mut self) -> io::Result<()> {
        let length = self.checkpoint.bytes;
        let behind_marker = length + FRAME_HEADER as u32;
        let mut offset = match self.tail {
            Tail::Stale => return Ok(()),
            Tail::Zeroes(end) if end >= length + self.typical_sync + PAGE => return Ok(()),
            Tail::Zeroes(end) => end.max(behind_marker),
            Tail::Empty => behind_marker,
        };

        // Add no more than the segment has, so that a store with few messages stays small.
        let wanted = (self.typical_sync * SYNCS_PER_PREALLOCATION).min(length);
        let end =
            (length + wanted.clamp(MIN_PREALLOCATION, MAX_PREALLOCATION)).next_multiple_of(PAGE).min(self.full_size);
        if end <= offset {
            return Ok(());
        }

        // Count the space before writing it, so that a failure is not retried with each sync.
        self.tail = Tail::Zeroes(end);
        let marker = Location { segment: self.id, offset: length, len: FRAME_HEADER as u32 };
        self.file.0.write_all_at(frame_header(marker, crc32c(&[])).as_flattened(), length.into())?;

        // Write page by page: the kernel may cache one large write as one large page, which each sync would write as a
        // whole.
        while offset < end {
            let next = (offset + 1).next_multiple_of(PAGE).min(end);
            self.file.0.write_all_at(&[0; PAGE as usize][..(next - offset) as usize], offset.into())?;
            offset = next;
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let marker = (self.tail != Tail::Empty && !self.unwritten.is_empty()).then(|| self.put_header(0, crc32c(&[])));
        while !self.unwritten.is_empty() {
            let mut parts = [IoSlice::new(&[]); IO_SLICES];
            let count = self.unwritten.chunks_vectored(&mut parts);
            match self.file.write_vectored(&parts[..count]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                written => self.unwritten.advance(written?),
            }
        }
        marker.map_or(Ok(()), |marker| self.file.0.seek(SeekFrom::Start(marker.offset.into())).map(drop))
    }

    /// Cuts off the [`Tail`].
    pub fn trim(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.tail, Tail::Empty) != Tail::Empty {
            self.file.0.set_len(self.checkpoint.bytes.into()).map_err(at(&self.path))?;
        }
        Ok(())
    }
}

/// Reads records, keeping the last segment open.
#[derive(Default)]
pub(crate) struct SegmentReader(Option<(SegmentId, File)>);

impl SegmentReader {
    /// The record of `key`. Another one at `location` is corruption: the checkpoint belongs to a different segment.
    pub fn read(&mut self, directory: &Directory, location: Location, key: Key) -> Result<Bytes> {
        let Location { segment, offset, len } = location;
        let path = || directory.path(segment, Part::Records);
        let file = match self.0.take().filter(|(open, _)| *open == segment) {
            Some((_, file)) => Ok(file),
            None => REOPENS.time(|| directory::open(&path(), File::options().read(true))),
        };

        let mut frame = vec![0; len as usize];
        let file = file.map(|file| &self.0.insert((segment, file)).1);
        let is_wanted = |(_, record)| Summary::parse(record).is_some_and(|found| found.key() == key);
        match file.and_then(|file| READS.transfer(len as usize, || file.read_exact_at(&mut frame, offset.into()))) {
            Ok(()) if unframe(segment, offset, &frame).is_some_and(is_wanted) => {
                Ok(Bytes::from(frame).slice(FRAME_HEADER..))
            }
            Err(source) if !matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound) => {
                Err(StoreError::Io { path: path(), source })
            }
            _ => Err(StoreError::Corrupt { path: path(), offset }),
        }
    }
}

/// Finds a segment's records by reading all of it. Skips what is corrupt, and cuts off a torn tail.
pub(crate) fn scan(directory: &Directory, segment: SegmentId) -> Result<Checkpoint> {
    let path = directory.path(segment, Part::Records);
    let data = directory::read(&path)?;
    if data.starts_with(&MAGIC[..7]) && data.get(7).is_some_and(|version| (MAGIC[7] + 1..=b'9').contains(version)) {
        return Err(StoreError::UnknownFormat { path });
    }

    let mut offset = MAGIC.len().min(data.len());
    let mut checkpoint = Checkpoint::new(offset as u32);
    while offset < data.len() {
        let Some((location, record)) = unframe(segment, offset as u32, &data[offset..]) else {
            offset += 1;
            continue;
        };
        if record.is_empty() {
            // The end marker in a reused or preallocated file. A gap before it is a torn tail.
            break;
        }

        if location.offset > checkpoint.bytes {
            let offset = checkpoint.bytes;
            let bytes = location.offset - checkpoint.bytes;
            tracing::error!(path = %path.display(), offset, bytes, "skipped corrupt classic queue records");
            directory.quarantine(segment);
        }
        checkpoint.add(location, record);
        offset += location.len as usize;
    }

    let bytes = offset - checkpoint.bytes as usize;
    if bytes > 0 {
        tracing::warn!(path = %path.display(), bytes, "truncated the torn tail of a classic queue segment");
    }
    if data.len() > checkpoint.bytes as usize {
        directory::truncate(&path, checkpoint.bytes as usize)?;
    }
    Ok(checkpoint)
}
