//! Names as segments of a URI's path, percent-encoded as in RFC 3986.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Everything but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Bytes of a name or routing key, at most: AMQP 0-9-1 clients get them as short strings.
pub const MAX_NAME: usize = 255;

/// Percent-encodes all but unreserved characters.
pub fn encode_segment(segment: &[u8]) -> impl std::fmt::Display {
    percent_encode(segment, RESERVED)
}

/// Decodes a path segment. `None` for a character that RFC 3986 forbids there, a bad escape, or invalid UTF-8.
pub fn decode_segment(segment: &str) -> Option<Cow<'_, str>> {
    let bytes = segment.as_bytes();
    let valid = bytes.iter().enumerate().all(|(at, byte)| match byte {
        b'%' => bytes.get(at + 1..at + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit)),
        _ => byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@".contains(byte),
    });
    percent_decode_str(segment).decode_utf8().ok().filter(|_| valid)
}
