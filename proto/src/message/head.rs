//! The encoded head of a message: everything before its body. `docs/internals/storage-format.md` has the layout.

use bytes::{BufMut, Bytes, BytesMut};

use super::MessageError;
use crate::amqp091::PropertiesRef;

// Formats 1 to 3 have no flags field. The format byte itself says which flag is set, if any.
const FORMAT_PLAIN: u8 = 1;
const FORMAT_DEAD: u8 = 2;
const FORMAT_BCC: u8 = 3;
const FORMAT_ANNOTATED: u8 = 4;

pub(super) const PROTOCOL_AMQP091: u8 = 1;
pub(super) const PROTOCOL_AMQP10: u8 = 2;

pub(super) const DURABLE: u8 = 1;
/// The death records are the broker's own, not a client's.
pub(super) const DEAD_LETTERED: u8 = 2;
/// The content has a `BCC` header, which consumers must not see.
pub(super) const HIDES_BCC: u8 = 4;
const HAS_ANNOTATIONS: u8 = 8;
const KNOWN_FLAGS: u8 = DURABLE | DEAD_LETTERED | HIDES_BCC | HAS_ANNOTATIONS;

/// Bytes of a head besides its variable parts, at most.
const OVERHEAD: usize = 3 + 1 + 2 + 4 + 4;

/// A generation of the stored form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// Formats 1 to 3, which every version of Warren reads.
    Legacy,
    /// Format 4, with flags and annotations.
    Annotated,
}

/// The fields of a head.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    pub format: Format,
    pub protocol: u8,
    pub flags: u8,
    pub exchange: &'a [u8],
    pub routing_key: &'a [u8],
    pub content: &'a [u8],
    pub annotations: &'a [u8],
}

/// Where the fields of a head are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub format: Format,
    exchange_len: u8,
    key_len: u16,
    content_len: u32,
}

impl Fields<'_> {
    /// Builds the head in `arena`. An exchange or key that overflows its length field is cut.
    #[inline]
    pub fn encode(self, arena: &mut BytesMut) -> (Bytes, Layout) {
        let Fields { format, protocol, flags, exchange, routing_key, content, annotations } = self;
        let exchange = &exchange[..exchange.len().min(u8::MAX.into())];
        let routing_key = &routing_key[..routing_key.len().min(u16::MAX.into())];
        let layout = Layout {
            format,
            exchange_len: exchange.len() as u8,
            key_len: routing_key.len() as u16,
            content_len: content.len() as u32,
        };
        debug_assert!(arena.is_empty() && (annotations.is_empty() || format == Format::Annotated));
        arena.reserve(OVERHEAD + exchange.len() + routing_key.len() + content.len() + annotations.len());
        match format {
            Format::Legacy => arena.extend_from_slice(&[legacy_format(flags), protocol, layout.exchange_len]),
            Format::Annotated => {
                let durable = match protocol {
                    PROTOCOL_AMQP091 if PropertiesRef::block_delivery_mode(content) == Some(2) => DURABLE,
                    PROTOCOL_AMQP091 => 0,
                    _ => flags & DURABLE,
                };
                let annotated = if annotations.is_empty() { 0 } else { HAS_ANNOTATIONS };
                let flags = (flags & (DEAD_LETTERED | HIDES_BCC)) | durable | annotated;
                arena.extend_from_slice(&[FORMAT_ANNOTATED, protocol, flags, layout.exchange_len]);
            }
        }
        arena.extend_from_slice(exchange);
        arena.put_u16(layout.key_len);
        arena.extend_from_slice(routing_key);
        arena.put_u32(layout.content_len);
        arena.extend_from_slice(content);
        if !annotations.is_empty() {
            arena.put_u32(annotations.len() as u32);
            arena.extend_from_slice(annotations);
        }
        (arena.split().freeze(), layout)
    }
}

impl Layout {
    /// Locates the head at the start of `data`. Returns its length as well.
    #[inline]
    pub fn parse(data: &[u8]) -> Result<(Layout, usize), MessageError> {
        let [format, protocol, flags] = chunk(data, 0)?;
        let format = match format {
            FORMAT_PLAIN | FORMAT_DEAD | FORMAT_BCC => Format::Legacy,
            FORMAT_ANNOTATED if flags & !KNOWN_FLAGS == 0 => Format::Annotated,
            _ => return Err(MessageError::Format(format)),
        };
        if !matches!((protocol, format), (PROTOCOL_AMQP091, _) | (PROTOCOL_AMQP10, Format::Annotated)) {
            return Err(MessageError::Protocol(protocol));
        }
        let mut layout = Layout { format, exchange_len: 0, key_len: 0, content_len: 0 };
        [layout.exchange_len] = chunk(data, layout.exchange_at() - 1)?;
        layout.key_len = u16::from_be_bytes(chunk(data, layout.key_at() - 2)?);
        layout.content_len = u32::from_be_bytes(chunk(data, layout.content_at() - 4)?);
        let mut len = layout.content_end();
        if format == Format::Annotated && flags & HAS_ANNOTATIONS != 0 {
            len += 4 + u32::from_be_bytes(chunk(data, len)?) as usize;
        }
        if len <= data.len() { Ok((layout, len)) } else { Err(MessageError::Truncated) }
    }

    fn exchange_at(self) -> usize {
        match self.format {
            Format::Legacy => 3,
            Format::Annotated => 4,
        }
    }

    fn key_at(self) -> usize {
        self.exchange_at() + usize::from(self.exchange_len) + 2
    }

    fn content_at(self) -> usize {
        self.key_at() + usize::from(self.key_len) + 4
    }

    fn content_end(self) -> usize {
        self.content_at() + self.content_len as usize
    }

    #[inline]
    pub fn exchange(self, head: &[u8]) -> &[u8] {
        &head[self.exchange_at()..self.key_at() - 2]
    }

    #[inline]
    pub fn routing_key(self, head: &[u8]) -> &[u8] {
        &head[self.key_at()..self.content_at() - 4]
    }

    #[inline]
    pub fn content(self, head: &[u8]) -> &[u8] {
        &head[self.content_at()..self.content_end()]
    }

    #[inline]
    pub fn annotations(self, head: &[u8]) -> &[u8] {
        head.get(self.content_end() + 4..).unwrap_or_default()
    }

    pub fn fields(self, head: &[u8]) -> Fields<'_> {
        Fields {
            format: self.format,
            protocol: head[1],
            flags: flags(head),
            exchange: self.exchange(head),
            routing_key: self.routing_key(head),
            content: self.content(head),
            annotations: self.annotations(head),
        }
    }
}

/// The flags of a head; in the legacy formats, without [`DURABLE`].
pub(super) fn flags(head: &[u8]) -> u8 {
    match *head {
        [FORMAT_ANNOTATED, _, flags, ..] => flags,
        [FORMAT_DEAD, ..] => DEAD_LETTERED,
        [FORMAT_BCC, ..] => HIDES_BCC,
        _ => 0,
    }
}

fn legacy_format(flags: u8) -> u8 {
    match flags {
        DEAD_LETTERED => FORMAT_DEAD,
        HIDES_BCC => FORMAT_BCC,
        _ => FORMAT_PLAIN,
    }
}

/// Whether the publisher of the message with this head asked for persistence. One bit test in [`Format::Annotated`].
#[inline]
pub(super) fn head_is_durable(head: &[u8]) -> bool {
    match *head {
        [FORMAT_ANNOTATED, _, flags, ..] => flags & DURABLE != 0,
        _ => Layout::parse(head)
            .is_ok_and(|(layout, _)| PropertiesRef::block_delivery_mode(layout.content(head)) == Some(2)),
    }
}

fn chunk<const N: usize>(data: &[u8], at: usize) -> Result<[u8; N], MessageError> {
    data.get(at..).and_then(|rest| rest.first_chunk()).copied().ok_or(MessageError::Truncated)
}
