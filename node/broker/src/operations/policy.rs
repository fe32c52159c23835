//! Setting and clearing policies, runtime parameters and limits.
//!
//! Each of the three has a submodule that adds its methods to [`Parameters`]. This file has the error type and the
//! checks that they share.

mod limits;
mod parameters;
mod policies;

use std::sync::{Arc, OnceLock, Weak};

use serde_json::{Map, Value};
use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::{Metadata, WriteError};
use warren_metastore::field_json;
use warren_metastore::records::Definition;
use warren_metastore::tree::{AbortCode, MetaError};
use warren_policy::term;

use super::Denied;
use super::rules::MAX_NAME;
use crate::changes::Refusal;
use crate::config::NodeConfig;
use crate::extension::Extension;
use crate::uri_cipher::UriCipher;

pub(crate) use self::limits::limits;
pub use self::limits::validate_user_limits;
pub use self::parameters::validate_parameter;
pub(crate) use self::policies::checked_except;
pub use self::policies::{PolicySpec, operator_policy};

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
    /// The change would lose messages.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Other changes of the vhost's settings kept coming first.
    #[error("The settings of virtual host '{0}' are being modified concurrently: try again")]
    Contended(String),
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
    fn must_exist(&self, vhost: &str) -> Result<(), SetError> {
        match self.metadata.vhost(vhost) {
            Some(_) => Ok(()),
            None => Err(SetError::NoSuchVhost(vhost.to_owned())),
        }
    }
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

fn unrecognised(name: &str, fields: &Definition, known: &[&str]) -> Option<String> {
    let others = fields.iter().filter(|(key, _)| !known.contains(&key.as_str()));
    let others: Map<String, Value> = others.map(|(key, value)| (key.clone(), value.clone())).collect();
    (!others.is_empty()).then(|| format!("Unrecognised terms {} in {name}", term(&Value::Object(others))))
}
