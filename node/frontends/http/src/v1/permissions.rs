//! Permissions and topic permissions.

use serde_json::{Value, json};
use warren_management::access::{self, Scope};
use warren_metastore::records::{Permission, TopicPermission};

use crate::Role::Administrator;
use crate::reply::stored;
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    let route = |pattern, summary| Route::new(pattern, Administrator, summary, list).paged();
    let topics = |pattern, summary| Route::new(pattern, Administrator, summary, list_topics).paged();
    vec![
        route("GET /permissions", "List permissions"),
        route("GET /vhosts/{vhost}/permissions", "List the permissions in a virtual host"),
        route("GET /users/{user}/permissions", "List a user's permissions"),
        Route::new("GET /permissions/{vhost}/{user}", Administrator, "Get permissions", get),
        Route::new("PUT /permissions/{any_vhost}/{user}", Administrator, "Set permissions", put).own_entries().body(&[
            "configure:string",
            "write:string",
            "read:string",
        ]),
        Route::new("DELETE /permissions/{vhost}/{user}", Administrator, "Revoke permissions", delete).own_entries(),
        topics("GET /topic-permissions", "List topic permissions"),
        topics("GET /vhosts/{vhost}/topic-permissions", "List the topic permissions in a virtual host"),
        topics("GET /users/{user}/topic-permissions", "List a user's topic permissions"),
        topics("GET /topic-permissions/{vhost}/{user}", "List a user's topic permissions in a virtual host"),
        topics("GET /topic-permissions/{vhost}/{user}/{exchange}", "List a user's topic permissions on an exchange"),
        Route::new("PUT /topic-permissions/{any_vhost}/{user}", Administrator, "Set topic permissions", put_topic)
            .own_entries()
            .body(&["exchange:string", "write:string", "read:string"]),
        Route::new("DELETE /topic-permissions/{vhost}/{user}", Administrator, "Clear topic permissions", delete_topics)
            .own_entries(),
        Route::new(
            "DELETE /topic-permissions/{vhost}/{user}/{exchange}",
            Administrator,
            "Clear them on one exchange",
            delete_topics,
        )
        .own_entries(),
    ]
}

/// What the path selects. A path with both a virtual host and a user must select something.
async fn selected(call: &Call, in_vhost: &(dyn Fn(&str) -> Result<Vec<Value>> + Sync)) -> Result<Vec<Value>> {
    let user = call.optional_param("user").map(|name| call.broker.accounts().existing_user(name)).transpose()?;
    let mut grants = call.in_vhosts(in_vhost).await?;
    grants.retain(|grant| {
        ["user", "exchange"].iter().all(|key| call.selects(key, grant[key].as_str().unwrap_or_default()))
    });
    if grants.is_empty() && user.is_some() && call.optional_param("vhost").is_some() {
        return Err(ApiError::not_found());
    }
    Ok(grants)
}

async fn permissions(call: &Call) -> Result<Vec<Value>> {
    selected(call, &|vhost| {
        Ok(access::permissions(&call.broker, Scope::Vhost(vhost))?.iter().map(|grant| json!(grant)).collect())
    })
    .await
}

async fn topic_permissions(call: &Call) -> Result<Vec<Value>> {
    selected(call, &|vhost| {
        Ok(access::topic_permissions(&call.broker, Scope::Vhost(vhost))?.iter().map(|grant| json!(grant)).collect())
    })
    .await
}

async fn grantee(call: &Call) -> Result<(&str, &str)> {
    let vhost = call.param("any_vhost");
    let user = call.param("user");
    let metadata = call.broker.metadata();
    let found = metadata.find(|| metadata.vhost(vhost).zip(metadata.user(user))).await;
    found.map(|_| (vhost, user)).ok_or_else(|| ApiError::bad_request("vhost_or_user_not_found"))
}

async fn list(call: Call) -> Result {
    call.list(permissions(&call).await?)
}

async fn get(call: Call) -> Result {
    call.only(permissions(&call).await?)
}

async fn put(call: Call) -> Result {
    let (vhost, user) = grantee(&call).await?;
    let body = call.json()?;
    let grant = Permission {
        configure: body.text("configure")?.to_owned(),
        write: body.text("write")?.to_owned(),
        read: body.text("read")?.to_owned(),
        ..Permission::full(user, vhost)
    };
    let existed = Permission::get(&call.broker.metadata().tree(), vhost, user)?.is_some();
    call.broker.accounts().set_permissions(&call.actor(), grant).await?;
    stored(existed)
}

async fn delete(call: Call) -> Result {
    permissions(&call).await?;
    call.broker.accounts().clear_permissions(&call.actor(), call.param("vhost"), call.param("user")).await?;
    no_content()
}

async fn list_topics(call: Call) -> Result {
    call.list(topic_permissions(&call).await?)
}

async fn put_topic(call: Call) -> Result {
    let (vhost, user) = grantee(&call).await?;
    let body = call.json()?;
    let grant = TopicPermission {
        user: user.into(),
        vhost: vhost.into(),
        exchange: body.text("exchange").and(body.short_text("exchange"))?.into(),
        write: body.text("write")?.to_owned(),
        read: body.text("read")?.to_owned(),
        ..TopicPermission::default()
    };
    let existed = access::topic_permissions(&call.broker, Scope::Vhost(vhost))?.iter().any(|old| old.user == user);
    call.broker.accounts().set_topic_permissions(&call.actor(), grant).await?;
    stored(existed)
}

async fn delete_topics(call: Call) -> Result {
    topic_permissions(&call).await?;
    let vhost = call.param("vhost");
    let user = call.param("user");
    call.broker.accounts().clear_topic_permissions(&call.actor(), vhost, user, call.optional_param("exchange")).await?;
    no_content()
}
