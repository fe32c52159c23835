//! Commands that say where a message goes, who holds deliveries, and what fills the disk.

use std::sync::Arc;

use serde_json::json;
use warren_broker::Broker;
use warren_management::unacknowledged::{self, QueueHolder};
use warren_management::wire::{DOCUMENT, Request};
use warren_management::{Listing, Process, Result, disk, routing, sessions};
use warren_proto::amqp091::{FieldTable, FieldValue};

use super::response::{CommandResult, rows, rows_with_warnings, value};
use super::{context, invalid};

/// The longest name of a header, as in a publish.
const MAX_NAME_BYTES: usize = 255;
/// Queues that a warning names. The others are only counted.
const MAX_NAMED: usize = 20;

pub async fn explain_route(broker: &Arc<Broker>, request: &Request) -> CommandResult {
    let exchange = request.text("exchange")?;
    let routing_key = request.text("routing_key")?;
    let explanation = routing::explain(broker, &request.vhost, exchange, routing_key, headers(request)?).await?;
    value(json!({"explanation": explanation.text(), DOCUMENT: explanation}))
}

/// The command line joins the values of a repeated option with NUL.
fn headers(request: &Request) -> Result<FieldTable> {
    let mut headers = FieldTable::new();
    for header in request.optional("header").into_iter().flat_map(|all| all.split('\0')) {
        let (name, text) = header.split_once('=').ok_or_else(|| invalid("--header must be NAME=VALUE"))?;
        if name.len() > MAX_NAME_BYTES || headers.get(name).is_some() {
            return Err(invalid("--header must be given once for each name, which has at most 255 bytes"));
        }
        // Bindings tell 1 from "1", so a value that reads as JSON has that type.
        let typed: serde_json::Value = serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        let parsed = warren_broker::field_json::table(&json!({"value": typed})).ok();
        headers.push(name, parsed.and_then(|mut one| one.remove("value")).unwrap_or_else(|| FieldValue::text(text)));
    }
    Ok(headers)
}

pub async fn unacknowledged(process: &dyn Process, request: &Request) -> CommandResult {
    let vhost = request.vhost.as_str();
    let Listing { items, unresponsive } = match request.optional("queue") {
        Some(queue) => {
            let holders = unacknowledged::list(process, &context(request), queue).await?;
            let items = holders.into_iter().map(|holder| QueueHolder::new(vhost, queue, holder)).collect();
            Listing { items, unresponsive: Vec::new() }
        }
        None => unacknowledged::longest(process, (!request.flag("global")).then_some(vhost)).await?,
    };

    let named = unresponsive.iter().take(MAX_NAMED).map(|queue| format!("queue {queue} did not answer"));
    let unnamed = unresponsive.len().saturating_sub(MAX_NAMED);
    let warnings = named.chain((unnamed > 0).then(|| format!("{unnamed} more queues did not answer"))).collect();
    rows_with_warnings(sessions::with_clients(process, items, |item| item.holder.channel_pid.clone()).await?, warnings)
}

pub async fn disk_usage(broker: &Arc<Broker>) -> CommandResult {
    rows(disk::of_node(broker, broker.name()).await?.queues)
}
