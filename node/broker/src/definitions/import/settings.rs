//! Virtual hosts, policies and parameters.

use serde_json::{Map, Value, json};
use warren_cluster::events::acting_user;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{self, GlobalParameter, Unknown};
use warren_metastore::tree::MetaError;
use warren_policy::Kind;

use super::{Failure, ImportError, Prepared, Rejection, Run, is_nothing, name};
use crate::definitions::document::{self, tags};
use crate::definitions::unsupported::{KEPT_POLICY_KEYS, queue_type, take_mirroring};
use crate::extension::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::operations::Actor;
use crate::operations::policy::{LIMITS, POLICY, PolicySpec, VHOST_LIMITS, checked_except, operator_policy};
use crate::operations::rules::{self, ATTEMPTS};

/// The cluster's own id: that of another cluster means nothing here.
const CLUSTER_ID: &str = "internal_cluster_id";

impl Run<'_> {
    pub(super) async fn vhost(&self, of: &document::Vhost) -> Result<(), Failure> {
        name(&of.name)?;
        let metadata = self.target.metadata;
        let text = |key: &str| of.metadata.get(key).and_then(Value::as_str).map(str::to_owned);
        let flag = |key: &str| of.metadata.get(key).and_then(Value::as_bool);

        // Read, change and write back, again if the record has changed meanwhile.
        let mut attempts = 0;
        loop {
            attempts += 1;
            let existing = metadata.vhost(&of.name);
            let mut vhost =
                existing.as_ref().map_or_else(|| records::Vhost::named(&of.name), |stored| stored.record.clone());

            // RabbitMQ's versions write each setting either at the top level or under `metadata`.
            if let Some(description) = of.description.clone().or_else(|| text("description")) {
                vhost.description = description;
            }
            let given = if of.tags.is_null() { of.metadata.get("tags").unwrap_or(&Value::Null) } else { &of.tags };
            if !given.is_null() && *given != "undefined" {
                vhost.tags = tags(given).map_err(Rejection::from)?;
            }
            let kind = of.default_queue_type.clone().or_else(|| text("default_queue_type"));
            match kind.as_deref().map(queue_type) {
                None | Some("" | "undefined" | "null") => {}
                Some(name) => {
                    let kind = rules::default_queue_type(name).map_err(Rejection::from)?;
                    vhost.default_queue_type = Some(kind.name().to_owned());
                }
            }
            if let Some(protected) = of.protected_from_deletion.or_else(|| flag("protected_from_deletion")) {
                vhost.protected_from_deletion = protected;
            }
            if let Some(tracing) = of.tracing.or_else(|| flag("tracing")) {
                vhost.tracing = tracing;
            }

            let write = match &existing {
                Some(stored) if stored.record == vhost => break,
                Some(stored) => vhost.update(stored.mod_revision),
                None => {
                    self.target.accounts.check_vhost_limit(&of.name).map_err(Rejection::from)?;
                    let create = self.target.accounts.new_vhost(vhost).await;
                    match self.actor {
                        // As in RabbitMQ, give the creator full permissions on the new virtual host. Permissions in the
                        // document are imported later and override these.
                        Actor::User(user) if user.is_internal() => {
                            create.and(records::Permission::full(&user.name, &of.name).set())
                        }
                        Actor::User(_) | Actor::Operator | Actor::Internal => create,
                    }
                }
            };
            match metadata.write(write).await {
                Ok(_) => {
                    self.written.lock().push(|| format!("virtual host '{}'", of.name));
                    break;
                }
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) if attempts < ATTEMPTS => {}
                Err(error) => return Err(error.into()),
            }
        }

        if !is_nothing(&of.limits) {
            self.target
                .parameters
                .set_parameter(&Actor::Operator, &of.name, VHOST_LIMITS, LIMITS, of.limits.clone())
                .await?;
        }
        Ok(())
    }

    /// Global parameters have no events, so the history is told here of those that the import has changed.
    pub(super) async fn global_parameters(&self, all: &[document::GlobalParameter]) -> Result<(), ImportError> {
        let metadata = self.target.metadata;
        let before = metadata.tree();
        let what = |of: &document::GlobalParameter| format!("global parameter '{}'", of.name);
        let outcome = self.each(all, what, |parameter| self.global_parameter(parameter)).await;

        // Record the changed parameters in the history even after a failure, since some may have been set.
        let after = metadata.tree();
        let user = acting_user().unwrap_or_else(|| self.actor.name().into());
        for of in all {
            let value = |tree| GlobalParameter::get(tree, &of.name).ok().flatten().map(|stored| stored.record.value);
            if value(&before) != value(&after) {
                metadata.events().history.record("parameter.global.set", Some(&*user), || json!({"name": of.name}));
            }
        }
        outcome
    }

    fn global_parameter(&self, of: &document::GlobalParameter) -> Prepared {
        name(&of.name)?;
        if of.name == CLUSTER_ID || records::Cluster::is_generated_name(&of.name, &of.value) {
            return Ok(None);
        }
        if of.name == "cluster_name" && !of.value.is_string() {
            return Err(Rejection::ValueNotText);
        }

        self.target.parameters.check_global_parameter_size(&of.name, &of.value)?;
        let value = self.target.parameters.global_value_to_store(&of.name, of.value.clone())?;
        let bytes = of.name.len() + value.to_string().len();
        Ok(Some((GlobalParameter::set(&of.name, value), bytes)))
    }

    /// The policy as it is to be stored. `None` if it is left out.
    pub(super) fn policy(&self, of: &document::Policy) -> Result<Option<records::Policy>, Rejection> {
        let what = format!("policy '{}' in virtual host '{}'", of.name, of.vhost);
        let mut definition = match &of.definition {
            Value::Object(definition) => definition.clone(),
            other => return Err(Rejection::Definition(other.clone())),
        };
        if !self.adapt_mirroring(&what, &mut definition) {
            return Ok(None);
        }

        let idle: Vec<&str> = KEPT_POLICY_KEYS.iter().copied().filter(|key| definition.contains_key(*key)).collect();
        if !idle.is_empty() {
            let idle = idle.join(", ");
            self.notice(format!("{what} is imported, but {idle} has no effect: that is not available in this version"));
        }

        let spec = PolicySpec {
            vhost: of.vhost.clone(),
            name: of.name.clone(),
            pattern: of.pattern.clone(),
            apply_to: of.apply_to.clone().unwrap_or_else(|| "all".to_owned()),
            priority: priority(&of.priority)?,
            definition: Value::Object(definition),
        };
        let policy = checked_except(Kind::Policy, spec, KEPT_POLICY_KEYS).map_err(Rejection::Setting)?;
        self.target.parameters.check_policy_size(&policy)?;
        self.target.parameters.check_deprecated_keys(&policy)?;
        Ok(Some(policy))
    }

    /// Like [`policy`](Self::policy), for an operator policy. A document lists those among its parameters.
    pub(super) fn operator_policy(&self, of: &document::Parameter) -> Result<Option<records::Policy>, Rejection> {
        name(&of.name)?;
        let mut value = of.value.clone();
        let what = format!("operator policy '{}' in virtual host '{}'", of.name, of.vhost);
        if let Some(Value::Object(definition)) = value.get_mut("definition")
            && !self.adapt_mirroring(&what, definition)
        {
            return Ok(None);
        }

        let spec = operator_policy(&of.vhost, &of.name, &value).map_err(Rejection::Setting)?;
        let policy = checked_except(Kind::Operator, spec, KEPT_POLICY_KEYS).map_err(Rejection::Setting)?;
        self.target.parameters.check_policy_size(&policy)?;
        self.target.parameters.check_deprecated_keys(&policy)?;
        Ok(Some(policy))
    }

    /// Takes what concerns mirrored queues out of a policy's definition, unless it is honoured. False if nothing is
    /// left.
    fn adapt_mirroring(&self, what: &str, definition: &mut Map<String, Value>) -> bool {
        let why = match self.target.original.check_mirroring(definition) {
            Ok(notes) => {
                notes.into_iter().for_each(|note| self.notice(format!("{what} is imported, but {note}")));
                return true;
            }
            Err(why) => why,
        };

        let mirroring = take_mirroring(definition).join(", ");
        match definition.is_empty() {
            true => self.skip(what, &format!("it sets {mirroring} alone, and {why}")),
            false => {
                self.notice(format!("{what} is imported without {mirroring}: {why}"));
            }
        }
        !definition.is_empty()
    }

    pub(super) fn parameter(&self, of: &document::Parameter) -> Prepared {
        name(&of.name)?;
        let bytes = |value: &Value| value.to_string().len() + of.name.len() + of.vhost.len();
        match of.component.as_str() {
            POLICY => Err(Rejection::PolicyAsParameter),
            component => {
                let value = self.target.parameters.uri_cipher.decrypt(of.value.clone());
                let problems = match component {
                    SHOVEL | UPSTREAM | UPSTREAM_SET => {
                        self.target.parameters.parameter_problems(&of.vhost, component, &value).unwrap_or_default()
                    }
                    "federation" => vec!["the component is obsolete".to_owned()],
                    _ => return Err(Rejection::UnknownComponent { component: component.to_string() }),
                };
                if !problems.is_empty() {
                    self.notice(format!("parameter '{}' of component '{component}' in virtual host '{}' is imported, but cannot run: {}", of.name, of.vhost, problems.join("; ")));
                }

                let parameter = records::Parameter {
                    vhost: of.vhost.as_str().into(),
                    component: component.into(),
                    name: of.name.as_str().into(),
                    value: self.target.parameters.value_to_store(&of.vhost, component, &of.name, value)?,
                    unknown: Unknown::default(),
                };
                Ok(Some((parameter.set(), bytes(&parameter.value))))
            }
        }
    }
}

fn priority(value: &Value) -> Result<i64, Rejection> {
    match value {
        Value::Null => Ok(0),
        other => other.as_i64().ok_or_else(|| Rejection::Priority(other.clone())),
    }
}
