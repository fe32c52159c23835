//! The metrics that only MQTT has.

use std::sync::atomic::Ordering::Relaxed;

use warren_broker::Broker;
use warren_broker::stats::MetricFamily;
use warren_metastore::records::{MqttSession, MqttShare};

use crate::stats::MqttStats;

/// The counters of this node's connections, and the sizes of what the cluster stores.
pub fn metrics(broker: &Broker) -> Vec<MetricFamily> {
    let stats = broker.stats().totals::<MqttStats>();
    let view = broker.metadata().projections().load();
    let mut sessions = 0;
    let mut shares = 0;
    let mut messages = 0;
    let mut bytes = 0;
    for (vhost, vhost_view) in view.vhosts().filter_map(|vhost| Some((&vhost.name, view.vhost(&vhost.name)?))) {
        sessions += MqttSession::count(view.tree(), vhost) as u64;
        shares += MqttShare::count(view.tree(), vhost) as u64;
        messages += vhost_view.retained().messages as u64;
        bytes += vhost_view.retained().bytes as u64;
    }

    let totals = [
        ("warren_mqtt_connections", "MQTT connections here.", stats.connections.load(Relaxed)),
        ("warren_mqtt_inflight_qos2", "Unfinished QoS 2 flows here.", stats.qos2_flows.load(Relaxed)),
        ("warren_mqtt_takeovers_total", "MQTT connections replaced by newer ones.", stats.takeovers.load(Relaxed)),
        (
            "warren_mqtt_redeliveries_dropped_total",
            "Redelivered messages that QoS 0 did not allow to send.",
            stats.dropped_redeliveries.load(Relaxed),
        ),
        (
            "warren_mqtt_sessions_evicted_total",
            "Long-absent MQTT sessions ended for lack of room.",
            stats.evicted_sessions.load(Relaxed),
        ),
        (
            "warren_mqtt_retain_failures_total",
            "MQTT publishes and wills that were not retained although they asked for it.",
            stats.not_retained.load(Relaxed),
        ),
        (
            "warren_mqtt_orphaned_wills_total",
            "Wills published for the clients of a node that failed.",
            stats.orphaned_wills.load(Relaxed),
        ),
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
