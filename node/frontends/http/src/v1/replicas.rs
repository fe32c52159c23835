//! Members and leaders of quorum queues.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use serde_json::json;
use warren_broker::replicas::InitialRole;
use warren_management::members::{self, Bulk, QueueOutcome, Strategy};
use warren_management::queues::Selector;
use warren_management::{Progress, groups, rebalance};
use warren_metastore::records::QueueKind;

use super::{nodes, queues};
use crate::Role::{Administrator, Management};
use crate::body::choice;
use crate::{ApiError, Call, Json, Result, Route, no_content};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(3600);
const MEMBERSHIP: &str = "membership:promotable|voter|non_voter?";

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /queues/quorum/{vhost}/{queue}/status", Management, "List a queue's members", status),
        Route::new("POST /queues/quorum/{vhost}/{queue}/replicas/add", Administrator, "Add a member", add)
            .recorded_as("add_member")
            .body(&["node:string", MEMBERSHIP]),
        Route::new("DELETE /queues/quorum/{vhost}/{queue}/replicas/delete", Administrator, "Remove a member", delete)
            .recorded_as("delete_member")
            .body(&["node:string"]),
        Route::new("POST /queues/quorum/{vhost}/{queue}/leader", Administrator, "Transfer leadership", transfer)
            .recorded_as("transfer_leadership")
            .body(&["node:string"]),
        Route::new("POST /queues/quorum/replicas/on/{node}/grow", Administrator, "Add members on a node", grow)
            .recorded_as("grow")
            .body(&["vhost_pattern:string", "queue_pattern:string", "strategy:all|even", MEMBERSHIP]),
        Route::new("DELETE /queues/quorum/replicas/on/{node}/shrink", Administrator, "Remove a node's members", shrink)
            .recorded_as("shrink"),
        Route::new("POST /rebalance/queues", Administrator, "Start spreading leaders evenly", rebalance)
            .recorded_as("rebalance"),
    ]
}

/// The body of a change of members, unless those are restricted.
pub fn change(call: &Call) -> Result<Json> {
    if call.api.settings.restrict_replica_operations { Err(ApiError::restricted("replicas")) } else { call.json() }
}

fn membership(body: &Json) -> Result<InitialRole> {
    let part = body.optional_text("membership")?.map_or(Some(InitialRole::default()), InitialRole::from_name);
    part.ok_or_else(|| ApiError::bad_request("membership must be one of promotable, voter, non_voter"))
}

async fn status(call: Call) -> Result {
    let queue = queues::existing(&call).await?;
    call.list(
        groups::quorum_status(&call.broker, &queue, STATUS_TIMEOUT).await?.iter().map(|member| json!(member)).collect(),
    )
}

async fn add(call: Call) -> Result {
    let body = change(&call)?;
    let queue = queues::existing(&call).await?;
    members::add(&call.broker, &call.actor(), &queue, body.text("node")?, membership(&body)?).await?;
    no_content()
}

async fn delete(call: Call) -> Result {
    let body = change(&call)?;
    let queue = queues::existing(&call).await?;
    members::delete(&call.broker, &call.actor(), &queue, body.text("node")?, members::Safety::KeepMajority).await?;
    no_content()
}

async fn transfer(call: Call) -> Result {
    let body = call.json()?;
    let queue = queues::existing(&call).await?;
    members::transfer_leadership(&call.broker, &call.actor(), &queue, body.text("node")?).await?;
    no_content()
}

async fn grow(call: Call) -> Result {
    let body = change(&call)?;
    let progress = Progress::default();
    let selector =
        Selector::new(Some(body.text("vhost_pattern")?), Some(body.text("queue_pattern")?))?.of_kind(QueueKind::Quorum);
    let strategy = choice("strategy", body.text("strategy")?, &[("all", Strategy::All), ("even", Strategy::Even)])?;
    let bulk = Bulk::new(&call.broker, &call.actor(), &selector, &progress)?;
    all_succeeded(&bulk.grow(nodes::existing(&call)?, strategy, membership(&body)?).await?)?;
    no_content()
}

async fn shrink(call: Call) -> Result {
    change(&call)?;
    let progress = Progress::default();
    let bulk = Bulk::new(&call.broker, &call.actor(), &Selector::default().of_kind(QueueKind::Quorum), &progress)?;
    all_succeeded(&bulk.shrink(nodes::existing(&call)?, members::Safety::KeepMajority).await)?;
    Ok(StatusCode::ACCEPTED.into_response())
}

fn all_succeeded(outcomes: &[QueueOutcome]) -> Result<()> {
    let describe = |queue: &QueueOutcome| {
        Some(format!("'{}' in vhost '{}': {}", queue.name, queue.vhost, queue.result.as_ref().err()?))
    };
    let failed: Vec<String> = outcomes.iter().filter_map(describe).collect();
    if failed.is_empty() {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("{} of {} queues failed: {}", failed.len(), outcomes.len(), failed.join("; "))))
}

async fn rebalance(call: Call) -> Result {
    tokio::spawn(async move {
        let all = Selector::default();
        let progress = Progress::default();
        if let Err(error) = rebalance::rebalance(&call.broker, &call.actor(), &all, REBALANCE_TIMEOUT, &progress).await
        {
            tracing::warn!(%error, "failed to rebalance queues");
        }
    });
    no_content()
}
