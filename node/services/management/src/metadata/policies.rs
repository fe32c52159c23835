//! Policies and runtime parameters.

use serde::Serialize;
use serde_json::{Map, Value, json};
use warren_broker::Broker;
use warren_broker::definitions::boot::{APPLIED, SKIPPED};
use warren_broker::definitions::export::IMPORTED_HASH;
use warren_broker::operations::policy::OPERATOR_POLICY;
use warren_broker::policy::Kind;
use warren_metastore::records::{GlobalParameter, LinkName, OperatorPolicy, Parameter, Policy};

use crate::{Code, Error, Result};

/// A policy or an operator policy.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct PolicyInfo {
    pub vhost: String,
    pub name: String,
    pub pattern: String,
    #[serde(rename = "apply-to")]
    pub apply_to: String,
    pub definition: Map<String, Value>,
    pub priority: i64,
}

/// A runtime parameter of a virtual host.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ParameterInfo {
    pub component: String,
    pub name: String,
    pub value: Value,
}

/// A runtime parameter of the cluster.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct GlobalParameterInfo {
    pub name: String,
    pub value: Value,
}

/// The policies or operator policies of a virtual host.
pub fn list(broker: &Broker, vhost: &str, kind: Kind) -> Result<Vec<PolicyInfo>> {
    broker.accounts().existing_vhost(vhost)?;
    let tree = broker.metadata().tree();
    Ok(match kind {
        Kind::Policy => Policy::list(&tree, vhost)?.iter().map(|policy| info(policy)).collect(),
        Kind::Operator => OperatorPolicy::list(&tree, vhost)?.iter().map(|policy| info(policy)).collect(),
    })
}

/// The policies that match a queue, the one that applies first.
pub fn matching_queue(broker: &Broker, vhost: &str, name: &str) -> Result<Vec<PolicyInfo>> {
    let queue = broker.topology().existing_queue(vhost, name)?;
    let view = broker.metadata().projections().load();
    let matching = view.vhost(vhost).map(|vhost| vhost.policies().matching_queue(name, queue.kind));
    Ok(matching.iter().flatten().map(|policy| info(policy)).collect())
}

/// The policies that match an exchange, the one that applies first.
pub fn matching_exchange(broker: &Broker, vhost: &str, name: &str) -> Result<Vec<PolicyInfo>> {
    let view = broker.metadata().projections().load();
    let found = view.vhost(vhost).filter(|vhost| vhost.exchange(name).is_some());
    let found = found.ok_or_else(|| Error::new(Code::NotFound, format!("no exchange '{name}' in vhost '{vhost}'")))?;
    Ok(found.policies().matching_exchange(name).iter().map(|policy| info(policy)).collect())
}

fn info(policy: &Policy) -> PolicyInfo {
    PolicyInfo {
        vhost: policy.vhost.to_string(),
        name: policy.name.to_string(),
        pattern: policy.pattern.clone(),
        apply_to: policy.apply_to.name().to_owned(),
        definition: policy.definition.clone(),
        priority: policy.priority,
    }
}

/// The parameters of a virtual host. As in RabbitMQ, they include operator policies but not policies.
pub fn parameters(broker: &Broker, vhost: &str) -> Result<Vec<ParameterInfo>> {
    let mut parameters = Vec::new();
    for PolicyInfo { name, pattern, apply_to, definition, priority, .. } in list(broker, vhost, Kind::Operator)? {
        let value = json!({"pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition});
        parameters.push(ParameterInfo { component: OPERATOR_POLICY.to_owned(), name, value });
    }
    for stored in Parameter::list(&broker.metadata().tree(), vhost)? {
        let Parameter { component, name, value, .. } = stored.record;
        let value = broker.parameters().uri_cipher().decrypt(value);
        parameters.push(ParameterInfo { component: component.to_string(), name: name.to_string(), value });
    }
    Ok(parameters)
}

/// The parameters of the cluster, except the records of imported definitions and inherited names.
pub fn global_parameters(broker: &Broker) -> Result<Vec<GlobalParameterInfo>> {
    let all = GlobalParameter::list(&broker.metadata().tree())?;
    let is_hidden = |name: &str| [IMPORTED_HASH, APPLIED, SKIPPED].contains(&name) || LinkName::is_parameter(name);
    let visible = all.into_iter().filter(|(name, _)| !is_hidden(name));
    Ok(visible
        .map(|(name, stored)| GlobalParameterInfo {
            name,
            value: broker.parameters().uri_cipher().decrypt(stored.record.value),
        })
        .collect())
}
