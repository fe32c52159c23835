//! Finds the intact chunks of a stream's segment file, without its index.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use warren_proto::stream::{Chunk, ChunkError};

const READ_BYTES: usize = 1 << 20;

pub struct Reader<R> {
    input: R,
    buffer: Bytes,
    at_end: bool,
    /// Bytes that belong to no intact chunk.
    pub skipped: usize,
}

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> Self {
        Reader { input, buffer: Bytes::new(), at_end: false, skipped: 0 }
    }

    pub fn read(&mut self) -> io::Result<Option<Chunk>> {
        while !(self.at_end && self.buffer.is_empty()) {
            match Chunk::split_from(&mut self.buffer) {
                Ok(chunk) => return Ok(Some(chunk)),
                Err(ChunkError::Truncated(len)) if !self.at_end => {
                    let mut more = self.buffer.to_vec();
                    self.at_end = self.input.by_ref().take(len.max(READ_BYTES) as u64).read_to_end(&mut more)? == 0;
                    self.buffer = more.into();
                }
                Err(_) => {
                    self.buffer.advance(1);
                    self.skipped += 1;
                }
            }
        }
        Ok(None)
    }
}
