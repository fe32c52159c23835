//! Showing parameters to those who may not see the passwords in them.

use serde_json::Value;
use warren_broker::uri_cipher::is_encrypted;

/// Removes the credentials and the query from each AMQP URI in a value.
pub fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) if is_encrypted(text) => *text = "[encrypted]".into(),
        Value::String(text) => *text = warren_client::redact_uri(text),
        Value::Array(items) => items.iter_mut().for_each(hide_credentials),
        Value::Object(fields) => fields.values_mut().for_each(hide_credentials),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
