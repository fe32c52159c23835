//! A parsed definitions document. Parsing is lenient: the import checks required fields, since it can name the object
//! that lacks one.

use encoding_rs::UTF_8;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Bytes of a document, at most.
const MAX_BYTES: usize = 192 << 20;

/// Why a document cannot be used at all; nothing of it was applied.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum Fault {
    #[error("the definitions are longer than {} MiB", MAX_BYTES >> 20)]
    TooLong,
    #[error("the definitions cannot be read: they are neither UTF-8 nor UTF-16 with a byte order mark")]
    NotText,
    #[error("the definitions are empty")]
    Empty,
    #[error("the definitions cannot be read: they are not a JSON object")]
    NotAnObject,
    #[error("the definitions cannot be read: {0}")]
    InvalidJson(serde_json::Error),
    #[error("the definitions are those of a single virtual host, and cannot be imported for the whole cluster")]
    SingleVhost,
    #[error("{what} '{name}' has no virtual host: definitions of a cluster name one with each object")]
    MissingVhost { what: &'static str, name: String },
}

/// A definitions document.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Document {
    pub(super) rabbitmq_definition_format: Option<String>,
    pub(super) users: Vec<User>,
    pub(super) vhosts: Vec<Vhost>,
    pub(super) permissions: Vec<Permission>,
    pub(super) topic_permissions: Vec<TopicPermission>,
    pub(super) parameters: Vec<Parameter>,
    pub(super) global_parameters: Vec<GlobalParameter>,
    pub(super) policies: Vec<Policy>,
    pub(super) exchanges: Vec<Exchange>,
    pub(super) queues: Vec<Queue>,
    pub(super) bindings: Vec<Binding>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct User {
    pub name: String,
    pub password_hash: Option<String>,
    pub password: Option<String>,
    pub hashing_algorithm: Option<String>,
    /// The rounds of a PBKDF2 hash. Only Warren's exports have them.
    pub warren_password_rounds: Option<u32>,
    /// A list, or a text with commas.
    pub tags: Value,
    /// An object; some versions write an empty list.
    pub limits: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Vhost {
    pub name: String,
    pub description: Option<String>,
    pub tags: Value,
    pub default_queue_type: Option<String>,
    pub protected_from_deletion: Option<bool>,
    pub tracing: Option<bool>,
    /// The description, tags and other settings, as newer RabbitMQ versions nest them.
    pub metadata: Map<String, Value>,
    pub limits: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Permission {
    pub user: String,
    pub vhost: String,
    pub configure: String,
    pub write: String,
    pub read: String,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct TopicPermission {
    pub user: String,
    pub vhost: String,
    pub exchange: String,
    pub write: String,
    pub read: String,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Parameter {
    pub vhost: String,
    pub component: String,
    pub name: String,
    pub value: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct GlobalParameter {
    pub name: String,
    pub value: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Policy {
    pub vhost: String,
    pub name: String,
    pub pattern: String,
    #[serde(rename = "apply-to")]
    pub apply_to: Option<String>,
    pub definition: Value,
    pub priority: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Exchange {
    pub vhost: Option<String>,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub durable: Option<bool>,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Queue {
    pub vhost: Option<String>,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub durable: Option<bool>,
    pub auto_delete: bool,
    pub arguments: Value,
    pub warren_former_arguments: Value,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Binding {
    pub vhost: Option<String>,
    pub source: String,
    pub destination: String,
    pub destination_type: String,
    pub routing_key: String,
    pub arguments: Value,
    pub warren_routing_key: Option<String>,
    pub warren_arguments: Option<String>,
}

impl Document {
    /// Reads a document of a cluster. It is UTF-8, unless a byte order mark says that it is UTF-16.
    pub fn parse(text: &[u8]) -> Result<Self, Fault> {
        if text.len() > MAX_BYTES {
            return Err(Fault::TooLong);
        }
        let (text, _, has_invalid_bytes) = UTF_8.decode(text);
        if has_invalid_bytes || text.contains('\0') {
            return Err(Fault::NotText);
        }
        let text = text.as_bytes();
        if text.iter().all(u8::is_ascii_whitespace) {
            return Err(Fault::Empty);
        }

        // Serde would accept an array too, and read its elements as the document's fields.
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err(match serde_json::from_slice::<serde::de::IgnoredAny>(text) {
                Ok(_) => Fault::NotAnObject,
                Err(error) => Fault::InvalidJson(error),
            });
        }

        let document: Document = serde_json::from_slice(text).map_err(Fault::InvalidJson)?;
        document.check()?;
        Ok(document)
    }

    /// The checks that need no knowledge of the cluster.
    fn check(&self) -> Result<(), Fault> {
        if self.rabbitmq_definition_format.as_deref() == Some("single_virtual_host") {
            return Err(Fault::SingleVhost);
        }

        let lacks = |what, name: &str| Err(Fault::MissingVhost { what, name: name.to_owned() });
        if let Some(queue) = self.queues.iter().find(|queue| queue.vhost.is_none()) {
            return lacks("queue", &queue.name);
        }
        if let Some(exchange) = self.exchanges.iter().find(|exchange| exchange.vhost.is_none()) {
            return lacks("exchange", &exchange.name);
        }
        if let Some(binding) = self.bindings.iter().find(|binding| binding.vhost.is_none()) {
            return lacks("binding to", &binding.destination);
        }
        Ok(())
    }

    /// Splits off the queues and bindings into a second document.
    pub fn split(mut self) -> (Self, Self) {
        let later = Document {
            queues: std::mem::take(&mut self.queues),
            bindings: std::mem::take(&mut self.bindings),
            ..Document::default()
        };
        (self, later)
    }
}

/// Tags of another shape than [`tags`] reads.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidTags {
    #[error("the tag {0} is not a text")]
    Item(Value),
    #[error("the tags {0} are not a list of texts")]
    List(Value),
}

/// Tags: a list of texts, or one text with commas.
pub(super) fn tags(value: &Value) -> Result<Vec<String>, InvalidTags> {
    let mut tags: Vec<String> = Vec::new();
    let mut add = |tag: &str| {
        if !tag.is_empty() && !tags.iter().any(|have| have == tag) {
            tags.push(tag.to_owned());
        }
    };

    match value {
        Value::Null => {}
        Value::String(text) => text.split(',').map(str::trim).for_each(add),
        Value::Array(items) => {
            for item in items {
                add(item.as_str().ok_or_else(|| InvalidTags::Item(item.clone()))?);
            }
        }
        other => return Err(InvalidTags::List(other.clone())),
    }
    Ok(tags)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_document_may_begin_with_a_byte_order_mark_and_leave_out_what_has_a_default() {
        let text = "\u{feff}{\"queues\": [{\"name\": \"q\", \"vhost\": \"/\", \"arguments\": []}], \"unknown\": 1}";
        let document = Document::parse(text.as_bytes()).unwrap();
        assert_eq!(document.queues.len(), 1);
        assert_eq!(document.queues[0].durable, None);
    }

    #[test]
    fn utf16_needs_its_mark_and_no_invalid_byte_is_replaced() {
        let text = "\u{feff}{\"queues\": [{\"name\": \"größe\", \"vhost\": \"/\"}]}";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(Document::parse(&utf16).unwrap().queues[0].name, "größe");

        for bytes in [&utf16[2..], b"{\0}\0", b"{\"queues\": [{\"name\": \"gr\xf6\xdfe\", \"vhost\": \"/\"}]}"] {
            assert!(matches!(Document::parse(bytes), Err(Fault::NotText)));
        }
    }

    #[test]
    fn what_is_not_a_document_says_why() {
        for (text, why) in [
            ("", "empty"),
            ("  \n", "empty"),
            ("[]", "not a JSON object"),
            ("xx", "cannot be read"),
            ("{", "cannot be read"),
            (r#"{"queues": [{"name": "q"}]}"#, "queue 'q' has no virtual host"),
            (r#"{"exchanges": [{"name": "x", "vhost": null}]}"#, "exchange 'x' has no virtual host"),
            (r#"{"bindings": [{"source": "x", "destination": "q"}]}"#, "binding to 'q' has no virtual host"),
            (
                r#"{"rabbitmq_definition_format": "single_virtual_host", "queues": [{"name": "q"}]}"#,
                "single virtual host",
            ),
        ] {
            let fault = Document::parse(text.as_bytes()).unwrap_err();
            assert!(fault.to_string().contains(why), "{text}: {fault}");
        }
    }

    #[test]
    fn tags_come_as_a_list_or_with_commas() {
        assert_eq!(tags(&json!(["a", "b c", "a"])).unwrap(), ["a", "b c"]);
        assert_eq!(tags(&json!("a, b,")).unwrap(), ["a", "b"]);
        assert!(tags(&json!(null)).unwrap().is_empty());
        assert!(tags(&json!([1])).is_err() && tags(&json!(1)).is_err());
    }
}
