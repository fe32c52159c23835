//! Rebalancing replicas, decommissioning nodes, and the moves that both make.

use axum::http::StatusCode;
use serde_json::json;
use warren_management::queues::Selector;
use warren_management::relocation::{self, Wish};
use warren_metastore::records::QueueKind;

use super::{nodes, replicas};
use crate::Role::{Administrator, Monitoring};
use crate::body::{choice, missing};
use crate::{ApiError, Call, Json, Result, Route, no_content, ok, reply};

const REBALANCE: &[&str] =
    &["type:all|classic|quorum|stream?", "vhost_pattern:string?", "queue_pattern:string?", "dry_run:boolean?"];
const DECOMMISSION: &[&str] = &["allow_fewer_replicas:boolean?", "accept_data_loss:boolean?", "dry_run:boolean?"];
const DECOMMISSION_SEVERAL: &[&str] =
    &["nodes:array", "allow_fewer_replicas:boolean?", "accept_data_loss:boolean?", "dry_run:boolean?"];

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("POST /rebalance/replicas", Administrator, "Start spreading replicas and leaders evenly", rebalance)
            .recorded_as(relocation::REBALANCE)
            .body(REBALANCE),
        Route::new(
            "POST /nodes/{node}/decommission",
            Administrator,
            "Start emptying and removing a node",
            decommission,
        )
        .recorded_as("decommission")
        .body(DECOMMISSION),
        Route::new("POST /decommission", Administrator, "Start emptying and removing nodes", decommission_several)
            .recorded_as("decommission")
            .body(DECOMMISSION_SEVERAL),
        Route::new("GET /moves", Monitoring, "The latest rebalance or decommission, with its moves", status),
        Route::new("DELETE /moves", Administrator, "Cancel a rebalance or decommission", cancel)
            .recorded_as("cancel_moves"),
    ]
}

/// A dry run that is misspelt, or is in the query, must not start the real thing.
fn strict_body(call: &Call, fields: &[&str]) -> Result<Json> {
    let body = replicas::change(call)?;
    if call.head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(ApiError::bad_request("the options go into the body, not into the query"));
    }
    let is_known = |key: &str| fields.iter().any(|field| field.split(':').next() == Some(key));
    if let Some(key) = body.0.keys().find(|key| !is_known(key)) {
        return Err(ApiError::bad_request(format!("unknown field '{key}'")));
    }
    Ok(body)
}

async fn rebalance(call: Call) -> Result {
    let body = strict_body(&call, REBALANCE)?;
    let kinds = [
        ("all", None),
        ("classic", Some(QueueKind::Classic)),
        ("quorum", Some(QueueKind::Quorum)),
        ("stream", Some(QueueKind::Stream)),
    ];
    let mut selector = Selector::new(body.optional_text("vhost_pattern")?, body.optional_text("queue_pattern")?)?;
    if let Some(kind) = choice("type", body.optional_text("type")?.unwrap_or("all"), &kinds)? {
        selector = selector.of_kind(kind);
    }
    start(&call, &body, Wish::Rebalance(selector)).await
}

async fn decommission(call: Call) -> Result {
    let body = strict_body(&call, DECOMMISSION)?;
    let wish = decommission_of(vec![nodes::existing(&call)?.to_owned()], &body)?;
    start(&call, &body, wish).await
}

async fn decommission_several(call: Call) -> Result {
    let body = strict_body(&call, DECOMMISSION_SEVERAL)?;
    let wish = decommission_of(body.list("nodes")?.ok_or_else(|| missing("nodes"))?, &body)?;
    start(&call, &body, wish).await
}

fn decommission_of(nodes: Vec<String>, body: &Json) -> Result<Wish> {
    Ok(Wish::Decommission {
        nodes,
        allows_fewer: body.flag("allow_fewer_replicas", false)?,
        accepts_loss: body.flag("accept_data_loss", false)?,
    })
}

async fn start(call: &Call, body: &Json, wish: Wish) -> Result {
    if body.flag("dry_run", false)? {
        let plan = relocation::plan(&call.broker, &call.actor(), wish).await?;
        return ok(json!(plan));
    }
    let status = relocation::start(&call.broker, &call.actor(), wish).await?;
    Ok(reply::json(StatusCode::ACCEPTED, &json!(status)))
}

async fn status(call: Call) -> Result {
    let mut view = json!(relocation::status(&call.broker));
    view["moves"] = json!(relocation::under_way(&call.broker));
    ok(view)
}

async fn cancel(call: Call) -> Result {
    replicas::change(&call)?;
    relocation::cancel(&call.broker, &call.actor()).await?;
    no_content()
}
