//! Who asks for an administrative change, and what their tags allow.

use std::fmt;
use std::sync::Arc;

use warren_cluster::metadata::Metadata;
use warren_metastore::records::User;

use crate::access::{Principal, UserAccount};

const ADMINISTRATOR: &str = "administrator";
const POLICYMAKER: &str = "policymaker";
/// The tag of users whom only operators may change or delete.
const PROTECTED: &str = "protected";

/// On whose behalf an administrative operation runs.
#[derive(Debug, Clone)]
pub enum Actor {
    /// Whoever has the admin socket or the cluster secret: the command line, a peer, the node itself. May do anything.
    Operator,
    /// The node itself, such as its backup schedule. It may do what an operator may.
    Internal,
    /// An authenticated user, limited by tags and permissions.
    User(Arc<Principal>),
}

/// The actor may not do this.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The user lacks this tag.
    #[error("access refused: this operation requires the {0} tag")]
    Tag(&'static str),
    /// The user has no permissions in this virtual host.
    #[error("access to vhost '{0}' refused")]
    Vhost(String),
}

impl Actor {
    /// The name in events. That of operators is the one that RabbitMQ gives its command line.
    pub fn name(&self) -> &str {
        match self {
            Actor::Operator => "rmq-cli",
            Actor::Internal => warren_cluster::events::INTERNAL_USER,
            Actor::User(user) => &user.name,
        }
    }

    /// The account that a long-running job checks periodically, to notice that its user is gone. Operators have none.
    pub fn account(&self, metadata: &Metadata) -> Option<UserAccount> {
        match self {
            Actor::Operator | Actor::Internal => None,
            Actor::User(user) => UserAccount::of(user, metadata),
        }
    }

    /// When its token expires, by the wall clock in ms. Work that outlasts a request has to end then.
    pub fn expires_at(&self) -> Option<u64> {
        let Actor::User(user) = self else { return None };
        let left_ms = u64::try_from(user.time_left()?.as_millis()).ok()?;
        Some(warren_env::time::wall_ms().saturating_add(left_ms))
    }

    /// Admits operators and administrators.
    pub fn require_administrator(&self) -> Result<(), Denied> {
        match self {
            Actor::Operator | Actor::Internal => Ok(()),
            Actor::User(user) if user.has_tag(ADMINISTRATOR) => Ok(()),
            Actor::User(_) => Err(Denied::Tag(ADMINISTRATOR)),
        }
    }

    /// Whether a user's password, tags and existence are out of this actor's reach.
    pub fn is_barred_from(&self, user: &User) -> bool {
        matches!(self, Actor::User(_)) && user.has_tag(PROTECTED)
    }

    /// Also admits policymakers who have permissions in the virtual host.
    pub async fn require_policymaker(&self, metadata: &Metadata, vhost: &str) -> Result<(), Denied> {
        let Some(user) = self.confined_policymaker()? else { return Ok(()) };
        if user.may_enter(metadata, vhost).resolve().await { Ok(()) } else { Err(Denied::Vhost(vhost.to_owned())) }
    }

    /// Returns the user if the actor may set policies only in that user's virtual hosts, and `None` if the actor may
    /// set them anywhere. Fails if the actor may not set policies at all.
    pub(crate) fn confined_policymaker(&self) -> Result<Option<&Principal>, Denied> {
        match self {
            Actor::Operator | Actor::Internal => Ok(None),
            Actor::User(user) if user.has_tag(ADMINISTRATOR) => Ok(None),
            Actor::User(user) if user.has_tag(POLICYMAKER) => Ok(Some(user)),
            Actor::User(_) => Err(Denied::Tag(POLICYMAKER)),
        }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Actor::Operator => f.write_str("operator"),
            Actor::Internal => f.write_str("internal"),
            Actor::User(user) => write!(f, "user:{}", user.name.escape_debug()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tagged(tag: &str) -> Actor {
        Actor::User(Principal::internal(&User::with_password("ada", b"secret", [1; 4], vec![tag.to_owned()])))
    }

    #[test]
    fn operators_and_administrators_need_no_permissions() {
        for actor in [Actor::Operator, tagged(ADMINISTRATOR)] {
            assert_eq!(actor.require_administrator(), Ok(()));
            assert!(matches!(actor.confined_policymaker(), Ok(None)));
        }
    }

    #[test]
    fn a_policymaker_is_confined_to_policies_of_its_vhosts() {
        let actor = tagged(POLICYMAKER);
        assert_eq!(actor.require_administrator(), Err(Denied::Tag(ADMINISTRATOR)));
        assert!(matches!(actor.confined_policymaker(), Ok(Some(user)) if &*user.name == "ada"));
        assert_eq!(tagged("monitoring").confined_policymaker().err(), Some(Denied::Tag(POLICYMAKER)));
    }
}
