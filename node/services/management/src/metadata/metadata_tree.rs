//! This node's copy of the metadata tree, without secrets: one tree node, the nodes that match a pattern, and changes.

use std::time::Duration;

use serde_json::{Map, Value, json};
use warren_broker::{Broker, field_json};
use warren_metastore::records::{readable_fields, record_name};
use warren_metastore::subscription::{Compacted, Event};
use warren_metastore::tree::{Component, Node, Path, Pattern, Step, Symbol};
use warren_proto::ids::Reference;

use crate::{Actor, Cause, Code, Error, Result};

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
    shown["fields"] = json!(fields(&path, node));
    shown["node"] = broker.name().into();
    shown["node_names"] = node_names(broker).into();
    shown["revision"] = view.applied().0.into();
    Ok(shown)
}

/// Parses a path pattern. A pattern that does not begin with `/` is relative to `/:warren`, which holds the records.
pub fn pattern(text: &str) -> Result<Pattern> {
    let base = Symbol::new("warren").map(|word| Step::Literal(Component::Symbol(word)));
    Pattern::parse(text, &Pattern::new(base.into_iter().collect()))
        .map_err(|error| Error::new(Code::Invalid, error.to_string()))
}

/// A page of the tree nodes that match `pattern`, with their records. It blocks while it walks the tree.
pub fn matches(broker: &Broker, actor: &Actor, pattern: &Pattern, offset: usize, limit: usize) -> Result<Value> {
    actor.require_administrator()?;
    broker.metadata().keep_changes();
    let view = broker.metadata().projections().load();

    let mut found = Vec::new();
    let mut seen = 0;
    view.tree().visit(pattern, &mut |at, node| {
        seen += 1;
        if seen > offset {
            let path = Path::new(at.to_vec());
            let mut shown = summary(&path, node);
            shown["fields"] = json!(fields(&path, node));
            found.push(shown);
        }
        found.len() <= limit
    });

    let has_more = found.len() > limit;
    found.truncate(limit);
    Ok(json!({"matches": found, "has_more": has_more, "node": broker.name(), "revision": view.applied().0}))
}

/// The changes after the revision `from` that match `pattern`, and the revision to go on from. It waits up to `timeout`
/// for a change. Without `from`, it returns the current revision at once.
#[warren_env::boxed]
pub async fn changes(
    broker: &Broker,
    actor: &Actor,
    pattern: &Pattern,
    from: Option<u64>,
    timeout: Duration,
) -> Result<Value> {
    actor.require_administrator()?;
    let compacted = |Compacted(Reference(floor))| {
        let text =
            format!("compacted: changes up to revision {floor} are not kept; read the tree, and watch from there");
        Error::because(Cause::Compacted, text)
    };
    let (events, revision) =
        broker.metadata().changes(pattern, from.map(Reference), timeout).await.map_err(compacted)?;
    Ok(json!({"revision": revision.0, "changes": events.iter().map(event).collect::<Value>()}))
}

fn event(event: &Event) -> Value {
    let what = match (&event.change.old, &event.change.new) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    let record = event.change.new_payload().or(event.change.old_payload()).and_then(record_name);
    json!({"revision": event.revision.0, "path": event.path.to_string(), "change": what, "record": record})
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
        "record": node.payload().and_then(record_name),
        "payload_bytes": node.payload().map(|payload| payload.bytes.len()),
        "payload_version": properties.payload_version,
        "child_list_version": properties.child_list_version,
        "child_list_length": properties.child_list_length,
        "create_revision": properties.create_revision.0,
        "mod_revision": properties.mod_revision.0,
    })
}

/// The readable fields of a tree node's record. The raw payload is never among them, since it may be a password's hash or
/// a retained message.
pub fn fields(path: &Path, node: &Node) -> Option<Map<String, Value>> {
    readable_fields(path, node.payload()?, field_json::encoded)
}
