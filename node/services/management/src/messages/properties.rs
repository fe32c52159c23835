//! AMQP 0-9-1 message properties as JSON.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Value};
use warren_broker::field_json;
use warren_proto::amqp091::{FieldTable, FieldValue, Properties, ShortStr};

use crate::{Code, Error, Result};

fn texts(properties: &mut Properties) -> [(&'static str, &mut Option<ShortStr>); 10] {
    [
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("expiration", &mut properties.expiration),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.kind),
        ("user_id", &mut properties.user_id),
        ("app_id", &mut properties.app_id),
        ("cluster_id", &mut properties.cluster_id),
    ]
}

/// Parses message properties from JSON. Unknown keys are ignored, and a null in the headers is an error.
pub fn parse(json: &Value) -> Result<Properties> {
    if json["headers"].as_object().is_some_and(|headers| headers.values().any(has_null)) {
        return Err(Error::new(Code::Invalid, "null_not_allowed: properties.headers has a null"));
    }
    parse_with_nulls(json)
}

/// Like [`parse`], but accepts null headers, which [`render`] writes for headers without a value.
pub fn parse_with_nulls(json: &Value) -> Result<Properties> {
    let not_int = |error: Error| Error::new(error.code, format!("not_int: {error}"));
    let byte = |value: &Value| u8::try_from(value.as_u64()?).ok();
    let headers = json.get("headers").map(field_json::table).transpose();
    let mut properties = Properties {
        headers: headers.map_err(|why| Error::new(Code::Invalid, format!("properties.headers: {why}")))?,
        delivery_mode: field(json, "delivery_mode", "an integer from 0 to 255", byte).map_err(not_int)?,
        priority: field(json, "priority", "an integer from 0 to 255", byte).map_err(not_int)?,
        timestamp: field(json, "timestamp", "a non-negative integer", Value::as_u64).map_err(not_int)?,
        ..Properties::default()
    };
    for (name, text) in texts(&mut properties) {
        *text = field(json, name, "a string of at most 255 bytes", |value| ShortStr::try_from(value.as_str()?).ok())?;
    }
    Ok(properties)
}

fn has_null(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_null),
        Value::Object(fields) => fields.values().any(has_null),
        _ => value.is_null(),
    }
}

fn field<T>(json: &Value, name: &str, expected: &str, read: fn(&Value) -> Option<T>) -> Result<Option<T>> {
    let invalid = || Error::new(Code::Invalid, format!("properties.{name} must be {expected}"));
    json.get(name).filter(|value| !value.is_null()).map(|value| read(value).ok_or_else(invalid)).transpose()
}

/// Headers in which each value that is not UTF-8 is replaced by the text that RabbitMQ shows for it. JSON has no bytes.
pub(super) fn with_binary_as_text(headers: &FieldTable) -> FieldTable {
    let mut shown = FieldTable::new();
    headers.iter().for_each(|(name, value)| shown.push(name, binary_as_text(value)));
    shown
}

fn binary_as_text(value: &FieldValue) -> FieldValue {
    /// The bytes that make a line of 76 characters, as in MIME.
    const LINE_BYTES: usize = 57;

    match value {
        FieldValue::LongStr(bytes) | FieldValue::ByteArray(bytes) if std::str::from_utf8(bytes).is_err() => {
            let lines: Vec<String> = bytes.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
            FieldValue::text(format!("Not UTF-8, base64 is: {}", lines.join("\n")).as_str())
        }
        FieldValue::Array(items) => FieldValue::Array(items.iter().map(binary_as_text).collect()),
        FieldValue::Table(table) => FieldValue::Table(with_binary_as_text(table)),
        other => other.clone(),
    }
}

/// Converts properties to a JSON object. If none is set, the result is an empty array, as in RabbitMQ.
pub fn render(mut properties: Properties) -> Value {
    let others = [
        ("headers", properties.headers.as_ref().map(field_json::object)),
        ("delivery_mode", properties.delivery_mode.map(Value::from)),
        ("priority", properties.priority.map(Value::from)),
        ("timestamp", properties.timestamp.map(Value::from)),
    ];
    let texts = texts(&mut properties).map(|(name, text)| (name, text.as_ref().map(|text| Value::from(text.as_str()))));
    let present: Map<_, _> =
        others.into_iter().chain(texts).filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    if present.is_empty() { Value::Array(Vec::new()) } else { Value::Object(present) }
}
