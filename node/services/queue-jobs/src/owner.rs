//! Whom a job runs for.

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::access::Permission;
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
}

impl Owner {
    pub fn of(actor: &Actor) -> Self {
        let is_internal = matches!(actor, Actor::User(user) if user.is_internal());
        Owner { name: actor.name().to_owned(), is_administrator: actor.require_administrator().is_ok(), is_internal }
    }

    /// Fails if it has lost a permission that it needed to start the job.
    pub fn check(&self, broker: &Broker, queue: &QueueTarget, action: Action) -> Result<(), JobError> {
        let view = broker.metadata().projections().peek();
        let is_allowed = view.permission(&queue.vhost, &self.name).is_some_and(|granted| {
            granted.allows(Permission::Read, &queue.name)
                && (action == Action::Delete || granted.allows(Permission::Write, "amq.default"))
        });
        if is_allowed || !self.is_internal { Ok(()) } else { Err(JobError::Revoked { user: self.name.clone() }) }
    }
}
