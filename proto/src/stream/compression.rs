//! Decompresses the sub-batches of stream clients.
//!
//! RabbitMQ's Java and Go clients use the standard stream format of each algorithm: gzip members, Snappy's framing
//! format, an LZ4 frame, and Zstandard frames.

use std::io::{self, Read};

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The largest sub-batch that is decompressed. It is the default of `stream.max_uncompressed_sub_entry_batch_size`, and
/// also holds for sub-batches that an import or a migration has brought.
const MAX_UNPACKED_BYTES: usize = 64 << 20;

/// Why the messages of a sub-batch cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnpackError {
    /// Its header declares this many bytes, which is above the limit.
    #[error("it unpacks to {0} bytes, and the limit is {MAX_UNPACKED_BYTES}")]
    TooLarge(usize),
    /// It has more bytes than its header declares.
    #[error("it unpacks to more than the {0} bytes that it declares")]
    LargerThanDeclared(usize),
    /// Its header has a compression type that the protocol does not define.
    #[error("its compression type {0} is unknown")]
    UnknownCompression(u8),
    /// The decoder has rejected its data.
    #[error("it is not valid {0} data")]
    Corrupt(&'static str),
    /// It has fewer messages than it takes offsets.
    #[error("it has {found} of the {declared} messages that it declares")]
    MissingMessages {
        /// The number in its header.
        declared: u16,
        /// The number of whole messages.
        found: u16,
    },
}

/// Decompresses `data` to at most `declared` bytes. `kind` is the compression type in the sub-batch's header.
pub(super) fn decompress(kind: u8, data: &[u8], declared: usize) -> Result<Vec<u8>, UnpackError> {
    if declared > MAX_UNPACKED_BYTES {
        return Err(UnpackError::TooLarge(declared));
    }

    // One more byte tells data that is too long from data that fits exactly.
    let limit = declared + 1;
    let (format, plain) = match kind {
        1 => ("gzip", read_up_to(flate2::bufread::MultiGzDecoder::new(data), limit)),
        2 => ("Snappy", read_up_to(snap::read::FrameDecoder::new(data), limit)),
        3 => ("LZ4", read_up_to(lz4_flex::frame::FrameDecoder::new(data), limit)),
        4 => ("Zstandard", zstd_up_to(data, limit)),
        unknown => return Err(UnpackError::UnknownCompression(unknown)),
    };

    let plain = plain.map_err(|_| UnpackError::Corrupt(format))?;
    if plain.len() > declared { Err(UnpackError::LargerThanDeclared(declared)) } else { Ok(plain) }
}

fn read_up_to(decoder: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut plain = Vec::with_capacity(limit);
    decoder.take(limit as u64).read_to_end(&mut plain)?;
    Ok(plain)
}

/// Returns `limit` bytes or more if the data is that long, and they then mean nothing. The library's reader would not
/// keep the limit: it decodes a whole window, whose size the publisher chooses, before it returns the first byte.
fn zstd_up_to(mut data: &[u8], limit: usize) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    while !data.is_empty() && plain.len() < limit {
        let mut decoder = FrameDecoder::new();
        decoder.init(&mut data).map_err(io::Error::other)?;

        let room = BlockDecodingStrategy::UptoBytes(limit - plain.len());
        if decoder.decode_blocks(&mut data, room).map_err(io::Error::other)? {
            decoder.collect_to_writer(&mut plain)?;
        } else {
            plain.resize(limit, 0);
        }
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;
    use crate::stream::{Entry, plain_messages};

    const TWO_MESSAGES: &[u8] = b"\0\0\0\x01a\0\0\0\x02bc";

    fn compress(kind: u8, plain: &[u8]) -> Vec<u8> {
        match kind {
            1 => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
                encoder.write_all(plain).unwrap();
                encoder.finish().unwrap()
            }
            2 => {
                let mut encoder = snap::write::FrameEncoder::new(Vec::new());
                encoder.write_all(plain).unwrap();
                encoder.into_inner().unwrap()
            }
            3 => {
                let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
                encoder.write_all(plain).unwrap();
                encoder.finish().unwrap()
            }
            4 => compress_to_vec(plain, CompressionLevel::Fastest),
            _ => plain.to_vec(),
        }
    }

    fn unpack(kind: u8, records: u16, declared: usize, data: &[u8]) -> Result<Vec<u8>, UnpackError> {
        let sizes = [declared, data.len()].map(|size| (size as u32).to_be_bytes());
        let entry = [&[0x80 | (kind << 4)][..], &records.to_be_bytes(), sizes.as_flattened(), data].concat();
        Entry::read(&mut &entry[..]).unwrap().unpack()
    }

    #[test]
    fn a_sub_batch_of_each_compression_unpacks_to_its_messages() {
        for kind in 0..=4 {
            let plain = unpack(kind, 2, TWO_MESSAGES.len(), &compress(kind, TWO_MESSAGES)).unwrap();
            assert_eq!(plain_messages(&plain).collect::<Vec<_>>(), [&b"a"[..], b"bc"]);
        }
    }

    #[test]
    fn a_sub_batch_unpacks_to_no_more_than_it_declares_or_the_limit() {
        for kind in 1..=4 {
            let zeros = compress(kind, &vec![0; 1 << 20]);
            assert_eq!(unpack(kind, 1, 100, &zeros), Err(UnpackError::LargerThanDeclared(100)));
            assert_eq!(unpack(kind, 1, 1 << 30, &zeros), Err(UnpackError::TooLarge(1 << 30)));
        }
    }

    #[test]
    fn a_sub_batch_that_is_corrupt_or_lacks_messages_does_not_unpack() {
        for kind in 1..=4 {
            assert!(matches!(unpack(kind, 1, 100, b"not compressed at all"), Err(UnpackError::Corrupt(_))));
        }
        for kind in 0..=4 {
            let unpacked = unpack(kind, 3, 100, &compress(kind, TWO_MESSAGES));
            assert_eq!(unpacked, Err(UnpackError::MissingMessages { declared: 3, found: 2 }));
        }
        assert_eq!(unpack(5, 2, 100, TWO_MESSAGES), Err(UnpackError::UnknownCompression(5)));
    }
}
