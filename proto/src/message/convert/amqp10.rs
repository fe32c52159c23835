//! Deliveries to AMQP 1.0 consumers.

use std::collections::HashSet;

use bytes::BytesMut;
use uuid::Uuid;

use super::{
    BASIC_PREFIX, CLUSTER_ANNOTATION, ENCODED_BODY, EXCHANGE, EXPIRY_HEADER, HEADERS_ANNOTATION, ROUTING_KEY,
    SUBJECT_HEADER, TYPE_ANNOTATION,
};
use crate::amqp10::{
    Binary, Encode, Encoded, Header, MapWriter, Properties, Sections, Symbol, Value, address, descriptor, write_array,
    write_descriptor, write_map,
};
use crate::amqp091::{PropertiesRef, Property};
use crate::message::annotations::{DEATH_TIMES, MODIFIED, RECEIVED_STAMP, is_public};
use crate::message::stamps::RECEIVED_ANNOTATION;
use crate::message::{CC_ANNOTATION, DeliveryCounts, KeysHeader, Message};
use crate::table::{FieldTable, FieldValue};

impl Message {
    /// Writes what precedes [`body`](Self::body) in an AMQP 1.0 delivery. The bare message of an AMQP 1.0 publisher is
    /// copied byte for byte.
    pub fn write_amqp10_prefix(&self, redelivered: bool, counts: DeliveryCounts, out: &mut BytesMut) {
        self.write_prefix(Some(self.is_persistent()), redelivered, counts, out);
    }

    /// Like [`write_amqp10_prefix`](Self::write_amqp10_prefix), for a publish to another broker. A message that is
    /// neither persistent nor transient gets no `durable`, since false would allow that broker to drop it in a restart.
    pub fn write_forwarded_amqp10_prefix(&self, out: &mut BytesMut) {
        let durable = if self.properties().is_transient() { Some(false) } else { self.is_persistent().then_some(true) };
        self.write_prefix(durable, false, DeliveryCounts::default(), out);
    }

    fn write_prefix(&self, durable: Option<bool>, redelivered: bool, counts: DeliveryCounts, out: &mut BytesMut) {
        let sections = self.sections();
        let failed = counts.failed.map_or(0, |n| n.try_into().unwrap_or(u32::MAX));
        let header = sections.map(|sections| sections.header).unwrap_or_else(|| Header {
            priority: self.priority(),
            ttl: self.expiration_ms().map(|ms| ms.try_into().unwrap_or(u32::MAX)),
            ..Header::default()
        });
        let first_acquirer = Some(!redelivered && failed == 0 && !self.is_dead_lettered());
        Header { durable, first_acquirer, delivery_count: Some(failed), ..header }.encode(out);

        let headers = self.headers().and_then(|table| table.to_table().ok()).unwrap_or_default();
        write_descriptor(out, descriptor::MESSAGE_ANNOTATIONS);
        write_map(out, |map| self.write_annotations(sections.as_ref(), &headers, counts, map));
        if let Some(sections) = sections {
            return out.extend_from_slice(sections.bare);
        }
        let properties = self.properties();
        write_properties(self, &properties, &headers, out);
        write_application_properties(&headers, out);
        if properties.text(Property::Type) != Some(ENCODED_BODY) || Sections::check_body(self.body()).is_err() {
            Sections::begin_data(out, self.body_size());
        }
    }

    /// The broker's annotations come first and hide the publisher's: a map must not repeat a key.
    fn write_annotations(
        &self,
        sections: Option<&Sections<'_>>,
        headers: &FieldTable,
        counts: DeliveryCounts,
        map: &mut MapWriter<'_>,
    ) {
        map.entry(Symbol(EXCHANGE), self.exchange());
        map.entry(Symbol(ROUTING_KEY), string_or_binary(self.routing_key()));
        let mut own = self.annotations().to_table().unwrap_or_default();
        if counts.acquired > 0 {
            own.set("x-acquired-count", counts.acquired as i64);
            counts.failed.into_iter().for_each(|failed| own.set("x-delivery-count", failed as i64));
        }
        if let Some(kind) = self.properties().lossy(Property::Type) {
            own.set(TYPE_ANNOTATION, &*kind);
        }
        if let Some(cluster) = self.properties().lossy(Property::ClusterId) {
            own.set(CLUSTER_ANNOTATION, &*cluster);
        }
        let kept = kept_headers(headers, &own);
        if !kept.is_empty() {
            own.set(HEADERS_ANNOTATION, FieldValue::ByteArray(kept.to_bytes()));
        }

        let cc = headers.get(KeysHeader::Cc.name()).map(|keys| (CC_ANNOTATION, keys));
        let mut written = HashSet::new();
        if let Some(ms) = own.get(RECEIVED_STAMP).and_then(FieldValue::as_int) {
            map.entry(Symbol(RECEIVED_ANNOTATION), Value::Timestamp(ms));
            written.insert(RECEIVED_ANNOTATION);
        }
        // These headers become properties.
        written.extend(subject(headers).map(|_| SUBJECT_HEADER));
        written.extend(expiry_time(headers).map(|_| EXPIRY_HEADER));

        let is_address = |name: &str| name == EXCHANGE || name == ROUTING_KEY;
        for (name, value) in own.iter().chain(cc).chain(headers.iter()) {
            let deaths = value.as_array().filter(|_| name == "x-death" && self.is_dead_lettered());
            let name = if deaths.is_some() { "x-opt-deaths" } else { name };
            if is_public(name) && !is_address(name) && written.insert(name) {
                match (deaths, original_of(name, value, &own)) {
                    (Some(deaths), _) => write_deaths(deaths, &own, map.key(Symbol(name))),
                    (None, Some(original)) => map.entry(Symbol(name), original),
                    (None, None) => map.entry(Symbol(name), value),
                }
            }
        }
        for (name, value) in sections.into_iter().flat_map(|sections| sections.annotations.named()) {
            if !is_address(name) && !written.contains(name) {
                map.entry(Symbol(name), value);
            }
        }
    }
}

/// The value from which a `modified` outcome made this header, unless the header has been replaced since.
fn original_of<'a>(name: &str, header: &FieldValue, annotations: &'a FieldTable) -> Option<Value<'a>> {
    let FieldValue::ByteArray(encoded) = annotations.get(MODIFIED)?.as_table()?.get(name)? else { return None };
    Value::read(&mut &encoded[..]).ok().filter(|value| value.check().is_ok() && value.to_header() == *header)
}

/// The headers for [`HEADERS_ANNOTATION`], except those that one of the broker's annotations hides.
fn kept_headers(headers: &FieldTable, annotations: &FieldTable) -> FieldTable {
    let mut kept = FieldTable::new();
    for (name, value) in headers.iter() {
        let is_kept = match (name, value) {
            // `CC` has an annotation of its own, and no consumer may see `BCC`.
            ("CC" | "BCC", FieldValue::Array(_)) => false,
            (EXCHANGE | ROUTING_KEY | CC_ANNOTATION, _) => true,
            _ if name.starts_with(BASIC_PREFIX) => true,
            _ if is_public(name) => changes_type(value) && annotations.get(name).is_none(),
            _ => is_nested(value) || changes_type(value),
        };
        if is_kept {
            kept.push(name, value.clone());
        }
    }
    kept
}

fn is_nested(value: &FieldValue) -> bool {
    matches!(value, FieldValue::Array(_) | FieldValue::Table(_))
}

/// Whether some part of a value comes back from AMQP 1.0 with another type.
fn changes_type(value: &FieldValue) -> bool {
    match value {
        FieldValue::Decimal { .. } | FieldValue::ByteArray(_) => true,
        FieldValue::Array(values) => values.iter().any(changes_type),
        FieldValue::Table(table) => table.iter().any(|(_, value)| changes_type(value)),
        _ => false,
    }
}

fn write_deaths(deaths: &[FieldValue], annotations: &FieldTable, out: &mut BytesMut) {
    let times = annotations.get(DEATH_TIMES).and_then(FieldValue::as_array).unwrap_or_default();
    let mut times = times.iter().filter_map(FieldValue::as_int).map(Value::Timestamp);
    let record = |death| Encoded::map(|map| write_death(death, times.next().zip(times.next()), map));
    let records: Vec<_> = deaths.iter().filter_map(FieldValue::as_table).map(record).collect();
    write_array(out, records.iter().map(Encoded::value));
}

fn write_death(death: &FieldTable, times: Option<(Value<'_>, Value<'_>)>, map: &mut MapWriter<'_>) {
    for (name, value) in death.iter() {
        match (name, value) {
            ("count", _) => map.entry(Symbol(name), value.as_int().map(i64::unsigned_abs)),
            ("reason", _) => map.entry(Symbol(name), value.as_str().map(Symbol)),
            ("time", FieldValue::Timestamp(seconds)) => {
                let (first, last) = times.unwrap_or([Value::from_seconds(*seconds); 2].into());
                map.entry(Symbol("first-time"), first);
                map.entry(Symbol("last-time"), last);
            }
            ("routing-keys", FieldValue::Array(keys)) => {
                write_array(map.key(Symbol(name)), keys.iter().map(|key| string(key.as_str())));
            }
            ("original-expiration", _) => {
                map.entry(Symbol("ttl"), value.as_str().and_then(|ms| ms.parse::<u32>().ok()))
            }
            _ => map.entry(Symbol(name), value),
        }
    }
}

fn string(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Null, |text| Value::String(text.as_bytes()))
}

fn symbol(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Null, |text| Value::Symbol(text.as_bytes()))
}

/// An AMQP 1.0 string that is not UTF-8 would stop its consumer.
fn string_or_binary(bytes: &[u8]) -> Value<'_> {
    if std::str::from_utf8(bytes).is_ok() { Value::String(bytes) } else { Value::Binary(bytes) }
}

fn subject(headers: &FieldTable) -> Option<&str> {
    headers.get(SUBJECT_HEADER)?.as_str()
}

fn expiry_time(headers: &FieldTable) -> Option<i64> {
    if let FieldValue::I64(ms) = headers.get(EXPIRY_HEADER)? { Some(*ms) } else { None }
}

fn write_properties(message: &Message, from: &PropertiesRef<'_>, headers: &FieldTable, out: &mut BytesMut) {
    // Convert these properties to text even if they are not valid UTF-8, because AMQP 1.0 does not allow binary values
    // for them.
    let [content_type, content_encoding, app_id, reply_to] =
        [Property::ContentType, Property::ContentEncoding, Property::AppId, Property::ReplyTo].map(|p| from.lossy(p));
    let id = |property| {
        let uuid = from
            .text(property)
            .filter(|text| text.starts_with("urn:uuid:"))
            .and_then(|text| Uuid::try_parse(text).ok());
        let plain = from.bytes(property).map_or(Value::Null, string_or_binary);
        uuid.map_or(plain, |uuid| Value::Uuid(uuid.into_bytes()))
    };
    let reply_to = reply_to.as_deref().map(address::of_queue).or_else(|| message.mqtt_reply_address());
    let correlation_id = match (id(Property::CorrelationId), message.mqtt_correlation_data()) {
        (id @ Value::Uuid(_), _) | (id, None) => id,
        (_, Some(data)) => Value::Binary(data),
    };
    let properties = Properties {
        message_id: id(Property::MessageId),
        user_id: from.bytes(Property::UserId).map(Binary),
        subject: string(subject(headers)),
        reply_to: string(reply_to.as_deref()),
        correlation_id,
        content_type: symbol(content_type.as_deref()),
        content_encoding: symbol(content_encoding.as_deref()),
        absolute_expiry_time: expiry_time(headers).map_or(Value::Null, Value::Timestamp),
        creation_time: from.timestamp().map_or(Value::Null, Value::from_seconds),
        group_id: string(app_id.as_deref()),
        ..Properties::default()
    };
    properties.encode(out);
}

fn write_application_properties(headers: &FieldTable, out: &mut BytesMut) {
    let mut written = HashSet::new();
    let mut entries = headers
        .iter()
        .filter(|(name, value)| !is_public(name) && !is_nested(value) && written.insert(*name))
        .peekable();
    if entries.peek().is_some() {
        write_descriptor(out, descriptor::APPLICATION_PROPERTIES);
        write_map(out, |map| entries.for_each(|(name, value)| map.entry(name, value)));
    }
}
