//! Differences between the source's definitions and the target's.

use serde_json::Value;

use super::mirroring::CLASSIC_TUNING;
use super::normalize::FORMER_ARGUMENTS;
use super::passwords::is_rehashed;
use super::transform::OBSOLETE_ARGUMENTS;
use super::{Definitions, Key, Kind};

/// Fields whose values are never shown. Parameters hold the URIs of shovels and upstreams.
const SECRET_FIELDS: [&str; 2] = ["password_hash", "value"];

/// Whether the target's object is as the source describes it.
pub fn matches(key: &Key, source: &Value, target: &Value) -> bool {
    differing(key.kind, source, target).next().is_none()
}

/// A line for each object that the target lacks (`+`) or has in another form (`~`).
pub fn unmatched<'a>(source: &'a Definitions, target: &'a Definitions) -> impl Iterator<Item = String> {
    source.iter().filter_map(|(key, wanted)| match target.get(key) {
        None => Some(format!("+ {key}")),
        Some(found) => (!matches(key, wanted, found)).then(|| format!("~ {}", describe(key, wanted, found))),
    })
}

/// The lines of [`unmatched`], then one for each object that only the target has (`-`).
pub fn all<'a>(source: &'a Definitions, target: &'a Definitions) -> impl Iterator<Item = String> {
    let extra = target.keys().filter(|key| !source.contains_key(key));
    unmatched(source, target).chain(extra.map(|key| format!("- {key}")))
}

pub fn describe(key: &Key, source: &Value, target: &Value) -> String {
    let fields = differing(key.kind, source, target).map(|field| {
        if SECRET_FIELDS.contains(&field) {
            format!("{field} differs")
        } else {
            format!("{field} is {} in the source, {} in the target", source[field], target[field])
        }
    });
    format!("{key}: {}", fields.collect::<Vec<_>>().join("; "))
}

/// Describes a queue that has other arguments in the target. Those that a migration itself drops do not count.
pub fn changed_arguments(key: &Key, source: &Value, target: &Value) -> Option<String> {
    let [old, new] = [source, target].map(|queue| {
        let mut arguments = without_type(&queue["arguments"]);
        arguments.retain(|name, _| !OBSOLETE_ARGUMENTS.iter().chain(&CLASSIC_TUNING).any(|dropped| dropped == name));
        Value::from(arguments)
    });
    (old != new).then(|| format!("the {key} has the arguments {new} in the target, but keeps {old} in the source"))
}

fn differing<'a>(kind: Kind, source: &'a Value, target: &'a Value) -> impl Iterator<Item = &'a str> {
    let fields = source.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    fields.filter(move |field| {
        let wanted = &source[field];
        let found = &target[field];
        match (kind, *field) {
            _ if wanted == found => false,
            // Ignore a binding's body: it has only the exact form of its key and arguments, which not every broker
            // exports.
            (Kind::Binding, _) => false,
            (Kind::User, "password_hash") => !is_rehashed(source, target),
            (Kind::Queue, FORMER_ARGUMENTS) => false,
            (Kind::Queue, "arguments") => without_type(wanted) != without_type(found),
            (Kind::Vhost, "protected_from_deletion") => (*wanted == true) != (*found == true),
            _ => true,
        }
    })
}

/// Brokers add `x-queue-type` as they see fit; the `type` field is compared instead.
fn without_type(arguments: &Value) -> serde_json::Map<String, Value> {
    let mut arguments = arguments.as_object().cloned().unwrap_or_default();
    arguments.remove("x-queue-type");
    arguments
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use serde_json::json;
    use warren_metastore::records::HashingAlgorithm;

    use super::*;

    #[test]
    fn a_rehash_is_no_difference_but_a_new_password_is() {
        let user = |salt: u8, key: u8| {
            let hash = BASE64_STANDARD.encode([&[salt; 16][..], &[key; 32]].concat());
            json!({"password_hash": hash, "hashing_algorithm": HashingAlgorithm::PBKDF2_SHA256.name()})
        };
        let key = Key::of(Kind::User, &json!({"name": "shop"}));
        assert!(matches(&key, &user(1, 1), &user(1, 2)));
        assert!(!matches(&key, &user(1, 1), &user(2, 2)));
    }
}
