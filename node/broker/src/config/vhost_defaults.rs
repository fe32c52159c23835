//! Limits, policies and users for new virtual hosts.

use warren_metastore::records::Policy;

/// What virtual hosts get when they are created. Those that exist stay as they are.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct VhostDefaults {
    /// Limits (`default_limits.vhosts`). The first entry that matches a vhost applies.
    pub limits: Vec<DefaultLimits>,
    /// Operator policies (`default_policies.operator`). All that match a vhost apply.
    pub operator_policies: Vec<DefaultPolicy>,
    /// Users with their permissions in the vhost (`default_users`). All that match it apply.
    pub users: Vec<DefaultUser>,
}

/// Limits for some virtual hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultLimits {
    /// A regular expression on their names.
    pub vhosts: String,
    /// Connection limit; negative means none.
    pub max_connections: Option<i64>,
    /// Queue limit; negative means none.
    pub max_queues: Option<i64>,
}

/// An operator policy for some virtual hosts.
#[derive(Debug, Clone, PartialEq)]
pub struct DefaultPolicy {
    pub(crate) vhosts: String,
    pub(crate) policy: Policy,
}

/// A user for some virtual hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultUser {
    /// A regular expression on their names.
    pub vhosts: String,
    /// The user, who is created where there is none of that name.
    pub name: String,
    /// Its password; without one it cannot log in by password.
    pub password: Option<String>,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its permissions: configure, write, read.
    pub permissions: [String; 3],
}
