//! Whom a job runs for.

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::access::{Permission, Principal, Resource, UserAccount};
use warren_broker::events::Requester;
use warren_management::Actor;
use warren_metastore::projections::QueueTarget;

use crate::error::JobError;
use crate::spec::Action;

/// What the job's node needs to know of a user who may have logged in elsewhere.
#[derive(Serialize, Deserialize)]
pub struct Owner {
    pub name: String,
    pub is_administrator: bool,
    /// Its permissions are in the metadata, where every node can check them.
    is_internal: bool,
    account: Option<UserAccount>,
    /// When its token expires, by the wall clock in ms. The same goes for this.
    expires_at: Option<u64>,
    /// The client that started the job, for the history.
    pub requester: Option<Requester>,
}

impl Owner {
    pub fn of(actor: &Actor, broker: &Broker) -> Self {
        let is_internal = matches!(actor, Actor::User(user) if user.is_internal());
        Owner {
            name: actor.name().to_owned(),
            is_administrator: actor.require_administrator().is_ok(),
            is_internal,
            requester: Requester::current(),
            expires_at: actor.expires_at(),
            account: actor.account(broker.metadata()),
        }
    }

    /// Fails if its token has expired, or it is deleted, or has lost a tag or a permission that it needed to start the
    /// job.
    pub async fn check(&self, broker: &Broker, queue: &QueueTarget, action: Action) -> Result<(), JobError> {
        if self.expires_at.is_some_and(|at| at <= warren_env::time::wall_ms()) {
            return Err(JobError::Expired { user: self.name.clone() });
        }

        let is_allowed = self.account.as_ref().is_none_or(|account| account.check(broker.metadata()).is_ok())
            && (!self.is_internal || self.is_permitted(broker, queue, action).await);
        if is_allowed { Ok(()) } else { Err(JobError::Revoked { user: self.name.clone() }) }
    }

    async fn is_permitted(&self, broker: &Broker, queue: &QueueTarget, action: Action) -> bool {
        let Some(user) = broker.metadata().user(&self.name).map(|user| Principal::internal(&user)) else {
            return false;
        };
        broker.topology().check_read(&user, &queue.record()).await.is_ok()
            && (action == Action::Delete
                || broker.access().check(&user, &queue.vhost, Permission::Write, Resource::Exchange("")).await.is_ok())
    }
}
