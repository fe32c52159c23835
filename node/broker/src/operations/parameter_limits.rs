//! `runtime_parameters.*` and `policies.*`: limits on the number and size of parameters and policies.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_metastore::records::{Parameter, Policy};

use super::policy::SetError;
use crate::operations::policy::Parameters;

#[derive(Debug, thiserror::Error)]
#[error("the {part} exceeds {key} ({limit} bytes)")]
pub(crate) struct TooLarge {
    part: &'static str,
    key: &'static str,
    limit: usize,
}

fn check_size(part: &'static str, size: usize, key: &'static str, limit: Option<usize>) -> Result<(), TooLarge> {
    limit.filter(|limit| size > *limit).map_or(Ok(()), |limit| Err(TooLarge { part, key, limit }))
}

impl Parameters {
    /// Fails if the name or the value is too large for a global parameter.
    pub(crate) fn check_global_parameter_size(&self, name: &str, value: &Value) -> Result<(), TooLarge> {
        let max_name = self.config.limits.global_parameter_name;
        let max_value = self.config.max_global_parameter_size.map(|limit| limit as usize);
        check_size("name", name.len(), "runtime_parameters.global.max_name_length", max_name)?;
        check_size("value", value.to_string().len(), "runtime_parameters.global.max_value_size", max_value)
    }

    /// Fails if the name or the definition of a policy, or of an operator policy, is too large.
    pub(crate) fn check_policy_size(&self, policy: &Policy) -> Result<(), TooLarge> {
        let limits = &self.config.limits;
        let definition = Value::Object(policy.definition.clone()).to_string();
        check_size("name", policy.name.len(), "policies.max_name_length", limits.policy_name)?;
        check_size("definition", definition.len(), "policies.max_definition_size", limits.policy_definition)
    }

    /// Fails if setting these parameters, given as (vhost, component, name), would add one beyond a limit.
    pub(crate) fn check_parameter_limits(&self, parameters: &[(&str, &str, &str)]) -> Result<(), SetError> {
        let tree = self.metadata.tree();
        let view = self.metadata.projections().load();
        let is_new = |&&(vhost, component, name): &&(&str, &str, &str)| {
            matches!(Parameter::get(&tree, vhost, component, name), Ok(None))
        };
        for (component, limit) in &self.config.parameter_limits {
            let new: BTreeSet<_> = parameters.iter().filter(|new| new.1 == component.as_str()).filter(is_new).collect();
            let stored = view.vhosts().flat_map(|vhost| Parameter::list(&tree, &vhost.name).unwrap_or_default());
            let stored = stored.filter(|parameter| *parameter.component == **component);
            if !new.is_empty() && (stored.count() + new.len()) as u64 > *limit {
                return Err(SetError::Invalid(vec![format!("component {component} is limited to {limit}")]));
            }
        }
        Ok(())
    }
}
