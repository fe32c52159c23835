//! A replica's directory. Files are named after their segment's first offset.
//!
//! A segment has a file of chunks and an index with one record for each chunk. A chunk whose entries are already in a
//! *blob file* of the Raft log need not be written again: the segment gets a hard link to that file, and a *stub* in
//! the chunk's place says where the entries are.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use warren_files::stats::{READS, SYNCS, WRITES};
use warren_files::{self as fs, File};
use warren_proto::peer::StreamSegment;
use warren_proto::stream::Chunk;

pub const SEGMENT: &str = "segment";
pub const INDEX: &str = "index";
/// A summary of a full segment's timestamps.
pub const TIMES: &str = "times";
/// An empty file that marks its segment for repair.
pub const REPAIR_MARK: &str = "repair";

/// Three `u64` fields and their checksum.
const INDEX_RECORD_BYTES: u64 = 28;

/// The index record of a chunk.
pub struct IndexRecord {
    pub next_offset: u64,
    pub timestamp_ms: u64,
    pub position: u64,
}

impl IndexRecord {
    pub fn read(index: &File, number: u64) -> io::Result<Self> {
        let mut record = [0; INDEX_RECORD_BYTES as usize];
        READS.transfer(record.len(), || index.read_exact_at(&mut record, number * INDEX_RECORD_BYTES))?;
        Self::decode(&record)
    }

    pub fn read_many(index: &File, first: u64, count: u64) -> io::Result<Vec<Self>> {
        let mut records = vec![0; (count * INDEX_RECORD_BYTES) as usize];
        READS.transfer(records.len(), || index.read_exact_at(&mut records, first * INDEX_RECORD_BYTES))?;
        records.as_chunks().0.iter().map(Self::decode).collect()
    }

    fn decode(record: &[u8; INDEX_RECORD_BYTES as usize]) -> io::Result<Self> {
        let (mut fields, mut crc) = record.split_at(24);
        if crc.get_u32() != crc32fast::hash(fields) {
            return Err(io::Error::other("index is corrupt"));
        }
        Ok(IndexRecord { next_offset: fields.get_u64(), timestamp_ms: fields.get_u64(), position: fields.get_u64() })
    }
}

/// File operations on a replica's segments. A parameter `before` is the segment without the chunks being written.
pub struct Files {
    pub directory: PathBuf,
}

impl Files {
    pub fn path(&self, segment: u64, kind: &str) -> PathBuf {
        self.directory.join(format!("{segment:020}.{kind}"))
    }

    /// Creates the file, and the directory, if necessary.
    pub fn open_to_write(&self, segment: u64, kind: &str) -> io::Result<File> {
        let open = || File::options().write(true).create(true).truncate(false).open(self.path(segment, kind));
        open().or_else(|_| fs::create_dir_all(&self.directory).and_then(|()| open()))
    }

    pub fn write_chunks(&self, before: &StreamSegment, chunks: &[Chunk]) -> io::Result<()> {
        let file = self.open_to_write(before.first_offset, SEGMENT)?;
        let mut position = before.bytes;
        for chunk in chunks {
            WRITES.transfer(chunk.stored().len(), || file.write_all_at(chunk.stored(), position))?;
            position += chunk.stored().len() as u64;
        }
        Ok(())
    }

    /// A segment's link to a blob file. Its number is the offset of the first chunk that uses it.
    pub fn link_path(&self, segment: u64, link: u64) -> PathBuf {
        self.path(segment, &format!("blob-{link}"))
    }

    pub fn link(&self, blob: &Path, link: &Path) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        // Remove any old link of this name, which belonged to chunks that a recovery has cut off.
        if_exists(fs::remove_file(link))?;
        fs::hard_link(blob, link)
    }

    /// Deletes the links that only chunks from `offset` on have used.
    pub fn unlink_from(&self, offset: u64) -> io::Result<()> {
        for file in if_exists(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let path = file?.path();
            let link = path.extension().and_then(|kind| kind.to_str()?.strip_prefix("blob-")?.parse::<u64>().ok());
            if link.is_some_and(|link| link >= offset) {
                if_exists(fs::remove_file(path))?;
            }
        }
        Ok(())
    }

    /// Writes a stub in a chunk's place, and leaves the rest of that place as a hole.
    pub fn write_stub(&self, before: &StreamSegment, stub: &[u8], chunk: &Chunk) -> io::Result<()> {
        let file = self.open_to_write(before.first_offset, SEGMENT)?;
        WRITES.transfer(stub.len(), || file.write_all_at(stub, before.bytes))?;
        file.set_len(before.bytes + chunk.stored().len() as u64)
    }

    /// Writes the chunks' index records, and returns the segment as it is with them.
    pub fn write_index(&self, before: &StreamSegment, chunks: &[Chunk]) -> io::Result<StreamSegment> {
        let mut segment = *before;
        let mut records = Vec::new();
        for chunk in chunks {
            let start = records.len();
            records.put_u64(chunk.next_offset());
            records.put_u64(chunk.timestamp_ms());
            records.put_u64(segment.bytes);
            records.put_u32(crc32fast::hash(&records[start..]));
            segment.push(chunk);
        }

        let index = self.open_to_write(before.first_offset, INDEX)?;
        WRITES.transfer(records.len(), || index.write_all_at(&records, before.chunks * INDEX_RECORD_BYTES))?;
        Ok(segment)
    }

    /// Cuts what lies behind the segment's end. Returns whether both files reach that end.
    pub fn cut(&self, segment: &StreamSegment) -> io::Result<bool> {
        let mut complete = true;
        for (kind, expected) in [(SEGMENT, segment.bytes), (INDEX, segment.chunks * INDEX_RECORD_BYTES)] {
            let len = if_exists(fs::metadata(self.path(segment.first_offset, kind)))?.map_or(0, |file| file.len);
            if len > expected {
                self.open_to_write(segment.first_offset, kind)?.set_len(expected)?;
            }
            complete &= len >= expected;
        }
        Ok(complete)
    }

    /// Syncs a segment and its index, unless retention has deleted them.
    pub fn sync(&self, segment: u64) -> io::Result<()> {
        for kind in [SEGMENT, INDEX] {
            if_exists(File::open(self.path(segment, kind)).and_then(|file| SYNCS.time(|| file.sync_data())))?;
        }
        Ok(())
    }

    /// Syncs the directory, and the two above it that may have been created with it.
    pub fn sync_directory(&self) -> io::Result<()> {
        self.directory
            .ancestors()
            .take(3)
            .try_for_each(|path| if_exists(File::open(path).and_then(|dir| SYNCS.time(|| dir.sync_all()))).map(drop))
    }

    /// Deletes all files of the segments for whose first offset `unwanted` returns true.
    pub fn remove(&self, unwanted: impl Fn(u64) -> bool) -> io::Result<()> {
        for file in if_exists(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let path = file?.path();
            if path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).is_some_and(&unwanted) {
                if_exists(fs::remove_file(path))?;
            }
        }
        Ok(())
    }
}

/// Turns the error of a missing file into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Whether the process lacks memory or descriptors, which says nothing about a file.
pub fn is_transient(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    error.kind() == io::ErrorKind::OutOfMemory || matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}
