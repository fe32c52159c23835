//! A received frame and its headers.

use std::borrow::Cow;
use std::str::FromStr;

use bytes::Bytes;
use memchr::{memchr, memchr_iter};
use smallvec::SmallVec;

/// A version of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// 1.0.
    V10,
    /// 1.1.
    V11,
    /// 1.2.
    V12,
}

impl Version {
    /// All versions, as a header lists them.
    pub const SUPPORTED: &str = "1.0,1.1,1.2";

    /// The newest of those in an `accept-version` header.
    pub fn negotiate(accepted: &str) -> Option<Version> {
        let is_accepted = |version: &Version| accepted.split(',').any(|name| name == version.name());
        [Version::V12, Version::V11, Version::V10].into_iter().find(is_accepted)
    }

    /// Its name in headers.
    pub fn name(self) -> &'static str {
        match self {
            Version::V10 => "1.0",
            Version::V11 => "1.1",
            Version::V12 => "1.2",
        }
    }
}

/// A well-formed frame. It is a slice of the buffer that it was read into.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    /// The lines of the command and the headers.
    pub(super) head: Bytes,
    /// The body, without the NUL.
    pub body: Bytes,
}

impl Frame {
    /// Puts a frame together again from its [`head`](Self::head) and its body.
    pub fn from_parts(head: Bytes, body: Bytes) -> Frame {
        Frame { head, body }
    }

    /// The lines of the command and the headers, as they were sent.
    pub fn head(&self) -> &[u8] {
        &self.head
    }

    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        memchr_iter(b'\n', &self.head)
            .map(move |end| without_cr(&self.head[std::mem::replace(&mut start, end + 1)..end]))
    }

    /// The first line, such as `SEND`.
    pub fn command(&self) -> &[u8] {
        self.lines().next().unwrap_or_default()
    }

    /// Parses the headers.
    pub fn headers(&self) -> Headers<'_> {
        self.headers_in(Version::V12)
    }

    /// Parses the headers as a client of this version means them: in 1.0, spaces before a value are padding.
    pub fn headers_in(&self, version: Version) -> Headers<'_> {
        let headers = self.lines().skip(1).filter_map(|line| {
            let colon = memchr(b':', line)?;
            let value = &line[colon + 1..];
            let padding = value.iter().take_while(|byte| version == Version::V10 && **byte == b' ').count();
            Some((unescaped(&line[..colon])?, unescaped(&value[padding..])?))
        });
        Headers(headers.collect())
    }

    /// Bytes of the head and the body.
    pub fn size(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// A copy that does not keep the input buffer alive.
    pub fn detached(&self) -> Frame {
        Frame { head: Bytes::copy_from_slice(&self.head), body: Bytes::copy_from_slice(&self.body) }
    }
}

/// A header whose value cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("'{name}' must be {expected}")]
pub struct InvalidHeader {
    /// The header.
    pub name: &'static str,
    /// What its value should have been.
    pub expected: &'static str,
}

type Header<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

/// A frame's headers, unescaped. Of a repeated one, the first counts.
pub struct Headers<'a>(SmallVec<Header<'a>, 8>);

impl Headers<'_> {
    /// Names and values as they were sent, also repeated ones.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    /// A header's value.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.iter().find(|(other, _)| *other == name.as_bytes()).map(|(_, value)| value)
    }

    /// A value that must be UTF-8.
    pub fn text(&self, name: &'static str) -> Result<Option<&str>, InvalidHeader> {
        self.get(name).map(std::str::from_utf8).transpose().map_err(|_| InvalidHeader { name, expected: "UTF-8" })
    }

    /// A value that must be an integer of type `T`.
    pub fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, InvalidHeader> {
        let invalid = InvalidHeader { name, expected: "an integer within its range" };
        self.get(name).map(|value| parse(value).ok_or(invalid)).transpose()
    }

    /// A boolean, also as Python prints it. Any other value counts as absent.
    pub fn flag(&self, name: &str) -> Option<bool> {
        match self.get(name)? {
            b"true" | b"True" => Some(true),
            b"false" | b"False" => Some(false),
            _ => None,
        }
    }
}

pub(super) fn parse<T: FromStr>(value: &[u8]) -> Option<T> {
    std::str::from_utf8(value.trim_ascii()).ok()?.parse().ok()
}

pub(super) fn without_cr(line: &[u8]) -> &[u8] {
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// `None` if an escape is undefined.
pub(super) fn unescaped(mut text: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut plain = Vec::new();
    while let Some(at) = memchr(b'\\', text) {
        plain.extend_from_slice(&text[..at]);
        plain.push(match text.get(at + 1)? {
            b'n' => b'\n',
            b'r' => b'\r',
            b'c' => b':',
            b'\\' => b'\\',
            _ => return None,
        });
        text = &text[at + 2..];
    }
    if plain.is_empty() {
        return Some(Cow::Borrowed(text));
    }
    plain.extend_from_slice(text);
    Some(Cow::Owned(plain))
}
