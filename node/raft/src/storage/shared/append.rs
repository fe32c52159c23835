//! What one batch adds to one shared blob file.

use std::fs::File;
use std::io::{self, IoSlice, Seek as _, SeekFrom, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use warren_files::stats::WRITES;

use super::record::{self, Seed};

/// The unit in which file systems write. To overwrite a part of such a block, they may first have to read it.
const BLOCK: usize = 4 << 10;

/// Records that follow each other in a file.
pub struct Append {
    pub(super) stripe: u8,
    pub(super) file: Arc<File>,
    /// The end of the file's records before and after.
    pub(super) start: u64,
    pub(super) end: u64,
    /// An entry has the seed of its checksums. A body has no checksums here, because its key has one.
    records: Vec<(Option<Seed>, Bytes)>,
}

impl Append {
    pub(super) fn new(stripe: u8, file: File, start: u64) -> Self {
        Append { stripe, file: Arc::new(file), start, end: start, records: Vec::new() }
    }

    pub fn bytes(&self) -> u64 {
        self.end - self.start
    }

    /// Adds a record that takes `bytes` in the file.
    pub(super) fn push(&mut self, seed: Option<Seed>, data: Bytes, bytes: u64) {
        self.records.push((seed, data));
        self.end += bytes;
    }

    /// Adds zeroes up to the end of the last block.
    pub(super) fn pad(&mut self) {
        let padding = self.end.next_multiple_of(BLOCK as u64) - self.end;
        self.push(None, Bytes::from_static(&[0; BLOCK]).slice(..padding as usize), padding);
    }

    /// Writes the records straight from the entries' buffers, without a sync.
    pub(super) fn write(self) -> io::Result<()> {
        let checksums = self.records.iter().map(|(seed, data)| seed.map(|seed| record::checksums(seed, data)));
        let checksums: Vec<Vec<u8>> = checksums.map(Option::unwrap_or_default).collect();
        let pieces = checksums.iter().zip(&self.records).flat_map(|(checksums, (_, data))| [&checksums[..], data]);
        let mut pieces: Vec<_> = pieces.filter(|piece| !piece.is_empty()).map(IoSlice::new).collect();
        debug_assert_eq!(pieces.iter().map(|piece| piece.len() as u64).sum::<u64>(), self.bytes());

        let mut file = &*self.file;
        file.seek(SeekFrom::Start(self.start))?;
        WRITES.transfer(self.bytes() as usize, || {
            let mut rest = &mut pieces[..];
            while !rest.is_empty() {
                match file.write_vectored(rest) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => IoSlice::advance_slices(&mut rest, written),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}
