//! Exchanges and bindings.

use serde::Serialize;
use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::field_json::encoded;
use warren_metastore::records::{Binding, DestinationKind, Exchange};

use crate::{Result, queues};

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

/// The exchanges of a virtual host, including the default exchange.
pub fn exchanges(broker: &Broker, vhost: &str) -> Result<Vec<ExchangeInfo>> {
    broker.accounts().existing_vhost(vhost)?;
    let stored = Exchange::list(&broker.metadata().tree(), vhost)?;
    let default = stored.iter().all(|exchange| !exchange.name.is_empty()).then(|| ExchangeInfo {
        name: String::new(),
        kind: "direct".to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: json!({}),
        policy: None,
    });
    let declared = stored.iter().map(|exchange| ExchangeInfo {
        name: exchange.name.to_string(),
        kind: exchange.kind.name().to_owned(),
        durable: exchange.durable,
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
        arguments: encoded(&exchange.arguments),
        policy: broker.metadata().exchange_policies(vhost, &exchange.name).policy.map(|policy| policy.name.to_string()),
    });
    Ok(default.into_iter().chain(declared).collect())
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
