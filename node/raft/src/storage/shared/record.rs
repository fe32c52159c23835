//! An entry in a shared blob file: a checksum for each block of its data, and then the data as it arrived.
//!
//! The data is a [batch](warren_proto::batch), whose offset table locates each command. A single command can therefore
//! be read and verified without the others.
//!
//! A shared body's record is only the body, which its key verifies.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::MachineVersion;

use crate::log_store::StoreError;
use crate::storage::keys::EntryKey;
use crate::storage::values::{VERSION, corrupt};

/// The kinds of an entry whose value is a [`Pointer`].
const SHARED: u8 = 0x10;
const TIED_TO_SEGMENT: u8 = 0x11;
/// Bytes of data under one checksum. Reading a command costs up to four blocks beyond its own size.
const BLOCK: usize = 2 << 10;
const CHECKSUM: usize = size_of::<u32>();
/// A range of this size is read into a buffer of its own, which saves copying it out of a larger one.
const READ_ALONE: usize = 64 << 10;

/// The position of a batch's time stamp.
const TIME_STAMP: Range<usize> = 1..9;
/// The position of a batch's offset table, which holds the end of each command.
const TABLE: usize = 13;
const TABLE_ROW: usize = size_of::<u32>();

/// Where a record begins among the shared blob files of its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The number of the file.
    pub stripe: u8,
    pub offset: u64,
}

/// What a record's checksums continue from. It ties a block to its entry, so that an intact record of another entry does
/// not pass for it.
#[derive(Debug, Clone, Copy)]
pub struct Seed(u32);

/// Where an entry's record is among the shared blob files of its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pointer {
    /// The number of the file.
    pub stripe: u8,
    pub offset: u64,
    /// The length of the data, without the checksums.
    pub length: u32,
    /// The position of the batch's last command.
    pub last_position: u16,
    /// Whether the seed includes the segment. A reused file can hold an older record of the same group and index.
    pub is_tied_to_segment: bool,
}

impl Pointer {
    /// The length of the encoded form.
    pub const BYTES: usize = 17;

    /// Appends the value of the entry's key.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_slice(&[VERSION, if self.is_tied_to_segment { TIED_TO_SEGMENT } else { SHARED }, self.stripe]);
        out.put_u64_le(self.offset);
        out.put_u32_le(self.length);
        out.put_u16_le(self.last_position);
    }

    /// `None` if the value is of another kind.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let value: &[u8; Self::BYTES] = value.try_into().ok()?;
        let [VERSION, kind @ (SHARED | TIED_TO_SEGMENT), rest @ ..] = value else { return None };
        let mut rest = &rest[..];
        Some(Pointer {
            stripe: rest.get_u8(),
            offset: rest.get_u64_le(),
            length: rest.get_u32_le(),
            last_position: rest.get_u16_le(),
            is_tied_to_segment: *kind == TIED_TO_SEGMENT,
        })
    }

    pub fn position(self) -> Position {
        Position { stripe: self.stripe, offset: self.offset }
    }

    pub(super) fn seed(self, key: &EntryKey) -> Seed {
        if self.is_tied_to_segment {
            Seed(crc32fast::hash([key.group.0, key.index, key.segment.into()].map(u64::to_le_bytes).as_flattened()))
        } else {
            Seed((key.group.0 ^ key.index) as u32)
        }
    }

    /// The bytes that the record takes in its file.
    pub fn record_bytes(self) -> u64 {
        self.checksum_bytes() as u64 + u64::from(self.length)
    }

    fn checksum_bytes(self) -> usize {
        (self.length as usize).div_ceil(BLOCK) * CHECKSUM
    }
}

/// The checksums of the blocks of `data`, as they precede it in a record.
pub fn checksums(Seed(seed): Seed, data: &[u8]) -> Vec<u8> {
    let checksum = |block| {
        let mut hasher = crc32fast::Hasher::new_with_initial(seed);
        hasher.update(block);
        hasher.finalize().to_le_bytes()
    };
    data.chunks(BLOCK).flat_map(checksum).collect()
}

/// `None` if the file is gone.
fn open(path: &Path) -> Result<Option<File>, StoreError> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::Read(format!("{}: {error}", path.display()))),
    }
}

/// Reads a body without verifying it. `None` if its file is gone.
pub fn read_body(directory: &Path, segment: u32, at: Position, length: u32) -> Result<Option<Bytes>, StoreError> {
    let path = super::path(directory, segment, at.stripe);
    let Some(file) = open(&path)? else { return Ok(None) };
    let mut body = vec![0; length as usize];
    file.read_exact_at(&mut body, at.offset)
        .map_err(|error| corrupt(format_args!("{}: a shared body: {error}", path.display())))?;
    Ok(Some(body.into()))
}

/// Reads from one record, and verifies all that it returns.
pub struct Reader {
    path: PathBuf,
    file: File,
    key: EntryKey,
    pointer: Pointer,
    /// Bytes read from the file so far.
    pub bytes_read: usize,
}

impl Reader {
    /// Lets `read` use a reader of the record. `None` if the file is gone, as it may be once the entry has died or moved.
    pub fn with<T>(
        directory: &Path,
        key: &EntryKey,
        pointer: Pointer,
        read: impl FnOnce(&mut Reader) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        let path = super::path(directory, key.segment, pointer.stripe);
        let Some(file) = open(&path)? else { return Ok(None) };
        let mut reader = Reader { path, file, key: *key, pointer, bytes_read: 0 };
        match read(&mut reader) {
            // The blob file became a spare during this read, and a newer segment is overwriting the record.
            Err(StoreError::Corrupt(_)) if matches!(reader.path.try_exists(), Ok(false)) => Ok(None),
            read => read.map(Some),
        }
    }

    /// The entry's data.
    pub fn batch(&mut self) -> Result<Bytes, StoreError> {
        self.read(0..self.pointer.length as usize)
    }

    /// Reads the batch, [pruned](crate::live_commands::prune) to the commands at strictly ascending positions.
    pub fn batch_of(&mut self, positions: &[u16]) -> Result<Bytes, StoreError> {
        let mut builder = BatchBuilder::new(MachineVersion(0));
        for (position, command) in positions.iter().zip(self.commands(positions)?) {
            while builder.len() < usize::from(*position) {
                builder.push(MachineVersion(0), |_| {}).map_err(corrupt)?;
            }
            builder.push(MachineVersion(0), |out| out.extend_from_slice(&command)).map_err(corrupt)?;
        }
        Ok(builder.finish(self.read(TIME_STAMP)?.get_u64_le()))
    }

    /// The commands at strictly ascending positions, each in a buffer of its own. Those beyond the batch are empty.
    pub fn commands(&mut self, positions: &[u16]) -> Result<Vec<Bytes>, StoreError> {
        debug_assert!(positions.is_sorted_by(|a, b| a < b));
        let count = usize::from(self.pointer.last_position) + 1;
        let row = |position: usize| TABLE + position * TABLE_ROW;
        let body = row(count);

        // A command begins where the one before it ends, so all but the first need two rows of the table.
        let present = positions.iter().map(|position| usize::from(*position)).filter(|position| *position < count);
        let rows: Vec<_> = present.map(|position| row(position.saturating_sub(1))..row(position + 1)).collect();
        let ranges = self.read_each(&rows, |mut rows| {
            let start = if rows.len() > TABLE_ROW { rows.get_u32_le() as usize } else { 0 };
            body + start..body + rows.get_u32_le() as usize
        })?;

        let detach =
            |command: Bytes| if command.len() < READ_ALONE { Bytes::copy_from_slice(&command) } else { command };
        let mut commands = self.read_each(&ranges, detach)?;
        commands.resize(positions.len(), Bytes::new());
        Ok(commands)
    }

    /// Reads and converts ascending ranges of the data. Small neighbours share one read.
    fn read_each<T>(&mut self, ranges: &[Range<usize>], convert: impl Fn(Bytes) -> T) -> Result<Vec<T>, StoreError> {
        let ascends = ranges.is_sorted_by(|a, b| a.start <= b.start && a.end <= b.end);
        if !ascends || ranges.iter().any(|range| range.start > range.end) {
            return Err(self.corrupt("its offset table does not ascend"));
        }

        let mut out = Vec::with_capacity(ranges.len());
        for neighbours in ranges.chunk_by(|a, b| b.start <= a.end + BLOCK && a.len().max(b.len()) < READ_ALONE) {
            let start = neighbours[0].start;
            let data = self.read(start..neighbours[neighbours.len() - 1].end)?;
            out.extend(neighbours.iter().map(|range| convert(data.slice(range.start - start..range.end - start))));
        }
        Ok(out)
    }

    /// Reads and verifies the blocks that cover a range of the data.
    fn read(&mut self, range: Range<usize>) -> Result<Bytes, StoreError> {
        let length = self.pointer.length as usize;
        if range.end > length {
            return Err(self.corrupt("its offset table points beyond its end"));
        }

        let blocks = range.start / BLOCK..range.end.div_ceil(BLOCK);
        let start = blocks.start * BLOCK;
        let end = length.min(blocks.end * BLOCK);
        let stored = self.read_at(blocks.start * CHECKSUM, blocks.len() * CHECKSUM)?;
        let data = self.read_at(self.pointer.checksum_bytes() + start, end - start)?;

        if checksums(self.pointer.seed(&self.key), &data) != stored {
            return Err(self.corrupt("checksum mismatch"));
        }
        Ok(Bytes::from(data).slice(range.start - start..range.end - start))
    }

    /// `offset` counts from the start of the record.
    fn read_at(&mut self, offset: usize, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        let offset = self.pointer.offset.saturating_add(offset as u64);
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| self.corrupt(error))?;
        self.bytes_read += length;
        Ok(bytes)
    }

    fn corrupt(&self, why: impl std::fmt::Display) -> StoreError {
        corrupt(format_args!("{}: entry {} of group {}: {why}", self.path.display(), self.key.index, self.key.group))
    }
}
