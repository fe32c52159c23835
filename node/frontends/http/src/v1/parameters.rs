//! Runtime parameters of virtual hosts and of the cluster.

use serde_json::{Value, json};
use warren_broker::operations::policy::{OPERATOR_POLICY, operator_policy};
use warren_broker::policy::Kind;
use warren_management::policies;
use warren_management::policy_changes::PolicyEdit;

use super::policies::{PLANNED, change, clearing};
use crate::Role::{Administrator, Policymaker};
use crate::reply::stored;
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    let list = |pattern| Route::new(pattern, Policymaker, "List parameters", list).paged();
    vec![
        list("GET /parameters"),
        list("GET /parameters/{component}"),
        list("GET /parameters/{component}/{vhost}"),
        Route::new("GET /parameters/{component}/{vhost}/{name}", Policymaker, "Get a parameter", get),
        Route::new("PUT /parameters/{component}/{vhost}/{name}", Policymaker, "Set a parameter", put)
            .own_entries()
            .body(&["value:any"])
            .query(PLANNED),
        Route::new("DELETE /parameters/{component}/{vhost}/{name}", Policymaker, "Clear a parameter", delete)
            .own_entries()
            .query(PLANNED),
        Route::new("GET /global-parameters", Policymaker, "List global parameters", list_global).paged(),
        Route::new("GET /global-parameters/{name}", Policymaker, "Get a global parameter", get_global),
        Route::new("PUT /global-parameters/{name}", Administrator, "Set a global parameter", put_global)
            .own_entries()
            .body(&["value:any"]),
        Route::new("DELETE /global-parameters/{name}", Administrator, "Clear a global parameter", delete_global)
            .own_entries(),
    ]
}

/// Only administrators see the credentials of shovels and upstreams, and of the copies that a transfer saves.
pub(super) fn visible(call: &Call, mut parameter: Value) -> Value {
    if call.actor().require_administrator().is_err() {
        warren_shovel::hide_credentials(&mut parameter["value"]);
    }
    parameter
}

async fn selected(call: &Call) -> Result<Vec<Value>> {
    call.in_vhosts(&|vhost| {
        let mut all = policies::parameters(&call.broker, vhost)?;
        all.retain(|one| call.selects("component", &one.component) && call.selects("name", &one.name));
        Ok(all
            .iter()
            .map(|one| json!({"vhost": vhost, "component": one.component, "name": one.name, "value": one.value}))
            .map(|one| visible(call, one))
            .collect())
    })
    .await
}

fn writable_component(call: &Call) -> Result<&str> {
    if call.param("component") == OPERATOR_POLICY {
        super::policies::check_unrestricted(call, Kind::Operator)?;
        call.actor().require_administrator()?;
    } else if call.flag("dry_run")? {
        return Err(ApiError::bad_request("of the parameters, only operator policies have a dry run"));
    }
    Ok(call.param("component"))
}

async fn list(call: Call) -> Result {
    call.list(selected(&call).await?)
}

async fn get(call: Call) -> Result {
    call.only(selected(&call).await?)
}

async fn put(call: Call) -> Result {
    let component = writable_component(&call)?;
    let mut value = call.json()?.value("value")?.clone();
    let existed = !selected(&call).await?.is_empty();
    if component == OPERATOR_POLICY {
        let edit = PolicyEdit::Set(operator_policy(call.param("vhost"), call.param("name"), &value)?);
        return change(&call, Kind::Operator, edit).await?.map_or_else(|| stored(existed), Ok);
    }

    // A user who has read the parameter without its credentials cannot send them back.
    if existed && call.actor().require_administrator().is_err() {
        let all = policies::parameters(&call.broker, call.param("vhost"))?;
        if let Some(old) = all.iter().find(|one| one.component == component && one.name == call.param("name")) {
            warren_shovel::restore_local_uris(&mut value, &old.value);
        }
    }
    call.broker
        .parameters()
        .set_parameter(&call.actor(), call.param("vhost"), component, call.param("name"), value)
        .await?;
    stored(existed)
}

async fn delete(call: Call) -> Result {
    let component = writable_component(&call)?;
    selected(&call).await?.first().ok_or_else(ApiError::not_found)?;
    if component == OPERATOR_POLICY {
        return change(&call, Kind::Operator, clearing(&call)).await?.map_or_else(no_content, Ok);
    }
    call.broker.parameters().clear_parameter(&call.actor(), call.param("vhost"), component, call.param("name")).await?;
    no_content()
}

fn selected_global(call: &Call) -> Result<Vec<Value>> {
    let all = policies::global_parameters(&call.broker)?;
    Ok(all.iter().filter(|one| call.selects("name", &one.name)).map(|one| visible(call, json!(one))).collect())
}

async fn list_global(call: Call) -> Result {
    call.list(selected_global(&call)?)
}

async fn get_global(call: Call) -> Result {
    call.only(selected_global(&call)?)
}

async fn put_global(call: Call) -> Result {
    let value = call.json()?.value("value")?.clone();
    let existed = !selected_global(&call)?.is_empty();
    call.broker.parameters().set_global_parameter(&call.actor(), call.param("name"), value).await?;
    stored(existed)
}

async fn delete_global(call: Call) -> Result {
    call.broker.parameters().clear_global_parameter(&call.actor(), call.param("name")).await?;
    no_content()
}
