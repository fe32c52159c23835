//! Nodes, their memory, maintenance mode and authentication attempts.

use axum::http::Method;
use serde_json::{Value, json};
use warren_management::any_node::{self, Operation};
use warren_management::disk;
use warren_management::stats::{CHURN, IO_TIMES, Kind, RESOURCES, Row};

use super::overview;
use crate::Role::{Administrator, Monitoring};
use crate::rates::{self, Rates};
use crate::{ApiError, Call, Result, Route, no_content, ok};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /nodes", Monitoring, "List nodes", list).paged(),
        Route::new("GET /nodes/{node}", Monitoring, "Get a node", get)
            .query(rates::PARAMETERS)
            .query(&["memory:boolean?"]),
        Route::new("GET /nodes/{node}/memory", Monitoring, "Memory by category, in bytes", memory),
        Route::new("GET /nodes/{node}/memory/relative", Monitoring, "Memory by category, in percent", relative_memory),
        Route::new("GET /nodes/{node}/disk", Monitoring, "Disk space by virtual host and queue", disk_usage),
        Route::new("POST /nodes/{node}/maintenance", Administrator, "Drain a node", maintenance).recorded_as("drain"),
        Route::new("DELETE /nodes/{node}/maintenance", Administrator, "Revive a node", maintenance)
            .recorded_as("revive"),
        Route::new("DELETE /reset", Administrator, "Forget the history of statistics", reset_all)
            .recorded_as("reset_stats"),
        Route::new("DELETE /reset/{node}", Administrator, "Forget one node's share of it", reset)
            .recorded_as("reset_stats"),
        Route::new("GET /config/effective", Administrator, "This node's configuration, without secrets", config),
        Route::new("GET /auth/attempts/{node}", Monitoring, "Authentication attempts by protocol", attempts),
        Route::new("DELETE /auth/attempts/{node}", Administrator, "Reset those counts", reset_attempts)
            .recorded_as("reset_node_auth_attempt_metrics"),
        Route::new("GET /auth/attempts/{node}/source", Monitoring, "Attempts by address and user", sources).paged(),
        Route::new("DELETE /auth/attempts/{node}/source", Administrator, "Reset those counts", reset_attempts)
            .recorded_as("reset_node_auth_attempt_metrics"),
    ]
}

pub(super) async fn views(call: &Call) -> Result<Vec<Value>> {
    let rates = Rates::parse(call)?;
    let mut rows = call.gather(rates.all(Kind::Nodes)).await?;
    let drained = call.broker.maintenance().nodes_in_maintenance();
    let mut views = Vec::new();
    for node in call.broker.metadata().nodes().iter().filter(|node| call.selects("node", &node.name)) {
        let mut view = rows.remove(&*node.name).map_or_else(|| json!({}), |row| running(call, &rates, &row));
        view["name"] = (*node.name).into();
        view["type"] = "disc".into();
        view["running"] = (node.id == call.broker.me() || call.broker.queue_transport().is_up(node.id)).into();
        view["being_drained"] = drained.contains(&node.id).into();
        views.push(view);
    }
    Ok(views)
}

fn running(call: &Call, rates: &Rates, row: &Row) -> Value {
    let mut view: Value = row.fields.clone().into();
    rates.add(&mut view, row, &[CHURN, RESOURCES].concat());
    for (name, time, count) in IO_TIMES {
        rates.add_mean_time(&mut view, row, name, time, count);
    }
    // Warren has no garbage collector, but tools expect these fields, so report zeroes.
    for name in ["gc_num", "gc_bytes_reclaimed"] {
        rates.add_sum(&mut view, row, name, &[]);
    }
    for link in view.get_mut("cluster_links").and_then(Value::as_array_mut).into_iter().flatten() {
        rates.add_link_stats(link, row);
    }
    let listeners = row.fields.get("listeners").and_then(Value::as_array).into_iter().flatten();
    view["contexts"] = listeners.filter_map(|listener| overview::context(call, listener)).collect();
    view["exchange_types"] = overview::exchange_types();
    view
}

async fn list(call: Call) -> Result {
    call.list(views(&call).await?)
}

async fn get(call: Call) -> Result {
    let mut view = views(&call).await?.pop().ok_or_else(ApiError::not_found)?;
    if call.flag("memory")? {
        view["memory"] = breakdown(&call).await?;
    }
    call.item(view)
}

pub fn existing(call: &Call) -> Result<&str> {
    let name = call.param("node");
    call.broker
        .metadata()
        .nodes()
        .iter()
        .any(|node| *node.name == *name)
        .then_some(name)
        .ok_or_else(ApiError::not_found)
}

async fn run(call: &Call, operation: Operation) -> Result<Value> {
    Ok(any_node::run(&*call.process, &call.actor(), existing(call)?, operation).await?)
}

async fn breakdown(call: &Call) -> Result<Value> {
    existing(call)?;
    let Ok(mut memory) = run(call, Operation::MemoryBreakdown).await else { return Ok("not_available".into()) };
    // Clients read the field `erlang` as the memory that the runtime has allocated.
    memory["total"]["erlang"] = memory["total"]["allocated"].clone();
    Ok(memory)
}

async fn memory(call: Call) -> Result {
    ok(json!({"memory": breakdown(&call).await?}))
}

async fn relative_memory(call: Call) -> Result {
    let mut memory = breakdown(&call).await?;
    if let (Some(total @ 1..), Value::Object(categories)) = (memory["total"]["rss"].as_u64(), &mut memory) {
        categories.retain(|_, bytes| bytes.is_u64());
        categories.values_mut().for_each(|bytes| *bytes = bytes.as_u64().map(|n| (n * 100 + total / 2) / total).into());
        categories.insert("total".to_owned(), 100.into());
    }
    ok(json!({"memory": memory}))
}

async fn disk_usage(call: Call) -> Result {
    let usage = disk::of_node(&call.broker, existing(&call)?).await?;
    ok(json!(usage))
}

async fn maintenance(call: Call) -> Result {
    run(&call, if call.head.method == Method::POST { Operation::Drain } else { Operation::Revive }).await?;
    no_content()
}

async fn reset(call: Call) -> Result {
    run(&call, Operation::ResetHistory).await?;
    no_content()
}

async fn reset_all(call: Call) -> Result {
    let names: Vec<String> = call.broker.metadata().nodes().iter().map(|node| node.name.to_string()).collect();
    for name in names {
        if any_node::run(&*call.process, &call.actor(), &name, Operation::ResetHistory).await.is_err() {
            call.mark_missing(vec![name]);
        }
    }
    no_content()
}

async fn config(call: Call) -> Result {
    ok(call.process.effective_config())
}

async fn attempts(call: Call) -> Result {
    let attempts = views(&call).await?.pop().and_then(|node| node["auth_attempts"].as_array().cloned());
    call.list(attempts.ok_or_else(ApiError::not_found)?)
}

async fn reset_attempts(call: Call) -> Result {
    run(&call, Operation::ResetLogins).await?;
    no_content()
}

async fn sources(call: Call) -> Result {
    call.list(run(&call, Operation::LoginSources).await?.as_array_mut().map(std::mem::take).unwrap_or_default())
}
