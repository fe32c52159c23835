//! Users, their limits and their permissions.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value};
use warren_broker::definitions::export::limits;
use warren_broker::{Broker, CloseReason};
use warren_metastore::records::{Permission, TopicPermission, User, Vhost};

use crate::connections::{self, Filter};
use crate::{Actor, Code, Error, Result};

/// A user, without credentials.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct UserInfo {
    pub user: String,
    pub tags: Vec<String>,
    /// Only the limits that are set.
    pub limits: Map<String, Value>,
}

/// A user's permissions in a virtual host.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct PermissionInfo {
    pub user: String,
    pub vhost: String,
    pub configure: String,
    pub write: String,
    pub read: String,
}

/// A user's permissions on the routing keys of a topic exchange.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct TopicPermissionInfo {
    pub user: String,
    pub vhost: String,
    pub exchange: String,
    pub write: String,
    pub read: String,
}

/// Whose permissions to list.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// All users' in one virtual host.
    Vhost(&'a str),
    /// One user's in all virtual hosts.
    User(&'a str),
}

impl Scope<'_> {
    fn vhosts(self, broker: &Broker) -> Result<Vec<Arc<str>>> {
        match self {
            Scope::Vhost(name) => Ok(vec![broker.accounts().existing_vhost(name)?.name.clone()]),
            Scope::User(name) => {
                broker.accounts().existing_user(name)?;
                Ok(Vhost::list(&broker.metadata().tree())?.into_iter().map(|vhost| vhost.record.name).collect())
            }
        }
    }
}

/// All users.
pub fn users(broker: &Broker) -> Result<Vec<UserInfo>> {
    Ok(User::list(&broker.metadata().tree())?.iter().map(|user| user_info(user)).collect())
}

/// One user.
pub fn user(broker: &Broker, name: &str) -> Result<UserInfo> {
    Ok(user_info(&broker.accounts().existing_user(name)?.record))
}

fn user_info(user: &User) -> UserInfo {
    let limits = limits(&[("max-connections", user.max_connections), ("max-channels", user.max_channels)]);
    UserInfo { user: user.name.to_string(), tags: user.tags.clone(), limits }
}

/// Deletes a user and closes its connections on all nodes.
#[warren_env::boxed]
pub async fn delete_user(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    broker.accounts().delete_user(actor, name).await?;
    let reason = CloseReason::Operator(format!("user '{name}' is deleted"));
    connections::close_all(broker, actor, Filter { vhost: None, user: Some(name) }, &reason).await.map(drop)
}

/// The permissions in a scope, which must exist.
pub fn permissions(broker: &Broker, scope: Scope<'_>) -> Result<Vec<PermissionInfo>> {
    let tree = broker.metadata().tree();
    let mut found = Vec::new();
    for vhost in scope.vhosts(broker)? {
        match scope {
            Scope::Vhost(_) => found.extend(Permission::list(&tree, &vhost)?),
            Scope::User(user) => found.extend(Permission::get(&tree, &vhost, user)?),
        }
    }
    let info = |Permission { user, vhost, configure, write, read, .. }| PermissionInfo {
        user: user.to_string(),
        vhost: vhost.to_string(),
        configure,
        write,
        read,
    };
    Ok(found.into_iter().map(|stored| info(stored.record)).collect())
}

/// The topic permissions in a scope, which must exist.
pub fn topic_permissions(broker: &Broker, scope: Scope<'_>) -> Result<Vec<TopicPermissionInfo>> {
    let tree = broker.metadata().tree();
    let mut found = Vec::new();
    for vhost in scope.vhosts(broker)? {
        for stored in TopicPermission::list_in(&tree, &vhost)? {
            let TopicPermission { user, vhost, exchange, write, read, .. } = stored.record;
            found.push(TopicPermissionInfo {
                user: user.to_string(),
                vhost: vhost.to_string(),
                exchange: exchange.to_string(),
                write,
                read,
            });
        }
    }
    if let Scope::User(user) = scope {
        found.retain(|permission| permission.user == user);
    }
    Ok(found)
}

/// Gives a user the permissions of `grant` in every virtual host, one after the other.
#[warren_env::boxed]
pub async fn set_permissions_globally(broker: &Broker, actor: &Actor, grant: Permission) -> Result<()> {
    actor.require_administrator()?;
    broker.accounts().existing_user(&grant.user)?;
    for vhost in Vhost::list(&broker.metadata().tree())? {
        let grant = Permission { vhost: Arc::clone(&vhost.name), ..grant.clone() };
        match broker.accounts().set_permissions(actor, grant).await.map_err(Error::from) {
            // Skip a virtual host that was deleted meanwhile.
            Ok(()) | Err(Error { code: Code::NoSuchVhost, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
