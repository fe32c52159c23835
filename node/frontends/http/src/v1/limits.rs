//! Limits of virtual hosts and users.

use serde_json::json;
use tokio::sync::Mutex;
use warren_broker::operations::policy::{LIMITS, VHOST_LIMITS};
use warren_management::{access, vhosts};

use crate::Role::{Administrator, Management};
use crate::body::missing;
use crate::{Call, Result, Route, no_content};

/// A virtual host's limits are one parameter, and tools set them one by one in parallel.
static CHANGING: Mutex<()> = Mutex::const_new(());

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /vhost-limits", Management, "List the limits of virtual hosts", of_vhosts),
        Route::new("GET /vhost-limits/{vhost}", Management, "List the limits of one", of_vhosts),
        Route::new("PUT /vhost-limits/{vhost}/{name}", Administrator, "Set a limit", set_of_vhost)
            .own_entries()
            .body(&["value:integer"]),
        Route::new("DELETE /vhost-limits/{vhost}/{name}", Administrator, "Clear a limit", clear_of_vhost).own_entries(),
        Route::new("GET /user-limits", Administrator, "List the limits of users", of_users),
        Route::new("GET /user-limits/{user}", Administrator, "List the limits of one", of_users),
        Route::new("PUT /user-limits/{user}/{name}", Administrator, "Set a limit", set_of_user)
            .own_entries()
            .body(&["value:integer"]),
        Route::new("DELETE /user-limits/{user}/{name}", Administrator, "Clear a limit", clear_of_user).own_entries(),
    ]
}

fn value(call: &Call) -> Result<i64> {
    call.strict_json()?.integer("value")?.ok_or_else(|| missing("value"))
}

async fn of_vhosts(call: Call) -> Result {
    call.list(
        call.in_vhosts(&|vhost| {
            let limits = vhosts::get(&call.broker, vhost)?.limits;
            Ok(if limits.is_empty() { Vec::new() } else { vec![json!({"vhost": vhost, "value": limits})] })
        })
        .await?,
    )
}

async fn set_of_vhost(call: Call) -> Result {
    change_of_vhost(&call, Some(value(&call)?)).await
}

async fn clear_of_vhost(call: Call) -> Result {
    change_of_vhost(&call, None).await
}

async fn change_of_vhost(call: &Call, value: Option<i64>) -> Result {
    let _turn = CHANGING.lock().await;
    let vhost = call.param("vhost");
    let name = call.param("name");
    let mut limits = vhosts::get(&call.broker, vhost)?.limits;
    let old = limits.remove(name);
    limits.extend(value.map(|value| (name.to_owned(), value.into())));
    if !limits.is_empty() {
        call.broker.parameters().set_parameter(&call.actor(), vhost, VHOST_LIMITS, LIMITS, limits.into()).await?;
    } else if old.is_some() {
        call.broker.parameters().clear_parameter(&call.actor(), vhost, VHOST_LIMITS, LIMITS).await?;
    }
    no_content()
}

async fn of_users(call: Call) -> Result {
    let users = match call.optional_param("user") {
        Some(name) => vec![access::user(&call.broker, name)?],
        None => access::users(&call.broker)?,
    };
    let limited = users.iter().filter(|user| !user.limits.is_empty());
    call.list(limited.map(|user| json!({"user": user.user, "value": user.limits})).collect())
}

async fn set_of_user(call: Call) -> Result {
    let limits = json!({call.param("name"): value(&call)?});
    call.broker.parameters().set_user_limits(&call.actor(), call.param("user"), &limits).await?;
    no_content()
}

async fn clear_of_user(call: Call) -> Result {
    call.broker.parameters().clear_user_limits(&call.actor(), call.param("user"), call.param("name")).await?;
    no_content()
}
