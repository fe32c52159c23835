//! Protection of queues from deletion.

use serde_json::Value;
use warren_metastore::projections::Applied;
use warren_metastore::records::Definition;

/// The policy key.
pub const PROTECTION_KEY: &str = "protected-from-deletion";

/// Whether an [effective definition](super::merged) protects its queues.
pub(super) fn protects(policies: &Definition) -> bool {
    policies.get(PROTECTION_KEY) == Some(&Value::Bool(true))
}

/// The name of the policy that protects a queue from deletion, if there is one.
pub fn protector(applied: &Applied) -> Option<String> {
    let mut policies = applied.operator_policy.iter().chain(&applied.policy);
    let decisive = policies.find(|policy| policy.definition.contains_key(PROTECTION_KEY))?;
    protects(&decisive.definition).then(|| decisive.name.to_string())
}
