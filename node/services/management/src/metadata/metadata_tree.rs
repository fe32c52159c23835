//! This node's copy of the metadata tree, one tree node at a time and without secrets.

use serde_json::{Map, Value, json};
use warren_broker::{Broker, field_json};
use warren_metastore::export;
use warren_metastore::records::{GlobalParameter, Parameter, Record, User, described};
use warren_metastore::tree::{Component, FieldValue, Node, Path, Pattern, Payload};

use crate::{Actor, Code, Error, Result};

const MASK: &str = "[redacted]";

/// Which children of a tree node to list.
#[derive(Debug, Clone, Copy)]
pub struct Children<'a> {
    /// Text that their names contain.
    pub containing: &'a str,
    /// How many of those to skip.
    pub offset: usize,
    /// How many to list at most.
    pub limit: usize,
}

/// The tree node at `path`, with its record, its versions and a page of its children. It blocks while it filters them.
pub fn browse(broker: &Broker, actor: &Actor, path: &str, page: Children<'_>) -> Result<Value> {
    actor.require_administrator()?;
    let pattern = Pattern::parse(path, &Pattern::new(Vec::new()))
        .map_err(|error| Error::new(Code::Invalid, format!("invalid path: {error}")))?;
    let path = pattern.as_path().ok_or_else(|| Error::new(Code::Invalid, "path must not have wildcards"))?;
    let view = broker.metadata().projections().load();
    let node = view.tree().node(&path).ok_or_else(|| Error::new(Code::NotFound, format!("{path} does not exist")))?;

    let matching =
        node.children().filter(|(name, _)| page.containing.is_empty() || label(name).contains(page.containing));
    let mut rest = matching.skip(page.offset);
    let children = rest.by_ref().take(page.limit).map(|(name, child)| summary(&path.child(name.clone()), child));

    let mut shown = summary(&path, node);
    shown["children"] = children.collect();
    shown["has_more"] = rest.next().is_some().into();
    shown["fields"] = json!(node.payload().and_then(fields));
    shown["node"] = broker.name().into();
    shown["node_names"] = node_names(broker).into();
    shown["revision"] = view.applied().0.into();
    Ok(shown)
}

/// The names of the cluster's nodes, by both forms that their ids have in the tree: in a field, and as a step of a path.
fn node_names(broker: &Broker) -> Map<String, Value> {
    let mut names = Map::new();
    for node in broker.metadata().nodes().iter() {
        for id in [node.id.0.to_string(), Component::name(node.id.0.to_be_bytes()).to_string()] {
            names.insert(id, node.name.to_string().into());
        }
    }
    names
}

/// A name without the escapes that it has in a path.
fn label(component: &Component) -> String {
    component.as_name().map_or_else(|| component.to_string(), |name| String::from_utf8_lossy(name).into_owned())
}

fn summary(path: &Path, node: &Node) -> Value {
    let properties = node.properties();
    json!({
        "path": path.to_string(),
        "name": path.last().map(label),
        "record": node.payload().and_then(described).map(|(record, _)| record),
        "payload_bytes": node.payload().map(|payload| payload.bytes.len()),
        "payload_version": properties.payload_version,
        "child_list_version": properties.child_list_version,
        "child_list_length": properties.child_list_length,
        "create_revision": properties.create_revision.0,
        "mod_revision": properties.mod_revision.0,
    })
}

/// The named fields of a record, with secrets masked. The raw payload is never shown, since it may be a password's hash
/// or a retained message.
fn fields(payload: &Payload) -> Option<Map<String, Value>> {
    let (_, named) = described(payload)?;
    let shown = named.into_iter().map(|(name, value)| match (name, value) {
        ("arguments", FieldValue::Bytes(table)) => (name.to_owned(), field_json::encoded(&table)),
        (_, value) => (name.to_owned(), export::json(&value)),
    });
    let mut fields: Map<String, Value> = shown.collect();

    // A parameter's value has no schema, so any part of it may be a secret.
    let secret = match payload.kind {
        User::KIND => "password_hash",
        Parameter::KIND | GlobalParameter::KIND => "value",
        _ => return Some(fields),
    };
    fields.insert(secret.to_owned(), MASK.into());
    Some(fields)
}
