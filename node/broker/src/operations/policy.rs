//! Setting and clearing policies and runtime parameters.

use std::sync::{Arc, OnceLock, Weak};

use serde_json::{Map, Value};
use warren_cluster::events::Attributed;
use warren_cluster::feature_flags::{Feature, FeatureDenied, FeatureFlags, FlagRequired};
use warren_cluster::field_json;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_cluster::policy::{Kind, RATE_KEYS, dead_letters_rejected, problems, term};
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::{
    ApplyTo, Definition, GlobalParameter, OperatorPolicy, Parameter, Policy, Unknown, User, Vhost,
};
use warren_metastore::tree::{AbortCode, MetaError};
use warren_queues::quorum::MV6;

use super::rules::{ATTEMPTS, MAX_NAME};
use super::{Actor, Denied};
use crate::config::NodeConfig;
use crate::extension::{Extension, SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::placement::ZONE_POLICY_KEY;
use crate::quota::MAX_BYTES;
use crate::uri_cipher::UriCipher;

/// Bytes of a definition or value as JSON, at most.
const MAX_VALUE: usize = 64 * 1024;

/// The component of operator policies among the runtime parameters.
pub const OPERATOR_POLICY: &str = "operator_policy";
/// The component of policies among the runtime parameters.
pub const POLICY: &str = "policy";
/// The component of a vhost's limits among the runtime parameters.
pub const VHOST_LIMITS: &str = "vhost-limits";
/// The name of the only parameter of the `vhost-limits` component.
pub const LIMITS: &str = "limits";

/// Limits of users and of vhosts.
pub(super) const MAX_CONNECTIONS: &str = "max-connections";
const MAX_CHANNELS: &str = "max-channels";
pub(super) const MAX_QUEUES: &str = "max-queues";
/// The name that stands for all of a user's limits in `clear_user_limits`.
const ALL: &str = "all";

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

/// Why a policy or parameter was not set or cleared.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SetError {
    /// It is invalid. Each line is one fault.
    #[error("Validation failed\n\n{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// Another command sets it.
    #[error("{0}")]
    OtherWay(&'static str),
    /// The vhost does not exist.
    #[error("Virtual host '{0}' does not exist")]
    NoSuchVhost(String),
    /// The user does not exist.
    #[error("User \"{0}\" does not exist")]
    NoSuchUser(String),
    /// There is none of that name.
    #[error("Parameter does not exist")]
    NotFound,
    /// The actor may not do this.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The metadata write failed.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl SetError {
    pub(super) fn of_write(error: WriteError, vhost: &str) -> Self {
        match error {
            WriteError::Refused(MetaError::Aborted { code: AbortCode::NoSuchVhost }) => {
                SetError::NoSuchVhost(vhost.to_owned())
            }
            other => SetError::Write(other),
        }
    }
}

/// Sets and clears policies, limits and runtime parameters.
pub struct Parameters {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) flags: Arc<FeatureFlags>,
    pub(crate) uri_cipher: Arc<UriCipher>,
    pub(crate) extension: OnceLock<Weak<dyn Extension>>,
}

impl Parameters {
    /// Creates or replaces a policy or an operator policy.
    #[warren_env::boxed]
    pub async fn set_policy(&self, actor: &Actor, kind: Kind, spec: PolicySpec) -> Result<(), SetError> {
        self.authorise_policy(actor, kind, &spec.vhost)?;
        let policy = self.with_current_overflow(checked(kind, spec)?);
        self.must_exist(&policy.vhost)?;
        self.check_deprecated_keys(&policy).map_err(|why| SetError::Invalid(vec![why.to_string()]))?;
        self.check_flagged_keys(&policy).map_err(|why| SetError::Invalid(vec![why.to_string()]))?;
        self.check_machine_versions(&policy)?;
        let disabled =
            |why| SetError::Invalid(vec![format!("the ha-* keys are not recognised policy settings: {why}")]);
        for note in self.check_mirroring(&policy.definition).map_err(disabled)? {
            tracing::warn!(policy = %policy.name, vhost = %policy.vhost, "{note}");
        }

        let vhost = policy.vhost.clone();
        let write = match kind {
            Kind::Policy => policy.set(),
            Kind::Operator => OperatorPolicy(policy.clone()).set(),
        };
        self.metadata.write(write).by(actor.name()).await.map_err(|error| SetError::of_write(error, &vhost))?;
        tracing::info!(
            %actor, ?kind, policy = %policy.name, %vhost, pattern = policy.pattern, apply_to = policy.apply_to.name(), "a policy was set"
        );
        Ok(())
    }

    /// Makes a policy that is set now apply its overflow `reject-publish-dlx` to all quorum queues, however old.
    pub(crate) fn with_current_overflow(&self, policy: Policy) -> Policy {
        let is_current = dead_letters_rejected(&policy.definition) && self.flags.has_warren_0_5();
        if is_current { policy.rejecting_in_older_queues() } else { policy }
    }

    /// Refuses a delivery rate while a node's configuration keeps queues at a machine version that would ignore it.
    fn check_machine_versions(&self, policy: &Policy) -> Result<(), SetError> {
        let key = RATE_KEYS[0];
        match self.metadata.nodes().iter().find(|node| (1..MV6.0).contains(&node.machine_version)) {
            Some(node) if policy.definition.contains_key(key) => Err(SetError::Invalid(vec![format!(
                "the policy key '{key}' needs machine version 6, which node {} does not offer",
                node.name
            )])),
            _ => Ok(()),
        }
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
    ) -> Result<Vec<&'static str>, crate::mirroring::Disabled> {
        if warren_cluster::policy::has_mirroring_keys(definition) {
            crate::mirroring::check_enabled(&self.flags, &self.metadata)?;
        }
        let nodes: Vec<_> = self.metadata.nodes().iter().map(|node| node.id).collect();
        Ok(warren_cluster::policy::mirroring_notes(definition, &nodes))
    }

    /// Fails for keys that a node might ignore because it is not upgraded yet.
    pub(crate) fn check_flagged_keys(&self, policy: &Policy) -> Result<(), FlagRequired> {
        if let Some(key) = RATE_KEYS.iter().find(|key| policy.definition.contains_key(**key)) {
            self.flags.require_warren_0_5(&format!("the policy key '{key}'"))?;
        }
        if let Some(key) =
            warren_cluster::policy::PLUGIN_CACHE_KEYS.iter().find(|key| policy.definition.contains_key(**key))
        {
            self.flags.require_warren_0_4(&format!("the policy key '{key}'"))?;
        }

        let mut flagged = warren_cluster::policy::DEDUPLICATION_KEYS
            .into_iter()
            .chain([ZONE_POLICY_KEY, warren_cluster::policy::PROTECTION_KEY]);
        match flagged.find(|key| policy.definition.contains_key(*key)) {
            Some(key) => self.flags.require_warren_0_3(&format!("the policy key '{key}'")),
            None => Ok(()),
        }
    }

    /// Removes a policy or an operator policy.
    #[warren_env::boxed]
    pub async fn clear_policy(&self, actor: &Actor, kind: Kind, vhost: &str, name: &str) -> Result<(), SetError> {
        self.authorise_policy(actor, kind, vhost)?;
        self.must_exist(vhost)?;

        let tree = self.metadata.tree();
        let (there, write) = match kind {
            Kind::Policy => (Policy::get(&tree, vhost, name).map(|p| p.is_some()), Policy::clear(vhost, name)),
            Kind::Operator => {
                (OperatorPolicy::get(&tree, vhost, name).map(|p| p.is_some()), OperatorPolicy::clear(vhost, name))
            }
        };
        // A record that cannot be decoded still exists, and can be cleared.
        if !there.unwrap_or(true) {
            return Err(SetError::NotFound);
        }

        self.metadata.write(write).by(actor.name()).await?;
        tracing::info!(%actor, ?kind, policy = name, vhost, "a policy was cleared");
        Ok(())
    }

    /// Sets a runtime parameter. Fails for an unknown component.
    #[warren_env::boxed]
    pub async fn set_parameter(
        &self,
        actor: &Actor,
        vhost: &str,
        component: &str,
        name: &str,
        value: Value,
    ) -> Result<(), SetError> {
        self.authorise_parameter(actor, vhost, component)?;
        self.check_parameter_limits(&[(vhost, component, name)])?;

        match component {
            SHOVEL | UPSTREAM | UPSTREAM_SET => {
                self.set_extension_parameter(actor, vhost, component, name, value).by(actor.name()).await
            }
            POLICY => Err(SetError::OtherWay("policies may not be set using this method")),
            OPERATOR_POLICY => self.set_policy(actor, Kind::Operator, operator_policy(vhost, name, &value)?).await,
            VHOST_LIMITS => {
                // RabbitMQ exports an empty list once the last limit has been cleared.
                let value = if value.as_array().is_some_and(Vec::is_empty) { Map::new().into() } else { value };
                let limits = vhost_limits(name, &value)?;
                if value.get(MAX_BYTES).is_some() {
                    let flag = self.flags.require_warren_0_5(&format!("the limit '{MAX_BYTES}'"));
                    flag.map_err(|why| SetError::Invalid(vec![why.to_string()]))?;
                }
                self.write_limits(vhost, Some(value), limits).by(actor.name()).await
            }
            other => Err(SetError::Invalid(vec![format!("component {other} not found")])),
        }
    }

    /// Removes a runtime parameter.
    #[warren_env::boxed]
    pub async fn clear_parameter(
        &self,
        actor: &Actor,
        vhost: &str,
        component: &str,
        name: &str,
    ) -> Result<(), SetError> {
        self.authorise_parameter(actor, vhost, component)?;
        self.must_exist(vhost)?;
        match component {
            POLICY => return Err(SetError::OtherWay("policies may not be cleared using this method")),
            OPERATOR_POLICY => return self.clear_policy(actor, Kind::Operator, vhost, name).await,
            _ => {}
        }

        let there = Parameter::get(&self.metadata.tree(), vhost, component, name).map(|p| p.is_some());
        if !there.unwrap_or(true) {
            return Err(SetError::NotFound);
        }

        if component == VHOST_LIMITS {
            return self.write_limits(vhost, None, VhostLimits::default()).by(actor.name()).await;
        }
        self.metadata.write(Parameter::clear(vhost, component, name)).by(actor.name()).await?;
        Ok(())
    }

    /// Sets the limits that the object names, and leaves a user's others as they are.
    #[warren_env::boxed]
    pub async fn set_user_limits(&self, actor: &Actor, name: &str, value: &Value) -> Result<(), SetError> {
        actor.require_administrator()?;
        let limits = limits(name, value, &[MAX_CONNECTIONS, MAX_CHANNELS])?;
        let limit = |key: &str, old: Option<i64>| limits.get(key).and_then(Value::as_i64).or(old);
        self.change_user(name, |user| {
            user.max_connections = limit(MAX_CONNECTIONS, user.max_connections);
            user.max_channels = limit(MAX_CHANNELS, user.max_channels);
        })
        .by(actor.name())
        .await
    }

    /// Takes a user's limit away: `max-connections`, `max-channels` or `all`.
    #[warren_env::boxed]
    pub async fn clear_user_limits(&self, actor: &Actor, name: &str, limit: &str) -> Result<(), SetError> {
        actor.require_administrator()?;
        if ![MAX_CONNECTIONS, MAX_CHANNELS, ALL].contains(&limit) {
            let fault = format!(
                "'{limit}' is no limit of users: there are {MAX_CONNECTIONS} and {MAX_CHANNELS}, and '{ALL}' for both"
            );
            return Err(SetError::Invalid(vec![fault]));
        }

        self.change_user(name, |user| {
            if limit != MAX_CHANNELS {
                user.max_connections = None;
            }
            if limit != MAX_CONNECTIONS {
                user.max_channels = None;
            }
        })
        .by(actor.name())
        .await
    }

    async fn change_user(&self, name: &str, change: impl Fn(&mut User)) -> Result<(), SetError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let stored = self.metadata.user(name).ok_or_else(|| SetError::NoSuchUser(name.to_owned()))?;
            let mut user = stored.record.clone();
            change(&mut user);
            match self.metadata.write(user.update(stored.mod_revision)).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) if attempts < ATTEMPTS => {}
                Err(error) => return Err(SetError::Write(error)),
            }
        }
    }

    /// Sets a parameter of the cluster.
    #[warren_env::boxed]
    pub async fn set_global_parameter(&self, actor: &Actor, name: &str, value: Value) -> Result<(), SetError> {
        actor.require_administrator()?;
        let mut faults = Vec::new();
        faults.extend(name_fault(name));
        faults.extend(value_fault("value", &value));
        faults.extend(self.check_global_parameter_size(&value).err().map(|error| error.to_string()));
        if name == "cluster_name" && !value.is_string() {
            faults.push(format!("{name} should be binary, actually was {}", term(&value)));
        }
        if !faults.is_empty() {
            return Err(SetError::Invalid(faults));
        }

        self.metadata.write(GlobalParameter::set(name, self.value_to_store(value)?)).by(actor.name()).await?;
        self.metadata.events().history.record(
            "parameter.global.set",
            Some(actor.name()),
            || serde_json::json!({"name": name}),
        );
        Ok(())
    }

    /// Removes a parameter of the cluster.
    #[warren_env::boxed]
    pub async fn clear_global_parameter(&self, actor: &Actor, name: &str) -> Result<(), SetError> {
        actor.require_administrator()?;
        if !GlobalParameter::get(&self.metadata.tree(), name).map(|p| p.is_some()).unwrap_or(true) {
            return Err(SetError::NotFound);
        }

        self.metadata.write(GlobalParameter::clear(name)).by(actor.name()).await?;
        self.metadata.events().history.record(
            "parameter.global.cleared",
            Some(actor.name()),
            || serde_json::json!({"name": name}),
        );
        Ok(())
    }

    fn authorise_policy(&self, actor: &Actor, kind: Kind, vhost: &str) -> Result<(), Denied> {
        match kind {
            Kind::Policy => actor.require_policymaker(&self.metadata, vhost),
            Kind::Operator => actor.require_administrator(),
        }
    }

    fn authorise_parameter(&self, actor: &Actor, vhost: &str, component: &str) -> Result<(), Denied> {
        match component {
            SHOVEL | UPSTREAM | UPSTREAM_SET => actor.require_policymaker(&self.metadata, vhost),
            _ => actor.require_administrator(),
        }
    }

    fn must_exist(&self, vhost: &str) -> Result<(), SetError> {
        match self.metadata.vhost(vhost) {
            Some(_) => Ok(()),
            None => Err(SetError::NoSuchVhost(vhost.to_owned())),
        }
    }

    /// Stores the limits twice: in the vhost's record, where they are enforced, and as the parameter that listings
    /// show. The quota of bytes is only in the parameter.
    async fn write_limits(&self, name: &str, value: Option<Value>, limits: VhostLimits) -> Result<(), SetError> {
        let VhostLimits { max_connections, max_queues } = limits;
        let parameter = match value {
            Some(value) => Parameter {
                vhost: name.into(),
                component: VHOST_LIMITS.into(),
                name: LIMITS.into(),
                value,
                unknown: Unknown::default(),
            }
            .set(),
            None => Parameter::clear(name, VHOST_LIMITS, LIMITS),
        };

        let mut attempts = 0;
        loop {
            attempts += 1;
            let stored = self.metadata.vhost(name).ok_or_else(|| SetError::NoSuchVhost(name.to_owned()))?;
            let vhost = Vhost { max_connections, max_queues, ..stored.record.clone() };
            match self.metadata.write(vhost.update(stored.mod_revision).and(parameter.clone())).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) if attempts < ATTEMPTS => {}
                Err(error) => return Err(SetError::of_write(error, name)),
            }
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

pub(super) fn name_fault(name: &str) -> Option<String> {
    (name.is_empty() || name.len() > MAX_NAME).then(|| format!("a name has 1 to {MAX_NAME} bytes"))
}

pub(super) fn value_fault(what: &str, value: &Value) -> Option<String> {
    if field_json::clipped(value.clone()) != *value {
        return Some(format!("{what}: {}", field_json::TooDeep));
    }
    (value.to_string().len() > MAX_VALUE).then(|| format!("{what} is longer than {MAX_VALUE} bytes"))
}

/// An operator policy written as a parameter.
pub(crate) fn operator_policy(vhost: &str, name: &str, value: &Value) -> Result<PolicySpec, SetError> {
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

/// The limits of a vhost, as its record has them.
#[derive(Clone, Copy, Debug, Default)]
struct VhostLimits {
    max_connections: Option<i64>,
    max_queues: Option<i64>,
}

/// The limits that the parameter sets.
fn vhost_limits(name: &str, value: &Value) -> Result<VhostLimits, SetError> {
    if name != LIMITS {
        let fault = format!("the limits of a virtual host are called '{LIMITS}', not '{name}'");
        return Err(SetError::Invalid(vec![fault]));
    }
    let limits = limits(name, value, &[MAX_CONNECTIONS, MAX_QUEUES, MAX_BYTES])?;
    let limit = |key: &str| limits.get(key).and_then(Value::as_i64);
    Ok(VhostLimits { max_connections: limit(MAX_CONNECTIONS), max_queues: limit(MAX_QUEUES) })
}

/// An object of limits: numbers with known names.
pub(crate) fn limits<'v>(
    name: &str,
    value: &'v Value,
    known: &[&str],
) -> Result<&'v serde_json::Map<String, Value>, SetError> {
    let Value::Object(limits) = value else {
        return Err(SetError::Invalid(vec![format!("{name} not a list {}", term(value))]));
    };
    let mut faults: Vec<String> = unrecognised(name, limits, known).into_iter().collect();
    for (key, limit) in limits.iter().filter(|(_, limit)| limit.as_i64().is_none()) {
        faults.push(format!("{key} should be a number, actually was {}", term(limit)));
    }
    if faults.is_empty() { Ok(limits) } else { Err(SetError::Invalid(faults)) }
}

fn unrecognised(name: &str, fields: &Definition, known: &[&str]) -> Option<String> {
    let others = fields.iter().filter(|(key, _)| !known.contains(&key.as_str()));
    let others: Map<String, Value> = others.map(|(key, value)| (key.clone(), value.clone())).collect();
    (!others.is_empty()).then(|| format!("Unrecognised terms {} in {name}", term(&Value::Object(others))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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

    #[test]
    fn limits_of_a_vhost_are_numbers_and_known() {
        let limits = vhost_limits("limits", &json!({"max-queues": 5, "max-connections": -1})).unwrap();
        assert_eq!((limits.max_queues, limits.max_connections), (Some(5), Some(-1)));
        assert_eq!(vhost_limits("limits", &json!({})).unwrap().max_queues, None);
        for (name, wrong) in [
            ("limits", json!({"max-queues": "5"})),
            ("limits", json!({"max-channels": 5})),
            ("limits", json!({"max-connections": 5.5})),
            ("limits", json!(5)),
            ("other", json!({"max-queues": 5})),
        ] {
            assert!(vhost_limits(name, &wrong).is_err(), "{wrong}");
        }
    }
}
