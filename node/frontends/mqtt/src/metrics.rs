//! The metrics that only MQTT has.

use std::sync::atomic::Ordering::Relaxed;

use warren_broker::Broker;
use warren_broker::stats::MetricFamily;
use warren_metastore::records::{MqttRetained, MqttSession, MqttShare};

use crate::stats::MqttStats;

/// The counters of this node's connections, and the sizes of what the cluster stores. Visits every retained message.
pub fn metrics(broker: &Broker) -> Vec<MetricFamily> {
    let (stats, tree) = (broker.stats().totals::<MqttStats>(), broker.metadata().tree());
    let vhosts: Vec<_> = broker.metadata().projections().peek().vhosts().map(|vhost| vhost.name.clone()).collect();
    let (mut sessions, mut shares, mut messages, mut bytes) = (0, 0, 0, 0);
    for vhost in &vhosts {
        sessions += MqttSession::count(&tree, vhost) as u64;
        shares += MqttShare::count(&tree, vhost) as u64;
        MqttRetained::visit(&tree, vhost, "", &mut |retained| {
            messages += 1;
            bytes += retained.container.len() as u64;
        });
    }
    let totals = [
        ("warren_mqtt_connections", "MQTT connections here.", stats.connections.load(Relaxed)),
        ("warren_mqtt_inflight_qos2", "Unfinished QoS 2 flows here.", stats.qos2_flows.load(Relaxed)),
        ("warren_mqtt_takeovers_total", "MQTT connections replaced by newer ones.", stats.takeovers.load(Relaxed)),
        ("warren_mqtt_sessions", "Stored MQTT sessions in the cluster.", sessions),
        ("warren_mqtt_shared_groups", "Shared subscriptions in the cluster.", shares),
        ("warren_mqtt_retained_messages", "Retained messages in the cluster.", messages),
        ("warren_mqtt_retained_bytes", "Size of the retained messages in the cluster.", bytes),
    ];
    let mut families = Vec::from(totals.map(|(name, help, value)| MetricFamily::single(name, help, value)));
    let violations = stats.violations().map(|(reason, count)| (format!("{{code=\"{:#x}\"}}", reason.0), count));
    families.push(MetricFamily {
        name: "warren_mqtt_violations_total",
        help: "MQTT connections closed for breaking the protocol.",
        samples: violations.collect(),
    });
    families
}
