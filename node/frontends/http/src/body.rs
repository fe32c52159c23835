//! Request bodies: reading them within limits, and typed access to their fields.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{StatusCode, Version};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use serde_json::{Map, Value};
use warren_broker::field_json;
use warren_broker::intake::{ALLOWANCE, Held, Inflow, IntakeAccount};
use warren_proto::table::FieldTable;

use crate::call::Call;
use crate::{ApiError, Result};

/// Time for a whole body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Levels of objects and arrays.
const MAX_DEPTH: usize = 32;
/// Bytes of encoded arguments: what fits an AMQP frame of the default size.
pub const MAX_TABLE: usize = 128 << 10;
/// Values in a body. Parsed, a value takes up to a hundred times its text.
const MAX_VALUES: usize = 100_000;
/// Bytes of a name or routing key: an AMQP short string.
pub const MAX_NAME: usize = 255;

/// The intake account that a request's body is charged to: that of the virtual host in the path, if the user may access
/// it.
pub async fn account(call: &Call, max_bytes: Option<u64>) -> Arc<IntakeAccount> {
    // Skip the access check for a body within the free allowance, since the check may ask an authorisation backend.
    let is_small = max_bytes.is_some_and(|bytes| bytes <= ALLOWANCE as u64);
    let vhost = match call.optional_param("vhost") {
        Some(vhost) if !is_small && call.sees_vhost(vhost).await => vhost,
        _ => "",
    };
    call.broker.sessions().budget().intake.account(vhost)
}

/// Reads a body. One above `limit` is read to its end and dropped, so that the client gets to see the error.
/// It counts against `account` until the [`Inflow`] is dropped.
pub async fn read(
    mut body: Body,
    version: Version,
    limit: usize,
    account: &Arc<IntakeAccount>,
) -> Result<(Bytes, Inflow)> {
    let reading = async {
        let mut kept = BytesMut::new();
        let mut total = 0;
        let mut inflow = Inflow::new(account);
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(ApiError::bad_request)?.into_data().unwrap_or_default();
            total += data.len();
            if total <= limit {
                kept.extend_from_slice(&data);
                while !inflow.admit(Held { incomplete: total, ..Held::default() }) {
                    inflow.retry().await;
                }
            }
        }
        // hyper reports a stream that was reset without an error code as if its body were complete.
        if version == Version::HTTP_2 && !body.is_end_stream() {
            return Err(ApiError::bad_request("the request was cancelled"));
        }
        if total > limit {
            return Err(ApiError::bad_request(format!("Exceeded HTTP request body size limit of {limit} bytes")));
        }
        Ok((kept.freeze(), inflow))
    };
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "timeout", "the body did not arrive in time");
    tokio::time::timeout(READ_TIMEOUT, reading).await.map_err(late)?
}

/// Checks nesting and the number of values before anything is allocated for them.
fn check_shape(text: &[u8]) -> Result<()> {
    let mut depth = 0_usize;
    let mut values = 0;
    let mut in_string = false;
    let mut escaped = false;
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'{' | b'[' => (depth, values) = (depth + 1, values + 1),
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if depth > MAX_DEPTH {
            return Err(ApiError::bad_request(format!("the body is nested deeper than {MAX_DEPTH}")));
        }
    }
    if values > MAX_VALUES {
        return Err(ApiError::bad_request(format!("the body has more than {MAX_VALUES} values")));
    }
    Ok(())
}

/// A JSON object. A null field counts as absent, and every error is a 400 that names the field.
#[derive(Debug, Default)]
pub struct Json(pub Map<String, Value>);

impl Json {
    /// Reads the body of a request.
    pub fn parse(text: &[u8]) -> Result<Self> {
        if matches!(text.trim_ascii(), b"" | b"null" | b"undefined" | b"[]") {
            return Ok(Json::default());
        }
        check_shape(text)?;
        match serde_json::from_slice(text) {
            Ok(Value::Object(fields)) => Ok(Json(fields)),
            Ok(Value::String(_)) => Err(ApiError::bad_request("the body is a JSON string: is it doubly encoded?")),
            Ok(_) => Err(ApiError::bad_request("the body must be a JSON object")),
            Err(_) => Err(ApiError::bad_request("not_json")),
        }
    }

    /// A required field of any type.
    pub fn value(&self, key: &str) -> Result<&Value> {
        self.0.get(key).filter(|value| !value.is_null()).ok_or_else(|| missing(key))
    }

    /// A required string.
    pub fn text(&self, key: &str) -> Result<&str> {
        self.optional_text(key)?.ok_or_else(|| missing(key))
    }

    /// An optional string.
    pub fn optional_text(&self, key: &str) -> Result<Option<&str>> {
        self.read(key, "a string", Value::as_str)
    }

    /// A string of at most 255 bytes; empty if it is absent.
    pub fn short_text(&self, key: &str) -> Result<&str> {
        let text = self
            .read(key, "a string of at most 255 bytes", |value| value.as_str().filter(|text| text.len() <= MAX_NAME));
        Ok(text?.unwrap_or_default())
    }

    /// A boolean, which may be written as a string.
    pub fn flag(&self, key: &str, default: bool) -> Result<bool> {
        Ok(self.optional_flag(key)?.unwrap_or(default))
    }

    pub(crate) fn optional_flag(&self, key: &str) -> Result<Option<bool>> {
        self.read(key, "a boolean", |value| value.as_bool().or_else(|| value.as_str()?.parse().ok()))
            .map_err(|error| error.tagged("not_boolean"))
    }

    /// An optional integer, which may be written as a string.
    pub fn integer(&self, key: &str) -> Result<Option<i64>> {
        self.read(key, "an integer", |value| value.as_i64().or_else(|| value.as_str()?.parse().ok()))
    }

    /// An array of strings, or one string with commas.
    pub fn list(&self, key: &str) -> Result<Option<Vec<String>>> {
        self.read(key, "an array of strings or a comma-separated string", |value| {
            let items: Vec<&str> = match value {
                Value::String(text) => text.split(',').map(str::trim).collect(),
                _ => value.as_array()?.iter().map(Value::as_str).collect::<Option<_>>()?,
            };
            Some(items.into_iter().filter(|item| !item.is_empty()).map(str::to_owned).collect())
        })
    }

    /// An object as a field table; empty if it is absent.
    pub fn table(&self, key: &str) -> Result<FieldTable> {
        let table = field_json::table(self.0.get(key).unwrap_or(&Value::Null));
        let table = table.map_err(|why| ApiError::bad_request(format!("{key}: {why}")))?;
        if table.to_bytes().len() > MAX_TABLE {
            return Err(ApiError::bad_request(format!("{key} is larger than {MAX_TABLE} bytes")));
        }
        Ok(table)
    }

    fn read<'a, T>(&'a self, key: &str, expected: &str, read: fn(&'a Value) -> Option<T>) -> Result<Option<T>> {
        let wrong = || ApiError::bad_request(format!("{key} must be {expected}"));
        self.value(key).ok().map(|value| read(value).ok_or_else(wrong)).transpose()
    }
}

pub fn missing(key: &str) -> ApiError {
    ApiError::bad_request(format!("[{{key_missing,{key}}}]"))
}

/// The value that `given` names among `choices`.
pub fn choice<T: Copy>(key: &str, given: &str, choices: &[(&str, T)]) -> Result<T> {
    choices.iter().find(|(name, _)| *name == given).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        ApiError::bad_request(format!("{key} must be one of {}", names.join(", ")))
    })
}
