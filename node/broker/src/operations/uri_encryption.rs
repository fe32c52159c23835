//! Keeps the URIs in parameters encrypted. That includes global parameters, where a transfer saves upstreams,
//! and the records of the queues that links have at their upstreams.

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::Value;
use warren_metastore::projections::View;
use warren_metastore::records::{GlobalParameter, Parameter, UpstreamQueue};

use super::policy::SetError;
use crate::operations::policy::Parameters;
use crate::uri_cipher::{EncryptError, UriCipher};

/// Interval between searches for outdated values, while the metadata changes.
const INTERVAL: Duration = Duration::from_secs(1);

impl From<EncryptError> for SetError {
    fn from(error: EncryptError) -> Self {
        SetError::Invalid(vec![error.to_string()])
    }
}

impl Parameters {
    /// Decrypts the values of stored parameters.
    pub fn uri_cipher(&self) -> &Arc<UriCipher> {
        &self.uri_cipher
    }

    /// The form in which to store this value of a runtime parameter.
    pub(crate) fn value_to_store(
        &self,
        vhost: &str,
        component: &str,
        name: &str,
        value: Value,
    ) -> Result<Value, EncryptError> {
        let stored = Parameter::get(&self.metadata.tree(), vhost, component, name).ok().flatten();
        self.encrypt_like(stored.map(|stored| stored.record.value), value)
    }

    /// The form in which to store this value of a global parameter.
    pub(crate) fn global_value_to_store(&self, name: &str, value: Value) -> Result<Value, EncryptError> {
        let stored = GlobalParameter::get(&self.metadata.tree(), name).ok().flatten();
        self.encrypt_like(stored.map(|stored| stored.record.value), value)
    }

    /// Encrypts the value that replaces `stored`.
    fn encrypt_like(&self, stored: Option<Value>, value: Value) -> Result<Value, EncryptError> {
        // If the value is unchanged, keep its stored bytes. With a new nonce the write would count as a change, which
        // emits an event.
        let value = stored.filter(|stored| self.uri_cipher.decrypt(stored.clone()) == value).unwrap_or(value);
        self.uri_cipher.encrypt(value)
    }

    /// Returns the number of outdated parameters. The writes are conditional, so nodes and operators may race.
    pub(crate) async fn encrypt_outdated(&self, view: &View) -> Result<usize, SetError> {
        let cipher = &self.uri_cipher;
        let mut writes = Vec::new();
        for stored in view.vhosts().flat_map(|vhost| Parameter::list(view.tree(), &vhost.name).unwrap_or_default()) {
            if cipher.is_outdated(&stored.value) {
                let value = cipher.encrypt(stored.value.clone())?;
                writes.push(Parameter { value, ..stored.record }.replace_unchanged(stored.mod_revision));
            }
        }
        for (name, stored) in GlobalParameter::list(view.tree()).unwrap_or_default() {
            if cipher.is_outdated(&stored.value) {
                let value = cipher.encrypt(stored.value.clone())?;
                writes.push(GlobalParameter { value, ..stored.record }.replace_unchanged(&name, stored.mod_revision));
            }
        }
        for mut stored in UpstreamQueue::all(view) {
            let definition: Value = serde_json::from_str(&stored.definition).unwrap_or_default();
            if cipher.is_outdated(&definition) {
                stored.record.definition = cipher.encrypt(definition)?.to_string();
                writes.push(stored.replace_unchanged(stored.mod_revision));
            }
        }

        let count = writes.len();
        for write in writes {
            self.metadata.write(write).await?;
        }
        Ok(count)
    }
}

/// Encrypts what was stored in clear text, or under the previous cluster secret.
pub(crate) async fn run(parameters: Weak<Parameters>) {
    let mut searched = None;
    while let Some(parameters) = parameters.upgrade() {
        let view = parameters.metadata.projections().load();
        let state = Some((view.applied(), parameters.uri_cipher.uses_previous()));
        if searched != state && parameters.metadata.has_majority() {
            match parameters.encrypt_outdated(&view).await {
                Ok(0) => searched = state,
                Ok(parameters) => tracing::info!(parameters, "encrypted stored URIs"),
                Err(error) => tracing::warn!(%error, "failed to encrypt stored URIs"),
            }
        }
        drop((parameters, view));
        warren_env::tick::sleep(INTERVAL).await;
    }
}
