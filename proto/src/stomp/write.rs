//! Writes frames.

use std::fmt::Write as _;

use bytes::{BufMut, BytesMut};

/// Appends one frame to a buffer: the command, then headers, then [`body`](Self::body) or [`end_head`](Self::end_head).
pub struct FrameWriter<'a>(&'a mut BytesMut);

impl<'a> FrameWriter<'a> {
    /// Writes the command.
    pub fn new(out: &'a mut BytesMut, command: &str) -> Self {
        out.put_slice(command.as_bytes());
        out.put_u8(b'\n');
        FrameWriter(out)
    }

    /// Writes a header, escaped. One with a NUL is left out: that has no escape, and would end the frame.
    #[inline]
    pub fn header(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        let start = self.0.len();
        if !(self.put_escaped(name.as_ref(), b':') && self.put_escaped(value.as_ref(), b'\n')) {
            self.0.truncate(start);
        }
        self
    }

    /// Writes a header with an integer.
    pub fn number(&mut self, name: impl AsRef<[u8]>, value: impl Into<i128> + std::fmt::Display) -> &mut Self {
        let start = self.0.len();
        if !(self.put_escaped(name.as_ref(), b':') && writeln!(self.0, "{value}").is_ok()) {
            self.0.truncate(start);
        }
        self
    }

    /// Ends the headers of a frame with a body of `length` bytes. The caller appends that, and a NUL.
    pub fn end_head(&mut self, length: usize) {
        if length > 0 {
            self.number("content-length", length as u64);
        }
        self.0.put_u8(b'\n');
    }

    /// Ends the frame.
    pub fn body(&mut self, body: &[u8]) {
        self.end_head(body.len());
        self.0.put_slice(body);
        self.0.put_u8(0);
    }

    /// Returns false at a NUL.
    fn put_escaped(&mut self, mut text: &[u8], terminator: u8) -> bool {
        while let Some(at) = text.iter().position(|byte| matches!(byte, 0 | b'\n' | b'\r' | b':' | b'\\')) {
            self.0.put_slice(&text[..at]);
            self.0.put_slice(match text[at] {
                b'\n' => b"\\n",
                b'\r' => b"\\r",
                b':' => b"\\c",
                b'\\' => b"\\\\",
                _ => return false,
            });
            text = &text[at + 1..];
        }
        self.0.put_slice(text);
        self.0.put_u8(terminator);
        true
    }
}
