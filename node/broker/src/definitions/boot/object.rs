//! One object of a document, and the fingerprints by which a later boot recognises it.

use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::definitions::document::{self, Document};
use crate::operations::policy::OPERATOR_POLICY;

/// The variants are in the order of an import, in which each kind follows those that it refers to.
#[derive(Debug, Clone, Serialize)]
pub(super) enum Object {
    User(document::User),
    Vhost(document::Vhost),
    Permission(document::Permission),
    Exchange(document::Exchange),
    TopicPermission(document::TopicPermission),
    GlobalParameter(document::GlobalParameter),
    Policy(document::Policy),
    Parameter(document::Parameter),
    Queue(document::Queue),
    Binding(document::Binding),
}

impl Object {
    /// A document's objects, in the order of an import.
    pub fn all(document: Document) -> Vec<Object> {
        let mut all = Vec::new();
        all.extend(document.users.into_iter().map(Object::User));
        all.extend(document.vhosts.into_iter().map(Object::Vhost));
        all.extend(document.permissions.into_iter().map(Object::Permission));
        all.extend(document.exchanges.into_iter().map(Object::Exchange));
        all.extend(document.topic_permissions.into_iter().map(Object::TopicPermission));
        all.extend(document.global_parameters.into_iter().map(Object::GlobalParameter));
        all.extend(document.policies.into_iter().map(Object::Policy));
        all.extend(document.parameters.into_iter().map(Object::Parameter));
        all.extend(document.queues.into_iter().map(Object::Queue));
        all.extend(document.bindings.into_iter().map(Object::Binding));
        all
    }

    /// The document that has these objects.
    pub fn document<'a>(objects: impl Iterator<Item = &'a Object>) -> Document {
        let mut document = Document::default();
        for object in objects {
            match object.clone() {
                Object::User(of) => document.users.push(of),
                Object::Vhost(of) => document.vhosts.push(of),
                Object::Permission(of) => document.permissions.push(of),
                Object::Exchange(of) => document.exchanges.push(of),
                Object::TopicPermission(of) => document.topic_permissions.push(of),
                Object::GlobalParameter(of) => document.global_parameters.push(of),
                Object::Policy(of) => document.policies.push(of),
                Object::Parameter(of) => document.parameters.push(of),
                Object::Queue(of) => document.queues.push(of),
                Object::Binding(of) => document.bindings.push(of),
            }
        }
        document
    }

    /// Identifies the object with all its values, whatever the layout of its file.
    pub fn fingerprint(&self) -> u64 {
        let mut value = json!(self);
        // Leave out the absent fields, so that a field which a later release adds changes no fingerprint.
        let objects = value.as_object_mut().into_iter().flat_map(|variant| variant.values_mut());
        objects.filter_map(Value::as_object_mut).for_each(|fields| fields.retain(|_, value| !value.is_null()));
        fingerprint(value)
    }

    /// The [fingerprint](Self::fingerprint), and those of a user's [parts](user_parts).
    pub fn fingerprints(&self) -> impl Iterator<Item = u64> + use<> {
        let parts = if let Object::User(user) = self { Some(user_parts(user)) } else { None };
        std::iter::once(self.fingerprint()).chain(parts.into_iter().flatten())
    }

    /// Identifies what the object overwrites. `None` for the kinds of which an import keeps the existing one.
    pub fn identity(&self) -> Option<u64> {
        let names = match self {
            Object::User(of) => json!(["user", of.name]),
            Object::Vhost(of) => json!(["vhost", of.name]),
            Object::Permission(of) => json!(["permission", of.vhost, of.user]),
            Object::TopicPermission(of) => json!(["topic permission", of.vhost, of.user, of.exchange]),
            Object::GlobalParameter(of) => json!(["global parameter", of.name]),
            Object::Policy(of) => json!(["policy", of.vhost, of.name]),
            Object::Parameter(of) => json!(["parameter", of.vhost, of.component, of.name]),
            Object::Exchange(_) | Object::Queue(_) | Object::Binding(_) => return None,
        };
        Some(fingerprint(names))
    }

    /// If it is a policy or an operator policy: which of the two, its virtual host and its name.
    pub fn as_policy(&self) -> Option<(&'static str, &str, &str)> {
        match self {
            Object::Policy(of) => Some((POLICY, &of.vhost, &of.name)),
            Object::Parameter(of) if of.component == OPERATOR_POLICY => Some((OPERATOR, &of.vhost, &of.name)),
            _ => None,
        }
    }
}

pub(super) const POLICY: &str = "policy";
pub(super) const OPERATOR: &str = "operator policy";

/// The fingerprints of a user's password, tags and limits. Commands change each of them alone, so a new tag in the file
/// must not bring an old password back.
fn user_parts(of: &document::User) -> [u64; 3] {
    [
        json!(["password", of.name, of.password, of.password_hash, of.hashing_algorithm]),
        json!(["tags", of.name, of.tags]),
        json!(["limits", of.name, of.limits]),
    ]
    .map(fingerprint)
}

fn fingerprint(mut value: Value) -> u64 {
    value.sort_all_objects();
    Sha256::digest(value.to_string()).iter().take(8).fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint_of(policy: &str) -> u64 {
        Object::all(Document::parse(format!(r#"{{"policies": [{policy}]}}"#).as_bytes()).unwrap())[0].fingerprint()
    }

    #[test]
    fn a_fingerprint_depends_on_the_values_and_not_on_their_order() {
        let first = fingerprint_of(r#"{"name": "p", "definition": {"max-length": 1, "expires": 2}}"#);
        assert_eq!(first, fingerprint_of(r#"{"definition": {"expires": 2, "max-length": 1}, "name": "p"}"#));
        assert_ne!(first, fingerprint_of(r#"{"name": "p", "definition": {"max-length": 2, "expires": 2}}"#));
    }
}
