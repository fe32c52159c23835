//! Setting the parameters of shovels and federation.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use serde_json::Value;
use warren_metastore::records::Parameter;

use super::Actor;
use super::policy::{SetError, name_fault, value_fault};
use crate::extension::{Author, Extension};
use crate::operations::policy::Parameters;

impl Parameters {
    /// Registers the service that runs shovels and federation.
    pub fn set_extension(&self, extension: Weak<dyn Extension>) {
        let _ = self.extension.set(extension);
    }

    /// The registered [`Extension`], while it runs.
    pub fn extension(&self) -> Option<Arc<dyn Extension>> {
        self.extension.get()?.upgrade()
    }

    /// What is wrong with a parameter's value if an operator sets it; `None` while the node boots.
    pub(crate) fn parameter_problems(&self, vhost: &str, component: &str, value: &Value) -> Option<Vec<String>> {
        let author = Author { is_administrator: true, may_manage: &|_| true };
        Some(self.extension()?.validate(&author, vhost, component, value))
    }

    /// The problems with a parameter's value if `actor` sets it. Returns `None` while the node boots.
    async fn problems_for(&self, actor: &Actor, vhost: &str, component: &str, value: &Value) -> Option<Vec<String>> {
        let extension = self.extension()?;
        let is_administrator = actor.require_administrator().is_ok();

        // The validation cannot wait for a backend, so a first run only finds the virtual hosts that the value names.
        let named = {
            let named = RefCell::new(BTreeSet::new());
            let may_manage = |vhost: &str| {
                named.borrow_mut().insert(vhost.to_owned());
                true
            };
            extension.validate(&Author { is_administrator, may_manage: &may_manage }, vhost, component, value);
            named.into_inner()
        };
        let mut managed = BTreeSet::new();
        for vhost in named {
            if actor.require_policymaker(&self.metadata, &vhost).await.is_ok() {
                managed.insert(vhost);
            }
        }

        let author = Author { is_administrator, may_manage: &|vhost| managed.contains(vhost) };
        Some(extension.validate(&author, vhost, component, value))
    }

    pub(super) async fn set_extension_parameter(
        &self,
        actor: &Actor,
        vhost: &str,
        component: &str,
        name: &str,
        value: Value,
    ) -> Result<(), SetError> {
        let mut problems = self
            .problems_for(actor, vhost, component, &value)
            .await
            .unwrap_or_else(|| vec!["the node has not finished booting".to_owned()]);
        problems.extend(name_fault(name).into_iter().chain(value_fault("value", &value)));
        if !problems.is_empty() {
            return Err(SetError::Invalid(problems));
        }

        let parameter = Parameter {
            vhost: vhost.into(),
            component: component.into(),
            name: name.into(),
            value: self.value_to_store(vhost, component, name, value)?,
            ..Parameter::default()
        };
        self.metadata.write(parameter.set()).await.map_err(|error| SetError::of_write(error, vhost))?;
        tracing::info!(%actor, component, name, vhost, "parameter set");
        Ok(())
    }
}
