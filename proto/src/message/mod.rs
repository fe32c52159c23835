//! The message container: what a queue stores, in the form in which it was published.
//!
//! A [`Message`] has an address, flags, the [`Content`] of the protocol that published it, [`annotations`] and a body.
//! It is converted only when it is delivered.
//!
//! Everything before the body is the *head*. In memory head and body are two buffers, so that a body is a slice of
//! what was read from the socket until it is written to a store.

mod amqp10;
pub mod annotations;
mod convert;
pub mod directives;
mod expiration;
mod head;
mod keys;
mod mqtt;
mod stamps;
mod stream;

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

use crate::amqp091::{FieldValue, PropertiesRef, Property, TableRef};
use head::{DEAD_LETTERED, Fields, HIDES_BCC, Layout, PROTOCOL_AMQP10, PROTOCOL_AMQP091};

pub use amqp10::CC_ANNOTATION;
pub use convert::{EXPIRY_HEADER, SUBJECT_HEADER};
pub use expiration::{InvalidExpiration, MAX_EXPIRATION_MS, parse_expiration};
pub use head::Format;
pub use keys::{KeysHeader, KeysNotArray, keys_in};
pub use mqtt::{MqttAttributes, MqttEnvelope};
pub use stamps::{ROUTED_BY, Stamping, Stamps};
pub use stream::{Record, RecordPrefix};

/// The protocol's own section of a message, as it was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Content<'a> {
    /// Property flags and properties, as in a content header.
    Amqp091(&'a [u8]),
    /// The encoded sections before the body.
    Amqp10(&'a [u8]),
}

/// The protocol of a message in [`Format::Legacy`]. [`Content`] covers all formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// AMQP 0-9-1.
    Amqp091,
}

/// Stored bytes that are not a message of a form this binary knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// They end inside the head.
    #[error("stored message is truncated")]
    Truncated,
    /// Written by a newer binary, or not a message.
    #[error("unknown message format {0}")]
    Format(u8),
    /// A protocol that this binary does not know.
    #[error("unknown message protocol {0}")]
    Protocol(u8),
    /// Exchange, key or properties that cannot be read.
    #[error("stored message has an unreadable head")]
    Head,
}

/// A message. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    head: Bytes,
    layout: Layout,
    body: Bytes,
}

impl Message {
    /// A message published with AMQP 0-9-1. Its head is built in `arena`, which many messages of one read share.
    /// `properties` is a checked property block; exchange and key must fit their length fields, as everything read
    /// from a short string does (longer ones are cut).
    pub fn new(arena: &mut BytesMut, exchange: &str, routing_key: &[u8], properties: &[u8], body: Bytes) -> Self {
        Self::published(Format::Legacy, arena, exchange, routing_key, properties, false, body)
    }

    /// A message published with AMQP 0-9-1 that names further keys in a `BCC` header: consumers do not see that header.
    pub fn with_bcc(arena: &mut BytesMut, exchange: &str, routing_key: &[u8], properties: &[u8], body: Bytes) -> Self {
        Self::published(Format::Legacy, arena, exchange, routing_key, properties, true, body)
    }

    /// A message that the broker publishes again because it died in a queue; `properties` tell of its deaths.
    pub fn dead_lettered(exchange: &str, routing_key: &[u8], properties: &[u8], body: Bytes) -> Self {
        let fields = Fields {
            format: Format::Legacy,
            protocol: PROTOCOL_AMQP091,
            flags: DEAD_LETTERED,
            exchange: exchange.as_bytes(),
            routing_key,
            content: properties,
            annotations: &[],
        };
        let (head, layout) = fields.encode(&mut BytesMut::new());
        Message { head, layout, body }
    }

    /// [`new`](Self::new) or [`with_bcc`](Self::with_bcc) in a given format.
    #[inline]
    pub fn published(
        format: Format,
        arena: &mut BytesMut,
        exchange: &str,
        routing_key: &[u8],
        properties: &[u8],
        has_bcc: bool,
        body: Bytes,
    ) -> Self {
        let flags = if has_bcc { HIDES_BCC } else { 0 };
        let fields = Fields {
            format,
            protocol: PROTOCOL_AMQP091,
            flags,
            exchange: exchange.as_bytes(),
            routing_key,
            content: properties,
            annotations: &[],
        };
        let (head, layout) = fields.encode(arena);
        Message { head, layout, body }
    }

    /// Reads a stored message; head and body share its buffer.
    #[inline]
    pub fn parse(mut data: Bytes) -> Result<Self, MessageError> {
        let (layout, head_len) = Layout::parse(&data)?;
        let message = Message { head: data.split_to(head_len), layout, body: data };
        let annotations = message.annotations();
        let readable = std::str::from_utf8(layout.exchange(&message.head)).is_ok()
            && match message.content() {
                Content::Amqp091(block) => PropertiesRef::locate(block).is_ok(),
                Content::Amqp10(_) => message.sections().is_some(),
            }
            && (annotations.is_empty() || annotations.check().is_ok());
        if readable { Ok(message) } else { Err(MessageError::Head) }
    }

    /// The format that it is stored in.
    pub fn format(&self) -> Format {
        self.layout.format
    }

    /// The protocol's own section.
    #[inline]
    pub fn content(&self) -> Content<'_> {
        let content = self.layout.content(&self.head);
        if self.head[1] == PROTOCOL_AMQP10 { Content::Amqp10(content) } else { Content::Amqp091(content) }
    }

    fn has(&self, flag: u8) -> bool {
        head::flags(&self.head) & flag != 0
    }

    fn fields(&self) -> Fields<'_> {
        self.layout.fields(&self.head)
    }

    fn with_fields(&self, fields: Fields<'_>) -> Self {
        let (head, layout) = fields.encode(&mut BytesMut::new());
        Message { head, layout, body: self.body.clone() }
    }

    /// Appends the stored form.
    pub fn encode(&self, out: &mut BytesMut) {
        out.reserve(self.encoded_len());
        out.extend_from_slice(&self.head);
        out.extend_from_slice(&self.body);
    }

    /// Bytes of the stored form.
    pub fn encoded_len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Bytes of the head.
    pub fn meta_size(&self) -> usize {
        self.head.len()
    }

    /// Bytes of the body.
    pub fn body_size(&self) -> usize {
        self.body.len()
    }

    /// The encoded head.
    pub fn head(&self) -> &Bytes {
        &self.head
    }

    /// The body.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// The encoded head and the body.
    #[inline]
    pub fn into_parts(self) -> (Bytes, Bytes) {
        (self.head, self.body)
    }

    /// The same message in memory of its own, for those who keep it longer than the buffers it was read from.
    pub fn detached(&self) -> Self {
        let mut all = BytesMut::with_capacity(self.encoded_len());
        self.encode(&mut all);
        let mut head = all.freeze();
        let body = head.split_off(self.head.len());
        Message { head, body, ..*self }
    }

    /// Whether the broker has dead-lettered it.
    pub fn is_dead_lettered(&self) -> bool {
        self.has(DEAD_LETTERED)
    }

    /// The exchange it was published to, or the one it was dead-lettered to.
    #[inline]
    pub fn exchange(&self) -> &str {
        std::str::from_utf8(self.layout.exchange(&self.head)).unwrap_or_default()
    }

    /// The routing key.
    #[inline]
    pub fn routing_key(&self) -> &[u8] {
        self.layout.routing_key(&self.head)
    }

    /// The routing key as text; empty if it is not UTF-8.
    pub fn routing_key_str(&self) -> &str {
        std::str::from_utf8(self.routing_key()).unwrap_or_default()
    }

    /// The routing key with U+FFFD for what is not UTF-8.
    pub fn routing_key_lossy(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.routing_key())
    }

    /// The property block, flags and properties as on the wire. Empty unless the content is AMQP 0-9-1.
    #[inline]
    pub fn property_block(&self) -> &[u8] {
        if let Content::Amqp091(block) = self.content() { block } else { PropertiesRef::EMPTY.block() }
    }

    /// The properties, located anew at each call: keep what it returns.
    pub fn properties(&self) -> PropertiesRef<'_> {
        PropertiesRef::locate(self.property_block()).unwrap_or(PropertiesRef::EMPTY)
    }

    /// The headers, if there are any.
    pub fn headers(&self) -> Option<TableRef<'_>> {
        self.properties().headers()
    }

    /// Whether the publisher asked for persistence. Consumers see this, but a durable queue keeps every message.
    pub fn is_persistent(&self) -> bool {
        head::head_is_durable(&self.head)
    }

    /// Priority, if given.
    pub fn priority(&self) -> Option<u8> {
        self.number(annotations::PRIORITY)
            .or_else(|| self.properties().priority())
            .or_else(|| self.sections()?.header.priority)
    }

    /// Time to live in ms; `None` if there is none or if it cannot be read.
    pub fn expiration_ms(&self) -> Option<u64> {
        self.number(annotations::TTL)
            .or_else(|| parse_expiration(self.properties().expiration()?).ok())
            .or_else(|| self.sections()?.header.ttl.map(u64::from))
    }

    /// The keys in the header `CC` or `BCC`; none if it is absent.
    pub fn keys_in(&self, header: KeysHeader) -> Result<impl Iterator<Item = &[u8]>, KeysNotArray> {
        keys::keys_in(self.properties(), header)
    }

    /// The same body and properties under another exchange and key.
    pub fn readdressed(&self, exchange: &str, routing_key: &[u8]) -> Self {
        self.with_fields(Fields { exchange: exchange.as_bytes(), routing_key, ..self.fields() })
            .without_mqtt_attributes()
    }

    /// The same message with another property block.
    pub fn with_property_block(&self, block: &[u8]) -> Self {
        self.with_fields(Fields { protocol: PROTOCOL_AMQP091, content: block, ..self.fields() })
    }

    /// The same message without its `BCC` header: what is stored.
    pub fn without_bcc(&self) -> Self {
        self.rewritten(|properties, out| properties.write_without_header("BCC", out))
    }

    /// The same message with this array as its `BCC` header, which consumers do not see.
    pub fn with_hidden_keys(&self, keys: FieldValue) -> Self {
        let message = self.with_headers(&[(KeysHeader::Bcc.name(), keys)]);
        let fields = message.fields();
        message.with_fields(Fields { flags: fields.flags | HIDES_BCC, ..fields })
    }

    /// The same message with another reply-to.
    pub fn with_reply_to(&self, reply_to: &str) -> Self {
        self.rewritten(|properties, out| properties.write_with_text(Property::ReplyTo, reply_to, out))
    }

    /// The same message with these headers set.
    pub fn with_headers(&self, added: &[(&str, FieldValue)]) -> Self {
        self.rewritten(|properties, out| properties.write_with_headers(added, out))
    }

    fn rewritten(&self, write: impl FnOnce(&PropertiesRef<'_>, &mut BytesMut)) -> Self {
        let mut block = BytesMut::with_capacity(self.property_block().len() + 64);
        write(&self.properties(), &mut block);
        self.with_property_block(&block)
    }
}

/// How often a message was handed out before this delivery, where its queue counts that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeliveryCounts {
    /// Times handed out and requeued.
    pub acquired: u64,
    /// Times failed, once it is known.
    pub failed: Option<u64>,
}

#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod tests;
