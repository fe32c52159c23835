//! Validating, setting and clearing policies and operator policies.

use serde_json::Value;
use warren_cluster::events::Attributed;
use warren_cluster::feature_flags::{Feature, FeatureDenied};
use warren_metastore::machine::Write;
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{ApplyTo, OperatorPolicy, Policy, Unknown};
use warren_policy::{Kind, problems, term};

use super::{Parameters, SetError, name_fault, unrecognised, value_fault};
use crate::operations::{Actor, Denied};

/// A policy as it was requested, before validation.
#[derive(Debug, Clone)]
pub struct PolicySpec {
    /// The vhost.
    pub vhost: String,
    /// The name.
    pub name: String,
    /// A regular expression on names.
    pub pattern: String,
    /// The kind of objects that it applies to, by name.
    pub apply_to: String,
    /// See [`Policy::priority`].
    pub priority: i64,
    /// What it sets: an object.
    pub definition: Value,
}

impl PolicySpec {
    /// Runs the checks of a policy that need no cluster.
    pub fn validate(self, kind: Kind) -> Result<(), SetError> {
        checked(kind, self).map(drop)
    }
}

impl Parameters {
    /// Creates or replaces a policy or an operator policy. The caller has authorised and planned that, and `guard`
    /// aborts the write if the plan is outdated.
    pub(crate) async fn store_policy(
        &self,
        actor: &Actor,
        kind: Kind,
        spec: PolicySpec,
        guard: Write,
    ) -> Result<(), SetError> {
        let (policy, notes) = self.draft_policy(kind, spec)?;
        let vhost = policy.vhost.clone();
        let write = match kind {
            Kind::Policy => policy.set(),
            Kind::Operator => OperatorPolicy(policy.clone()).set(),
        };
        let written = self.metadata.write(guard.and(write)).by(actor.name()).await;
        written.map_err(|error| SetError::of_write(error, &vhost))?;

        for note in notes {
            tracing::warn!(policy = %policy.name, %vhost, "{note}");
        }
        tracing::info!(
            %actor, ?kind, policy = %policy.name, %vhost, pattern = policy.pattern, apply_to = policy.apply_to.name(), "a policy was set"
        );
        Ok(())
    }

    /// Validates a policy, and returns it as it would be stored, with the notes on its `ha-*` keys.
    pub fn draft_policy(&self, kind: Kind, spec: PolicySpec) -> Result<(Policy, Vec<&'static str>), SetError> {
        let policy = checked(kind, spec)?;
        self.must_exist(&policy.vhost)?;
        self.check_policy_size(&policy).map_err(|why| SetError::Invalid(vec![why.to_string()]))?;
        self.check_deprecated_keys(&policy).map_err(|why| SetError::Invalid(vec![why.to_string()]))?;

        let disabled =
            |why| SetError::Invalid(vec![format!("the ha-* keys are not recognised policy settings: {why}")]);
        let notes = self.check_mirroring(&policy.definition).map_err(disabled)?;
        Ok((policy, notes))
    }

    /// Refuses a policy that uses a deprecated feature that is denied.
    pub(crate) fn check_deprecated_keys(&self, policy: &Policy) -> Result<(), FeatureDenied> {
        match policy.definition.get("queue-master-locator") {
            Some(_) => self.flags.permits(Feature::QueueMasterLocator),
            None => Ok(()),
        }
    }

    /// Fails for `ha-*` keys that would not be honoured. Otherwise returns what an operator should know of them.
    pub fn check_mirroring(
        &self,
        definition: &warren_metastore::records::Definition,
    ) -> Result<Vec<&'static str>, warren_replication::mirroring::Disabled> {
        if warren_policy::uses_mirroring(definition) {
            warren_replication::mirroring::check_enabled(&self.flags, &self.metadata)?;
        }
        let nodes: Vec<_> = self.metadata.nodes().iter().map(|node| node.id).collect();
        Ok(warren_policy::mirroring_notes(definition, &nodes))
    }

    /// Removes a policy or an operator policy. The caller has authorised and planned the removal, and `guard` aborts
    /// the write if the plan is outdated.
    pub(crate) async fn remove_policy(
        &self,
        actor: &Actor,
        kind: Kind,
        vhost: &str,
        name: &str,
        guard: Write,
    ) -> Result<(), SetError> {
        let write = match kind {
            Kind::Policy => Policy::clear(vhost, name),
            Kind::Operator => OperatorPolicy::clear(vhost, name),
        };
        let written = self.metadata.write(guard.and(write)).by(actor.name()).await;
        written.map_err(|error| SetError::of_write(error, vhost))?;
        tracing::info!(%actor, ?kind, policy = name, vhost, "a policy was cleared");
        Ok(())
    }

    /// Fails if there is no such policy to clear.
    pub fn check_policy_exists(&self, kind: Kind, vhost: &str, name: &str) -> Result<(), SetError> {
        self.must_exist(vhost)?;
        let tree = self.metadata.tree();
        let exists = match kind {
            Kind::Policy => Policy::get(&tree, vhost, name).map(|policy| policy.is_some()),
            Kind::Operator => OperatorPolicy::get(&tree, vhost, name).map(|policy| policy.is_some()),
        };
        // A record that cannot be decoded still exists, and can be cleared.
        if exists.unwrap_or(true) { Ok(()) } else { Err(SetError::NotFound) }
    }

    pub(crate) async fn authorise_policy(&self, actor: &Actor, kind: Kind, vhost: &str) -> Result<(), Denied> {
        match kind {
            Kind::Policy => actor.require_policymaker(&self.metadata, vhost).await,
            Kind::Operator => actor.require_administrator(),
        }
    }
}

/// Validates a policy. The error lists every fault.
fn checked(kind: Kind, spec: PolicySpec) -> Result<Policy, SetError> {
    checked_except(kind, spec, &[])
}

/// [`checked`] that accepts any value for the keys in `kept`, which have no effect.
pub(crate) fn checked_except(kind: Kind, spec: PolicySpec, kept: &[&str]) -> Result<Policy, SetError> {
    let mut faults = Vec::new();
    faults.extend(name_fault(&spec.name));
    if let Some(fault) = ResourcePattern::fault(&spec.pattern) {
        faults.push(format!("pattern should be regular expression but is invalid: {fault}"));
    }

    let apply_to = ApplyTo::from_name(&spec.apply_to);
    match (&apply_to, kind) {
        (ApplyTo::Other(name), _) => faults.push(format!(
            "apply-to '{name}' unrecognised; should be one of: 'queues', 'classic_queues', 'quorum_queues', 'streams', \
             'qos0_queues', 'exchanges', or 'all'"
        )),
        (ApplyTo::Exchanges, Kind::Operator) => {
            tracing::warn!(policy = spec.name, vhost = spec.vhost, "operator policies have no effect on exchanges");
        }
        _ => {}
    }

    // A definition that has only keys from `kept` must not be refused as empty.
    let mut effective = spec.definition.clone();
    let only_kept = match &mut effective {
        Value::Object(keys) if !keys.is_empty() => {
            keys.retain(|key, _| !kept.contains(&key.as_str()));
            keys.is_empty()
        }
        _ => false,
    };
    if !only_kept {
        faults.extend(problems(kind, &effective));
    }
    faults.extend(value_fault("definition", &spec.definition));

    let definition = match spec.definition {
        Value::Object(definition) if faults.is_empty() => definition,
        _ => return Err(SetError::Invalid(faults)),
    };
    let vhost = spec.vhost.into();
    let name = spec.name.into();
    let unknown = Unknown::default();
    Ok(Policy { vhost, name, pattern: spec.pattern, apply_to, priority: spec.priority, definition, unknown })
}

/// An operator policy written as a parameter.
pub fn operator_policy(vhost: &str, name: &str, value: &Value) -> Result<PolicySpec, SetError> {
    let Value::Object(fields) = value else {
        return Err(SetError::Invalid(vec![format!("{name} not a list {}", term(value))]));
    };

    let mut faults = Vec::new();
    for key in ["pattern", "definition", "priority"].iter().filter(|key| !fields.contains_key(**key)) {
        faults.push(format!("Key \"{key}\" not found in {name}"));
    }
    faults.extend(unrecognised(name, fields, &["pattern", "definition", "priority", "apply-to"]));

    let mut text = |key: &str, default: &str| match fields.get(key) {
        None => default.to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => {
            faults.push(format!("{key} should be a binary but was {}", term(other)));
            String::new()
        }
    };
    let pattern = text("pattern", "");
    let apply_to = text("apply-to", "all");
    let priority = fields.get("priority").unwrap_or(&Value::Null);
    if !priority.is_i64() && fields.contains_key("priority") {
        faults.push(format!("priority should be a number, actually was {}", term(priority)));
    }
    if !faults.is_empty() {
        return Err(SetError::Invalid(faults));
    }

    Ok(PolicySpec {
        vhost: vhost.to_owned(),
        name: name.to_owned(),
        pattern,
        apply_to,
        priority: priority.as_i64().unwrap_or_default(),
        definition: fields.get("definition").cloned().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::operations::policy::MAX_VALUE;

    fn spec() -> PolicySpec {
        PolicySpec {
            vhost: "/".to_owned(),
            name: "p".to_owned(),
            pattern: "^a".to_owned(),
            apply_to: "queues".to_owned(),
            priority: 3,
            definition: json!({"max-length": 5}),
        }
    }

    fn faults(result: Result<Policy, SetError>) -> Vec<String> {
        match result {
            Err(SetError::Invalid(faults)) => faults,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn everything_that_is_wrong_is_told_at_once() {
        assert_eq!(checked(Kind::Policy, spec()).unwrap().apply_to, ApplyTo::Queues);
        let wrong = PolicySpec {
            pattern: "[".to_owned(),
            apply_to: "messages".to_owned(),
            definition: json!({"max-length": "x", "foo": true}),
            ..spec()
        };
        let faults = faults(checked(Kind::Policy, wrong));
        assert_eq!(faults.len(), 4, "{faults:?}");
        assert!(faults[0].starts_with("pattern should be regular expression but is invalid: "), "{faults:?}");
        assert!(faults[1].starts_with("apply-to 'messages' unrecognised"), "{faults:?}");
        let error = SetError::Invalid(vec!["a".to_owned(), "b".to_owned()]);
        assert_eq!(error.to_string(), "Validation failed\n\na\nb");
    }

    #[test]
    fn names_patterns_and_definitions_are_bounded() {
        assert_eq!(faults(checked(Kind::Policy, PolicySpec { name: "n".repeat(256), ..spec() })).len(), 1);
        assert_eq!(faults(checked(Kind::Policy, PolicySpec { pattern: "n".repeat(1025), ..spec() })).len(), 1);
        let definition = json!({"dead-letter-routing-key": "k".repeat(MAX_VALUE)});
        assert_eq!(faults(checked(Kind::Policy, PolicySpec { definition, ..spec() })).len(), 1);
        for pattern in ["", ".*", "^(?!amq\\.)"] {
            assert!(checked(Kind::Policy, PolicySpec { pattern: pattern.to_owned(), ..spec() }).is_ok(), "{pattern}");
        }
    }

    #[test]
    fn operator_policies_are_for_queues_and_may_be_written_as_parameters() {
        let exchanges = PolicySpec { apply_to: "exchanges".to_owned(), ..spec() };
        assert!(checked(Kind::Policy, exchanges.clone()).is_ok());
        assert!(checked(Kind::Operator, exchanges).is_ok());
        let value = json!({"pattern": "^a", "priority": 3, "definition": {"max-length": 5}});
        let read = operator_policy("/", "p", &value).unwrap();
        assert_eq!((read.pattern.as_str(), read.priority, read.apply_to.as_str()), ("^a", 3, "all"));
        for wrong in [json!([]), json!({}), json!({"pattern": 1, "priority": "x", "definition": {}, "foo": 1})] {
            assert!(operator_policy("/", "p", &wrong).is_err(), "{wrong}");
        }
    }
}
