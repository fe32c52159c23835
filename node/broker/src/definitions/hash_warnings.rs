//! Says which password hashes of an export RabbitMQ may be unable to verify.

use serde::Deserialize;
use warren_metastore::projections::View;
use warren_metastore::records::HashingAlgorithm;

use super::document;

const OLD_RABBITMQ: &str = "some users have PBKDF2 password hashes, which RabbitMQ before 4.4 cannot read; \
    for such a broker, set password_hashing_module = rabbit_password_hashing_sha256 and set their passwords again";

/// What the user of an export has to know about its hashes.
#[derive(Debug, Default)]
pub struct HashWarnings {
    has_pbkdf2: bool,
    /// The users whose PBKDF2 hashes have no recorded rounds.
    unconfirmed: Vec<String>,
}

impl HashWarnings {
    /// For an export of all definitions.
    pub fn of_cluster(view: &View) -> Self {
        let mut warnings = HashWarnings::default();
        for user in view.users().filter(|user| !user.password_hash.is_empty()) {
            warnings.add(&user.name, user.hashing_algorithm, user.password_rounds.is_some());
        }
        warnings.unconfirmed.sort();
        warnings
    }

    /// For the text of an export, which may come from a node of an earlier release.
    pub fn of_export(text: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Export {
            users: Vec<document::User>,
        }

        let mut warnings = HashWarnings::default();
        for user in serde_json::from_str::<Export>(text)?.users {
            let has_hash = user.password_hash.is_some_and(|hash| !hash.is_empty());
            let algorithm = user.hashing_algorithm.as_deref().and_then(HashingAlgorithm::from_name);
            if let Some(algorithm) = algorithm.filter(|_| has_hash) {
                warnings.add(&user.name, algorithm, user.warren_password_rounds.is_some());
            }
        }
        Ok(warnings)
    }

    fn add(&mut self, name: &str, algorithm: HashingAlgorithm, has_rounds: bool) {
        if algorithm == HashingAlgorithm::PBKDF2_SHA256 {
            self.has_pbkdf2 = true;
            self.unconfirmed.extend((!has_rounds).then(|| name.to_owned()));
        }
    }

    /// One line for each warning. The users beyond `max_bytes` of names are only counted.
    pub fn lines(&self, max_bytes: usize) -> Vec<String> {
        let mut lines = Vec::from_iter(self.has_pbkdf2.then(|| OLD_RABBITMQ.to_owned()));
        if self.unconfirmed.is_empty() {
            return lines;
        }

        let mut bytes = 0;
        let quoted = self.unconfirmed.iter().map(|name| format!("'{}'", name.escape_debug()));
        let mut names = Vec::from_iter(quoted.take_while(|name| {
            bytes += name.len() + ", ".len();
            bytes <= max_bytes
        }));
        let more = self.unconfirmed.len() - names.len();
        names.extend((more > 0).then(|| format!("and {more} more, which `warren ctl export_definitions` names")));

        lines.push(format!(
            "no RabbitMQ can verify a PBKDF2 hash that Warren made without the feature flag warren_0.11.0, and these users \
             may have one: {}; enable that flag, and let them log in once or set their passwords again",
            names.join(", ")
        ));
        lines
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_users_with_a_pbkdf2_hash_of_unknown_rounds_are_named() {
        let pbkdf2 = HashingAlgorithm::PBKDF2_SHA256.name();
        let export = json!({"users": [
            {"name": "old", "password_hash": "AA==", "hashing_algorithm": pbkdf2},
            {"name": "older", "password_hash": "AA==", "hashing_algorithm": pbkdf2},
            {"name": "new", "password_hash": "AA==", "hashing_algorithm": pbkdf2, "warren_password_rounds": 600_000},
            {"name": "fast", "password_hash": "AA==", "hashing_algorithm": HashingAlgorithm::Sha256.name()},
            {"name": "none", "password_hash": "", "hashing_algorithm": pbkdf2},
        ]});
        let warnings = HashWarnings::of_export(&export.to_string()).unwrap();
        assert!(warnings.lines(usize::MAX)[1].contains("one: 'old', 'older';"));
        assert!(warnings.lines(10)[1].contains("one: 'old', and 1 more"));
    }
}
