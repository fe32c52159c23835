//! Encodes frames.

use bytes::{BufMut, Bytes};

/// The bit of a key that marks a response.
pub const RESPONSE: u16 = 0x8000;

/// The keys of commands.
#[allow(missing_docs, reason = "named after the protocol's commands")]
pub mod key {
    pub const DECLARE_PUBLISHER: u16 = 1;
    pub const PUBLISH: u16 = 2;
    pub const PUBLISH_CONFIRM: u16 = 3;
    pub const PUBLISH_ERROR: u16 = 4;
    pub const QUERY_PUBLISHER_SEQUENCE: u16 = 5;
    pub const DELETE_PUBLISHER: u16 = 6;
    pub const SUBSCRIBE: u16 = 7;
    pub const DELIVER: u16 = 8;
    pub const CREDIT: u16 = 9;
    pub const STORE_OFFSET: u16 = 10;
    pub const QUERY_OFFSET: u16 = 11;
    pub const UNSUBSCRIBE: u16 = 12;
    pub const CREATE: u16 = 13;
    pub const DELETE: u16 = 14;
    pub const METADATA: u16 = 15;
    pub const METADATA_UPDATE: u16 = 16;
    pub const PEER_PROPERTIES: u16 = 17;
    pub const SASL_HANDSHAKE: u16 = 18;
    pub const SASL_AUTHENTICATE: u16 = 19;
    pub const TUNE: u16 = 20;
    pub const OPEN: u16 = 21;
    pub const CLOSE: u16 = 22;
    pub const HEARTBEAT: u16 = 23;
    pub const ROUTE: u16 = 24;
    pub const PARTITIONS: u16 = 25;
    pub const CONSUMER_UPDATE: u16 = 26;
    pub const EXCHANGE_COMMAND_VERSIONS: u16 = 27;
    pub const STREAM_STATS: u16 = 28;
    pub const CREATE_SUPER_STREAM: u16 = 29;
    pub const DELETE_SUPER_STREAM: u16 = 30;
    pub const RESOLVE_OFFSET_SPEC: u16 = 31;
    /// The highest key.
    pub const LAST: u16 = RESOLVE_OFFSET_SPEC;
}

/// A response code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "named after the protocol's codes")]
pub enum Code {
    Ok = 1,
    StreamDoesNotExist = 2,
    SubscriptionIdAlreadyExists = 3,
    SubscriptionIdDoesNotExist = 4,
    StreamAlreadyExists = 5,
    StreamNotAvailable = 6,
    SaslMechanismNotSupported = 7,
    AuthenticationFailure = 8,
    SaslError = 9,
    VirtualHostAccessFailure = 12,
    UnknownFrame = 13,
    FrameTooLarge = 14,
    InternalError = 15,
    AccessRefused = 16,
    PreconditionFailed = 17,
    PublisherDoesNotExist = 18,
    NoOffset = 19,
    SaslCannotChangeMechanism = 20,
    SaslCannotChangeUsername = 21,
}

/// Builds a frame field by field.
#[derive(Debug)]
#[must_use]
pub struct FrameWriter(Vec<u8>, Option<Code>);

impl FrameWriter {
    /// Begins a frame of version 1.
    pub fn new(key: u16) -> Self {
        Self::versioned(key, 1)
    }

    /// Begins a frame.
    pub fn versioned(key: u16, version: u16) -> Self {
        FrameWriter(Vec::with_capacity(32), None).u32(0).u16(key).u16(version)
    }

    /// Begins the response to a call.
    pub fn response(key: u16, correlation: u32) -> Self {
        Self::new(key | RESPONSE).u32(correlation)
    }

    /// Appends bytes without a length.
    #[inline]
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends a `uint8`.
    pub fn u8(self, value: u8) -> Self {
        self.raw(&[value])
    }

    /// Appends a `uint16`.
    pub fn u16(self, value: u16) -> Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a `uint32`.
    #[inline]
    pub fn u32(self, value: u32) -> Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a `uint64`.
    #[inline]
    pub fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a response code.
    pub fn code(mut self, code: Code) -> Self {
        if code != Code::Ok {
            self.1 = Some(code);
        }
        self.u16(code as u16)
    }

    /// The last code in the frame that is not `Ok`.
    pub fn error(&self) -> Option<Code> {
        self.1
    }

    /// Appends a string, cut to the longest that the protocol has.
    pub fn string(self, text: impl AsRef<str>) -> Self {
        let text = text.as_ref();
        let len = text.floor_char_boundary(i16::MAX as usize);
        self.u16(len as u16).raw(&text.as_bytes()[..len])
    }

    /// Appends an array.
    pub fn array<T>(
        self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        write: impl FnMut(Self, T) -> Self,
    ) -> Self {
        let items = items.into_iter();
        let counted = self.u32(items.len() as u32);
        items.fold(counted, write)
    }

    /// Appends a map of strings.
    pub fn map(self, entries: &[(&str, &str)]) -> Self {
        self.array(entries, |frame, (name, value)| frame.string(name).string(value))
    }

    /// The frame.
    pub fn finish(self) -> Bytes {
        self.finish_before(0)
    }

    /// The beginning of a frame whose last `rest` bytes the caller sends.
    pub fn finish_before(mut self, rest: usize) -> Bytes {
        let size = self.0.len() - 4 + rest;
        (&mut self.0[..]).put_u32(size as u32);
        self.0.into()
    }
}
