//! Deletions for `warren migrate`. That tool sees only exported definitions, so these functions refuse to destroy what
//! an export does not show: messages, consumers and exclusive queues.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use warren_broker::events::Attributed;
use warren_broker::operations::admin::DeleteConditions;
use warren_broker::{Broker, field_json};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DeleteExchange, DestinationKind, Exchange, Hold};

use crate::{Actor, Code, Error, Result, vhosts};

/// A binding as definitions have it.
#[derive(Debug, Deserialize)]
struct ExportedBinding {
    source: String,
    destination_type: String,
    destination: String,
    routing_key: String,
    arguments: Value,
}

/// Deletes a queue that has no consumers, and no messages in any state.
#[warren_env::boxed]
pub async fn queue(broker: &Broker, actor: &Actor, vhost: &str, name: &str, timeout: Duration) -> Result<()> {
    actor.require_administrator()?;
    let queue = broker.topology().existing_queue(vhost, name)?;
    require_empty(broker, &queue, timeout).await?;
    broker
        .topology()
        .delete_queue_as(
            actor,
            vhost,
            name,
            DeleteConditions { if_empty: true, needs_all_replicas: true, if_unused: true },
            timeout,
        )
        .await?;
    Ok(())
}

async fn require_empty(broker: &Broker, queue: &QueueTarget, timeout: Duration) -> Result<()> {
    let stats = broker.queue_stats(queue, timeout).await;
    let stats = stats.map_err(|error| Error::new(Code::Invalid, format!("its state is unknown: {error}")))?;
    if stats.messages() + stats.results > 0 {
        return Err(Error::new(Code::Invalid, "it has messages"));
    }
    Ok(())
}

/// Deletes an exchange and its bindings, unless it holds messages or is bound to an exclusive queue.
#[warren_env::boxed]
pub async fn exchange(broker: &Broker, actor: &Actor, vhost: &str, name: &str, timeout: Duration) -> Result<()> {
    actor.require_administrator()?;
    if name.is_empty() || name.starts_with("amq.") {
        return Err(Error::new(Code::Invalid, "it is built in"));
    }
    let metadata = broker.metadata();
    let Some(exchange) = Exchange::get(&metadata.tree(), vhost, name)? else { return Ok(()) };
    let is_exclusive = |binding: &Binding| {
        binding.destination_kind == DestinationKind::Queue
            && metadata.queue(vhost, &binding.destination).is_some_and(|queue| queue.exclusive_owner.is_some())
    };
    if Binding::list_from(&metadata.tree(), vhost, name)?.iter().any(is_exclusive) {
        return Err(Error::new(Code::Invalid, "an exclusive queue is bound to it"));
    }

    // Look for a holding queue whatever the exchange's type, because the MQTT exchange can have one for delayed
    // messages.
    let holding = metadata.queue_target(vhost, &exchange.hold().unwrap_or(Hold::Delay).queue_name(name));
    if let Some(queue) = &holding {
        require_empty(broker, queue, timeout).await?;
        broker.topology().delete_exchange_if_empty(name, queue, timeout).by(actor.name()).await?;
    } else {
        metadata.write(Exchange::delete(vhost, name, DeleteExchange::Always)).by(actor.name()).await?;
    }
    tracing::info!(%actor, exchange = name, vhost, "exchange deleted");
    Ok(())
}

/// Deletes the binding that an export shows with these fields.
#[warren_env::boxed]
pub async fn binding(broker: &Broker, actor: &Actor, vhost: &str, fields: Value) -> Result<()> {
    actor.require_administrator()?;
    let ExportedBinding { source, destination_type, destination, routing_key, arguments } =
        serde_json::from_value(fields).map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
    let kind = match destination_type.as_str() {
        "queue" => DestinationKind::Queue,
        "exchange" => DestinationKind::Exchange,
        _ => return Err(Error::new(Code::Invalid, "destination_type must be queue or exchange")),
    };
    let mut found = Binding::list_between(&broker.metadata().tree(), vhost, &source, kind, &destination)?;
    found.retain(|one| *one.key == *routing_key.as_bytes() && field_json::encoded(&one.arguments) == arguments);
    match found.as_slice() {
        [] => {}
        [binding] => {
            broker.topology().delete_binding(binding, actor.name()).await?;
            tracing::info!(%actor, source, destination, routing_key, vhost, "binding deleted");
        }
        _ => return Err(Error::new(Code::Invalid, "a client has made it too, with other argument types")),
    }
    Ok(())
}

/// Deletes a virtual host that has no queues.
#[warren_env::boxed]
pub async fn vhost(broker: &Broker, actor: &Actor, name: &str) -> Result<()> {
    broker.accounts().delete_vhost(actor, name, true).await?;
    vhosts::close_connections(broker, actor, name).await
}
