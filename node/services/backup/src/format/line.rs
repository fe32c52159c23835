//! A message as a line of JSON.
//!
//! JSON lacks most of AMQP's types, so a line has the message twice. `exchange`, `routing_key` and `properties` are for
//! people and scripts. `head` is the stored form up to the payload, and makes the line lossless.

use std::io::{self, BufRead, Read};

use base64::display::Base64Display;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use warren_broker::moves::is_deliverable;
use warren_management::messages::properties;
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::{DeliveryCounts, EXPIRY_HEADER, Format, Message, Record, SUBJECT_HEADER, parse_expiration};
use warren_proto::stream::{Chunk, Entry};

use super::page::{Item, State};

/// The longest line. It has room for the base64 form of the largest message that a node can be configured to accept.
const MAX_LINE: u64 = 1 << 30;
/// The size limit of the encoded properties. They must reach a consumer in one frame, which has 128 KiB by default.
const MAX_PROPERTIES: usize = 127 << 10;
const PERSISTENT: u8 = 2;

/// Why a line is no message.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is longer than 1 GiB")]
    TooLong,
    #[error("it is not UTF-8: convert the file, for example with iconv")]
    Encoding,
    #[error("it is not one JSON object: `jq -c .` puts each on a line, and `jq -c '.[]'` unpacks an array")]
    NotAnObject,
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("{0} is not base64")]
    Base64(&'static str),
    #[error("payload_bytes is not the size of the payload: was it truncated?")]
    Truncated,
    #[error("head and payload are no valid message: remove head from a line that you have changed")]
    Head,
    #[error("{0} differs from what head has: remove head from a line that you have changed")]
    Changed(&'static str),
    #[error("{field} is longer than {limit} bytes")]
    FieldTooLong { field: &'static str, limit: usize },
    #[error("properties must be an object")]
    PropertiesType,
    #[error("there is no property `{0}`: your own fields belong in properties.headers")]
    UnknownProperty(String),
    #[error("properties.expiration must be a number of milliseconds, as a string")]
    Expiration,
    #[error(transparent)]
    Properties(#[from] warren_management::Error),
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Encoding {
    #[default]
    String,
    Base64,
}

/// The value of `payload`. It shares the memory of its message and is encoded while it is written, since it may be
/// large.
#[derive(Debug, Default, Deserialize)]
#[serde(from = "String")]
struct Payload {
    bytes: Bytes,
    /// The encoding to apply when `bytes` is written. After parsing, `bytes` is the line's text, still encoded.
    encoding: Encoding,
}

impl From<String> for Payload {
    fn from(text: String) -> Self {
        Payload { bytes: text.into(), encoding: Encoding::String }
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.encoding {
            Encoding::String => serializer.serialize_str(&String::from_utf8_lossy(&self.bytes)),
            Encoding::Base64 => serializer.collect_str(&Base64Display::new(&self.bytes, &BASE64_STANDARD)),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<State>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    appended_at: Option<u64>,
    /// The number of messages in a sub-batch that its publisher compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    compressed: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    due_at: Option<u64>,
    exchange: Option<String>,
    routing_key: Option<String>,
    properties: Option<Value>,
    payload: Payload,
    #[serde(default)]
    payload_encoding: Encoding,
    head: Option<String>,
    // The HTTP API's `get` and `peek` add these three.
    #[serde(skip_serializing)]
    payload_bytes: Option<usize>,
    #[serde(skip_serializing, rename = "redelivered")]
    _redelivered: Option<bool>,
    #[serde(skip_serializing, rename = "message_count")]
    _message_count: Option<u64>,
}

impl Line {
    /// A queue's message, or a stream's entry.
    pub fn of(item: &Item) -> Self {
        let mut line = Line::default();
        let mut payload = Bytes::new();
        if let Some(stored) = message(item) {
            let shown = stored.clone().into_amqp091();
            // The content is split into `head` and `payload`, so the payload must be a suffix of it. Prefer the AMQP
            // 0-9-1 body. If that is not a suffix (AMQP 1.0 with a footer or several sections), use the body as it is
            // stored.
            let bodies = [shown.body(), stored.body()];
            payload = bodies.into_iter().find(|body| item.content.ends_with(body)).cloned().unwrap_or_default();
            line = Line::showing(&shown);
        }
        // Use base64 for text with control characters, each of which would take six bytes in JSON.
        let is_text = |text: &str| text.bytes().all(|byte| byte >= b' ' || byte.is_ascii_whitespace());
        let encoding =
            if std::str::from_utf8(&payload).is_ok_and(is_text) { Encoding::String } else { Encoding::Base64 };
        let entry = item.offset.and_then(|_| Entry::read(&mut &item.content[..]));
        Line {
            state: item.offset.is_none().then(|| item.state()),
            offset: item.offset,
            appended_at: item.appended_at,
            compressed: entry.filter(|entry| entry.messages().next().is_none()).map(|entry| entry.records()),
            delivery_count: Some(item.delivery_count).filter(|count| *count > 0),
            expires_at: item.expires_at,
            due_at: item.due_at,
            head: Some(BASE64_STANDARD.encode(&item.content[..item.content.len() - payload.len()])),
            payload: Payload { bytes: payload, encoding },
            payload_encoding: encoding,
            ..line
        }
    }

    /// The messages of a stream's chunk. A compressed sub-batch is one line.
    pub fn of_chunk(chunk: &Chunk) -> impl Iterator<Item = Self> {
        Item::of_chunk(chunk).map(|item| Line::of(&item))
    }

    /// The fields that an AMQP 0-9-1 consumer would see.
    fn showing(message: &Message) -> Self {
        let mut block = BytesMut::new();
        message.write_delivered_properties(DeliveryCounts::default(), &mut block);
        let shown = PropertiesRef::locate(&block).and_then(|found| found.to_properties()).map(properties::render);
        Line {
            exchange: Some(message.exchange().to_owned()),
            routing_key: Some(message.routing_key_lossy().into_owned()),
            properties: Some(shown.ok().filter(Value::is_object).unwrap_or_else(|| Value::Object(Default::default()))),
            ..Line::default()
        }
    }

    /// Converts the line to a message. If the line has no routing key, `queue` is used.
    fn into_item(mut self, queue: &str) -> Result<Item, LineError> {
        let payload = match self.payload_encoding {
            Encoding::String => std::mem::take(&mut self.payload.bytes).into(),
            Encoding::Base64 => decode("payload", &String::from_utf8_lossy(&self.payload.bytes))?,
        };
        if self.payload_bytes.is_some_and(|bytes| bytes != payload.len()) {
            return Err(LineError::Truncated);
        }
        let head = self.head.as_ref().map_or_else(|| self.new_head(queue), |head| decode("head", head))?;
        let item = Item {
            content: [head, payload].concat().into(),
            state: self.state.unwrap_or(State::Unknown).into(),
            delivery_count: self.delivery_count.unwrap_or(0),
            expires_at: self.expires_at,
            due_at: self.due_at,
            offset: self.offset.filter(|_| self.head.is_some()),
            appended_at: None,
        };
        if self.head.is_some() {
            self.check_against(&item)?;
        }
        Ok(item)
    }

    /// Checks a line that has a `head`. Fails if consumers could not read the message, or if the readable fields were
    /// edited, since `head` would silently override the edit.
    fn check_against(&self, item: &Item) -> Result<(), LineError> {
        let stored = message(item);
        let mut rest = &item.content[..];
        let is_valid = match (item.offset, &stored) {
            (Some(_), _) => Entry::read(&mut rest).is_some_and(|entry| entry.is_valid(u64::MAX)) && rest.is_empty(),
            (None, Some(stored)) => is_deliverable(stored),
            (None, None) => false,
        };
        if !is_valid {
            return Err(LineError::Head);
        }
        let shown = stored.map(|stored| Line::showing(&stored.into_amqp091())).unwrap_or_default();
        let mut properties = shown.properties.unwrap_or_default();
        if let Some(given) = &self.properties {
            omit_newer_headers(&mut properties, given);
        }
        let changes = [
            ("exchange", self.exchange.is_some() && self.exchange != shown.exchange),
            ("routing_key", self.routing_key.is_some() && self.routing_key != shown.routing_key),
            ("properties", self.properties.as_ref().is_some_and(|given| !is_same(given, &properties))),
        ];
        changes.into_iter().find(|(_, changed)| *changed).map_or(Ok(()), |(field, _)| Err(LineError::Changed(field)))
    }

    fn new_head(&self, queue: &str) -> Result<Vec<u8>, LineError> {
        if self.compressed.is_some() {
            return Err(LineError::Head);
        }
        let given = self.properties.as_ref().unwrap_or(&Value::Null);
        if !(given.is_object() || given.is_null() || given.as_array().is_some_and(Vec::is_empty)) {
            return Err(LineError::PropertiesType);
        }
        let mut parsed = properties::parse_with_nulls(given)?;
        parsed.delivery_mode.get_or_insert(PERSISTENT);
        let has_bcc = given["headers"].get("BCC").is_some();
        let block = parsed.to_bytes();
        let known = properties::render(parsed);
        let mut fields = given.as_object().into_iter().flatten();
        if let Some((name, _)) = fields.find(|(name, value)| !value.is_null() && known.get(name).is_none()) {
            return Err(LineError::UnknownProperty(name.clone()));
        }
        let expiration = PropertiesRef::locate(&block).ok().and_then(|properties| properties.expiration());
        expiration.map(parse_expiration).transpose().map_err(|_| LineError::Expiration)?;
        let exchange = self.exchange.as_deref().unwrap_or("");
        let key = self.routing_key.as_deref().unwrap_or(queue);
        let sizes = [
            ("exchange", exchange.len(), 255),
            ("routing_key", key.len(), 255),
            ("properties", block.len(), MAX_PROPERTIES),
        ];
        if let Some((field, _, limit)) = sizes.into_iter().find(|(_, len, limit)| len > limit) {
            return Err(LineError::FieldTooLong { field, limit });
        }
        let arena = &mut BytesMut::new();
        let key = key.as_bytes();
        Ok(Message::published(Format::Annotated, arena, exchange, key, &block, has_bcc, Bytes::new()).head().to_vec())
    }
}

/// The message that a queue would hold. `None` for a sub-batch, and for content that cannot be read.
pub fn message(item: &Item) -> Option<Message> {
    let Some(offset) = item.offset else { return Message::parse(item.content.clone()).ok() };
    let record = Entry::read(&mut &item.content[..]).filter(|entry| entry.records() == 1)?.messages().next()?;
    Message::parse(Record::parse(record).container("", offset, &mut BytesMut::new())).ok()
}

fn decode(field: &'static str, text: &str) -> Result<Vec<u8>, LineError> {
    // Some encoders wrap lines.
    let unwrapped = |_| BASE64_STANDARD.decode(text.replace(['\r', '\n'], ""));
    BASE64_STANDARD.decode(text).or_else(unwrapped).map_err(|_| LineError::Base64(field))
}

/// Removes the headers from `shown` that a line of a release before 0.11 lacks, if the `given` properties lack them.
fn omit_newer_headers(shown: &mut Value, given: &Value) {
    let Some(properties) = shown.as_object_mut() else { return };
    let Some(Value::Object(headers)) = properties.get_mut("headers") else { return };
    let count = headers.len();
    headers.retain(|name, _| {
        ![SUBJECT_HEADER, EXPIRY_HEADER].contains(&name.as_str()) || given["headers"].get(name).is_some()
    });
    if headers.is_empty() && count > 0 {
        properties.remove("headers");
    }
}

/// Compares JSON values, allowing for the rounding of tools such as jq, which convert all numbers to doubles.
fn is_same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| is_same(a, b)))
        }
        _ => a == b || a.as_f64().zip(b.as_f64()).is_some_and(|(a, b)| (a - b).abs() <= a.abs() * 2.0 * f64::EPSILON),
    }
}

/// Reads the next message, and counts the lines that it passes in `number`.
pub fn read(input: &mut dyn BufRead, number: &mut u64, queue: &str) -> Result<Option<Item>, LineError> {
    loop {
        let mut bytes = Vec::new();
        *number += 1;
        match (&mut *input).take(MAX_LINE).read_until(b'\n', &mut bytes)? as u64 {
            0 => return Ok(None),
            MAX_LINE => return Err(LineError::TooLong),
            _ => {}
        }
        let text = std::str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0')).ok_or(LineError::Encoding)?;
        // Files that were joined have a byte order mark on later lines too.
        match text.trim_start_matches('\u{feff}').trim() {
            "" => {}
            text if text == "{" || !text.starts_with('{') => return Err(LineError::NotAnObject),
            text => return serde_json::from_str::<Line>(text)?.into_item(queue).map(Some),
        }
    }
}
