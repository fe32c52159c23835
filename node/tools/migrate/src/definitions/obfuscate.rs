//! Definitions for a support bundle: the topology's shape without its names or credentials.

use hmac::{Hmac, KeyInit, Mac as _};
use serde_json::Value;
use sha2::Sha256;

use super::normalize::{OPERATOR_POLICY, VHOST_LIMITS};
use super::{Definitions, Key, Kind};
use crate::error::Result;

/// Fields, arguments (without `x-`) and policy keys whose values are the broker's keywords.
const KEYWORD_FIELDS: &str = "type destination_type component apply-to hashing_algorithm default_queue_type queue-type \
    match overflow dead-letter-strategy queue-mode queue-leader-locator queue-master-locator max-age hash-property \
    delayed-retry-type priority-mode ha-mode ha-sync-mode ha-promote-on-failure ha-promote-on-shutdown";
/// Values that are the same in every installation.
const PUBLIC_VALUES: &str = "/ .* ^$ amq.direct amq.fanout amq.topic amq.headers amq.match \
    administrator monitoring policymaker management impersonator";
/// The broker's arguments that do not start with `x-`.
const PLAIN_ARGUMENTS: &str = "alternate-exchange hash-header hash-property";

/// Replaces names with pseudonyms under a random key, and drops passwords and free-form parameters.
pub fn obfuscate(definitions: Definitions) -> Result<Definitions> {
    let mut secret = [0; 64];
    getrandom::fill(&mut secret)?;
    let pseudonyms = Pseudonyms(Hmac::new(&secret.into()));
    let kept = definitions.into_iter().filter(|(key, _)| match key.kind {
        Kind::Parameter => matches!(key.fields()["component"].as_str(), Some(OPERATOR_POLICY | VHOST_LIMITS)),
        kind => kind != Kind::GlobalParameter,
    });
    let hide = |(key, body): (Key, Value)| {
        let mut fields = pseudonyms.value(key.kind, "", key.fields());
        if key.kind == Kind::Parameter && fields["component"] == VHOST_LIMITS {
            fields["name"] = "limits".into();
        }
        // Drop a binding's body, which repeats its real routing key and arguments in encoded form.
        let body = if key.kind == Kind::Binding { serde_json::json!({}) } else { body };
        (Key::of(key.kind, &fields), pseudonyms.value(key.kind, "", body))
    };
    Ok(kept.map(hide).collect())
}

fn listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

struct Pseudonyms(Hmac<Sha256>);

impl Pseudonyms {
    fn value(&self, kind: Kind, field: &str, value: Value) -> Value {
        match value {
            _ if field == "password_hash" => "".into(),
            Value::String(text) if listed(KEYWORD_FIELDS, field.trim_start_matches("x-")) => text.into(),
            Value::String(text) if field.ends_with("key") => self.routing_key(&text).into(),
            Value::String(text) => self.name(&text).into(),
            Value::Array(items) => items.into_iter().map(|item| self.value(kind, field, item)).collect(),
            Value::Object(fields) => {
                let is_public = |name: &str| match field {
                    "" | "value" | "definition" | "limits" => true,
                    "arguments" if kind == Kind::Binding => name == "x-match",
                    "arguments" => name.starts_with("x-") || listed(PLAIN_ARGUMENTS, name),
                    _ => false,
                };
                let fields = fields.into_iter().map(|(name, value)| {
                    let name = if is_public(&name) { name } else { self.name(&name) };
                    let value = self.value(kind, &name, value);
                    (name, value)
                });
                fields.collect()
            }
            scalar => scalar,
        }
    }

    /// Keeps wildcards, and the small numbers that weigh the bindings of a consistent-hash exchange.
    fn routing_key(&self, key: &str) -> String {
        if key.parse::<u8>().is_ok() {
            return key.to_owned();
        }
        let words = key.split('.').map(|word| if matches!(word, "*" | "#") { word.into() } else { self.name(word) });
        words.collect::<Vec<_>>().join(".")
    }

    fn name(&self, name: &str) -> String {
        if name.is_empty() || listed(PUBLIC_VALUES, name) {
            return name.to_owned();
        }
        let digest = self.0.clone().chain_update(name).finalize().into_bytes();
        format!("{:x}", bytes::Bytes::from_owner(digest).slice(..8))
    }
}
