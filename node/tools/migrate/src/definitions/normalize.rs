//! Removes the differences in how versions spell the same object.

use serde_json::{Value, json};

use super::{Definitions, Key, Kind};

pub const CLUSTER_ID: &str = "internal_cluster_id";
pub const IMPORT_HASH: &str = "imported_definition_hash_value";
pub const OPERATOR_POLICY: &str = "operator_policy";
pub const VHOST_LIMITS: &str = "vhost-limits";
/// A binding's arguments with their AMQP types, as a field table in base64. Only Warren writes and reads it.
pub const EXACT_ARGUMENTS: &str = "warren_arguments";
/// The sets of arguments that a queue had before they were changed. Only Warren writes and reads them.
pub const FORMER_ARGUMENTS: &str = "warren_former_arguments";
const EXACT_KEY: &str = "warren_routing_key";

#[derive(Debug, thiserror::Error)]
#[error("an object lacks a name, or has a field of the wrong type")]
pub struct Invalid;

/// Adds an object of a document. Returns its key, or `None` for one that every broker creates itself.
pub fn insert(definitions: &mut Definitions, kind: Kind, mut object: Value) -> Result<Option<Key>, Invalid> {
    if !kind.identity().iter().all(|field| *field == "arguments" || object[field].is_string()) {
        return Err(Invalid);
    }
    object["arguments"] = table(&object["arguments"])?;
    let name = object["name"].as_str().unwrap_or_default();
    let mut body = match kind {
        Kind::Exchange if is_built_in(name) => return Ok(None),
        Kind::Binding if object["source"] == "" => return Ok(None),
        Kind::GlobalParameter if name == IMPORT_HASH => return Ok(None),
        Kind::User => json!({
            "password_hash": or(&object["password_hash"], ""),
            // Users created before RabbitMQ 3.6 name no algorithm.
            "hashing_algorithm": or(&object["hashing_algorithm"], "rabbit_password_hashing_md5"),
            "tags": tags(&object["tags"]),
            "limits": table(&object["limits"])?,
        }),
        Kind::Vhost => {
            if object["limits"].as_object().is_some_and(|limits| !limits.is_empty()) {
                let key = json!({"vhost": name, "component": VHOST_LIMITS, "name": "limits"});
                definitions.entry(Key::of(Kind::Parameter, &key)).or_insert(json!({"value": object["limits"]}));
            }
            vhost(&object)
        }
        Kind::Permission => json!({"configure": object["configure"], "write": object["write"], "read": object["read"]}),
        Kind::TopicPermission => json!({"write": object["write"], "read": object["read"]}),
        Kind::Policy => policy(&object)?,
        Kind::Parameter if object["component"] == OPERATOR_POLICY => json!({"value": policy(&object["value"])?}),
        Kind::Parameter | Kind::GlobalParameter => json!({"value": object["value"]}),
        Kind::Exchange => json!({
            "type": object["type"],
            "durable": or(&object["durable"], true),
            "auto_delete": or(&object["auto_delete"], false),
            "internal": or(&object["internal"], false),
            "arguments": object["arguments"],
        }),
        Kind::Queue => json!({
            // Always state the type: an import would give a queue without a type its virtual host's default.
            "type": queue_type(&object["type"]).or(queue_type(&object["arguments"]["x-queue-type"])).unwrap_or("classic"),
            "durable": or(&object["durable"], true),
            "auto_delete": or(&object["auto_delete"], false),
            "arguments": object["arguments"],
        }),
        Kind::Binding => [EXACT_ARGUMENTS, EXACT_KEY]
            .into_iter()
            .filter_map(|field| Some((field, object.get(field)?.clone())))
            .collect(),
    };
    if let Some(former) = object.get(FORMER_ARGUMENTS).filter(|_| kind == Kind::Queue) {
        body[FORMER_ARGUMENTS] = former.clone();
    }

    let key = Key::of(kind, &object);
    definitions.insert(key.clone(), body);
    Ok(Some(key))
}

fn is_built_in(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

/// A virtual host's metadata. Fields that a version does not export stay absent, and are not compared.
pub fn vhost(object: &Value) -> Value {
    let field = |name: &str| [&object[name], &object["metadata"][name]].into_iter().find(|value| is_set(value));
    let fields = [
        ("description", field("description").map(|text| text.as_str().unwrap_or_default().into())),
        ("tags", field("tags").map(tags).or_else(|| object["metadata"].is_object().then(|| json!([])))),
        ("default_queue_type", field("default_queue_type").and_then(queue_type).map(Value::from)),
        ("protected_from_deletion", field("protected_from_deletion").cloned()),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn policy(object: &Value) -> Result<Value, Invalid> {
    Ok(json!({
        "pattern": object["pattern"],
        "apply-to": or(&object["apply-to"], "all"),
        "priority": or(&object["priority"], 0),
        "definition": table(&object["definition"])?,
    }))
}

fn is_set(value: &Value) -> bool {
    !value.is_null() && value != "undefined"
}

fn or(value: &Value, default: impl Into<Value>) -> Value {
    if is_set(value) { value.clone() } else { default.into() }
}

fn table(value: &Value) -> Result<Value, Invalid> {
    match value {
        Value::Object(_) => Ok(value.clone()),
        _ if !is_set(value) || *value == json!([]) => Ok(json!({})),
        _ => Err(Invalid),
    }
}

/// Tags are a list, or before 3.9 a comma-separated string.
fn tags(value: &Value) -> Value {
    let listed = value.as_array().into_iter().flatten().filter_map(Value::as_str);
    let joined = value.as_str().into_iter().flat_map(|text| text.split(',')).map(str::trim);
    let mut seen = std::collections::BTreeSet::new();
    listed.chain(joined).filter(|tag| !tag.is_empty() && seen.insert(*tag)).collect()
}

/// Some versions name the type's module, such as `rabbit_quorum_queue`.
fn queue_type(value: &Value) -> Option<&str> {
    let name = value.as_str().filter(|name| !matches!(*name, "" | "undefined"))?;
    Some(name.strip_prefix("rabbit_").and_then(|name| name.strip_suffix("_queue")).unwrap_or(name))
}
