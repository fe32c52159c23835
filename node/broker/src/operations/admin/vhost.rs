//! Creating, changing and deleting virtual hosts.

use std::sync::Arc;

use warren_cluster::events::Attributed;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{QueueKind, Stored, Vhost};
use warren_metastore::tree::MetaError;

use super::AdminError;
use crate::operations::Actor;
use crate::operations::admin::Accounts;
use crate::operations::rules::{self, ATTEMPTS};

/// Settings of a virtual host to change; `None` leaves one as it is.
#[derive(Debug, Clone, Default)]
pub struct VhostChange {
    /// Free text.
    pub description: Option<String>,
    /// Replaces all tags.
    pub tags: Option<Vec<String>>,
    /// The type of queues declared without `x-queue-type`.
    pub default_queue_type: Option<QueueKind>,
    /// Whether deleting the virtual host is refused.
    pub protected_from_deletion: Option<bool>,
    /// Whether the firehose is on.
    pub tracing: Option<bool>,
}

impl VhostChange {
    fn applied_to(&self, vhost: Vhost) -> Vhost {
        Vhost {
            description: self.description.clone().unwrap_or(vhost.description),
            tags: self.tags.clone().unwrap_or(vhost.tags),
            default_queue_type: self.default_queue_type.map(|kind| kind.name().to_owned()).or(vhost.default_queue_type),
            protected_from_deletion: self.protected_from_deletion.unwrap_or(vhost.protected_from_deletion),
            tracing: self.tracing.unwrap_or(vhost.tracing),
            ..vhost
        }
    }
}

impl Accounts {
    /// Looks up a virtual host that must exist.
    pub fn existing_vhost(&self, name: &str) -> Result<Arc<Stored<Vhost>>, AdminError> {
        self.metadata.vhost(name).ok_or_else(|| AdminError::NoSuchVhost(name.to_owned()))
    }

    /// Creates a virtual host with the configured defaults. An existing one is left unchanged.
    #[warren_env::boxed]
    pub async fn add_vhost(&self, actor: &Actor, name: &str, settings: &VhostChange) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::name(name)?;
        if self.metadata.vhost(name).is_some() {
            return Ok(());
        }

        self.check_vhost_limit(name)?;
        let create = self.new_vhost(settings.applied_to(Vhost::named(name))).await;
        match self.metadata.write(create).by(actor.name()).await {
            Ok(_) => tracing::info!(%actor, vhost = name, "vhost created"),
            Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Fails if `vhost_max` allows no further virtual host.
    pub(crate) fn check_vhost_limit(&self, name: &str) -> Result<(), AdminError> {
        match self.config.limits.vhosts {
            Some(limit) if self.metadata.projections().load().vhosts().count() >= limit => {
                Err(AdminError::VhostLimit { name: name.to_owned(), limit })
            }
            _ => Ok(()),
        }
    }

    /// Changes an existing virtual host.
    #[warren_env::boxed]
    pub async fn update_vhost(&self, actor: &Actor, name: &str, change: &VhostChange) -> Result<(), AdminError> {
        actor.require_administrator()?;
        for _ in 0..ATTEMPTS {
            let stored = self.existing_vhost(name)?;
            match self
                .metadata
                .write(change.applied_to(stored.record.clone()).update(stored.mod_revision))
                .by(actor.name())
                .await
            {
                Ok(_) => {
                    tracing::info!(%actor, vhost = name, "vhost updated");
                    return Ok(());
                }
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => {}
                Err(WriteError::Refused(MetaError::NodeNotFound { .. })) => {
                    return Err(AdminError::NoSuchVhost(name.to_owned()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(AdminError::Contended(name.to_owned()))
    }

    /// Deletes a virtual host with everything in it, or with `if_empty` only one without queues. The caller closes its
    /// connections.
    #[warren_env::boxed]
    pub async fn delete_vhost(&self, actor: &Actor, name: &str, if_empty: bool) -> Result<(), AdminError> {
        actor.require_administrator()?;

        // The delete is conditional on the revision: a concurrent change may have enabled protection.
        for _ in 0..ATTEMPTS {
            let stored = self.existing_vhost(name)?;
            if stored.protected_from_deletion {
                return Err(AdminError::VhostProtected(name.to_owned()));
            }
            for queue in self.metadata.queues().iter().filter(|queue| *queue.vhost == *name) {
                if if_empty {
                    return Err(AdminError::VhostNotEmpty);
                }
                super::check_unprotected(&self.metadata, queue)?;
            }

            let delete = if if_empty { Vhost::delete_if_empty } else { Vhost::delete };
            if self.metadata.write(delete(name, stored.mod_revision)).by(actor.name()).await?.changed() {
                tracing::info!(%actor, vhost = name, "vhost deleted");
                return Ok(());
            }
        }
        Err(AdminError::Contended(name.to_owned()))
    }
}
