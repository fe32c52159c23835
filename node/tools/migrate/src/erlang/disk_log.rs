//! `disk_log` files: Mnesia's transaction logs and table files.
//!
//! An eight-byte header is followed by items: size (`u32`, big-endian), magic, for large items the MD5 of the size
//! field, and a term. Terms have no checksum, so corruption that leaves a valid term is undetectable.

use md5::{Digest as _, Md5};

use super::{DecodeError, Term, decode, encode};

/// The header of a file that was closed.
pub const CLOSED: [u8; 8] = [1, 2, 3, 4, 0x63, 0x58, 0x4d, 0x0b];
/// The header of a file whose writer is running or crashed.
pub const OPEN: [u8; 8] = [1, 2, 3, 4, 6, 7, 8, 9];
const MAGIC: [u8; 4] = *b"bWLA";
const OLD_MAGIC: [u8; 4] = [0x0c, 0x21, 0x2c, 0x37];
const MIN_MD5_SIZE: usize = 65_528;

/// Visits the items that Mnesia would load, and returns the number of bytes lost. It skips to the next item header
/// after a corrupt one, skips an item whose term is corrupt, and stops at an item that runs past the end.
///
/// # Errors
/// [`DecodeError::TooLarge`]: skipping such an item would drop valid data.
pub fn scan(file: &[u8], mut visit: impl FnMut(Term)) -> Result<usize, DecodeError> {
    // Mnesia discards a file with any other header.
    let Some(mut rest) = file.strip_prefix(&CLOSED).or(file.strip_prefix(&OPEN)) else { return Ok(file.len()) };
    let mut lost = 0;
    while !rest.is_empty() {
        let Some((size, body)) = item_header(rest) else {
            lost += 1;
            rest = &rest[1..];
            continue;
        };
        let Some((item, after)) = body.split_at_checked(size) else { break };
        match decode(item) {
            Ok((term, trailing)) => {
                visit(term);
                lost += trailing;
            }
            Err(DecodeError::Malformed) => lost += rest.len() - after.len(),
            Err(error @ DecodeError::TooLarge) => return Err(error),
        }
        rest = after;
    }
    Ok(lost + rest.len())
}

/// If an item starts here: its size, and the bytes after its header.
fn item_header(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (size_field, rest) = bytes.split_first_chunk::<4>()?;
    let (magic, rest) = rest.split_first_chunk::<4>()?;
    let size = u32::from_be_bytes(*size_field) as usize;
    match *magic {
        MAGIC if size < MIN_MD5_SIZE => Some((size, rest)),
        MAGIC => Some((size, rest.strip_prefix(&Md5::digest(size_field)[..])?)),
        OLD_MAGIC => Some((size, rest)),
        _ => None,
    }
}

/// Frames a term as an item, for synthetic files.
pub fn item(term: &Term) -> Vec<u8> {
    let body = encode(term);
    let size = (body.len() as u32).to_be_bytes();
    let digest = if body.len() < MIN_MD5_SIZE { Vec::new() } else { Md5::digest(size).to_vec() };
    [&size[..], &MAGIC, &digest, &body].concat()
}
