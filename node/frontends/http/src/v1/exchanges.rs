//! Exchanges.

use serde_json::{Value, json};
use warren_broker::operations::ExchangeSpec;
use warren_broker::stats::Metric;
use warren_management::stats::{Kind, exchange_key};
use warren_management::topology;

use super::flows;
use crate::Role::Management;
use crate::listing::Listing;
use crate::rates::{self, Rates};
use crate::reply::stored;
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /exchanges", Management, "List exchanges", list).paged(),
        Route::new("GET /exchanges/{vhost}", Management, "List the exchanges of a virtual host", list).paged(),
        Route::new("GET /exchanges/{vhost}/{exchange}", Management, "Get an exchange", get).query(rates::PARAMETERS),
        Route::new("PUT /exchanges/{vhost}/{exchange}", Management, "Declare an exchange", put).own_entries().body(&[
            "type:string?",
            "durable:boolean?",
            "auto_delete:boolean?",
            "internal:boolean?",
            "arguments:object?",
        ]),
        Route::new("DELETE /exchanges/{vhost}/{exchange}", Management, "Delete an exchange", delete)
            .own_entries()
            .query(&["if-unused:boolean?"]),
    ]
}

/// Fails with 404 unless the exchange exists in `{vhost}`.
pub async fn require(call: &Call, name: &str) -> Result<()> {
    let metadata = call.broker.metadata();
    let exists = name.is_empty() || metadata.find(|| metadata.exchange(call.param("vhost"), name)).await.is_some();
    if exists { Ok(()) } else { Err(ApiError::not_found()) }
}

fn declared(call: &Call, vhost: &str) -> Result<Vec<Value>> {
    let mut views = Vec::new();
    let outlines = topology::exchange_outlines(&call.broker, vhost)?;
    for exchange in outlines.iter().filter(|one| call.selects("exchange", &one.name)) {
        let user = call.broker.metadata().exchange(vhost, &exchange.name).map(|record| record.user.to_string());
        let mut view = json!(exchange);
        view["vhost"] = vhost.into();
        view["user_who_performed_action"] = user.unwrap_or_default().into();
        // Omit `policy` if there is none, as RabbitMQ does, because rabbitmqadmin cannot print a null.
        if let Some(fields) = view.as_object_mut().filter(|_| exchange.policy.is_none()) {
            fields.remove("policy");
        }
        views.push(view);
    }
    Ok(views)
}

async fn views(call: &Call) -> Result<Vec<Value>> {
    let rates = Rates::parse(call)?;
    let mut views = call.in_vhosts(&|vhost| declared(call, vhost)).await?;
    if rates::are_disabled(call)? {
        return Ok(views);
    }
    let held = views.iter_mut().filter(|view| view.get("holding_queue").is_some()).map(|view| async move {
        let text = |field: &str| view[field].as_str().unwrap_or_default();
        if let Some(count) = topology::messages_delayed(&call.broker, text("vhost"), text("holding_queue")).await {
            view["messages_delayed"] = count.into();
        }
    });
    futures_util::future::join_all(Vec::from_iter(held)).await;
    let key = |view: &Value| {
        exchange_key(view["vhost"].as_str().unwrap_or_default(), view["name"].as_str().unwrap_or_default())
    };
    let query = rates.query(Kind::Exchanges, views.iter().map(key).collect())?;
    let rows = call.gather(query).await?;
    for view in &mut views {
        let Some(row) = rows.get(&key(view)).filter(|row| !row.readings.is_empty()) else { continue };
        rates.add_sum(&mut view["message_stats"], row, "publish_in", &[Metric::Publish]);
        let outcomes = [Metric::Routed, Metric::Confirm, Metric::ReturnUnroutable, Metric::DropUnroutable];
        rates.add(&mut view["message_stats"], row, &outcomes);
    }
    Ok(views)
}

/// Completes one view at a time, since a copy of all arguments at once could exceed the node's memory.
fn with_arguments(call: &Call, mut view: Value) -> Value {
    let text = |field: &str| view[field].as_str().unwrap_or_default();
    let arguments = topology::exchange_arguments(&call.broker, text("vhost"), text("name"));
    view["arguments"] = arguments;
    view
}

async fn list(call: Call) -> Result {
    let mut views = views(&call).await?;
    let mut listing = Listing::parse(&call)?;
    let names: Vec<&str> = views.iter().map(|view| view["name"].as_str().unwrap_or_default()).collect();
    let page = listing.select(&names, &|at| with_arguments(&call, views[at].clone()))?;
    listing.respond(&mut page.into_iter().map(|at| with_arguments(&call, views[at].take())))
}

async fn get(call: Call) -> Result {
    require(&call, call.param("exchange")).await?;
    let mut view = views(&call).await?.pop().ok_or_else(ApiError::not_found)?;
    flows::add(&call, &mut view, exchange_key(call.param("vhost"), call.param("exchange")), flows::OF_EXCHANGE).await?;
    call.item(with_arguments(&call, view))
}

async fn put(call: Call) -> Result {
    let body = call.json()?;
    let spec = ExchangeSpec {
        name: call.param("exchange").to_owned(),
        kind: body.optional_text("type")?.unwrap_or("direct").to_owned(),
        passive: false,
        durable: body.flag("durable", false)?,
        auto_delete: body.flag("auto_delete", false)?,
        internal: body.flag("internal", false)?,
        arguments: body.table("arguments")?,
    };
    let existed = call.broker.metadata().exchange(call.param("vhost"), &spec.name).is_some();
    call.broker.topology().exchange_declare(&call.context(), spec).await?;
    stored(existed)
}

async fn delete(call: Call) -> Result {
    require(&call, call.param("exchange")).await?;
    call.broker.topology().exchange_delete(&call.context(), call.param("exchange"), call.flag("if-unused")?).await?;
    no_content()
}
