//! Compares a backup with the cluster that it is restored into, above all their users and permissions.
//!
//! A backup has the users of its day. In a cluster that has been in use since, they would bring back deleted users, old
//! passwords and withdrawn permissions. So only a new cluster gets them unasked.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use warren_metastore::records::HashingAlgorithm;

use crate::definitions::Definitions;
use crate::protocol::Operation;
use crate::protocol::answers::Survey;
use crate::{Link, Result};

/// A section of the definitions that grants access.
struct Section {
    name: &'static str,
    /// The fields that identify an entry, each with the words that introduce it in a notice.
    key: &'static [(&'static str, &'static str)],
    values: &'static [&'static str],
}

const SECTIONS: [Section; 3] = [
    Section { name: "users", key: &[("name", "user")], values: &["password_hash", "tags", "limits"] },
    Section {
        name: "permissions",
        key: &[("user", "the permissions of user"), ("vhost", "in virtual host")],
        values: &["configure", "write", "read"],
    },
    Section {
        name: "topic_permissions",
        key: &[("user", "the topic permissions of user"), ("exchange", "on exchange"), ("vhost", "in virtual host")],
        values: &["write", "read"],
    },
];

impl Section {
    fn describe(&self, entry: &Value) -> String {
        Vec::from_iter(self.key.iter().map(|(field, words)| format!("{words} {}", entry[field]))).join(" ")
    }
}

/// The cluster that a backup is to be restored into.
pub struct Target {
    id: Option<String>,
    definitions: Definitions,
}

impl Target {
    pub fn read(link: &dyn Link, survey: &Survey) -> Result<Self> {
        let mut text = String::new();
        link.scan_catalog(Operation::Catalog, &mut |part, _| {
            text.push_str(&part.definitions);
            Ok(())
        })?;
        let definitions = Definitions(serde_json::from_str(&text).map_err(warren_management::Error::internal)?);
        Ok(Target { id: survey.cluster.clone(), definitions })
    }

    /// Whether this cluster has no queue and at most one user, and has not made the backup. `id` and `name` belong to the
    /// backup's cluster. The names are compared only if either cluster's id is unknown.
    pub fn is_new(&self, id: Option<&str>, name: &str) -> bool {
        let is_origin = match id.zip(self.id.as_deref()) {
            Some((origin, own)) => origin == own,
            None => name == self.definitions.cluster_name(),
        };
        !is_origin && self.definitions.list("queues").is_empty() && self.definitions.list("users").len() <= 1
    }

    /// Whether the cluster has this entry of the section `parameters`, with the same value.
    pub fn has_parameter(&self, parameter: &Value) -> bool {
        self.definitions.list("parameters").contains(parameter)
    }

    /// Takes the users and permissions out of `backup`. Returns a notice for each that would have changed the cluster.
    pub fn leave_alone(&self, backup: &mut Definitions) -> Vec<String> {
        let mut notices = Vec::new();
        for section in &SECTIONS {
            let existing = self.definitions.list(section.name).iter();
            let existing: BTreeMap<String, &Value> = existing.map(|entry| (section.describe(entry), entry)).collect();

            for entry in backup.remove(section.name, &|_| true) {
                let what = section.describe(&entry);
                let Some(current) = existing.get(&what) else {
                    notices.push(format!("did not restore {what}, which only the backup has"));
                    continue;
                };
                let fields: Vec<&str> =
                    section.values.iter().copied().filter(|of| differs(of, &entry[of], &current[of])).collect();
                if !fields.is_empty() {
                    notices
                        .push(format!("did not restore {what}, which the backup has with other {}", fields.join(", ")));
                }
            }
        }

        if !notices.is_empty() {
            notices.push(
                "the cluster is not new, so its users and permissions stay as they are; to restore those of the backup, \
                 repeat the restore with --users"
                    .to_owned(),
            );
        }
        notices
    }
}

/// A login may have hashed the same password again, which keeps its salt.
fn differs(field: &str, saved: &Value, current: &Value) -> bool {
    let bytes = |hash: &Value| STANDARD.decode(hash.as_str().unwrap_or_default()).unwrap_or_default();
    let is_rehashed = || HashingAlgorithm::share_pbkdf2_salt(&bytes(saved), &bytes(current));
    saved != current && !(field == "password_hash" && is_rehashed())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definitions(document: Value) -> Definitions {
        Definitions(serde_json::from_value(document).unwrap())
    }

    fn target(users: &[&str], queues: &[&str]) -> Target {
        let named = |names: &[&str]| Vec::from_iter(names.iter().map(|name| json!({"name": name})));
        let document = json!({"original_cluster_name": "prod", "users": named(users), "queues": named(queues)});
        Target { id: Some("own".to_owned()), definitions: definitions(document) }
    }

    #[test]
    fn only_another_cluster_without_queues_and_further_users_is_new() {
        assert!(target(&["guest"], &[]).is_new(Some("other"), "prod"));
        assert!(!target(&["guest"], &[]).is_new(Some("own"), "renamed"));
        assert!(!target(&["guest"], &["orders"]).is_new(Some("other"), "old"));
        assert!(!target(&["guest", "app"], &[]).is_new(Some("other"), "old"));
    }

    #[test]
    fn a_backup_without_an_id_belongs_to_the_cluster_of_its_name() {
        assert!(target(&["guest"], &[]).is_new(None, "old"));
        assert!(!target(&["guest"], &[]).is_new(None, "prod"));
    }

    #[test]
    fn only_the_entries_that_differ_are_named_and_none_is_restored() {
        let mut backup = definitions(json!({
            "users": [{"name": "guest"}, {"name": "app", "tags": ["administrator"]}, {"name": "leaver"}],
            "permissions": [{"user": "app", "vhost": "/", "read": ".*"}],
            "topic_permissions": [{"user": "app", "vhost": "/", "exchange": "x", "read": ".*"}],
            "queues": [{"name": "orders"}],
        }));
        let notices = target(&["guest", "app"], &[]).leave_alone(&mut backup);

        let named = [
            r#"user "app", which the backup has with other tags"#,
            r#"user "leaver""#,
            "permissions",
            "topic",
            "--users",
        ];
        assert_eq!(notices.len(), named.len(), "{notices:?}");
        assert!(notices.iter().zip(named).all(|(notice, part)| notice.contains(part)), "{notices:?}");
        assert!(SECTIONS.iter().all(|section| backup.list(section.name).is_empty()));
        assert_eq!(backup.list("queues").len(), 1);
    }
}
