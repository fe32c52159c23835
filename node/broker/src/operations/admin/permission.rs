//! Granting and revoking permissions and topic permissions.

use warren_cluster::events::Attributed;
use warren_metastore::records::{Permission, TopicPermission};

use super::AdminError;
use crate::operations::admin::Accounts;
use crate::operations::{Actor, rules};

impl Accounts {
    /// Replaces a user's permissions in a virtual host.
    #[warren_env::boxed]
    pub async fn set_permissions(&self, actor: &Actor, grant: Permission) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::patterns(&[&grant.configure, &grant.write, &grant.read])?;
        self.check_grantee(&grant.vhost, &grant.user)?;
        self.metadata.write(grant.set()).by(actor.name()).await?;
        tracing::info!(%actor, user = &*grant.user, vhost = &*grant.vhost, "permissions set");
        Ok(())
    }

    /// Revokes a user's permissions in a virtual host.
    #[warren_env::boxed]
    pub async fn clear_permissions(&self, actor: &Actor, vhost: &str, user: &str) -> Result<(), AdminError> {
        actor.require_administrator()?;
        self.check_grantee(vhost, user)?;
        self.metadata.write(Permission::clear(vhost, user)).by(actor.name()).await?;
        tracing::info!(%actor, user, vhost, "permissions cleared");
        Ok(())
    }

    /// Replaces a user's topic permissions on an exchange, which need not exist yet.
    #[warren_env::boxed]
    pub async fn set_topic_permissions(&self, actor: &Actor, grant: TopicPermission) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::patterns(&[&grant.write, &grant.read])?;
        self.check_grantee(&grant.vhost, &grant.user)?;
        self.metadata.write(grant.set()).by(actor.name()).await?;
        tracing::info!(%actor, user = &*grant.user, vhost = &*grant.vhost, "topic permissions set");
        Ok(())
    }

    /// Removes a user's topic permissions on one exchange, or on all exchanges of the virtual host.
    #[warren_env::boxed]
    pub async fn clear_topic_permissions(
        &self,
        actor: &Actor,
        vhost: &str,
        user: &str,
        exchange: Option<&str>,
    ) -> Result<(), AdminError> {
        actor.require_administrator()?;
        self.check_grantee(vhost, user)?;
        let write = match exchange {
            Some(exchange) => Some(TopicPermission::clear(vhost, exchange, user)),
            None => TopicPermission::list_in(&self.metadata.tree(), vhost)?
                .iter()
                .filter(|grant| &*grant.user == user)
                .map(|grant| TopicPermission::clear(vhost, &grant.exchange, user))
                .reduce(|all, clear| all.and(clear)),
        };
        if let Some(write) = write {
            self.metadata.write(write).by(actor.name()).await?;
            tracing::info!(%actor, user, vhost, exchange, "topic permissions cleared");
        }
        Ok(())
    }

    fn check_grantee(&self, vhost: &str, user: &str) -> Result<(), AdminError> {
        self.existing_vhost(vhost)?;
        self.existing_user(user).map(drop)
    }
}
