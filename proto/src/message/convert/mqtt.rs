//! Deliveries to MQTT subscribers.

use std::borrow::Cow;

use super::ENCODED_BODY;
use crate::amqp10::address::Address;
use crate::amqp091::Property;
use crate::message::annotations::is_public;
use crate::message::mqtt::{CORRELATION_ID, FULL_TOPIC, REPLY_TO_TOPIC};
use crate::message::{KeysHeader, Message, ROUTED_BY};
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
            .for_each(|(name, value)| put_user_property(out, name, value));
    }

    fn convert_properties(&self, exchange: &str, translation: Translation, out: &mut Vec<u8>) {
        let from = self.properties();
        let header = |name| from.headers()?.get(name)?.as_long_str();
        let encoded = (from.text(Property::Type) == Some(ENCODED_BODY)).then_some(ENCODED_CONTENT_TYPE);
        if let Some(content_type) = encoded.or_else(|| text(from.text(Property::ContentType)?.as_bytes())) {
            put(out, id::CONTENT_TYPE, Value::Text(&escaped(content_type)));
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

        for (name, value) in from.headers().into_iter().flat_map(|table| table.fields().map_while(Result::ok)) {
            let name = String::from_utf8_lossy(name);
            let is_hidden = name == KeysHeader::Bcc.name() && matches!(value, ValueRef::Array(_));
            if !is_hidden && ![CORRELATION_ID, REPLY_TO_TOPIC].contains(&&*name) {
                put_user_property(out, &name, value);
            }
        }
    }
}

/// A value that is too long for one property goes on in further ones of the same name.
fn put_user_property(out: &mut Vec<u8>, name: &str, value: ValueRef<'_>) {
    let name = escaped(name);
    let value = value.as_float().and_then(scientific).map_or_else(|| value.to_text(), Cow::from);
    let value = escaped(&value);
    let mut rest = &*value;
    loop {
        let part;
        (part, rest) = rest.split_at(rest.floor_char_boundary(u16::MAX.into()));
        put(out, id::USER_PROPERTY, Value::Pair(&name, part));
        if rest.is_empty() {
            return;
        }
    }
}

/// Writes control characters and noncharacters as JSON does. A client may close its connection on those (section 1.5.4),
/// and would get the same message again after each reconnect.
fn escaped(text: &str) -> Cow<'_, str> {
    let is_disallowed = |character: char| {
        character.is_control()
            || matches!(character, '\u{fdd0}'..='\u{fdef}')
            || u32::from(character) & 0xfffe == 0xfffe
    };
    if !text.contains(is_disallowed) {
        return text.into();
    }
    let mut escaped = String::new();
    for character in text.chars() {
        if is_disallowed(character) {
            escaped.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            escaped.push(character);
        }
    }
    escaped.into()
}

/// A finite number as RabbitMQ prints it: 5.00000000000000000000e+00.
fn scientific(number: f64) -> Option<String> {
    let text = format!("{number:.20e}");
    let (mantissa, exponent) = text.split_once('e')?;
    Some(format!("{mantissa}e{:+03}", exponent.parse::<i32>().ok()?))
}
