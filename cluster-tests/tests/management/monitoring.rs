//! The metrics endpoints, the event exchange and the firehose. The cases are in `clients/python/monitoring`.

use serde_json::Value;
use warren_cluster_tests::{PortBlock, Pytest, Setup};

use crate::protocols::amqp10::describe;

/// Keeps the events apart from the virtual hosts whose changes they report.
const EVENTS: &str = "event_exchange.vhost = audit";

fn suite(setup: Setup, count: usize, modules: &str) {
    let ports = PortBlock::new();
    let streams = PortBlock::new();
    let mut cluster = setup.line("prometheus.tcp.ip = 127.0.0.1").lay_out(count);
    for index in 0..count {
        cluster[index].configure(|text| format!("{text}\nprometheus.tcp.port = {}\n", ports.amqp(index)));
        cluster[index].configure(|text| format!("{text}stream.listeners.tcp.1 = 127.0.0.1:{}\n", streams.amqp(index)));
    }
    cluster.start_all();
    let mut nodes: Value = (0..count).map(|index| describe(&cluster[index])).collect();
    (0..count).for_each(|index| nodes[index]["metrics"] = ports.amqp(index).into());
    (0..count).for_each(|index| nodes[index]["stream"] = streams.amqp(index).into());
    Pytest::new("monitoring", modules).arg("--ports", cluster.ports()).arg("--nodes", nodes).pass();
    assert!((0..count).all(|index| !cluster[index].log().contains("panicked")));
}

#[test]
fn metrics_events_and_traces_tell_what_clients_did() {
    suite(Setup::new().line(EVENTS), 3, "metrics,per_object,links,events,firehose");
}

#[test]
fn ages_and_holders_of_messages_are_reported_through_any_node() {
    suite(Setup::new(), 3, "ages");
}

#[test]
fn the_legacy_store_reports_each_change_once() {
    suite(Setup::new().line(EVENTS).line("feature_flags.forced_on_init = -khepri_db"), 2, "legacy_events");
}
