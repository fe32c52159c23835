//! The broker's side of shovels and federation, which are built on top of it: it stores their parameters.

use std::any::Any;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_metastore::records::{Parameter, Policy};

use crate::access::Principal;

/// The parameter component of dynamic shovels.
pub const SHOVEL: &str = "shovel";
/// The parameter component of federation upstreams, and the policy key that names one.
pub const UPSTREAM: &str = "federation-upstream";
/// The parameter component of upstream sets, and the policy key that names one.
pub const UPSTREAM_SET: &str = "federation-upstream-set";

/// A shovel in the state `terminated`, or a federation link in the state `error`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedShovelOrLink {
    /// Its virtual host. A static shovel has none.
    pub vhost: Option<String>,
    /// The name of its parameter, or its name in the configuration. A link has that of its exchange or queue.
    pub name: String,
    /// The upstream of a link.
    #[serde(default)]
    pub upstream: Option<String>,
    /// Its latest error, which holds no credentials.
    pub reason: String,
}

/// The service that acts on these parameters.
pub trait Extension: Any + Send + Sync {
    /// What is wrong with a parameter's value, a line each.
    fn validate(&self, vhost: &str, component: &str, value: &Value) -> Vec<String>;

    /// Why a policymaker may not set this parameter, whose URIs are in plain text. `None` if it may.
    fn parameter_refusal<'a>(&'a self, author: &'a Principal, draft: &'a Parameter) -> BoxFuture<'a, Option<String>>;

    /// Why a policymaker may not use the upstreams that this policy selects. `None` if it may.
    fn policy_refusal<'a>(&'a self, author: &'a Principal, draft: &'a Policy) -> BoxFuture<'a, Option<String>>;

    /// The type and state of each shovel and link on this node.
    fn worker_states(&self) -> Vec<(&'static str, &'static str)>;

    /// The shovels and links on this node that have been failing for at least `duration`.
    fn failed_shovels(&self, duration: Duration) -> Vec<FailedShovelOrLink>;

    /// Describes the static shovels, and those shovels and upstreams of these virtual hosts that connect to a broker by
    /// its address. They are what a standby's drill keeps off.
    fn remote_links(&self, vhosts: &[String]) -> Vec<String>;
}
