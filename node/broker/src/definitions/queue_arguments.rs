//! What definitions say about queues whose arguments have changed, or are to change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use warren_cluster::metadata::Metadata;
use warren_metastore::field_json::{self, NotATable};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::Queue;
use warren_proto::table::{FieldTable, FieldValue};

use super::unsupported::queue_type;
use super::{Document, document};
use crate::operations::admin::arguments::MAX_FORMER_SETS;
use crate::operations::arguments::drop_undefined_type;

/// The field `warren_former_arguments` cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("its warren_former_arguments are not a list of at most {MAX_FORMER_SETS} tables")]
pub struct InvalidFormerSets;

/// A queue's former sets of arguments, as exports and listings have them.
pub fn former_sets(queue: &Queue) -> Vec<Value> {
    queue.former_arguments().iter().map(|set| field_json::encoded(set)).collect()
}

/// Gives a new queue the sets in its field `warren_former_arguments`.
pub fn with_former_sets(queue: Queue, sets: &Value) -> Result<Queue, InvalidFormerSets> {
    if sets.is_null() {
        return Ok(queue);
    }

    let sets = sets.as_array().filter(|sets| sets.len() <= MAX_FORMER_SETS).ok_or(InvalidFormerSets)?;
    let encode = |set| field_json::table(set).map(|table| table.to_bytes().to_vec()).map_err(|_| InvalidFormerSets);
    Ok(queue.with_former_arguments(sets.iter().map(encode).collect::<Result<_, _>>()?))
}

/// A queue, with the arguments to set. An argument with a void value is to be removed.
pub(super) type Patch = (Arc<QueueTarget>, FieldTable);
/// Patches by virtual host.
pub(super) type Patches = BTreeMap<Arc<str>, Vec<Patch>>;

/// The existing queues to which a document gives other arguments, each with the values that differ. An argument that
/// the document lacks is void.
pub(super) fn differences(document: &Document, metadata: &Metadata) -> Result<Patches, NotATable> {
    let mut found = Patches::new();
    let mut seen = BTreeSet::new();
    // An import leaves out queues with reserved names.
    for of in document.queues.iter().filter(|queue| !queue.name.starts_with("amq.")) {
        let Some(queue) = metadata.queue_target(of.vhost.as_deref().unwrap_or_default(), &of.name) else { continue };
        let patch = difference(of, &queue.record())?;
        // If the document lists a queue twice, the first entry wins, as it does for a new queue.
        if seen.insert(queue.group) && !patch.is_empty() {
            found.entry(Arc::clone(&queue.vhost)).or_default().push((queue, patch));
        }
    }
    Ok(found)
}

/// The part of a document that can only change arguments: the queues that exist already.
pub fn existing_queues(document: Document, metadata: &Metadata) -> Document {
    let exists = |of: &document::Queue| metadata.queue(of.vhost.as_deref().unwrap_or_default(), &of.name).is_some();
    Document { queues: document.queues.into_iter().filter(exists).collect(), ..Document::default() }
}

fn difference(of: &document::Queue, queue: &Queue) -> Result<FieldTable, NotATable> {
    let current = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
    let mut wanted = field_json::table(&of.arguments)?;
    drop_undefined_type(&mut wanted);
    let mut patch = FieldTable::new();

    // A document may give the type as an argument, as a field, or not at all.
    let kind = wanted.get("x-queue-type").and_then(FieldValue::as_str).or(of.kind.as_deref()).map(queue_type);
    if let Some(other) = kind.filter(|kind| *kind != queue.kind.name()) {
        patch.set("x-queue-type", other);
    }

    // Compare values as JSON, which has lost some of their types.
    for (name, _) in current.iter().chain(wanted.iter()).filter(|(name, _)| *name != "x-queue-type") {
        if current.get(name).map(field_json::value) != wanted.get(name).map(field_json::value) {
            patch.set(name, wanted.get(name).cloned().unwrap_or(FieldValue::Void));
        }
    }
    Ok(patch)
}
