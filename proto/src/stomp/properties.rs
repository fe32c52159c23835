//! Converts between STOMP headers and AMQP 0-9-1 properties, the form in which STOMP messages are stored.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{FrameWriter, Headers, InvalidHeader};
use crate::amqp091::{Properties, PropertiesRef, Property, ShortStr};
use crate::table::{FieldTable, FieldValue};

/// The properties that are delivered as they are.
const TEXTS: [(&str, Property); 8] = [
    ("app-id", Property::AppId),
    ("user-id", Property::UserId),
    ("type", Property::Type),
    ("amqp-message-id", Property::MessageId),
    ("expiration", Property::Expiration),
    ("correlation-id", Property::CorrelationId),
    ("content-encoding", Property::ContentEncoding),
    ("content-type", Property::ContentType),
];

/// The properties of a SEND. Headers without a property of their own become a table of strings, sorted by name.
pub fn from_headers(headers: &Headers<'_>) -> Result<Properties, InvalidHeader> {
    let text = |name| headers.get(name).map(|value| short(name, value)).transpose();
    let mut others: SmallVec<_, 8> = headers.iter().filter(|(name, _)| !is_standard(name)).collect();
    // Keep only the first header of each name. This relies on the sort being stable.
    others.sort_by_key(|(name, _)| *name);
    others.dedup_by_key(|(name, _)| *name);
    let field =
        |(name, value)| Ok((short("the name of a header", name)?, FieldValue::LongStr(Bytes::copy_from_slice(value))));
    Ok(Properties {
        content_type: text("content-type")?,
        content_encoding: text("content-encoding")?,
        headers: Some(others.into_iter().map(field).collect::<Result<FieldTable, InvalidHeader>>()?),
        delivery_mode: (headers.flag("persistent") == Some(true)).then_some(2),
        priority: headers.number("priority")?,
        correlation_id: text("correlation-id")?,
        reply_to: text("reply-to")?,
        expiration: text("expiration")?,
        message_id: text("amqp-message-id")?,
        timestamp: headers.number("timestamp")?,
        kind: text("type")?,
        user_id: text("user-id")?,
        app_id: text("app-id")?,
        cluster_id: None,
    })
}

fn is_standard(name: &[u8]) -> bool {
    matches!(name, b"destination" | b"persistent" | b"priority" | b"reply-to" | b"timestamp")
        || TEXTS.iter().any(|(text, _)| text.as_bytes() == name)
}

fn short(name: &'static str, value: &[u8]) -> Result<ShortStr, InvalidHeader> {
    ShortStr::from_raw(Bytes::copy_from_slice(value)).map_err(|_| InvalidHeader { name, expected: "at most 255 bytes" })
}

/// Writes the properties of a MESSAGE, and the entries of its table as text.
pub fn write_headers(properties: &PropertiesRef<'_>, frame: &mut FrameWriter<'_>) {
    let fields = properties.headers().into_iter().flat_map(|table| table.fields()).map_while(Result::ok);
    for (name, value) in fields.filter(|(name, _)| !is_reserved(name)) {
        // A string stays as a STOMP publisher may have sent it, also if it is not UTF-8.
        if let Some(text) = value.as_long_str().filter(|text| !text.contains(&0)) {
            frame.header(name, text);
        } else if let Some(number) = value.as_int() {
            frame.number(name, number);
        } else {
            frame.header(name, value.to_text().as_bytes());
        }
    }
    for (name, value) in TEXTS.iter().filter_map(|(name, property)| Some((name, properties.bytes(*property)?))) {
        frame.header(name, value);
    }
    if let Some(timestamp) = properties.timestamp() {
        frame.number("timestamp", timestamp);
    }
    if let Some(priority) = properties.priority() {
        frame.number("priority", priority);
    }
    match properties.bytes(Property::ReplyTo) {
        Some(destination @ [b'/', ..]) => _ = frame.header("reply-to", destination),
        Some(queue) => _ = frame.header("reply-to", [b"/reply-queue/", queue].concat()),
        None => {}
    }
    match properties.delivery_mode() {
        Some(2) => _ = frame.header("persistent", "true"),
        Some(mode) => _ = frame.number("persistent", mode),
        None => {}
    }
}

/// With these, a publisher could forge a frame's length, its subscription or its checked sender.
fn is_reserved(name: &[u8]) -> bool {
    matches!(
        name,
        b"content-length" | b"destination" | b"subscription" | b"message-id" | b"ack" | b"redelivered" | b"user-id"
    )
}
