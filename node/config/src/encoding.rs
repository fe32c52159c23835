//! Text files as editors and shells save them. Windows PowerShell redirects output as UTF-16.

use std::io;

/// Converts UTF-16 to UTF-8, and leaves anything else as it is. Without a byte order mark, the first character must be
/// ASCII.
pub fn to_utf8(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => return Ok(bytes),
    };
    let (pairs, rest) = bytes.as_chunks();
    match char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if rest.is_empty() && !text.contains('\0') => Ok(text.into_bytes()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "is neither UTF-8 nor UTF-16 text")),
    }
}
