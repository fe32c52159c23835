//! Files of pages: each page follows its length and its checksum.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use crc32c::{crc32c, crc32c_append};
use serde::{Deserialize, Serialize};

const HEADER: usize = 8;
/// The size limit of a page. It has room for a full page plus the largest message that a node can be configured to
/// accept.
const MAX_PAGE: u64 = 600 << 20;

/// What the manifest says of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub pages: u64,
    pub bytes: u64,
    /// The checksum of all page headers. It detects a swapped file and reordered pages, which the pages' own checksums
    /// cannot.
    pub crc32c: u32,
}

/// What is wrong with a file of a backup.
#[derive(Debug, thiserror::Error)]
pub enum Corruption {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it ends inside the page at byte {offset}")]
    Truncated { offset: u64 },
    #[error("the page at byte {offset} fails its checksum")]
    Page { offset: u64 },
    #[error("its checksum or length is not the recorded one")]
    Checksum,
    #[error("it is missing")]
    Missing,
    #[error("it has a message that this version cannot read")]
    Message,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

fn header_of(page: &[u8]) -> [[u8; 4]; 2] {
    [page.len() as u32, crc32c(page)].map(u32::to_le_bytes)
}

impl Summary {
    /// Appends an encoded page to the file that this describes.
    pub fn write(&mut self, out: &mut impl Write, page: &[u8]) -> io::Result<()> {
        let header = header_of(page);
        out.write_all(header.as_flattened())?;
        out.write_all(page)?;
        self.count(header.as_flattened(), page);
        Ok(())
    }

    /// Counts an encoded page, and returns it with its header, as the content of an object.
    pub fn frame(&mut self, page: &[u8]) -> Vec<u8> {
        let header = header_of(page);
        self.count(header.as_flattened(), page);
        [header.as_flattened(), page].concat()
    }

    /// Checks and counts the content of an object, and returns its page.
    pub fn unframe(&mut self, object: &Bytes) -> Result<Bytes, Corruption> {
        let (header, page) = object.split_at_checked(HEADER).ok_or(Corruption::Checksum)?;
        if header != header_of(page).as_flattened() {
            return Err(Corruption::Checksum);
        }
        self.count(header, page);
        Ok(object.slice(HEADER..))
    }

    fn count(&mut self, header: &[u8], page: &[u8]) {
        self.pages += 1;
        self.bytes += (HEADER + page.len()) as u64;
        self.crc32c = crc32c_append(self.crc32c, header);
    }
}

/// Reads a file, and checks it against its summary.
pub struct Reader<R> {
    input: R,
    expected: Summary,
    seen: Summary,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R, expected: Summary) -> Self {
        Reader { input, expected, seen: Summary::default() }
    }

    /// The next encoded page; `None` at the end of a file that is whole.
    pub fn read(&mut self) -> Result<Option<Bytes>, Corruption> {
        let offset = self.seen.bytes;
        if self.seen.pages == self.expected.pages {
            let is_whole = self.seen == self.expected && self.input.read(&mut [0])? == 0;
            return if is_whole { Ok(None) } else { Err(Corruption::Checksum) };
        }
        let header = self.take(HEADER as u64)?;
        let mut fields = &header[..];
        let len = u64::from(fields.get_u32_le());
        let checksum = fields.get_u32_le();
        if len > self.expected.bytes.saturating_sub(offset).min(MAX_PAGE) {
            return Err(Corruption::Page { offset });
        }
        let page = self.take(len)?;
        if crc32c(&page) != checksum {
            return Err(Corruption::Page { offset });
        }
        self.seen.count(&header, &page);
        Ok(Some(page.into()))
    }

    fn take(&mut self, len: u64) -> Result<Vec<u8>, Corruption> {
        let mut bytes = Vec::with_capacity(len as usize);
        let read = self.input.by_ref().take(len).read_to_end(&mut bytes)?;
        if read as u64 == len { Ok(bytes) } else { Err(Corruption::Truncated { offset: self.seen.bytes }) }
    }
}
