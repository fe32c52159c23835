//! MQTT connections of the whole cluster.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use warren_broker::Broker;

use crate::Listing;
use crate::connections::{self, ConnectionInfo};

/// A connection, with the columns that MQTT adds.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct MqttConnectionInfo {
    pub client_id: Value,
    pub conn_name: String,
    pub connection_state: String,
    pub clean_sess: Value,
    /// Whether it has a will.
    pub will_msg: Value,
    pub user_property: Value,
    /// Empty: retained messages are in the metadata, and no process owns them.
    pub retainer_pid: String,
    #[serde(flatten)]
    pub connection: ConnectionInfo,
}

/// The connections whose protocol begins with `protocol`: `MQTT` or `Web MQTT`.
pub async fn list(broker: &Broker, protocol: &str, timeout: Duration) -> Listing<MqttConnectionInfo> {
    let Listing { items, unresponsive } = connections::list(broker, timeout).await;
    let describe = |connection: ConnectionInfo| MqttConnectionInfo {
        client_id: connection.client_properties["client_id"].clone(),
        conn_name: connection.name.clone(),
        connection_state: connection.state.clone(),
        clean_sess: connection.client_properties["clean_start"].clone(),
        will_msg: connection.client_properties["will"].clone(),
        user_property: connection.client_properties["user_property"].clone(),
        retainer_pid: String::new(),
        connection,
    };
    Listing {
        items: items.into_iter().filter(|connection| connection.protocol.starts_with(protocol)).map(describe).collect(),
        unresponsive,
    }
}

/// The connections of all other protocols.
pub async fn list_others(broker: &Broker, timeout: Duration) -> Listing<ConnectionInfo> {
    let mut listing = connections::list(broker, timeout).await;
    listing.items.retain(|connection| !connection.protocol.contains("MQTT"));
    listing
}
