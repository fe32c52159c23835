//! Queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use warren_broker::operations::QueueSpec;
use warren_broker::operations::admin::DeleteConditions;
use warren_management::stats::{Kind, Query};
use warren_metastore::projections::QueueTarget;

use super::flows;
use super::queue_views::{Detail, gather, key, view};
use crate::Role::{Administrator, Management};
use crate::listing::Listing;
use crate::rates::{self, Rates};
use crate::reply::stored;
use crate::{ApiError, Call, Result, Route, no_content};

/// How long a deletion waits for the queue's counts.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

pub fn routes() -> Vec<Route> {
    let list = |pattern, summary, detail| {
        Route::new(pattern, Management, summary, move |call| list(call, detail))
            .paged()
            .query(&["disable_stats:boolean?", "enable_queue_totals:boolean?"])
    };
    vec![
        list("GET /queues", "List queues", Detail::Listed),
        list("GET /queues/detailed", "List queues", Detail::Full),
        list("GET /queues/{vhost}", "List the queues of a virtual host", Detail::Listed),
        list("GET /users/{user}/queues", "List the queues that a user declared", Detail::Listed),
        Route::new("GET /queues/{vhost}/{queue}", Management, "Get a queue with its consumers", get)
            .query(rates::PARAMETERS),
        Route::new("GET /queues/{vhost}/{queue}/publishers", Management, "List up to 100 publishers", publishers),
        Route::new("PUT /queues/{vhost}/{queue}", Management, "Declare a queue", put).own_entries().body(&[
            "durable:boolean?",
            "auto_delete:boolean?",
            "arguments:object?",
            "node:string?",
        ]),
        Route::new("DELETE /queues/{vhost}/{queue}", Management, "Delete a queue", delete)
            .own_entries()
            .query(&["if-empty:boolean?", "if-unused:boolean?"]),
        Route::new("POST /queues/{vhost}/{queue}/actions", Administrator, "Refused: replicas sync by themselves", act)
            .body(&["action:string"]),
        Route::new("DELETE /queues/{vhost}/{queue}/contents", Management, "Purge a queue", purge).own_entries(),
    ]
}

/// The queue that the path names.
pub async fn existing(call: &Call) -> Result<Arc<QueueTarget>> {
    let metadata = call.broker.metadata();
    metadata
        .find(|| metadata.queue_target(call.param("vhost"), call.param("queue")))
        .await
        .ok_or_else(ApiError::not_found)
}

async fn visible(call: &Call) -> Vec<Arc<QueueTarget>> {
    let vhosts = call.vhosts().await;
    let metadata = call.broker.metadata().projections().load();
    let mut all = Vec::new();
    for vhost in vhosts.iter().filter_map(|name| metadata.vhost(name)) {
        let start = all.len();
        all.extend(vhost.queues().cloned());
        all[start..].sort_unstable_by(|a: &Arc<QueueTarget>, b| a.name.cmp(&b.name));
    }
    if let Some(user) = call.optional_param("user") {
        all.retain(|queue| *queue.record().user == *user);
    }
    all
}

async fn list(call: Call, detail: Detail) -> Result {
    let detail = if rates::are_disabled(&call)? { Detail::Totals } else { detail };
    let mut listing = Listing::parse(&call)?;
    let rates = Rates::parse(&call)?;
    let queues = visible(&call).await;
    let with_stats =
        detail != Detail::Totals || call.flag("enable_queue_totals")? || call.api.settings.enable_queue_totals;
    let field = listing.sort_field();
    let outlines = match field {
        Some(field) if with_stats => call.gather(Query::all(Kind::Queues).fields(&[field, "node"])).await?,
        _ => BTreeMap::new(),
    };
    let names: Vec<&str> = queues.iter().map(|queue| &*queue.name).collect();
    let page = listing.select(&names, &|at| match outlines.get(&key(&queues[at])) {
        Some(row) if field.is_some_and(|field| row.fields.contains_key(field)) => row.fields.clone().into(),
        row => view(&call, &Rates::default(), &queues[at], row.cloned(), Detail::Listed),
    })?;
    let page: Vec<&QueueTarget> = page.into_iter().map(|at| &*queues[at]).collect();
    let mut rows = if with_stats { gather(&call, &rates, &page, detail).await? } else { BTreeMap::new() };
    // Omit null fields, as RabbitMQ does, because rabbitmqadmin cannot print a null.
    let omits_nulls = detail != Detail::Full && call.query("columns").is_none();
    listing.respond(&mut page.into_iter().map(|queue| {
        let mut view = view(&call, &rates, queue, rows.remove(&key(queue)), detail);
        if let Some(fields) = view.as_object_mut().filter(|_| omits_nulls) {
            fields.retain(|_, value| !value.is_null());
        }
        view
    }))
}

async fn get(call: Call) -> Result {
    let rates = Rates::parse(&call)?;
    let queue = existing(&call).await?;
    let mut rows = gather(&call, &rates, &[&*queue], Detail::Full).await?;
    let mut view = view(&call, &rates, &queue, rows.remove(&key(&queue)), Detail::Full);
    flows::add(&call, &mut view, key(&queue), flows::OF_QUEUE).await?;
    call.item(view)
}

async fn publishers(call: Call) -> Result {
    let key = key(&*existing(&call).await?);
    let row = call.gather(Query::all(Kind::Publishers).only([key.clone()])).await?.remove(&key);
    let mut publishers = row.and_then(|row| row.fields.get("publishers")?.as_array().cloned()).unwrap_or_default();
    super::consumers::add_clients(&call, &mut publishers).await?;
    call.list(publishers)
}

async fn put(call: Call) -> Result {
    let body = call.json()?;
    let name = call.param("queue");
    if name.contains(['\r', '\n']) {
        return Err(ApiError::bad_request("queue in the path has a line break"));
    }
    let arguments = body.table("arguments")?;
    let spec = QueueSpec {
        name: name.to_owned(),
        passive: false,
        durable: body.flag("durable", true)?,
        exclusive: false,
        auto_delete: body.flag("auto_delete", false)?,
        nowait: false,
        arguments,
    };
    if body.flag("exclusive", false)? {
        return Err(ApiError::bad_request("exclusive must be false: no connection would own the queue"));
    }
    let node = body.optional_text("node")?.filter(|node| !node.is_empty());
    let home = node.map(|node| call.broker.replicas().running_node(node)).transpose()?.map(|node| node.id);
    stored(!call.broker.topology().queue_declare_on(&call.context(), spec, home).await?.created)
}

async fn delete(call: Call) -> Result {
    let queue = existing(&call).await?;
    let conditions = DeleteConditions {
        if_empty: call.flag("if-empty")?,
        needs_all_replicas: false,
        if_unused: call.flag("if-unused")?,
    };
    call.broker.topology().delete_queue_as(&call.actor(), &queue.vhost, &queue.name, conditions, COUNT_TIMEOUT).await?;
    no_content()
}

async fn purge(call: Call) -> Result {
    let queue = existing(&call).await?;
    call.broker.topology().purge_queue_as(&call.actor(), &queue.vhost, &queue.name).await?;
    no_content()
}

async fn act(call: Call) -> Result {
    existing(&call).await?;
    Err(ApiError::bad_request(format!("unknown action '{}'", call.json()?.text("action")?)))
}
