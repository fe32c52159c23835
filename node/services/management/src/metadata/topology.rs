//! Exchanges and bindings.

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_metastore::records::{Binding, DestinationKind, Exchange, Hold};

use crate::{Result, queues};

/// How long a listing waits for a holding queue.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

/// An exchange.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct ExchangeInfo {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Value,
    pub policy: Option<String>,
    /// The queue in which it holds messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holding_queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_delayed: Option<u64>,
}

/// A binding.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct BindingInfo {
    pub source_name: String,
    pub source_kind: &'static str,
    pub destination_name: String,
    pub destination_kind: &'static str,
    pub routing_key: String,
    pub arguments: Value,
}

/// The exchanges of a virtual host, including the default exchange, without their arguments and counts.
pub fn exchange_outlines(broker: &Broker, vhost: &str) -> Result<Vec<ExchangeInfo>> {
    broker.accounts().existing_vhost(vhost)?;
    let stored = Exchange::list(&broker.metadata().tree(), vhost)?;
    let default = stored.iter().all(|exchange| !exchange.name.is_empty()).then(|| ExchangeInfo {
        name: String::new(),
        kind: "direct".to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Value::Null,
        policy: None,
        holding_queue: None,
        messages_delayed: None,
    });
    let declared = stored.iter().map(|exchange| ExchangeInfo {
        name: exchange.name.to_string(),
        kind: exchange.kind.name().to_owned(),
        durable: exchange.durable,
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
        arguments: Value::Null,
        policy: broker.metadata().exchange_policies(vhost, &exchange.name).policy.map(|policy| policy.name.to_string()),
        // Look for a holding queue whatever the exchange's type, because the MQTT exchange can have one for delayed
        // messages.
        holding_queue: Some(exchange.hold().unwrap_or(Hold::Delay).queue_name(&exchange.name))
            .filter(|name| broker.metadata().queue_target(vhost, name).is_some()),
        messages_delayed: None,
    });
    Ok(default.into_iter().chain(declared).collect())
}

/// The arguments of an exchange. The default exchange has none, and neither has one that was just deleted.
pub fn exchange_arguments(broker: &Broker, vhost: &str, name: &str) -> Value {
    broker.metadata().exchange(vhost, name).map_or_else(|| json!({}), |exchange| encoded(&exchange.arguments))
}

/// [`exchange_outlines`] with their `arguments` and `messages_delayed`.
#[warren_env::boxed]
pub async fn exchanges_with_counts(broker: &Broker, vhost: &str) -> Result<Vec<ExchangeInfo>> {
    let mut all = exchange_outlines(broker, vhost)?;
    let counts = all.iter_mut().map(|exchange| async move {
        exchange.arguments = exchange_arguments(broker, vhost, &exchange.name);
        if let Some(queue) = &exchange.holding_queue {
            exchange.messages_delayed = messages_delayed(broker, vhost, queue).await;
        }
    });
    futures_util::future::join_all(Vec::from_iter(counts)).await;
    Ok(all)
}

/// How many messages of a holding queue have not reached their queues. `None` while it has no leader.
#[warren_env::boxed]
pub async fn messages_delayed(broker: &Broker, vhost: &str, holding_queue: &str) -> Option<u64> {
    let queue = broker.metadata().queue_target(vhost, holding_queue)?;
    Some(broker.router().queue_stats(&queue, STATS_TIMEOUT).await.ok()?.messages())
}

/// The bindings of a virtual host, including the implicit one from the default exchange to each queue.
pub fn bindings(broker: &Broker, vhost: &str) -> Result<Vec<BindingInfo>> {
    let implicit = queues::targets(broker, vhost)?.into_iter().map(|queue| BindingInfo {
        source_name: String::new(),
        source_kind: "exchange",
        destination_name: queue.name.to_string(),
        destination_kind: "queue",
        routing_key: queue.name.to_string(),
        arguments: json!({}),
    });
    let declared = Binding::list(&broker.metadata().tree(), vhost)?.into_iter().map(|binding| BindingInfo {
        source_name: binding.source.to_string(),
        source_kind: "exchange",
        destination_name: binding.destination.to_string(),
        destination_kind: match binding.destination_kind {
            DestinationKind::Queue => "queue",
            DestinationKind::Exchange => "exchange",
        },
        routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
        arguments: encoded(&binding.arguments),
    });
    Ok(implicit.chain(declared).collect())
}
