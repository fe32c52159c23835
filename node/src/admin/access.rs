//! Arguments of the commands for users, permissions and virtual hosts.

use serde_json::json;
use warren_auth::Chain;
use warren_broker::Broker;
use warren_broker::access::Client;
use warren_broker::changes::Tense;
use warren_broker::operations::admin::{Password, VhostChange};
use warren_broker::operations::rules;
use warren_management::vhosts::{self, Reconciled};
use warren_management::wire::Request;
use warren_management::{Code, Error, Process, Result, forget};
use warren_metastore::records::{Permission, TopicPermission};

use super::dispatch::Call;
use super::response::{CommandResult, done, reply, text, value};
use super::{OPERATOR, invalid, item_timeout, unavailable};
use crate::boot::bitnami;

/// `add_user`. A start script may add the user that Bitnami's variables have made already.
pub async fn add_user(call: Call<'_>) -> CommandResult {
    let Call { state, request, .. } = call;
    let broker = state.broker()?;
    let user = request.text("user")?;
    if bitnami::has_made(&state.configuration, broker, user).await {
        return reply(call.accounts()?.set_password(OPERATOR, user, password(request)?).await);
    }
    reply(call.accounts()?.add_user(OPERATOR, user, password(request)?).await)
}

/// `delete_user`. Such a script may also delete `guest`, whom those variables have replaced.
pub async fn delete_user(call: Call<'_>) -> CommandResult {
    let broker = call.broker()?;
    let user = call.arg("user")?;
    if bitnami::has_replaced(&call.state.configuration, broker, user) {
        return done();
    }
    match call.rehearsal {
        Some(rehearsal) => reply(rehearsal.accounts().delete_user(OPERATOR, user).await),
        None => reply(warren_management::access::delete_user(broker, OPERATOR, user).await),
    }
}

/// `delete_vhost`. Its dry run names the durable queues.
pub async fn delete_vhost(call: Call<'_>) -> CommandResult {
    let broker = call.broker()?;
    let name = call.arg("name")?;
    let Some(rehearsal) = call.rehearsal else { return reply(vhosts::delete(broker, OPERATOR, name).await) };

    rehearsal.accounts().delete_vhost(OPERATOR, name, false).await?;
    let queues =
        broker.metadata().queues().into_iter().filter(|queue| *queue.vhost == *name && forget::is_lasting(queue));
    let plan = broker.plan_deletion(queues.map(|queue| queue.record.clone()).collect()).await;
    value(json!({"warnings": forget::name_deleted(&plan, Tense::Conditional)}))
}

pub fn password(request: &Request) -> Result<Password<'_>> {
    let password = request.text("password")?;
    Ok(if request.flag("pre-hashed-password") { Password::Hashed(password) } else { Password::Plain(password) })
}

/// Tags given as separate words or joined by commas, without duplicates.
pub fn tags(request: &Request) -> Vec<String> {
    let mut tags = Vec::new();
    for tag in request.list("tags").iter().flat_map(|word| split_tags(word)) {
        if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    tags
}

fn split_tags(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect()
}

pub fn permission(request: &Request) -> Result<Permission> {
    Ok(Permission {
        configure: request.text("configure")?.to_owned(),
        write: request.text("write")?.to_owned(),
        read: request.text("read")?.to_owned(),
        ..Permission::full(request.text("user")?, &request.vhost)
    })
}

pub fn topic_permission(request: &Request) -> Result<TopicPermission> {
    Ok(TopicPermission {
        user: request.text("user")?.into(),
        vhost: request.vhost.as_str().into(),
        exchange: request.text("exchange")?.into(),
        write: request.text("write")?.to_owned(),
        read: request.text("read")?.to_owned(),
        ..TopicPermission::default()
    })
}

/// The command line counts as a loopback client.
pub async fn authenticate(broker: &Broker, request: &Request) -> CommandResult {
    let name = request.text("user")?;
    let refused = |error| Error::new(Code::AccessRefused, format!("failed to authenticate user \"{name}\"\n{error}"));
    broker.access().authenticate(name, request.text("password")?.as_bytes(), Client::local()).await.map_err(refused)?;
    done()
}

fn chains(broker: &Broker) -> impl Iterator<Item = &Chain> {
    std::iter::once(&broker.config().auth_backends).chain(&broker.config().http_auth_backends)
}

pub fn clear_auth_cache(broker: &Broker) -> CommandResult {
    chains(broker).for_each(Chain::clear_cache);
    tracing::info!("authentication cache cleared");
    done()
}

pub fn add_signing_key(broker: &Broker, request: &Request) -> CommandResult {
    let id = request.text("name")?;
    let key = request.text("key")?;
    let mut added = false;
    for chain in chains(broker) {
        added |= chain.add_signing_key(id, key.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    }
    if !added {
        return Err(unavailable("the node has no oauth2 backend that uses the provider at the root of auth_oauth2"));
    }
    tracing::info!(kid = id, "signing key added");
    done()
}

pub fn vhost_settings(request: &Request) -> Result<VhostChange> {
    Ok(VhostChange {
        description: request.optional("description").map(str::to_owned),
        tags: request.optional("tags").map(split_tags),
        default_queue_type: request.non_empty("default-queue-type").map(rules::default_queue_type).transpose()?,
        ..VhostChange::default()
    })
}

pub async fn set_vhost_tags(broker: &Broker, request: &Request) -> CommandResult {
    let change = VhostChange { tags: Some(tags(request)), ..VhostChange::default() };
    reply(broker.accounts().update_vhost(OPERATOR, request.text("name")?, &change).await)
}

pub async fn protect_vhost(broker: &Broker, request: &Request, protected: bool) -> CommandResult {
    let change = VhostChange { protected_from_deletion: Some(protected), ..VhostChange::default() };
    reply(broker.accounts().update_vhost(OPERATOR, request.text("name")?, &change).await)
}

pub async fn trace_vhost(broker: &Broker, request: &Request, tracing: bool) -> CommandResult {
    let change = VhostChange { tracing: Some(tracing), ..VhostChange::default() };
    reply(broker.accounts().update_vhost(OPERATOR, &request.vhost, &change).await)
}

pub async fn reconcile_vhosts(broker: &Broker, request: &Request) -> CommandResult {
    let Reconciled { nodes, vhosts } = vhosts::reconcile(broker, item_timeout(request)).await?;
    text(format!("{nodes} nodes serve all {vhosts} virtual hosts"))
}

/// Checks the regular expressions of a permission or a topic permission, which needs no node.
pub fn validate_patterns(request: &Request) -> warren_management::Result<()> {
    let patterns: Vec<&str> = ["configure", "write", "read"].iter().filter_map(|name| request.optional(name)).collect();
    rules::patterns(&patterns).map_err(|error| super::invalid(error.to_string()))
}
