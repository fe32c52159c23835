//! Selects the objects of the files that a boot has to apply.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use warren_metastore::projections::View;
use warren_metastore::records::User;

use super::entry::Entry;
use super::object::Object;
use super::record::Fingerprints;
use crate::definitions::document;

/// An object that is to be applied.
pub(super) struct Pending {
    /// Without the parts that have not changed.
    pub object: Object,
    /// The fingerprint of the object as the file has it.
    id: u64,
    /// What a boot [records](Entry::recorded) once the object is applied.
    pub fingerprints: Vec<u64>,
}

impl Pending {
    /// Identifies it in the list of skipped objects.
    pub fn id(&self) -> String {
        format!("{:016x}", self.id)
    }
}

/// For each file, the objects that are not `known`, and the transient ones that the cluster has lost.
pub(super) fn select(files: &[Vec<Entry>], known: &Fingerprints, view: &View) -> Vec<Vec<Pending>> {
    let entries = files.iter().flatten();
    let lost: BTreeSet<(&str, &str, &str)> = entries.filter_map(|entry| lost_transient(&entry.object, view)).collect();
    let is_lost = |object: &Object| match object {
        Object::Binding(of) => {
            let vhost = of.vhost.as_deref().unwrap_or_default();
            lost.contains(&("exchange", vhost, of.source.as_str()))
                || lost.contains(&(of.destination_type.as_str(), vhost, of.destination.as_str()))
        }
        other => lost_transient(other, view).is_some(),
    };

    // A later entry of the same name overrides an earlier one, so it is applied again when the earlier one changes.
    let mut overwritten = BTreeSet::new();
    let mut pending = |entry: &Entry| {
        let object = &entry.object;
        let known_parts = entry.known_parts(known);
        let identity = object.identity();
        let overrides = identity.is_some_and(|identity| overwritten.contains(&identity));
        if !overrides && !known_parts.contains(&false) && !is_lost(object) {
            return None;
        }
        overwritten.extend(identity);

        let id = object.fingerprint();
        let object = match object {
            Object::User(of) if !overrides => Object::User(changed_parts(of, &known_parts[1..], view)),
            other => other.clone(),
        };
        Some(Pending { object, id, fingerprints: entry.recorded().collect() })
    };
    files.iter().map(|entries| entries.iter().filter_map(&mut pending).collect()).collect()
}

/// The kind, virtual host and name of a queue or exchange that has ended by itself.
fn lost_transient<'a>(object: &'a Object, view: &View) -> Option<(&'static str, &'a str, &'a str)> {
    let (kind, vhost, name, is_transient) = match object {
        Object::Queue(of) => ("queue", &of.vhost, &of.name, of.durable == Some(false) || of.auto_delete),
        Object::Exchange(of) => ("exchange", &of.vhost, &of.name, of.durable == Some(false) || of.auto_delete),
        _ => return None,
    };
    let vhost = vhost.as_deref().filter(|_| is_transient)?;
    let existing = view.vhost(vhost)?;
    let is_missing = if kind == "queue" { existing.queue(name).is_none() } else { existing.exchange(name).is_none() };
    is_missing.then_some((kind, vhost, name.as_str()))
}

/// A user's entry that leaves an existing user's password, tags and limits alone unless the file has changed them.
fn changed_parts(of: &document::User, known_parts: &[bool], view: &View) -> document::User {
    let mut user = of.clone();
    let Ok(Some(existing)) = User::get(view.tree(), &of.name) else { return user };

    let &[keeps_password, keeps_tags, keeps_limits] = known_parts else { return user };
    if keeps_password {
        user.password = None;
        user.password_hash = None;
    }
    if keeps_tags {
        user.tags = json!(existing.tags);
    }
    if keeps_limits {
        user.limits = Value::Null;
    }
    user
}
