//! This node's counts of authentication attempts.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::stats::Protocol;

/// The successful and the failed logins of each of [`Protocol::ALL`] at the last reset. The counters themselves go on,
/// because Prometheus would take their fall for a restart.
#[derive(Default)]
struct Baseline([[AtomicU64; 2]; Protocol::ALL.len()]);

fn view(protocol: &str, succeeded: u64, failed: u64) -> Value {
    json!({
        "protocol": protocol, "auth_attempts": succeeded + failed,
        "auth_attempts_succeeded": succeeded, "auth_attempts_failed": failed,
    })
}

/// One row for each protocol.
pub fn by_protocol(broker: &Broker) -> Vec<Value> {
    let mut totals: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    let baseline = broker.service::<Baseline>();
    for (protocol, [succeeded, failed]) in Protocol::ALL.into_iter().zip(&baseline.0) {
        let stats = broker.stats().protocol(protocol);
        let total = totals.entry(protocol.family()).or_default();
        total.0 += stats.logins_succeeded.load(Relaxed).saturating_sub(succeeded.load(Relaxed));
        total.1 += stats.logins_failed.load(Relaxed).saturating_sub(failed.load(Relaxed));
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

/// Sets the counts of these listings to zero.
pub fn reset(broker: &Broker) {
    let baseline = broker.service::<Baseline>();
    for (protocol, [succeeded, failed]) in Protocol::ALL.into_iter().zip(&baseline.0) {
        let stats = broker.stats().protocol(protocol);
        succeeded.store(stats.logins_succeeded.load(Relaxed), Relaxed);
        failed.store(stats.logins_failed.load(Relaxed), Relaxed);
    }
    broker.stats().reset_login_sources();
}
