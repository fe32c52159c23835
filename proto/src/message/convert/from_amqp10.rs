//! Turns an AMQP 1.0 message into an AMQP 0-9-1 message.

use std::collections::HashSet;

use bytes::Bytes;
use uuid::Uuid;

use super::{
    BASIC_PREFIX, CLUSTER_ANNOTATION, ENCODED_BODY, EXCHANGE, EXPIRY_HEADER, HEADERS_ANNOTATION, ROUTING_KEY,
    SUBJECT_HEADER, TYPE_ANNOTATION,
};
use crate::amqp10::address::Address;
use crate::amqp10::{Sections, Value};
use crate::amqp091::{Properties, ShortStr};
use crate::message::stamps::{RECEIVED_ANNOTATION, RECEIVED_HEADER};
use crate::message::{CC_ANNOTATION, Content, KeysHeader, Message};
use crate::table::{FieldTable, FieldValue};

impl Message {
    /// The message with the properties and body that AMQP 0-9-1 consumers get. Free for one that has them already.
    #[inline]
    pub fn into_amqp091(self) -> Message {
        match self.content() {
            Content::Amqp091(_) => self,
            Content::Amqp10(_) => self.converted(),
        }
    }

    fn converted(&self) -> Message {
        let mut properties = properties(&self.sections().unwrap_or_default());
        let mut data = Sections::data(&self.body);
        let body = match (data.next(), data.next()) {
            (Some(only), None) => self.body.slice_ref(only),
            (Some(_), Some(_)) => Bytes::from(Sections::data(&self.body).collect::<Vec<_>>().concat()),
            (None, _) => {
                properties.kind = short(ENCODED_BODY);
                self.body.clone()
            }
        };
        Message { body, ..self.with_property_block(&properties.to_bytes()) }
    }
}

fn short(text: &str) -> Option<ShortStr> {
    ShortStr::try_from(text).ok()
}

fn urn(id: [u8; 16]) -> String {
    Uuid::from_bytes(id).urn().to_string()
}

fn properties(sections: &Sections<'_>) -> Properties {
    let from = sections.properties();
    let mut headers = headers(sections);
    // These properties have no counterpart. As headers they outlast a shovel or link that speaks AMQP 0-9-1.
    if let Some(subject) = from.subject.as_str() {
        headers.set(SUBJECT_HEADER, subject);
    }
    if let Value::Timestamp(ms) = from.absolute_expiry_time {
        headers.set(EXPIRY_HEADER, ms);
    }

    let text = |value: Value<'_>| short(value.as_str()?);
    let mut id = |value, header| match value {
        Value::Ulong(number) => short(&number.to_string()),
        Value::Uuid(id) => short(&urn(id)),
        Value::String(bytes) | Value::Binary(bytes) if text(value).is_none() => {
            headers.set(header, FieldValue::LongStr(Bytes::copy_from_slice(bytes)));
            None
        }
        _ => text(value),
    };
    Properties {
        message_id: id(from.message_id, "x-message-id"),
        correlation_id: id(from.correlation_id, "x-correlation-id"),
        content_type: text(from.content_type),
        content_encoding: text(from.content_encoding),
        headers: (!headers.is_empty()).then_some(headers),
        delivery_mode: (sections.header.durable == Some(true)).then_some(2),
        priority: sections.header.priority,
        reply_to: match from.reply_to.as_str().and_then(Address::parse) {
            Some(Address::Queue(name)) => short(&name),
            _ => text(from.reply_to),
        },
        expiration: sections.header.ttl.and_then(|ms| short(&ms.to_string())),
        timestamp: if let Value::Timestamp(ms) = from.creation_time { u64::try_from(ms / 1000).ok() } else { None },
        kind: sections.annotations.get(TYPE_ANNOTATION).and_then(text),
        user_id: from.user_id.filter(|user| !user.0.is_empty()).and_then(|user| text(Value::String(user.0))),
        app_id: text(from.group_id),
        cluster_id: sections.annotations.get(CLUSTER_ANNOTATION).and_then(text),
    }
}

fn headers(sections: &Sections<'_>) -> FieldTable {
    let received = match sections.annotations.get(RECEIVED_ANNOTATION) {
        Some(Value::Timestamp(ms)) => Some(ms),
        _ => None,
    };
    let annotations = sections.annotations.named().filter_map(|(name, value)| match name {
        CC_ANNOTATION => Some((KeysHeader::Cc.name(), value)),
        RECEIVED_ANNOTATION if received.is_some() => None,
        EXCHANGE | ROUTING_KEY => None,
        _ => (!name.starts_with(BASIC_PREFIX)).then_some((name, value)),
    });
    // Leave out `CC` and `BCC` lists. As headers, these would be routing keys when the message is dead-lettered,
    // without ever having been authorised.
    let routes = |name: &str, value| matches!((name, value), ("CC" | "BCC", Value::List(_) | Value::Array(_)));
    let application = sections.application_properties.named().filter(|(name, value)| !routes(name, *value));

    // The kept headers replace their approximations.
    let kept = kept_headers(sections);
    let replaced: HashSet<&str> = kept.iter().map(|(name, _)| name.as_str()).collect();
    let converted = annotations.chain(application).filter(|(name, _)| !replaced.contains(name));
    let converted = converted.map(|(name, value)| (ShortStr::truncated(name), value.to_header()));
    let mut headers: FieldTable = converted.chain(kept.iter().cloned()).collect();
    if let Some(ms) = received {
        headers.set(RECEIVED_HEADER, ms);
    }
    headers
}

/// The headers that an earlier conversion to AMQP 1.0 has kept. Any publisher can write that annotation, so it may not
/// supply routing keys either.
fn kept_headers(sections: &Sections<'_>) -> Vec<(ShortStr, FieldValue)> {
    let Some(Value::Binary(encoded)) = sections.annotations.get(HEADERS_ANNOTATION) else { return Vec::new() };
    let kept = FieldTable::decode_bare(encoded).unwrap_or_default().into_iter();
    kept.filter(|(name, value)| !matches!((name.as_str(), value), ("CC" | "BCC", FieldValue::Array(_)))).collect()
}
