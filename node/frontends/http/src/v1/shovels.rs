//! The status and control of shovels and federation links. They are defined through parameters.

use axum::http::StatusCode;
use warren_management::{Code, policies};
use warren_shovel::{Status, control};

use crate::Role::{Monitoring, Policymaker};
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    let shovels = |pattern| Route::new(pattern, Monitoring, "List shovels", shovels).paged();
    let links = |pattern| Route::new(pattern, Monitoring, "List federation links", links).paged();
    let down = |pattern| Route::new(pattern, Monitoring, "List federation links that are down", down).paged();
    vec![
        shovels("GET /shovels"),
        shovels("GET /shovels/{vhost}"),
        Route::new("GET /shovels/vhost/{vhost}/{name}", Monitoring, "Get a shovel", get),
        Route::new("DELETE /shovels/vhost/{vhost}/{name}", Policymaker, "Delete a shovel", delete).own_entries(),
        Route::new("DELETE /shovels/vhost/{vhost}/{name}/restart", Policymaker, "Restart a shovel", restart)
            .recorded_as("restart_shovel"),
        links("GET /federation-links"),
        links("GET /federation-links/{vhost}"),
        down("GET /federation-links/state/down"),
        down("GET /federation-links/{vhost}/state/down"),
        Route::new(
            "DELETE /federation-links/vhost/{vhost}/{id}/{node}/restart",
            Policymaker,
            "Restart a link",
            restart_link,
        )
        .recorded_as("restart_federation_link"),
    ]
}

fn list(call: &Call, statuses: impl IntoIterator<Item = Status>) -> Result {
    let selected = statuses.into_iter().filter(|status| call.selects("vhost", status.vhost().unwrap_or_default()));
    call.list(selected.map(|status| status.to_json()).collect())
}

async fn shovels(call: Call) -> Result {
    let all = control::shovels(&call.broker).await?;
    list(&call, all)
}

async fn links(call: Call) -> Result {
    let all = control::links(&call.broker).await?;
    list(&call, all)
}

async fn down(call: Call) -> Result {
    let all = control::links(&call.broker).await?;
    list(&call, all.into_iter().filter(Status::is_down))
}

async fn get(call: Call) -> Result {
    let shovel = control::shovel(&call.broker, call.param("vhost"), call.param("name")).await?;
    let mut view = shovel.to_json();

    // RabbitMQ answers with the parameter. A shovel from the configuration file has none.
    let parameters = policies::parameters(&call.broker, call.param("vhost"))?;
    if let Some(parameter) = parameters.iter().find(|one| one.component == "shovel" && one.name == call.param("name")) {
        view["component"] = "shovel".into();
        view["value"] = parameter.value.clone();
        view = super::parameters::visible(&call, view);
    }
    call.item(view)
}

async fn delete(call: Call) -> Result {
    match control::delete_shovel(&call.broker, &call.actor(), call.param("vhost"), call.param("name"), false).await {
        Ok(()) => no_content(),
        Err(error) if error.code == Code::WrongState => {
            Err(ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", "Protected"))
        }
        Err(error) => Err(error.into()),
    }
}

async fn restart(call: Call) -> Result {
    let shovel = control::shovel(&call.broker, call.param("vhost"), call.param("name")).await?;
    control::restart(&call.broker, &call.actor(), &shovel).await?;
    no_content()
}

/// The id finds the link on whichever node it runs by now.
async fn restart_link(call: Call) -> Result {
    let link = control::link(&call.broker, call.param("id")).await?;
    if link.vhost() != Some(call.param("vhost")) {
        return Err(ApiError::not_found());
    }
    control::restart(&call.broker, &call.actor(), &link).await?;
    no_content()
}
