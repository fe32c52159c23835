//! Names the queues that get another policy in the target.
//!
//! Among matching policies of equal priority, Warren takes the first by name and RabbitMQ any. So equal definitions
//! can still give a queue another time to live or limit, and only the brokers' own listings show it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Cutover;
use crate::api::{name_of, text};
use crate::error::Result;
use crate::report::some_of;
use crate::transfer::show;

impl Cutover<'_, '_> {
    /// One warning for each change of policies among the source's `queues`.
    pub(super) fn changed_policies(&self, queues: &[Value]) -> Result<Vec<String>> {
        let targets = self.target.api.queues()?;
        let targets: BTreeMap<_, _> = targets.iter().map(|queue| (name_of(queue), queue)).collect();
        let mut by_change: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for source in queues {
            let name = name_of(source);
            if let Some(change) = targets.get(&self.counterpart(&name)).and_then(|target| change(source, target)) {
                by_change.entry(change).or_default().push(show(&name));
            }
        }

        let warning = |(change, names): (String, Vec<String>)| {
            Some(format!(
                "these queues have {change}; if the priorities are equal, raise that of the policy that should apply: {}",
                some_of(&names)?
            ))
        };
        Ok(by_change.into_iter().filter_map(warning).collect())
    }
}

/// Describes how a queue's policies differ between the clusters, if that changes what they set.
fn change(source: &Value, target: &Value) -> Option<String> {
    if settings(source)? == settings(target)? {
        return None;
    }

    let mut changes = Vec::new();
    for (field, kind) in [("policy", "policy"), ("operator_policy", "operator policy")] {
        let [old, new] = [source, target].map(|queue| match text(queue, field) {
            "" => format!("no {kind}"),
            name => format!("the {kind} {name:?}"),
        });
        changes.extend((old != new).then(|| format!("{old} in the source and {new} in the target")));
    }
    (!changes.is_empty()).then(|| changes.join(", and "))
}

/// What a queue's policies set, apart from the mirroring that `--mirrored-to` removes on purpose. `None` if RabbitMQ
/// has no statistics of the queue yet.
fn settings(queue: &Value) -> Option<BTreeMap<&String, &Value>> {
    // RabbitMQ may list an empty definition as an array.
    let definition = queue.get("effective_policy_definition")?.as_object();
    Some(definition.into_iter().flatten().filter(|(key, _)| !key.starts_with("ha-")).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn queue(field: &str, name: &str, key: &str) -> Value {
        json!({field: name, "effective_policy_definition": {key: 5}})
    }

    #[test]
    fn another_policy_or_operator_policy_is_named() {
        assert_eq!(
            change(&queue("policy", "b", "message-ttl"), &queue("policy", "a", "max-length")).unwrap(),
            r#"the policy "b" in the source and the policy "a" in the target"#
        );
        assert_eq!(
            change(&json!({"effective_policy_definition": []}), &queue("operator_policy", "a", "expires")).unwrap(),
            r#"no operator policy in the source and the operator policy "a" in the target"#
        );
    }

    #[test]
    fn equal_settings_removed_mirroring_and_missing_statistics_are_no_change() {
        let target = queue("policy", "a", "expires");
        assert_eq!(change(&queue("policy", "b", "expires"), &target), None);
        assert_eq!(change(&queue("policy", "ha", "ha-params"), &json!({"effective_policy_definition": {}})), None);
        assert_eq!(change(&json!({"name": "new"}), &target), None);
    }
}
