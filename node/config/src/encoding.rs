//! Text files as editors and shells save them: UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell redirects
//! output. The mark is no part of the text.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// A file's content. Invalid bytes are an error.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    to_string(&std::fs::read(path)?)
}

/// A file's content, beginning with U+FEFF if it has a byte order mark. The stored hash of imported definitions covers
/// the mark, and with another hash a boot would import an unchanged file again.
pub fn to_string_with_mark(bytes: &[u8]) -> io::Result<String> {
    let mut text = to_string(bytes)?;
    if Encoding::for_bom(bytes).is_some() {
        text.insert(0, '\u{feff}');
    }
    Ok(text)
}

/// A file's content with U+FFFD for invalid bytes, for formats that allow those in comments.
pub fn to_string_lossy(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    decode(bytes).map(|(text, _)| text)
}

fn to_string(bytes: &[u8]) -> io::Result<String> {
    let (text, has_invalid_bytes) = decode(bytes)?;
    if has_invalid_bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "is not UTF-8 text"));
    }
    Ok(text.into_owned())
}

/// The text, and whether invalid bytes were replaced in it.
fn decode(bytes: &[u8]) -> io::Result<(Cow<'_, str>, bool)> {
    let (text, _, has_invalid_bytes) = UTF_8.decode(bytes);
    // Without its mark, UTF-16 passes for UTF-8 with a NUL beside each ASCII character.
    if text.contains('\0') {
        let why = "contains NUL bytes, as UTF-16 without a byte order mark does: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok((text, has_invalid_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ]
    }

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_dropped() {
        let [little_endian, big_endian] = utf16("\u{feff}größe");
        for bytes in [little_endian, big_endian, Vec::from("\u{feff}größe"), Vec::from("größe")] {
            assert_eq!(to_string(&bytes).unwrap(), "größe");
            assert_eq!(to_string_with_mark(&bytes).unwrap() == "\u{feff}größe", bytes[0] != b'g');
        }
    }

    #[test]
    fn utf16_without_a_mark_is_refused_with_its_cause() {
        for bytes in utf16("größe") {
            for error in [to_string_lossy(&bytes).unwrap_err(), to_string(&bytes).unwrap_err()] {
                assert!(error.to_string().contains("UTF-16 without a byte order mark"), "{error}");
            }
        }
    }

    #[test]
    fn invalid_bytes_are_replaced_only_on_request() {
        for bytes in [&b"a\xf6"[..], b"\xff\xfea\0b"] {
            assert_eq!(to_string_lossy(bytes).unwrap(), "a\u{fffd}");
            assert_eq!(to_string(bytes).unwrap_err().to_string(), "is not UTF-8 text");
        }
    }
}
