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

/// Puts back what [`hide_credentials`] removed from the `stored` URIs without a host, wherever `edited` has such a URI
/// as it was shown. Without its user, the shovel or link would have all permissions in the virtual host.
///
/// A URI with a host is never restored: its editor could then use the hidden login for other queues of that broker.
pub fn restore_local_uris(edited: &mut Value, stored: &Value) {
    let is_local = |text: &&str| Uri::parse_lazy(text).is_ok_and(|uri| !uri.given.address);
    for (key, uris) in edited.as_object_mut().into_iter().flatten().filter(|(key, _)| key.ends_with("uri")) {
        let old = &stored[key];
        let old = old.as_array().map_or(std::slice::from_ref(old), Vec::as_slice);
        let mut unused: Vec<&str> = old.iter().filter_map(Value::as_str).filter(is_local).collect();

        let uris = match uris {
            Value::Array(uris) => uris.as_mut_slice(),
            uri => std::slice::from_mut(uri),
        };
        for uri in uris {
            if let Some(at) = unused.iter().position(|old| *uri == warren_client::redact_uri(old)) {
                *uri = unused.remove(at).into();
            }
        }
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
    fn only_unchanged_uris_without_a_host_get_their_hidden_parts_back() {
        let stored =
            json!({"src-uri": "amqp://u:p@/v?heartbeat=1", "dest-uri": ["amqp://u:p@h", "amqp://u@", "amqp://w@"]});
        let mut edited = stored.clone();
        hide_credentials(&mut edited);
        restore_local_uris(&mut edited, &stored);
        assert_eq!(edited, json!({"src-uri": stored["src-uri"], "dest-uri": ["amqp://h", "amqp://u@", "amqp://w@"]}));

        let changed = json!({"src-uri": "amqp:///other", "dest-uri": "amqp://x@", "uri": "amqp://"});
        let mut edited = changed.clone();
        restore_local_uris(&mut edited, &stored);
        assert_eq!(edited, changed);
    }

    #[test]
    fn a_password_in_the_place_of_the_port_is_hidden() {
        let mut value = json!({"uri": ["amqp://u:p", "amqp://u:p/h", "amqp://h:5672/v"]});
        hide_credentials(&mut value);
        assert_eq!(value, json!({"uri": ["[hidden]", "[hidden]", "amqp://h:5672/v"]}));
    }
}
