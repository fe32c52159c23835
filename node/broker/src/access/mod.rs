//! Authentication and authorisation of clients.
//!
//! A check waits only if the HTTP or LDAP backend decides on the user's rights, and has not cached the answer.

mod account;
mod forwarding;
mod inquiries;
mod lag;
mod login;
mod names;
mod passwords;
mod principal;
mod rechecks;
mod rehash;
mod review;
mod subscriber_queues;
mod subscriptions;
#[cfg(test)]
mod tests;
mod verdicts;
mod watch;

use std::sync::Arc;
pub use warren_auth::{Client, PasswordHash, Resource, handshake_until, unless_departed};

use warren_auth::{Decision, Passwords, Question, permission_name};
use warren_error::{BrokerError, Refusal, Restriction};
pub use warren_metastore::projections::Access as Permission;
use warren_metastore::records::{ExchangeKind, User};

use crate::config::NodeConfig;
pub use account::{AccountRevoked, UserAccount};
pub(crate) use forwarding::asks_for_federation;
pub use forwarding::is_subscriber_name;
pub(crate) use inquiries::Inquiries;
pub use lag::BackendLag;
pub use names::Names;
pub use principal::Principal;
pub use rechecks::Standing;
pub(crate) use rehash::Rehashes;
pub use subscriber_queues::{SUBSCRIPTION_ARGUMENT, is_private_queue, is_stomp_subscription};
pub use subscriptions::NoAnswer;
use warren_cluster::metadata::Metadata;
use warren_queue_host::stats::Stats;
pub use watch::{Revoked, Watch};

/// Logs users in, and checks what they may do.
#[derive(warren_env::SendSync)]
pub struct Access {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metadata: Metadata,
    pub(crate) stats: Arc<Stats>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) rehashes: Rehashes,
    /// Stands in for an unknown user, so that checking a password takes as long for unknown names.
    pub(crate) decoy_user: User,
}

impl Access {
    /// Whether the user may open connections to the vhost.
    pub async fn check_vhost_access(&self, user: &Principal, vhost: &str) -> Result<(), BrokerError> {
        self.require_vhost(vhost)?;
        if user.may_enter(&self.metadata, vhost).resolve().await { Ok(()) } else { Err(vhost_refused(user, vhost)) }
    }

    /// [`check_vhost_access`](Self::check_vhost_access) for a client that logs in. The history keeps a refusal.
    pub async fn check_vhost_login(&self, user: &Principal, vhost: &str) -> Result<(), BrokerError> {
        self.check_vhost_access(user, vhost).await.inspect_err(|error| {
            let fields = || serde_json::json!({"name": &*user.name, "vhost": vhost, "error": error.to_string()});
            self.metadata.events().history.record("user.access.refused", Some(&*user.name), fields);
        })
    }

    /// Checks one permission.
    pub async fn check(
        &self,
        user: &Principal,
        vhost: &str,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        let allowed = user.resolve(user.may_use(&self.metadata, vhost, permission, resource)).await;
        if allowed { Ok(()) } else { Err(resource_refused(user, vhost, permission, resource)) }
    }

    /// Checks that the user has any of the three permissions: what a passive declare needs.
    pub async fn check_any(&self, user: &Principal, vhost: &str, resource: Resource<'_>) -> Result<(), BrokerError> {
        for permission in [Permission::Configure, Permission::Write, Permission::Read] {
            if user.resolve(user.may_use(&self.metadata, vhost, permission, resource)).await {
                return Ok(());
            }
        }
        Err(resource_refused(user, vhost, Permission::Configure, resource))
    }

    /// Checks the topic permission on a binding key. A missing exchange, or one of another type, allows every key.
    pub async fn check_binding_key(
        &self,
        user: &Principal,
        vhost: &str,
        exchange: &str,
        key: &[u8],
    ) -> Result<(), BrokerError> {
        if user.resolve(self.may_bind(user, vhost, exchange, key)).await {
            Ok(())
        } else {
            Err(topic_refused(user, vhost, exchange, Permission::Read, key))
        }
    }

    fn may_bind(&self, user: &Principal, vhost: &str, exchange: &str, key: &[u8]) -> Decision {
        let view = self.metadata.projections().peek();
        let Some(vhost) = view.vhost(vhost) else { return Decision::Known(true) };
        let exchange = vhost.exchange(exchange).map(|exchange| exchange.record());
        match exchange.filter(|exchange| exchange.kind == ExchangeKind::Topic) {
            Some(exchange) => user.may_use_topic(vhost, exchange, Permission::Read, key),
            None => Decision::Known(true),
        }
    }

    /// Checks a permission that is in use, after a [`Watch`] has reported a change. This never waits. If a server has
    /// to be asked, the permission stands until the server refuses it, and the watch then reports another change.
    pub fn recheck(
        &self,
        user: &Arc<Principal>,
        vhost: &str,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), BrokerError> {
        self.review(user, vhost, permission, resource, Standing::InUse)
    }

    /// [`recheck`](Self::recheck) for a holder that stays after a refusal, and takes a withdrawn permission up again
    /// once it is granted.
    pub fn review(
        &self,
        user: &Arc<Principal>,
        vhost: &str,
        permission: Permission,
        resource: Resource<'_>,
        standing: Standing,
    ) -> Result<(), BrokerError> {
        let allowed = user.recheck(user.may_use(&self.metadata, vhost, permission, resource), standing);
        if allowed { Ok(()) } else { Err(resource_refused(user, vhost, permission, resource)) }
    }

    /// [`recheck`](Self::recheck) for the access to the virtual host.
    pub fn recheck_vhost(&self, user: &Arc<Principal>, vhost: &str) -> Result<(), BrokerError> {
        self.require_vhost(vhost)?;
        let allowed = user.recheck(user.may_enter(&self.metadata, vhost), Standing::InUse);
        if allowed { Ok(()) } else { Err(vhost_refused(user, vhost)) }
    }

    fn require_vhost(&self, vhost: &str) -> Result<(), BrokerError> {
        self.metadata.vhost(vhost).map(drop).ok_or_else(|| Restriction::NoVhost { vhost: vhost.to_string() }.into())
    }
}

/// The tag of users who may publish in another user's name.
pub const IMPERSONATOR: &str = "impersonator";

pub(crate) fn resource_refused(
    user: &Principal,
    vhost: &str,
    permission: Permission,
    resource: Resource<'_>,
) -> BrokerError {
    let refusal = Refusal::Resource {
        permission: permission_name(permission),
        kind: resource.kind(),
        name: resource.name().to_string(),
        vhost: vhost.to_string(),
        user: user.name.to_string(),
    };
    with_reason(refusal, user.take_refusal_reason(vhost, Question::Resource(permission, resource)))
}

pub(crate) fn topic_refused(
    user: &Principal,
    vhost: &str,
    exchange: &str,
    permission: Permission,
    topic: &[u8],
) -> BrokerError {
    let key = String::from_utf8_lossy(topic);
    let refusal = Refusal::Topic {
        permission: permission_name(permission),
        topic: key.to_string(),
        exchange: exchange.to_string(),
        vhost: vhost.to_string(),
        user: user.name.to_string(),
    };
    with_reason(refusal, user.take_refusal_reason(vhost, Question::Topic { permission, exchange, key: &key }))
}

fn with_reason(refusal: Refusal, reason: Option<String>) -> BrokerError {
    match reason {
        Some(reason) => Refusal::WithReason { refusal: Box::new(refusal), reason }.into(),
        None => refusal.into(),
    }
}

fn vhost_refused(user: &Principal, vhost: &str) -> BrokerError {
    let reason = user.take_refusal_reason(vhost, Question::Vhost);
    let vhost = vhost.to_owned();
    let user = user.name.to_string();
    match reason {
        Some(reason) => Restriction::VhostRefusedWithReason { vhost, user, reason }.into(),
        None => Restriction::VhostRefused { vhost, user }.into(),
    }
}

/// A user with a random password and no name.
pub(crate) fn decoy_user() -> User {
    let password = warren_env::random::id().to_le_bytes();
    let salt = (warren_env::random::id() as u32).to_be_bytes();
    User::with_password("", &password, salt, Vec::new())
}
