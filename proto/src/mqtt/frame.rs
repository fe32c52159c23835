//! The fixed header (section 2.1).

use bytes::{Buf, Bytes, BytesMut};

use super::reader::{Reader, TRUNCATED};
use super::{Reason, Violation};

/// The most bytes that can follow a fixed header.
pub const MAX_REMAINING_LENGTH: usize = 268_435_455;

/// The first byte of each packet type, with its required flags.
#[allow(missing_docs, reason = "named as in the standard")]
pub mod kind {
    pub const CONNECT: u8 = 0x10;
    pub const CONNACK: u8 = 0x20;
    pub const PUBLISH: u8 = 0x30;
    pub const PUBACK: u8 = 0x40;
    pub const PUBREC: u8 = 0x50;
    pub const PUBREL: u8 = 0x62;
    pub const PUBCOMP: u8 = 0x70;
    pub const SUBSCRIBE: u8 = 0x82;
    pub const SUBACK: u8 = 0x90;
    pub const UNSUBSCRIBE: u8 = 0xA2;
    pub const UNSUBACK: u8 = 0xB0;
    pub const PINGREQ: u8 = 0xC0;
    pub const PINGRESP: u8 = 0xD0;
    pub const DISCONNECT: u8 = 0xE0;
    pub const AUTH: u8 = 0xF0;
}

/// One whole packet, not yet checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Type and flags.
    pub kind: u8,
    /// What follows the fixed header.
    pub body: Bytes,
}

impl Frame {
    /// Takes the first packet of `input`, if it is complete. One of more than `max_size` bytes fails as soon as its
    /// length is known.
    #[inline]
    pub fn split(input: &mut BytesMut, max_size: usize) -> Result<Option<Frame>, Violation> {
        let Some((&kind, rest)) = input.split_first() else { return Ok(None) };
        let mut reader = Reader(rest);
        let len = match reader.varint() {
            Err(TRUNCATED) => return Ok(None),
            len => len? as usize,
        };
        let header = input.len() - reader.0.len();
        Violation { reason: Reason::PACKET_TOO_LARGE, text: "the packet is too large" }
            .unless(header + len <= max_size)?;
        if reader.0.len() < len {
            return Ok(None);
        }
        input.advance(header);
        Ok(Some(Frame { kind, body: input.split_to(len).freeze() }))
    }
}
