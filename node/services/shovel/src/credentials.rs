//! Showing parameters to those who may not see the passwords in them.

use serde_json::Value;
use warren_broker::uri_cipher::is_encrypted;

/// Removes the credentials and the query from each URI in a value.
pub fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) if is_encrypted(text) => *text = "[encrypted]".into(),
        Value::String(text) => *text = warren_client::redact_uri(text),
        Value::Array(items) => items.iter_mut().for_each(hide_credentials),
        Value::Object(fields) => {
            for (key, field) in fields {
                hide_credentials(field);
                if key.ends_with("uri") {
                    hide_unparsable(field);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// An import stores definitions that are not valid, and in text that is no URI any part may be the password.
fn hide_unparsable(value: &mut Value) {
    match value {
        Value::String(text) if text.contains('@') || text.contains("password=") => *text = "[hidden]".into(),
        Value::Array(items) => items.iter_mut().for_each(hide_unparsable),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_malformed_uri_keeps_its_password_hidden() {
        let mut value = json!({"src-uri": ["amqp:/u:p@h", "ampq://u:p@h"], "uri": "u:p@h", "src-queue": "a@b"});
        hide_credentials(&mut value);
        assert_eq!(value, json!({"src-uri": ["[hidden]", "ampq://h"], "uri": "[hidden]", "src-queue": "a@b"}));
    }
}
