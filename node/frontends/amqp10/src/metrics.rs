//! The metrics that only AMQP 1.0 has.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use warren_broker::Broker;
use warren_broker::stats::MetricFamily;

#[derive(Default)]
pub(crate) struct Totals {
    /// SASL exchanges that failed.
    pub login_failures: AtomicU64,
}

/// The counters of this node's connections.
pub fn metrics(broker: &Broker) -> Vec<MetricFamily> {
    let failures = broker.stats().totals::<Totals>().login_failures.load(Relaxed);
    vec![MetricFamily::single("warren_amqp10_login_failures_total", "AMQP 1.0 logins that failed.", failures)]
}
