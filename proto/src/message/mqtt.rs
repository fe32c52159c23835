//! Messages published with MQTT.
//!
//! Their content is the AMQP 0-9-1 form, which routing, dead-lettering and AMQP consumers read as it is. What that form
//! cannot hold is in private annotations.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::annotations::RECEIVED_AT;
use super::head::{Fields, PROTOCOL_AMQP091};
use super::{Format, MAX_EXPIRATION_MS, Message};
use crate::amqp091::{self, PropertiesRef, ShortStr};
use crate::mqtt::properties::{self, Value, id};
use crate::mqtt::topic::Translation;
use crate::mqtt::{Properties, Qos};
use crate::path::encode_segment;
use crate::table::{FieldTable, FieldValue, ValueRef};

/// The annotation with the encoded [`MqttAttributes`].
const ATTRIBUTES: &str = "mqtt";
/// The annotation with the properties that subscribers get unchanged.
const PROPERTIES: &str = "mqtt-properties";
/// The annotation with the queue of the shared subscription that a message was handed over from.
const SHARE: &str = "mqtt-share";
/// The annotation with the [exact key](crate::mqtt::topic) of the topic. It is void if that is the routing key.
const EXACT_KEY: &str = "mqtt-key";
/// That annotation when it is void, encoded. Most messages have no other, and are spared a table.
const PLAIN_KEY_FIELD: &[u8] = b"\x08mqtt-keyV";
/// The header for the response topic, as a routing key.
pub(super) const REPLY_TO_TOPIC: &str = "x-reply-to-topic";
/// The header for correlation data that is no short string.
pub(super) const CORRELATION_ID: &str = "x-correlation-id";
/// The annotation for a topic that is no short string.
pub(super) const FULL_TOPIC: &str = "x-mqtt-topic";
/// A property block with nothing but delivery mode 2.
const PERSISTENT: &[u8] = &[0x10, 0x00, 2];

/// How a message is delivered to MQTT subscribers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MqttAttributes {
    /// The publisher's QoS.
    pub qos: Qos,
    /// The publisher's RETAIN flag.
    pub retain: bool,
    /// It is a retained message on its way to a new subscription.
    pub replayed: bool,
    /// With QoS 2, the publisher's session.
    pub origin: u64,
    /// With QoS 2, its number in that session.
    pub sequence: u64,
}

impl MqttAttributes {
    fn encode(self) -> FieldValue {
        let flags = self.qos as u8 | u8::from(self.retain) << 2 | u8::from(self.replayed) << 3;
        let mut bytes = vec![flags];
        if self.qos == Qos::Two {
            bytes.put_u64(self.origin);
            bytes.put_u64(self.sequence);
        }
        FieldValue::LongStr(bytes.into())
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let flags = bytes.try_get_u8().ok()?;
        let [retain, replayed] = [2, 3].map(|bit| flags & (1 << bit) != 0);
        let [origin, sequence] = [(); 2].map(|()| bytes.try_get_u64().unwrap_or(0));
        Some(MqttAttributes { qos: Qos::from_bits(flags).ok()?, retain, replayed, origin, sequence })
    }
}

/// A PUBLISH or a will, without its payload.
#[derive(Debug, Clone, Copy)]
pub struct MqttEnvelope<'a> {
    /// The exchange of MQTT traffic.
    pub exchange: &'a str,
    /// How topics become routing keys.
    pub translation: Translation,
    /// The topic.
    pub topic: &'a str,
    /// QoS and flags.
    pub attributes: MqttAttributes,
    /// The checked properties.
    pub properties: Properties<'a>,
    /// A value for the annotation `x-opt-mqtt-client-id`.
    pub client_id: Option<&'a str>,
}

impl Message {
    /// A message published with MQTT. `now_ms` is called if it expires.
    pub fn from_mqtt(envelope: &MqttEnvelope<'_>, payload: Bytes, now_ms: impl FnOnce() -> u64) -> Self {
        let block = (!envelope.properties.0.is_empty()).then(|| envelope.amqp091_properties().to_bytes());
        let plain = if envelope.attributes.qos == Qos::Zero { PropertiesRef::EMPTY.block() } else { PERSISTENT };
        let mut table = envelope.annotations(now_ms);
        let is_dotted = envelope.topic.contains('.');
        if is_dotted {
            table.push(EXACT_KEY, &*envelope.translation.exact_key(envelope.topic));
        }
        let mut annotations = BytesMut::new();
        table.encode_bare(&mut annotations);
        if !is_dotted {
            annotations.extend_from_slice(PLAIN_KEY_FIELD);
        }

        let key = envelope.translation.key(envelope.topic);
        let fields = Fields {
            format: Format::Annotated,
            protocol: PROTOCOL_AMQP091,
            flags: 0,
            exchange: envelope.exchange.as_bytes(),
            routing_key: key.as_bytes(),
            content: block.as_deref().unwrap_or(plain),
            annotations: &annotations,
        };
        let (head, layout) = fields.encode(&mut BytesMut::new());
        Message { head, layout, body: payload }
    }

    /// Its MQTT attributes. A dead-lettered message, or one of another protocol, has QoS 1 if it is persistent.
    pub fn mqtt_attributes(&self) -> MqttAttributes {
        let stored = self.annotations().get(ATTRIBUTES).and_then(|value| MqttAttributes::decode(value.as_long_str()?));
        let qos = if self.is_persistent() { Qos::One } else { Qos::Zero };
        stored.filter(|_| !self.is_dead_lettered()).unwrap_or(MqttAttributes { qos, ..MqttAttributes::default() })
    }

    /// The [exact key](crate::mqtt::topic) of its topic. `None` if only its routing key is known, because it was
    /// published with another protocol or by an earlier release, or has got another key since.
    #[inline]
    pub fn exact_mqtt_key(&self) -> Option<&[u8]> {
        let key = self.routing_key();
        match self.annotations().get(EXACT_KEY)? {
            ValueRef::LongStr(exact) => {
                exact.iter().map(|byte| if *byte == b'/' { &b'.' } else { byte }).eq(key).then_some(exact)
            }
            _ => (!self.is_dead_lettered()).then_some(key),
        }
    }

    /// The exact key if it is known, and otherwise the routing key. A retained message is stored under it.
    pub fn mqtt_key(&self) -> &str {
        std::str::from_utf8(self.exact_mqtt_key().unwrap_or(self.routing_key())).unwrap_or_default()
    }

    /// The exact key if a level of its topic has a dot.
    #[inline]
    pub fn dotted_mqtt_key(&self) -> Option<&[u8]> {
        self.exact_mqtt_key().filter(|exact| *exact != self.routing_key())
    }

    /// The topic that subscribers get.
    pub fn mqtt_topic(&self, translation: Translation) -> String {
        match self.dotted_mqtt_key() {
            Some(exact) => translation.exact_topic(&String::from_utf8_lossy(exact)),
            None => translation.topic(&self.routing_key_lossy()),
        }
    }

    /// The same message with other MQTT attributes.
    pub fn with_mqtt_attributes(&self, attributes: MqttAttributes) -> Self {
        self.with_annotation(ATTRIBUTES, attributes.encode())
    }

    /// The same message, on its way from the queue of a shared subscription to the member that it is assigned to.
    pub fn with_mqtt_share(&self, queue: &str) -> Self {
        self.with_annotation(SHARE, FieldValue::text(queue))
    }

    /// The queue that was given to [`with_mqtt_share`](Self::with_mqtt_share).
    pub fn mqtt_share(&self) -> Option<&str> {
        std::str::from_utf8(self.annotations().get(SHARE)?.as_long_str()?).ok()
    }

    /// A message that is published again must not pass for a duplicate of the original. Its new key may not come from a
    /// topic, which only an exact key with dots can show by itself.
    pub(super) fn without_mqtt_attributes(self) -> Self {
        let has_plain_key = self.annotations().get(EXACT_KEY) == Some(ValueRef::Void);
        if self.annotations().get(ATTRIBUTES).is_none() && !has_plain_key {
            return self;
        }
        let mut annotations = self.annotations().to_table().unwrap_or_default();
        if has_plain_key {
            annotations.remove(EXACT_KEY);
        }
        annotations.remove(ATTRIBUTES);
        annotations.remove(SHARE);
        self.with_annotations(&annotations)
    }

    /// The same message with its expiry interval starting at `now_ms`.
    pub fn with_received_at(&self, now_ms: u64) -> Self {
        self.with_annotation(RECEIVED_AT, FieldValue::I64(now_ms as i64))
    }

    /// When it expires, in ms since 1970, if its arrival was recorded.
    pub fn expires_at_ms(&self) -> Option<u64> {
        Some(self.received_at_ms()?.saturating_add(self.expiration_ms()?))
    }

    /// The properties of an MQTT 5 publisher, without the expiry interval.
    pub(super) fn mqtt_properties(&self) -> Option<Properties<'_>> {
        self.annotations().get(PROPERTIES)?.as_long_str().map(Properties)
    }

    /// The correlation data of an MQTT 5 publisher.
    pub(super) fn mqtt_correlation_data(&self) -> Option<&[u8]> {
        if let Value::Binary(data) = self.mqtt_properties()?.get(id::CORRELATION_DATA)? { Some(data) } else { None }
    }

    /// The response topic of an MQTT 5 publisher, as an AMQP 1.0 address.
    pub(super) fn mqtt_reply_address(&self) -> Option<String> {
        self.mqtt_properties()?.get(id::RESPONSE_TOPIC)?;
        let key = self.headers()?.get(REPLY_TO_TOPIC)?.as_long_str()?;
        Some(format!("/exchanges/{}/{}", encode_segment(self.exchange().as_bytes()), encode_segment(key)))
    }

    /// The same message with this annotation set.
    pub fn with_annotation(&self, name: &str, value: FieldValue) -> Self {
        let mut annotations = self.annotations().to_table().unwrap_or_default();
        annotations.set(name, value);
        self.with_annotations(&annotations)
    }
}

impl MqttEnvelope<'_> {
    fn annotations(&self, now_ms: impl FnOnce() -> u64) -> FieldTable {
        let mut annotations = FieldTable::new();
        if self.attributes.retain || self.attributes.qos == Qos::Two {
            annotations.push(ATTRIBUTES, self.attributes.encode());
        }
        if self.topic.len() > ShortStr::MAX {
            // Keep the full topic in an annotation, because AMQP 0-9-1 consumers get a truncated routing key.
            annotations.push(FULL_TOPIC, self.topic);
        }
        let mut forwarded = Vec::new();
        for (id, value) in self.properties.iter() {
            if ![id::MESSAGE_EXPIRY, id::TOPIC_ALIAS, id::WILL_DELAY].contains(&id) {
                properties::put(&mut forwarded, id, value);
            }
        }
        if !forwarded.is_empty() {
            annotations.push(PROPERTIES, FieldValue::LongStr(forwarded.into()));
        }
        if self.properties.get(id::MESSAGE_EXPIRY).is_some() {
            annotations.push(RECEIVED_AT, now_ms() as i64);
        }
        if let Some(client_id) = self.client_id {
            annotations.push("x-opt-mqtt-client-id", client_id);
        }
        annotations
    }

    fn amqp091_properties(&self) -> amqp091::Properties {
        let short = |text: &str| ShortStr::try_from(text).ok();
        let mut to = amqp091::Properties {
            delivery_mode: (self.attributes.qos != Qos::Zero).then_some(2),
            ..Default::default()
        };
        let mut headers = BTreeMap::new();
        for property in self.properties.iter() {
            match property {
                (id::CONTENT_TYPE, Value::Text(text)) if text.is_ascii() => to.content_type = short(text),
                (id::MESSAGE_EXPIRY, Value::Long(seconds)) => {
                    to.expiration = short(&(u64::from(seconds) * 1000).min(MAX_EXPIRATION_MS).to_string());
                }
                (id::RESPONSE_TOPIC, Value::Text(topic)) => {
                    headers.insert(REPLY_TO_TOPIC, FieldValue::text(self.translation.key(topic)));
                }
                (id::CORRELATION_DATA, Value::Binary(data)) => {
                    to.correlation_id = properties::text(data).and_then(short);
                    if to.correlation_id.is_none() {
                        headers.insert(CORRELATION_ID, FieldValue::LongStr(Bytes::copy_from_slice(data)));
                    }
                }
                (_, Value::Pair(name, value)) => {
                    headers.entry(name).or_insert_with(|| FieldValue::text(value));
                }
                _ => {}
            }
        }
        let headers: FieldTable = headers.into_iter().filter_map(|(name, value)| Some((short(name)?, value))).collect();
        amqp091::Properties { headers: (!headers.is_empty()).then_some(headers), ..to }
    }
}
