//! Deliveries to MQTT subscribers.

use std::borrow::Cow;

use super::ENCODED_BODY;
use crate::amqp10::address::Address;
use crate::amqp091::Property;
use crate::message::annotations::is_public;
use crate::message::mqtt::{CORRELATION_ID, FULL_TOPIC, REPLY_TO_TOPIC};
use crate::message::{Message, ROUTED_BY};
use crate::mqtt::properties::{Value, id, put, text};
use crate::mqtt::topic::Translation;
use crate::table::ValueRef;

/// The content type of a payload that is encoded AMQP 1.0 sections.
const ENCODED_CONTENT_TYPE: &str = "message/vnd.rabbitmq.amqp";

impl Message {
    /// Appends the properties for an MQTT 5 subscriber, except the expiry interval. An AMQP 1.0 message needs
    /// [`into_amqp091`](Self::into_amqp091) first. `exchange` is the exchange of MQTT traffic.
    pub fn write_mqtt_properties(&self, exchange: &str, translation: Translation, out: &mut Vec<u8>) {
        match self.mqtt_properties() {
            Some(properties) => out.extend_from_slice(properties.0),
            None => self.convert_properties(exchange, translation, out),
        }
        let annotations = self.annotations().iter().map_while(Result::ok);
        annotations
            .filter(|(name, _)| is_public(name) && ![FULL_TOPIC, ROUTED_BY].contains(name))
            .for_each(|header| put_user_property(out, header));
    }

    fn convert_properties(&self, exchange: &str, translation: Translation, out: &mut Vec<u8>) {
        let from = self.properties();
        let header = |name| from.headers()?.get(name)?.as_long_str();
        let encoded = (from.text(Property::Type) == Some(ENCODED_BODY)).then_some(ENCODED_CONTENT_TYPE);
        if let Some(content_type) = encoded.or_else(|| text(from.text(Property::ContentType)?.as_bytes())) {
            put(out, id::CONTENT_TYPE, Value::Text(content_type));
        }
        let correlation = from.bytes(Property::CorrelationId).or_else(|| header(CORRELATION_ID));
        if let Some(data) = correlation.filter(|data| data.len() <= usize::from(u16::MAX)) {
            put(out, id::CORRELATION_DATA, Value::Binary(data));
        }
        let response_topic = match from.reply_to().and_then(Address::parse) {
            Some(Address::Exchange(name, key)) if name == exchange => Some(translation.topic(&key)),
            _ => header(REPLY_TO_TOPIC).and_then(text).map(|key| translation.topic(key)),
        };
        if let Some(topic) = response_topic.filter(|topic| (1..=usize::from(u16::MAX)).contains(&topic.len())) {
            put(out, id::RESPONSE_TOPIC, Value::Text(&topic));
        }
        let headers = from.headers().into_iter().flat_map(|table| table.iter().map_while(Result::ok));
        headers
            .filter(|(name, _)| ![CORRELATION_ID, REPLY_TO_TOPIC].contains(name))
            .for_each(|header| put_user_property(out, header));
    }
}

fn put_user_property(out: &mut Vec<u8>, (name, value): (&str, ValueRef<'_>)) {
    if let (Some(name), Some(value)) = (text(name.as_bytes()), scalar(value)) {
        put(out, id::USER_PROPERTY, Value::Pair(name, &value));
    }
}

fn scalar(value: ValueRef<'_>) -> Option<Cow<'_, str>> {
    Some(match value {
        ValueRef::LongStr(bytes) => text(bytes)?.into(),
        ValueRef::Void => "".into(),
        ValueRef::Bool(value) => value.to_string().into(),
        ValueRef::Timestamp(seconds) => seconds.to_string().into(),
        ValueRef::F32(_) | ValueRef::F64(_) => {
            // As RabbitMQ prints them: 5.00000000000000000000e+00.
            let scientific = format!("{:.20e}", value.as_float()?);
            let (mantissa, exponent) = scientific.split_once('e')?;
            format!("{mantissa}e{:+03}", exponent.parse::<i32>().ok()?).into()
        }
        other => other.as_int()?.to_string().into(),
    })
}
