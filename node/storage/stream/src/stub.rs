//! A *stub* takes a chunk's place in its segment file, and says where the chunk's entries are in a blob file of the
//! Raft log.
//!
//! The rest of that place stays a hole, so positions are the same on replicas that have written the chunk itself.

use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, BufMut};
use warren_files::File;
use warren_proto::stream::Chunk;

/// No chunk begins like this: its sixth byte would be its header's magic.
const MAGIC: [u8; 8] = *b"\0\0\0\0\0BLB";
/// The magic, and the length and checksum of what follows.
const HEADER: usize = 16;

/// A log entry whose data is durable in a blob file.
pub struct Blob<'a> {
    /// The file. Its content never changes, but it may be deleted at any time.
    pub path: &'a Path,
    /// Where `data` begins in it.
    pub offset: u64,
    /// The log entry's data.
    pub data: &'a [u8],
    /// Where the published entries are in `data`, in order. Each append takes those of its chunk.
    pub entries: std::vec::IntoIter<Range<usize>>,
}

/// The stub of a chunk, for a blob file that is linked under the number `link`. `None` if the blob lacks one of the
/// chunk's entries, or the stub would save little.
pub(crate) fn encode(chunk: &Chunk, blob: &mut Blob<'_>, link: u64) -> Option<Vec<u8>> {
    let (head, mut rest) = chunk.head_and_entries();
    let mut body = Vec::new();
    body.put_u64(link);
    body.put_u64(blob.offset);
    body.put_u16(head.len() as u16);
    body.put_slice(head);

    while !rest.is_empty() {
        let range = blob.entries.next()?;
        // An entry that does not match was dropped as a duplicate: it is in the log but in no chunk.
        if let Some(after) = rest.strip_prefix(blob.data.get(range.clone())?) {
            body.put_u32(range.start as u32);
            body.put_u32(range.len() as u32);
            rest = after;
        }
    }

    let stub = [&MAGIC[..], &(body.len() as u32).to_be_bytes(), &crc32fast::hash(&body).to_be_bytes(), &body].concat();
    (stub.len() < chunk.stored().len() / 2).then_some(stub)
}

/// The length of the stub with which `stored` begins, if it does.
pub(crate) fn stored_len(stored: &[u8]) -> Option<usize> {
    Some(HEADER + stored.strip_prefix(&MAGIC)?.try_get_u32().ok()? as usize)
}

/// A stub with a valid checksum.
pub(crate) struct Stub {
    pub link: u64,
    offset: u64,
    head: Vec<u8>,
    /// Ascending, and counted from `offset`.
    entries: Vec<Range<usize>>,
}

impl Stub {
    pub fn parse(stored: &[u8]) -> Option<Self> {
        let mut body = stored.get(HEADER - 4..stored_len(stored)?)?;
        if body.get_u32() != crc32fast::hash(body) {
            return None;
        }

        let link = body.try_get_u64().ok()?;
        let offset = body.try_get_u64().ok()?;
        let head_len = body.try_get_u16().ok()?;
        let head = body.split_off(..usize::from(head_len))?.to_vec();

        let range = |mut pair: &[u8]| {
            let start = pair.get_u32() as usize;
            start..start + pair.get_u32() as usize
        };
        let entries: Vec<_> =
            body.chunks(8).map(|pair| (pair.len() == 8).then(|| range(pair))).collect::<Option<_>>()?;
        entries.is_sorted_by(|a, b| a.end <= b.start).then_some(Stub { link, offset, head, entries })
    }

    pub fn chunk_len(&self) -> usize {
        self.head.len() + self.entries.iter().map(Range::len).sum::<usize>()
    }

    /// Appends the chunk to `out`. Its own checksums will tell whether the blob file is intact.
    pub fn expand(&self, blob: &mut File, out: &mut Vec<u8>) -> io::Result<()> {
        let (first, last) = self.entries.first().zip(self.entries.last()).ok_or(io::ErrorKind::InvalidData)?;
        let span = last.end - first.start;
        out.reserve_exact(self.head.len() + span);
        out.extend_from_slice(&self.head);

        let base = out.len();
        blob.seek(SeekFrom::Start(self.offset.saturating_add(first.start as u64)))?;
        if blob.read_up_to(span as u64, out)? < span {
            return Err(io::Error::other("a blob file is truncated"));
        }

        // Move the entries together, dropping the sequence numbers and filter values that the log has between them.
        let mut end = base;
        for entry in &self.entries {
            let start = base + (entry.start - first.start);
            out.copy_within(start..start + entry.len(), end);
            end += entry.len();
        }
        out.truncate(end);
        Ok(())
    }
}
