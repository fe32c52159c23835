//! The metrics that only AMQP 1.0 has.

use std::sync::atomic::Ordering::Relaxed;

use warren_broker::Broker;
use warren_broker::stats::MetricFamily;

/// The counters of this node's connections.
pub fn metrics(broker: &Broker) -> Vec<MetricFamily> {
    let failures = broker.connections().amqp10_login_failures.load(Relaxed);
    let dropped = broker.connections().amqp10_replies_dropped.load(Relaxed);
    vec![
        MetricFamily::single("warren_amqp10_login_failures_total", "AMQP 1.0 logins that failed.", failures),
        MetricFamily::single(
            "warren_amqp10_replies_dropped_total",
            "Direct replies without credit or window.",
            dropped,
        ),
    ]
}
