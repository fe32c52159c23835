//! Authentication and authorisation of clients.

mod account;
mod login;
mod principal;
mod verdicts;
mod watch;

use std::sync::Arc;
pub use warren_auth::{Client, Resource};

use warren_auth::{Question, permission_name};
pub use warren_metastore::projections::Access as Permission;
use warren_metastore::projections::VhostView;
use warren_metastore::records::{Exchange, ExchangeKind, User};

use crate::config::NodeConfig;
pub use account::{Account, AccountRevoked};
pub use principal::Principal;
use warren_cluster::metadata::Metadata;
use warren_queue_host::error::{BrokerError, Refusal, Restriction};
use warren_queue_host::stats::Stats;
pub use watch::{Revoked, Watch};

/// Logs users in, and checks what they may do.
pub struct Access {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) stats: Arc<Stats>,
    /// Stands in for an unknown user, so that checking a password takes as long for unknown names.
    pub(crate) decoy_user: User,
}

impl Access {
    /// Whether the user may open connections to the vhost.
    pub fn check_vhost_access(&self, user: &Principal, vhost: &str) -> Result<(), BrokerError> {
        if self.metadata.vhost(vhost).is_none() {
            return Err(Restriction::NoVhost { vhost: vhost.to_string() }.into());
        }
        if user.may_enter(&self.metadata, vhost) { Ok(()) } else { Err(vhost_refused(user, vhost)) }
    }

    /// [`check_vhost_access`](Self::check_vhost_access) for a client that logs in. The history keeps a refusal.
    pub fn check_vhost_login(&self, user: &Principal, vhost: &str) -> Result<(), BrokerError> {
        self.check_vhost_access(user, vhost).inspect_err(|error| {
            let fields = || serde_json::json!({"name": &*user.name, "vhost": vhost, "error": error.to_string()});
            self.metadata.events().history.record("user.access.refused", Some(&*user.name), fields);
        })
    }

    /// Checks one permission.
    pub fn check(
        &self,
        user: &Principal,
        vhost: &str,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        if user.may_use(&self.metadata, vhost, permission, resource) {
            return Ok(());
        }

        let user = &user.name;
        let kind = resource.kind();
        let name = resource.name();
        Err(Refusal::Resource {
            permission: permission_name(permission),
            kind,
            name: name.to_string(),
            vhost: vhost.to_string(),
            user: user.to_string(),
        }
        .into())
    }

    /// Checks that the user has any of the three permissions: what a passive declare needs.
    pub fn check_any(&self, user: &Principal, vhost: &str, resource: Resource<'_>) -> Result<(), BrokerError> {
        let any = [Permission::Configure, Permission::Write, Permission::Read]
            .into_iter()
            .any(|p| self.check(user, vhost, p, resource).is_ok());
        if any { Ok(()) } else { self.check(user, vhost, Permission::Configure, resource) }
    }
}

/// The tag of users who may publish in another user's name.
pub const IMPERSONATOR: &str = "impersonator";

/// Checks the topic permission on routing keys or a binding key. Exchanges of other types allow every key.
pub fn check_topics(
    vhost: &VhostView,
    user: &Principal,
    exchange: &Exchange,
    permission: Permission,
    topics: &[&[u8]],
) -> Result<(), BrokerError> {
    if exchange.kind != ExchangeKind::Topic {
        return Ok(());
    }

    let allows = |topic: &[u8]| {
        let internal = || user.has_topic(vhost, &exchange.name, permission, topic);
        let key = String::from_utf8_lossy(topic);
        user.decide(&exchange.vhost, Question::Topic { permission, exchange: &exchange.name, key: &key }, internal)
    };

    let user = &user.name;
    match topics.iter().find(|topic| !allows(topic)) {
        None => Ok(()),
        Some(topic) => Err(Refusal::Topic {
            permission: permission_name(permission),
            topic: String::from_utf8_lossy(topic).to_string(),
            exchange: exchange.name.to_string(),
            vhost: exchange.vhost.to_string(),
            user: user.to_string(),
        }
        .into()),
    }
}

fn vhost_refused(user: &Principal, vhost: &str) -> BrokerError {
    BrokerError::from(Restriction::VhostRefused { vhost: vhost.to_string(), user: user.name.to_string() })
}

/// A user with a random password and no name.
pub(crate) fn decoy_user() -> User {
    User::with_password("", &warren_env::random::id().to_le_bytes(), salt(), Vec::new())
}

/// A random salt for a stored password.
pub fn salt() -> [u8; 4] {
    (warren_env::random::id() as u32).to_be_bytes()
}
