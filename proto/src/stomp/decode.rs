//! Finds frames in a byte stream.

use bytes::{Buf, BytesMut};
use memchr::{memchr, memchr2};

use super::Frame;
use super::frame::{parse, unescaped, without_cr};

/// Headers of one frame. A parsed header takes many times the two bytes of the shortest one.
pub const MAX_HEADERS: usize = 1000;
/// Bytes of a command and its headers. As properties, they then fit a frame of AMQP 0-9-1's default size.
pub const MAX_HEAD_SIZE: usize = 120 << 10;

/// Why a stream cannot be read any further.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is, or announces that it will be, too large.
    #[error("the frame is larger than {limit} bytes")]
    TooLarge {
        /// The largest size.
        limit: usize,
    },
    /// It exceeds [`MAX_HEADERS`] or [`MAX_HEAD_SIZE`].
    #[error("the frame has more than {MAX_HEADERS} headers, or they are larger than {MAX_HEAD_SIZE} bytes")]
    HeadTooLarge,
    /// A NUL precedes the blank line.
    #[error("the frame ends before the blank line behind its headers")]
    UnfinishedHead,
    /// A header has only a name.
    #[error("a header has no colon")]
    NoColon,
    /// A backslash escapes nothing.
    #[error("a header has a backslash that is not followed by n, r, c or another backslash")]
    InvalidEscape,
    /// `content-length` is no number, or no NUL follows that many bytes.
    #[error("content-length is not the length of the body")]
    WrongLength,
}

/// Remembers how much of an incomplete frame was checked, so that one that trickles in is still read only once.
#[derive(Debug, Default)]
pub struct Decoder {
    scanned: usize,
    /// Where the current line begins. Behind the head, that is the blank one.
    line: usize,
    headers: usize,
    /// Only then does `content-length` count. Some clients acknowledge with all headers of the message.
    may_have_body: bool,
    content_length: Option<usize>,
    body: Option<usize>,
}

impl Decoder {
    /// Drops the heartbeats and NULs before a frame, so that `input` begins with a command.
    pub fn skip_padding(input: &mut BytesMut) {
        input.advance(input.iter().take_while(|byte| matches!(byte, b'\n' | b'\r' | 0)).count());
    }

    /// Takes the next frame of at most `limit` bytes off `input`. Between calls, `input` may only be appended to.
    pub fn decode(&mut self, input: &mut BytesMut, limit: usize) -> Result<Option<Frame>, FrameError> {
        Self::skip_padding(input);
        let Some((body, end)) = self.scan(&input[..input.len().min(limit)], limit)? else {
            return if input.len() > limit { Err(FrameError::TooLarge { limit }) } else { Ok(None) };
        };
        let mut head = input.split_to(end + 1).freeze();
        let body = head.slice(body..end);
        head.truncate(std::mem::take(self).line);
        Ok(Some(Frame { head, body }))
    }

    /// Where the body begins and ends.
    fn scan(&mut self, input: &[u8], limit: usize) -> Result<Option<(usize, usize)>, FrameError> {
        self.scan_head(&input[..input.len().min(MAX_HEAD_SIZE)])?;
        let Some(body) = self.body else {
            return if input.len() > MAX_HEAD_SIZE { Err(FrameError::HeadTooLarge) } else { Ok(None) };
        };
        let Some(end) = self.content_length.map(|length| length.saturating_add(body)) else {
            let from = std::mem::replace(&mut self.scanned, input.len());
            return Ok(memchr(0, &input[from..]).map(|at| (body, from + at)));
        };
        match input.get(end) {
            Some(0) => Ok(Some((body, end))),
            Some(_) => Err(FrameError::WrongLength),
            None if end >= limit => Err(FrameError::TooLarge { limit }),
            None => Ok(None),
        }
    }

    fn scan_head(&mut self, input: &[u8]) -> Result<(), FrameError> {
        while self.body.is_none() {
            let Some(end) = memchr2(b'\n', 0, &input[self.scanned..]).map(|at| self.scanned + at) else {
                self.scanned = input.len();
                break;
            };
            if input[end] == 0 {
                return Err(FrameError::UnfinishedHead);
            }
            self.scanned = end + 1;
            match without_cr(&input[self.line..end]) {
                [] => self.body = Some(self.scanned),
                command if self.line == 0 => {
                    self.may_have_body = matches!(command, b"SEND" | b"MESSAGE" | b"ERROR");
                    self.line = self.scanned;
                }
                header => {
                    self.check_header(header)?;
                    self.line = self.scanned;
                }
            }
        }
        Ok(())
    }

    fn check_header(&mut self, line: &[u8]) -> Result<(), FrameError> {
        self.headers += 1;
        if self.headers > MAX_HEADERS {
            return Err(FrameError::HeadTooLarge);
        }
        memchr(b':', line).ok_or(FrameError::NoColon)?;
        unescaped(line).ok_or(FrameError::InvalidEscape)?;
        if self.may_have_body
            && let (None, Some(length)) = (self.content_length, line.strip_prefix(b"content-length:"))
        {
            self.content_length = Some(parse(length).ok_or(FrameError::WrongLength)?);
        }
        Ok(())
    }
}
