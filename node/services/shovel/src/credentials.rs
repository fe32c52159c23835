//! Showing parameters to those who may not see the passwords in them.

use serde_json::Value;
use warren_broker::uri_cipher::is_encrypted;
use warren_client::Uri;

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
        Value::String(text) if may_hold_password(text) => *text = "[hidden]".into(),
        Value::Array(items) => items.iter_mut().for_each(hide_unparsable),
        _ => {}
    }
}

fn may_hold_password(text: &str) -> bool {
    // Without its `@`, a password stands where the port should be.
    let address = text.split_once("://").map_or(text, |(_, address)| address);
    let has_invalid_port = address.contains(':') && Uri::parse_lazy(&format!("amqp://{address}")).is_err();
    has_invalid_port || text.contains('@') || text.contains("password=")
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

    #[test]
    fn a_password_in_the_place_of_the_port_is_hidden() {
        let mut value = json!({"uri": ["amqp://u:p", "amqp://u:p/h", "amqp://h:5672/v"]});
        hide_credentials(&mut value);
        assert_eq!(value, json!({"uri": ["[hidden]", "[hidden]", "amqp://h:5672/v"]}));
    }
}
