//! Setting the parameters of shovels and federation.

use std::sync::{Arc, Weak};

use serde_json::Value;
use warren_metastore::records::Parameter;

use super::Actor;
use super::policy::{SetError, name_fault, value_fault};
use crate::extension::Extension;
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

    /// [`extension`](Self::extension) for a write, which fails while the node boots.
    pub(crate) fn running_extension(&self) -> Result<Arc<dyn Extension>, SetError> {
        self.extension().ok_or_else(|| SetError::Invalid(vec!["the node has not finished booting".to_owned()]))
    }

    /// What is wrong with a parameter's value; `None` while the node boots.
    pub(crate) fn parameter_problems(&self, vhost: &str, component: &str, value: &Value) -> Option<Vec<String>> {
        Some(self.extension()?.validate(vhost, component, value))
    }

    /// Whether a parameter with this value in plain text is stored already.
    fn is_stored(&self, Parameter { vhost, component, name, value, .. }: &Parameter) -> bool {
        let stored = Parameter::get(&self.metadata.tree(), vhost, component, name).ok().flatten();
        stored.is_some_and(|stored| self.uri_cipher.decrypt(stored.record.value) == *value)
    }

    pub(super) async fn set_extension_parameter(
        &self,
        actor: &Actor,
        vhost: &str,
        component: &str,
        name: &str,
        value: Value,
    ) -> Result<(), SetError> {
        let extension = self.running_extension()?;
        let mut parameter = Parameter {
            vhost: vhost.into(),
            component: component.into(),
            name: name.into(),
            value,
            ..Parameter::default()
        };

        // Check the author first, because the validation reads the files that a URI names. Writing a stored value again
        // gives its author nothing new.
        if let Some(author) = actor.confined_policymaker()?
            && !self.is_stored(&parameter)
            && let Some(refusal) = extension.parameter_refusal(author, &parameter).await
        {
            return Err(SetError::Invalid(vec![refusal]));
        }

        let mut problems = extension.validate(vhost, component, &parameter.value);
        problems.extend(name_fault(name).into_iter().chain(value_fault("value", &parameter.value)));
        if !problems.is_empty() {
            return Err(SetError::Invalid(problems));
        }

        parameter.value = self.value_to_store(vhost, component, name, parameter.value.take())?;
        self.metadata.write(parameter.set()).await.map_err(|error| SetError::of_write(error, vhost))?;
        tracing::info!(%actor, component, name, vhost, "parameter set");
        Ok(())
    }
}
