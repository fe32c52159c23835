//! Virtual hosts.

use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use warren_broker::operations::admin::{AdminError, VhostChange};
use warren_broker::operations::rules;
use warren_management::stats::{DEPTHS, Kind, TRAFFIC};
use warren_management::{Code, Error, vhosts};
use warren_metastore::records::Permission;

use crate::Role::{Administrator, Management};
use crate::body::MAX_TABLE;
use crate::rates::{self, Rates};
use crate::{ApiError, Call, Result, Route, created, no_content};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /vhosts", Management, "List virtual hosts", list).paged(),
        Route::new("GET /vhosts/{vhost}", Management, "Get a virtual host", get).query(rates::PARAMETERS),
        Route::new("PUT /vhosts/{any_vhost}", Administrator, "Create or change a virtual host", put)
            .own_entries()
            .body(&[
                "description:string?",
                "tags:any?",
                "default_queue_type:string?",
                "tracing:boolean?",
                "protected_from_deletion:boolean?",
            ]),
        Route::new("DELETE /vhosts/{vhost}", Administrator, "Delete a virtual host", delete).own_entries(),
        Route::new("POST /vhosts/{vhost}/start/{node}", Administrator, "Ensure that a node serves it", start)
            .recorded_as("restart_vhost"),
        Route::new("POST /vhosts/{vhost}/deletion/protection", Administrator, "Protect from deletion", protect)
            .recorded_as("enable_vhost_deletion_protection"),
        Route::new("DELETE /vhosts/{vhost}/deletion/protection", Administrator, "Lift that protection", protect)
            .recorded_as("disable_vhost_deletion_protection"),
    ]
}

/// A virtual host with the queue type that applies to it, since typed clients fail on `undefined`.
fn view(call: &Call, name: &str) -> Result<Value> {
    let mut info = vhosts::get(&call.broker, name)?;
    let inherited = call.broker.config().queues.default_type.name();
    info.default_queue_type = info.metadata.default_queue_type.get_or_insert_with(|| inherited.to_owned()).clone();
    Ok(json!(info))
}

pub(super) async fn views(call: &Call) -> Result<Vec<Value>> {
    let rates = Rates::parse(call)?;
    let mut views = call.in_vhosts(&|name| Ok(vec![view(call, name)?])).await?;
    if rates::are_disabled(call)? || call.query("columns") == Some("name") && call.query("sort").is_none() {
        return Ok(views);
    }
    let name = |view: &Value| view["name"].as_str().unwrap_or_default().to_owned();
    let query = rates.query(Kind::Vhosts, views.iter().map(name).collect())?;
    let mut rows = call.gather(query).await?;
    for view in &mut views {
        let row = rows.remove(&name(view)).unwrap_or_default();
        rates.add(view, &row, &[DEPTHS, TRAFFIC].concat());
        rates.add_message_stats(view, &row);
    }
    Ok(views)
}

async fn list(call: Call) -> Result {
    call.list(views(&call).await?)
}

async fn get(call: Call) -> Result {
    call.only(views(&call).await?)
}

fn change(call: &Call) -> Result<VhostChange> {
    if call.body.len() > MAX_TABLE {
        return Err(ApiError::bad_request(format!("description and tags are larger than {MAX_TABLE} bytes")));
    }
    let body = call.json()?;
    let kind = body.optional_text("default_queue_type")?.or(body.optional_text("defaultqueuetype")?);
    Ok(VhostChange {
        description: body.optional_text("description")?.map(str::to_owned),
        tags: body.list("tags")?,
        default_queue_type: kind
            .filter(|kind| !matches!(*kind, "" | "undefined"))
            .map(rules::default_queue_type)
            .transpose()?,
        protected_from_deletion: body.optional_flag("protected_from_deletion")?,
        tracing: body.optional_flag("tracing")?,
    })
}

async fn put(call: Call) -> Result {
    let broker = &call.broker;
    let actor = &call.actor();
    let name = call.param("any_vhost");
    let change = change(&call)?;
    if let Some(existing) = broker.metadata().vhost(name) {
        // Tools send back what they have read. That must not stop the virtual host from following the node's default.
        let inherited = existing.default_queue_type.is_none().then_some(broker.config().queues.default_type);
        let default_queue_type = change.default_queue_type.filter(|kind| Some(*kind) != inherited);
        let update = VhostChange { default_queue_type, ..change.clone() };
        match broker.accounts().update_vhost(actor, name, &update).await {
            Ok(()) => return no_content(),
            // The virtual host was deleted meanwhile, so go on to create it.
            Err(AdminError::NoSuchVhost(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    broker.accounts().add_vhost(actor, name, &change).await?;
    // As in RabbitMQ, give the creator full permissions on the new virtual host.
    if call.user.is_internal() {
        match broker
            .accounts()
            .set_permissions(actor, Permission::full(&call.user.name, name))
            .await
            .map_err(Error::from)
        {
            // Report the virtual host as created even if it has been deleted again already.
            Ok(()) | Err(Error { code: Code::NoSuchVhost, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    created()
}

async fn delete(call: Call) -> Result {
    let name = call.param("vhost");
    if call.broker.accounts().existing_vhost(name)?.protected_from_deletion {
        return Err(ApiError::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            AdminError::VhostProtected(name.to_owned()),
        ));
    }
    vhosts::delete(&call.broker, &call.actor(), name).await?;
    no_content()
}

/// A virtual host cannot stop on its own, so it is served wherever the node runs.
async fn start(call: Call) -> Result {
    call.broker.replicas().running_node(super::nodes::existing(&call)?)?;
    no_content()
}

async fn protect(call: Call) -> Result {
    let change =
        VhostChange { protected_from_deletion: Some(call.head.method == Method::POST), ..VhostChange::default() };
    call.broker.accounts().update_vhost(&call.actor(), call.param("vhost"), &change).await?;
    no_content()
}
