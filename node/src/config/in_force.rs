//! The keys in force with their values as they were written, for `environment`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::syntax::{Assignment, is_secret};
use super::{Problem, encrypted, keys};

/// The lines that take effect, over the defaults. It takes them before they are decrypted, and hides secrets.
pub(super) fn list(written: &[Assignment], warnings: &[Problem]) -> BTreeMap<String, Value> {
    let has_effect = |line: &&Assignment| {
        let name = Some(line.name());
        keys::find(&line.key).is_some() && !warnings.iter().any(|warning| warning.ignored_key == name)
    };
    let defaults = keys::all().flat_map(|row| row.names_with_default().into_iter().map(|key| shown(&key, row.default)));
    defaults.chain(written.iter().filter(has_effect).map(|line| shown(&line.name(), &line.value))).collect()
}

fn shown(key: &str, text: &str) -> (String, Value) {
    // Operators name the parameters of an identity provider's endpoints, so any of them may be a secret.
    let value = if is_secret(key, text) || text.starts_with(encrypted::PREFIX) || key.contains("_params.") {
        "[redacted]".into()
    } else {
        text.parse().ok().filter(|value: &Value| value.is_boolean() || value.is_u64()).unwrap_or_else(|| text.into())
    };
    (key.to_owned(), value)
}
