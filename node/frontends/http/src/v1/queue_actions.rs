//! Pausing a queue, cancelling its delayed messages, and the jobs that redrive, move or delete its messages.

use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_broker::operations::admin::AdminError;
use warren_management::{Listing, message_groups};
use warren_metastore::records::Hold;
use warren_queue_jobs::{self as jobs, Spec};

use super::queues::existing;
use crate::Role::Management;
use crate::{Call, Result, Route, no_content, ok, reply};

const CANCEL_SCHEDULED: &str = "Cancel a delayed message";

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("PUT /queues/{vhost}/{queue}/pause", Management, "Pause deliveries", |call| pause(call, true))
            .recorded_as("pause"),
        Route::new("DELETE /queues/{vhost}/{queue}/pause", Management, "Resume deliveries", |call| pause(call, false))
            .recorded_as("resume"),
        Route::new("POST /queues/{vhost}/{queue}/jobs", Management, "Redrive, move or delete messages", start)
            .recorded_as("start_job")
            .body(&[
                "action:redrive|move|delete",
                "to:string?",
                "count:integer?",
                "rate:integer?",
                "reason:rejected|expired|maxlen|delivery_limit?",
                "origin:string?",
                "headers:object?",
                "message_id:string?",
                "correlation_id:string?",
                "dry_run:boolean?",
            ]),
        Route::new("GET /queues/{vhost}/{queue}/jobs", Management, "List a queue's running and recent jobs", list),
        Route::new("GET /queues/{vhost}/{queue}/jobs/{id}", Management, "Get a job's progress", get),
        Route::new("DELETE /queues/{vhost}/{queue}/jobs/{id}", Management, "Cancel a job", cancel)
            .recorded_as("cancel_job"),
        Route::new("GET /queues/{vhost}/{queue}/groups", Management, "List the largest message groups", groups),
        Route::new("DELETE /queues/{vhost}/{queue}/scheduled/{id}", Management, CANCEL_SCHEDULED, cancel_in_queue)
            .recorded_as("cancel_scheduled"),
        Route::new("DELETE /exchanges/{vhost}/{exchange}/scheduled/{id}", Management, CANCEL_SCHEDULED, cancel_held)
            .recorded_as("cancel_scheduled"),
    ]
}

async fn groups(call: Call) -> Result {
    let queue = existing(&call).await?;
    let groups = message_groups::list(&*call.process, &call.context(), &queue.name).await?;
    ok(json!(groups))
}

async fn cancel_in_queue(call: Call) -> Result {
    let queue = existing(&call).await?;
    cancel_scheduled(&call, &queue.name).await
}

async fn cancel_held(call: Call) -> Result {
    let exchange = call.param("exchange");
    super::exchanges::require(&call, exchange).await?;
    if !call.broker.metadata().exchange(call.param("vhost"), exchange).is_some_and(|found| found.has_schedule_ids()) {
        return Err(AdminError::NoScheduleIds(exchange.to_owned()).into());
    }
    cancel_scheduled(&call, &Hold::Delay.queue_name(exchange)).await
}

async fn cancel_scheduled(call: &Call, queue: &str) -> Result {
    let [vhost, id] = ["vhost", "id"].map(|name| call.param(name));
    let cancelled = call.broker.topology().cancel_scheduled(&call.actor(), vhost, queue, id).await?;
    ok(json!({"cancelled": cancelled}))
}

async fn pause(call: Call, paused: bool) -> Result {
    let queue = existing(&call).await?;
    call.broker.topology().set_paused(&call.actor(), &queue.vhost, &queue.name, paused).await?;
    no_content()
}

async fn start(call: Call) -> Result {
    let queue = existing(&call).await?;
    let spec = Spec::parse(Value::Object(call.json()?.0))?;
    let job = jobs::start(&call.broker, &call.actor(), &queue.vhost, &queue.name, spec).await?;
    Ok(reply::json(StatusCode::CREATED, &json!(job)))
}

async fn list(call: Call) -> Result {
    let queue = existing(&call).await?;
    let Listing { items: mut jobs, unresponsive } = jobs::list(&call.broker, &call.actor(), &queue.vhost).await?;
    call.mark_missing(unresponsive);
    jobs.retain(|job| *job.queue == *queue.name);
    ok(json!(jobs))
}

async fn get(call: Call) -> Result {
    let [vhost, queue, id] = ["vhost", "queue", "id"].map(|name| call.param(name));
    let job = jobs::find(&call.broker, &call.actor(), vhost, queue, Some(id)).await?;
    ok(json!(job))
}

async fn cancel(call: Call) -> Result {
    let [vhost, queue, id] = ["vhost", "queue", "id"].map(|name| call.param(name));
    jobs::cancel(&call.broker, &call.actor(), vhost, queue, Some(id)).await?;
    no_content()
}
