//! Creates the event exchange, and converts events to its messages.

use std::sync::Weak;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value};
use warren_cluster::alarms::{Resource, ResourceStats, Resources};
use warren_cluster::events::{Event, EventKind, INTERNAL_USER, table};
use warren_metastore::records::{Exchange, ExchangeKind};
use warren_proto::amqp091::Properties;
use warren_proto::message::Message;
use warren_proto::table::FieldTable;

use crate::node::Broker;
use crate::operations::Actor;
use crate::operations::admin::VhostChange;
use crate::plugins::Plugin;

const EXCHANGE: &str = "amq.rabbitmq.event";
/// Interval of the check that the exchange exists: its virtual host may have been deleted and created again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub fn message(event: &Event, node: &str) -> Message {
    let mut headers = table(&event.fields).with("timestamp_in_ms", event.at_ms as i64);
    if headers.get("node").is_none() {
        headers.push("node", node);
    }

    let properties =
        Properties { headers: Some(headers), timestamp: Some(event.at_ms / 1000), ..Properties::persistent() };
    Message::new(
        &mut BytesMut::new(),
        EXCHANGE,
        event.kind.routing_key().as_bytes(),
        &properties.to_bytes(),
        Bytes::new(),
    )
}

/// Starts or stops the events. Disabling the plugin keeps the exchange and its bindings, which other nodes may use.
pub async fn apply_plugin(broker: &Broker) -> bool {
    let events = broker.metadata.events();
    let vhost = broker.config.event_vhost.as_str();
    let enabled = broker.plugins().is_enabled(Plugin::EventExchange);
    let was_enabled = events.set_enabled(enabled);
    if !enabled || broker.metadata.exchange(vhost, EXCHANGE).is_some() {
        return enabled;
    }

    // Only enabling the plugin creates the virtual host. If an operator deletes it later, it stays deleted.
    if !was_enabled
        && let Err(error) = broker.accounts.add_vhost(&Actor::Operator, vhost, &VhostChange::default()).await
    {
        tracing::warn!(vhost, %error, "failed to create the event exchange's vhost");
    }

    let topic = Exchange::named(vhost, EXCHANGE, ExchangeKind::Topic);
    let exchange = Exchange { durable: true, internal: true, user: INTERNAL_USER.into(), ..topic };
    if broker.metadata.vhost(vhost).is_some()
        && let Err(error) = broker.metadata.write(exchange.create_if_absent()).await
    {
        tracing::warn!(vhost, %error, "failed to create the event exchange");
    }
    true
}

/// Follows the plugin and this node's alarms.
#[warren_env::boxed]
pub async fn maintain(broker: Weak<Broker>) {
    let Some((mut plugins, mut alarms)) = broker.upgrade().map(|b| (b.plugin_changes(), b.alarms.changes())) else {
        return;
    };
    let mut reported = Resources::NONE;
    while let Some(broker) = broker.upgrade() {
        let enabled = apply_plugin(&broker).await;
        reported = report_alarms(&broker, reported);
        drop(broker);

        tokio::select! {
            _ = plugins.changed() => {}
            _ = alarms.changed() => {}
            () = warren_env::tick::sleep(CHECK_INTERVAL), if enabled => {}
        }
    }
}

fn report_alarms(broker: &Broker, before: Resources) -> Resources {
    let now = broker.alarms.own();
    for resource in [Resource::Memory, Resource::Disk].into_iter().filter(|r| now.contains(*r) != before.contains(*r)) {
        let kind = if now.contains(resource) { EventKind::AlarmSet } else { EventKind::AlarmCleared };
        let figures = alarm_figures(resource, &broker.alarms.stats());
        broker
            .metadata
            .events()
            .emit_with_details(kind, &figures, || FieldTable::new().with("source", resource.name()));
    }
    now
}

/// The measurement and the limit that set or cleared an alarm.
fn alarm_figures(resource: Resource, stats: &ResourceStats) -> Map<String, Value> {
    let figures = match resource {
        Resource::Memory => vec![("used_bytes", stats.memory_used), ("limit_bytes", Some(stats.memory_limit))],
        Resource::Disk => vec![
            ("free_bytes", stats.disk_free),
            ("reserved_bytes", Some(stats.disk_reserved)),
            ("limit_bytes", Some(stats.disk_limit)),
        ],
    };
    figures.into_iter().filter_map(|(name, bytes)| Some((name.to_owned(), bytes?.into()))).collect()
}
