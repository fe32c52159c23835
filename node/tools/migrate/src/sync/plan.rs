//! Decides which of the source's objects to write. Objects that match are never written again.

use serde_json::{Value, json};

use crate::definitions::{Definitions, Key, Kind, diff, is_generated_name, password_hash};
use crate::error::{Error, Result};
use crate::report::Report;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OnConflict {
    /// Change nothing
    Refuse,
    /// Keep the target's object
    Skip,
    /// Take the source's object; a queue must be empty and unused
    Replace,
}

pub struct Plan<'a> {
    pub(super) source: &'a Definitions,
    pub(super) target: &'a Definitions,
    pub(super) writes: Vec<(&'a Key, &'a Value)>,
}

impl<'a> Plan<'a> {
    /// Plans the writes. `is_synced` says whether a target object is an earlier copy of the source's, which may be
    /// replaced without a conflict.
    pub fn new(
        source: &'a Definitions,
        target: &'a Definitions,
        on_conflict: OnConflict,
        is_synced: impl Fn(&Key, &Value) -> bool,
        report: &mut Report,
    ) -> Result<Self> {
        let mut writes = Vec::new();
        let mut conflicts = 0;
        let may_replace =
            |key, found| on_conflict == OnConflict::Replace || is_synced(key, found) || is_factory_default(key, found);
        for (key, wanted) in source {
            match target.get(key) {
                Some(found) if diff::matches(key, wanted, found) => {}
                Some(found) if !may_replace(key, found) => {
                    report.warn(format!("conflict: {}", diff::describe(key, wanted, found)));
                    conflicts += 1;
                }
                _ => writes.push((key, wanted)),
            }
        }
        if conflicts > 0 && on_conflict == OnConflict::Refuse {
            return Err(Error::Conflicts(conflicts));
        }
        Ok(Plan { source, target, writes })
    }

    /// A line for each write, in the form of a diff.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.writes.iter().map(|(key, wanted)| match self.target.get(key) {
            Some(found) => format!("~ {}", diff::describe(key, wanted, found)),
            None => format!("+ {key}"),
        })
    }
}

/// Whether the object is as a first boot creates it. Such an object may be replaced, since otherwise every import into
/// a new cluster would conflict.
fn is_factory_default(key: &Key, body: &Value) -> bool {
    let fields = key.fields();
    match (key.kind, fields["name"].as_str()) {
        (Kind::User, Some("guest")) => {
            body["tags"] == json!(["administrator"])
                && body["limits"] == json!({})
                && password_hash(body).is_some_and(|hash| hash.is_of(b"guest"))
        }
        (Kind::Vhost, Some("/")) => *body == json!({"description": "", "tags": []}),
        (Kind::Permission, _) => {
            key.with(body) == json!({"vhost": "/", "user": "guest", "configure": ".*", "write": ".*", "read": ".*"})
        }
        _ => is_generated_name(key, body),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use warren_auth::PasswordHash;
    use warren_metastore::records::HashingAlgorithm;

    use super::*;

    #[test]
    fn a_guest_is_replaceable_with_any_hash_of_its_first_password_and_with_no_other() {
        let key = Key::of(Kind::User, &json!({"name": "guest"}));
        for &algorithm in HashingAlgorithm::KNOWN {
            let is_replaceable = |password: &str| {
                let hash = STANDARD.encode(PasswordHash::compute(algorithm, password.as_bytes()).bytes);
                let mut guest = json!({"tags": ["administrator"], "limits": {}, "password_hash": hash});
                guest["hashing_algorithm"] = algorithm.name().into();
                is_factory_default(&key, &guest)
            };
            assert_eq!(["guest", "changed"].map(is_replaceable), [true, false], "{algorithm:?}");
        }
    }
}
