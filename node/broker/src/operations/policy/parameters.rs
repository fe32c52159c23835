//! Setting and clearing the runtime parameters of a vhost and the global parameters of the cluster.

use serde_json::{Map, Value};
use warren_cluster::events::Attributed;
use warren_metastore::records::{GlobalParameter, Parameter};
use warren_policy::{Kind, term};

use super::limits::{VhostLimits, vhost_limits};
use super::{OPERATOR_POLICY, POLICY, Parameters, SetError, VHOST_LIMITS, name_fault, operator_policy, value_fault};
use crate::extension::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::operations::{Actor, Denied};

impl Parameters {
    /// Sets a runtime parameter. Fails for an unknown component. An operator policy needs a plan, and so is set with
    /// [`Broker::change_policy`](crate::Broker::change_policy).
    #[warren_env::boxed]
    pub async fn set_parameter(
        &self,
        actor: &Actor,
        vhost: &str,
        component: &str,
        name: &str,
        value: Value,
    ) -> Result<(), SetError> {
        self.authorise_parameter(actor, vhost, component).await?;
        self.check_parameter_limits(&[(vhost, component, name)])?;

        match component {
            SHOVEL | UPSTREAM | UPSTREAM_SET => {
                self.set_extension_parameter(actor, vhost, component, name, value).by(actor.name()).await
            }
            POLICY | OPERATOR_POLICY => Err(SetError::OtherWay("policies may not be set using this method")),
            VHOST_LIMITS => {
                // RabbitMQ exports an empty list once the last limit has been cleared.
                let value = if value.as_array().is_some_and(Vec::is_empty) { Map::new().into() } else { value };
                let limits = vhost_limits(name, &value)?;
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
        self.authorise_parameter(actor, vhost, component).await?;
        self.must_exist(vhost)?;
        if matches!(component, POLICY | OPERATOR_POLICY) {
            return Err(SetError::OtherWay("policies may not be cleared using this method"));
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

    /// Sets a parameter of the cluster.
    #[warren_env::boxed]
    pub async fn set_global_parameter(&self, actor: &Actor, name: &str, value: Value) -> Result<(), SetError> {
        actor.require_administrator()?;
        let mut faults = Vec::new();
        faults.extend(name_fault(name));
        faults.extend(value_fault("value", &value));
        faults.extend(self.check_global_parameter_size(name, &value).err().map(|error| error.to_string()));
        if name == "cluster_name" && !value.is_string() {
            faults.push(format!("{name} should be binary, actually was {}", term(&value)));
        }
        if !faults.is_empty() {
            return Err(SetError::Invalid(faults));
        }

        let value = self.global_value_to_store(name, value)?;
        self.metadata.write(GlobalParameter::set(name, value)).by(actor.name()).await?;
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

    async fn authorise_parameter(&self, actor: &Actor, vhost: &str, component: &str) -> Result<(), Denied> {
        match component {
            SHOVEL | UPSTREAM | UPSTREAM_SET => actor.require_policymaker(&self.metadata, vhost).await,
            _ => actor.require_administrator(),
        }
    }
}

/// Runs the checks of [`Parameters::set_parameter`] that need neither a cluster nor the shovel service.
pub fn validate_parameter(vhost: &str, component: &str, name: &str, value: &Value) -> Result<(), SetError> {
    match component {
        SHOVEL | UPSTREAM | UPSTREAM_SET => Ok(()),
        POLICY => Err(SetError::OtherWay("policies may not be set using this method")),
        OPERATOR_POLICY => operator_policy(vhost, name, value)?.validate(Kind::Operator),
        VHOST_LIMITS if value.as_array().is_some_and(Vec::is_empty) => Ok(()),
        VHOST_LIMITS => vhost_limits(name, value).map(drop),
        other => Err(SetError::Invalid(vec![format!("component {other} not found")])),
    }
}
