//! Annotations: what the broker knows about a message, whatever its protocol.
//!
//! They are a field table. Names that begin with `x-` reach consumers and take part in routing by headers. The names
//! defined here stay inside the broker, and take precedence over the content: a value that the content has needs no
//! annotation, so most messages have none.

use bytes::{Bytes, BytesMut};

use super::head::{Fields, Layout};
use super::{Format, Message};
use crate::table::{FieldTable, FieldValue, TableRef, ValueRef};

/// Priority, 0 to 255.
pub const PRIORITY: &str = "priority";
/// Time to live, in ms.
pub const TTL: &str = "ttl";
/// The publisher's timestamp, in ms since 1970.
pub const TIMESTAMP: &str = "timestamp";
/// When the broker received the message, in ms since 1970.
pub const RECEIVED_AT: &str = "received-at";
/// The same by the wall clock, set by an interceptor. Consumers see it under a name of their protocol.
pub const RECEIVED_STAMP: &str = "received-stamp";
/// For each record of `x-death`, when the first and the last of its deaths happened: a flat array of ms since 1970.
pub const DEATH_TIMES: &str = "death-times";
/// How many of the last records of `x-death` are from before an operator moved the message. They are no part of a
/// cycle.
pub const HANDLED_DEATHS: &str = "handled-deaths";
/// The keys that its `BCC` header had when it last died, as an array of strings. A redrive gives them back.
pub const HIDDEN_KEYS: &str = "hidden-keys";
/// A random number that is drawn whenever an operator moves the message to another queue.
pub const MOVE_ID: &str = "move-id";
/// For how long its exchange's queue holds the message, in ms, where no header says so.
pub const DELAY: &str = "delay";
/// How many exchanges have held the message, while it is on its way to another one.
pub const HOLDS: &str = "holds";
/// The name of the exchange's queue that must not drop the message for want of a route, because it is mandatory.
pub const MANDATORY_IN: &str = "mandatory-in";
/// The name of the queue that a cutover has moved the message into, after another broker had delivered it.
pub const REDELIVERED_IN: &str = "redelivered-in";
/// A table with the encoded AMQP 1.0 value of each header that a `modified` outcome has added, if the header's type
/// differs from that value's.
pub const MODIFIED: &str = "modified";
/// A random number that all copies of a large message have in common once it has gone to several queues. Nodes send and
/// store [such a body](crate::batch::shared_bodies) once.
pub const BODY_ID: &str = "body-id";

/// Whether consumers see the annotation of this name.
pub(super) fn is_public(name: &str) -> bool {
    name.starts_with("x-")
}

/// The [`BODY_ID`] of the message that begins with `head`.
pub fn body_id(head: &[u8]) -> Option<u64> {
    let (layout, length) = Layout::parse(head).ok()?;
    Some(TableRef::new(layout.annotations(&head[..length])).get(BODY_ID)?.as_int()?.cast_unsigned())
}

/// The head with this [`BODY_ID`]. `None` if it cannot be read.
pub fn with_body_id(head: &Bytes, id: u64) -> Option<Bytes> {
    Some(Message::parse(head.clone()).ok()?.with_body_id(id).head)
}

impl Message {
    /// The same message with this [`BODY_ID`]. A dead letter in [`Format::Legacy`] stays as it is: its deaths are in its
    /// headers, and would no longer be read from there if it had annotations.
    pub fn with_body_id(&self, id: u64) -> Self {
        if self.format() == Format::Legacy && self.is_dead_lettered() {
            return self.clone();
        }
        self.with_annotation(BODY_ID, FieldValue::I64(id.cast_signed()))
    }

    /// The annotations.
    pub fn annotations(&self) -> TableRef<'_> {
        TableRef::new(self.layout.annotations(&self.head))
    }

    /// The same message with these annotations instead of its own. The result is in [`Format::Annotated`].
    pub fn with_annotations(&self, annotations: &FieldTable) -> Self {
        let mut encoded = BytesMut::new();
        annotations.encode_bare(&mut encoded);
        self.with_fields(Fields { format: Format::Annotated, annotations: &encoded, ..self.fields() })
    }

    /// The same message with the annotation [`REDELIVERED_IN`].
    pub fn redelivered_in(&self, queue: &str) -> Self {
        let mut annotations = FieldTable::decode_bare(self.annotations().as_bytes()).unwrap_or_default();
        annotations.set(REDELIVERED_IN, FieldValue::text(queue));
        self.with_annotations(&annotations)
    }

    /// Whether the annotation [`REDELIVERED_IN`] names this queue.
    pub fn is_redelivered_in(&self, queue: &str) -> bool {
        let named = self.annotations().get(REDELIVERED_IN).and_then(|name| name.to_value().ok());
        named.is_some_and(|name| name.as_str() == Some(queue))
    }

    /// A header as routing and consumers see it: an `x-` annotation, or else a header of the content.
    pub fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.annotations()
            .get(name)
            .filter(|_| is_public(name))
            .or_else(|| self.headers()?.get(name))
            .or_else(|| self.amqp10_header(name))
    }

    /// The publisher's timestamp, in ms since 1970.
    pub fn timestamp_ms(&self) -> Option<u64> {
        self.number(TIMESTAMP).or_else(|| match self.sections().map(|sections| sections.properties().creation_time) {
            Some(crate::amqp10::Value::Timestamp(ms)) => ms.try_into().ok(),
            _ => Some(self.properties().timestamp()?.saturating_mul(1000)),
        })
    }

    /// When the broker received the message, in ms since 1970, if that was recorded.
    pub fn received_at_ms(&self) -> Option<u64> {
        self.number(RECEIVED_AT)
    }

    pub(super) fn number<T: TryFrom<i64>>(&self, annotation: &str) -> Option<T> {
        self.annotations().get(annotation)?.as_int()?.try_into().ok()
    }
}
