//! The definitions of one virtual host: a cluster's document without users, and without `vhost` fields.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use warren_broker::definitions::Document;

use crate::{Code, Error, Result};

const SECTIONS: [&str; 5] = ["parameters", "policies", "queues", "exchanges", "bindings"];

/// Reads a document for import into `vhost`. Its objects may name another virtual host, but not several: their queues and
/// policies would be merged.
pub fn parse(text: &[u8], vhost: &str) -> Result<Document> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(text);
    if is_malformed {
        return Err(Error::new(
            Code::Invalid,
            "the definitions cannot be read: they are neither UTF-8 nor UTF-16 text",
        ));
    }

    let given = serde_json::from_str(&text);
    let mut given: Map<String, Value> =
        given.map_err(|error| Error::new(Code::Invalid, format!("the definitions cannot be read: {error}")))?;
    let mut document = json!({});
    let mut named = BTreeSet::new();
    for name in SECTIONS {
        document[name] = given.remove(name).unwrap_or_else(|| json!([]));
        for object in document[name].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            if let Some(Value::String(own)) = object.insert("vhost".to_owned(), vhost.into()) {
                named.insert(own);
            }
        }
    }
    if named.len() > 1 {
        let why =
            format!("the definitions have objects of {} virtual hosts: import them for the whole cluster", named.len());
        return Err(Error::new(Code::Invalid, why));
    }
    Document::parse(document.to_string().as_bytes()).map_err(|fault| Error::new(Code::Invalid, fault.to_string()))
}
