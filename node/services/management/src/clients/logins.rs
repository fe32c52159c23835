//! This node's counts of authentication attempts.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::stats::Protocol;

fn view(protocol: &str, succeeded: u64, failed: u64) -> Value {
    json!({
        "protocol": protocol, "auth_attempts": succeeded + failed,
        "auth_attempts_succeeded": succeeded, "auth_attempts_failed": failed,
    })
}

/// One row for each protocol.
pub fn by_protocol(broker: &Broker) -> Vec<Value> {
    let mut totals: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for protocol in Protocol::ALL {
        let stats = broker.stats().protocol(protocol);
        let total = totals.entry(protocol.family()).or_default();
        total.0 += stats.logins_succeeded.load(Relaxed);
        total.1 += stats.logins_failed.load(Relaxed);
    }
    totals.into_iter().map(|(protocol, (succeeded, failed))| view(protocol, succeeded, failed)).collect()
}

/// One row for each address, user and protocol; none unless sources are tracked.
pub fn by_source(broker: &Broker) -> Vec<Value> {
    let rows = broker.stats().login_sources().into_iter().map(|(source, counts)| {
        let mut row = view(source.protocol, counts.succeeded, counts.failed);
        row["remote_address"] = source.address.to_string().into();
        row["username"] = json!(source.user);
        row
    });
    rows.collect()
}

/// Sets all counts to zero.
pub fn reset(broker: &Broker) {
    for stats in Protocol::ALL.map(|protocol| broker.stats().protocol(protocol)) {
        stats.logins_succeeded.store(0, Relaxed);
        stats.logins_failed.store(0, Relaxed);
    }
    broker.stats().reset_login_sources();
}
