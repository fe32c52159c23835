//! Each thing that a client can create, grown on a small node. The table is `clients/python/growth/rows.py`.
//! `WARREN_TEST_FULL_SIZE=1` doubles the node, and the full size of the rows.

use serde_json::json;
use warren_cluster_tests::{PortBlock, Program, Pytest, Setup, Stop, scaled};

fn grow(rows: &str) {
    grow_at(scaled(1, 2), rows);
}

fn grow_at(scale: u64, rows: &str) {
    let ports = PortBlock::new();
    let total = 256 * scale;
    let mqtt = ports.amqp(0);
    let stream = ports.amqp(1);
    let stomp = ports.amqp(2);
    let lines = format!(
        "total_memory_available_override_value = {total}MiB
         mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}
         stomp.listeners.tcp.1 = 127.0.0.1:{stomp}
         stream.listeners.tcp.1 = 127.0.0.1:{stream}"
    );
    let mut cluster = Setup::new().http().shovels().line(&lines).lay_out(1);
    // Threads with a cache report their allocations late, and to another step.
    cluster[0].set_variable("MALLOC_CONF", "tcache:false");
    cluster.start_all();
    let pid = cluster[0].pid();
    let amqp = cluster[0].amqp_port();
    let http = cluster.http_port(0);
    let node = json!({"pid": pid, "amqp": amqp, "http": http, "mqtt": mqtt, "stream": stream, "stomp": stomp});
    // A row's name stands in brackets behind that of its case.
    let select = |name: &str| match name {
        "limits" | "quadratic" => format!("bounds:{name}"),
        row => format!("bounds:[{row}"),
    };
    let cases = Pytest::new("growth", &rows.split(',').map(select).collect::<Vec<_>>().join(","));
    cases
        .arg("--ports", amqp)
        .arg("--timeout", 900)
        .arg("--node", node)
        .arg("--total", total)
        .arg("--scale", scale)
        .pass();
}

#[test]
fn a_quadratic_step_exceeds_the_bound() {
    grow("quadratic");
}

#[test]
fn queues_and_exchanges_grow_within_bounds() {
    grow("classic,quorum,exchanges,definitions");
}

#[test]
fn bindings_and_filters_grow_within_bounds() {
    grow("topic,header,filters");
}

#[test]
fn large_bindings_of_one_key_outlast_a_restart() {
    let mut cluster = Setup::new().http().start(1);
    let pid = cluster[0].pid();
    let amqp = cluster[0].amqp_port();
    let http = cluster.http_port(0);
    let node = json!({"pid": pid, "amqp": amqp, "http": http});
    let pass = |step: &str| {
        Program::python("growth/binding_formats.py")
            .arg("--ports", amqp)
            .arg("--node", &node)
            .arg("--step", step)
            .pass();
    };
    pass("bound");
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    pass("restarted");
}

#[test]
fn consumers_and_their_deliveries_grow_within_bounds() {
    grow("consumers,links,gets,unacknowledged,workers");
}

#[test]
fn stomp_subscriptions_and_transactions_grow_within_bounds() {
    grow("stomp");
}

#[test]
fn fanouts_grow_within_bounds() {
    grow("fanout");
}

#[test]
fn a_burst_to_many_queues_arrives_whole_and_in_order() {
    let ports = PortBlock::new();
    let mqtt = ports.amqp(0);
    let mut cluster = Setup::new().http().line("memory_budget = 768MiB").lay_out(3);
    cluster[0].configure(|text| format!("{text}\nmqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}\n"));
    cluster.start_all();
    // These queues have to go on while the others have no majority.
    cluster.keep_one_copy("^single");
    let pid = cluster[0].pid();
    let amqp = cluster[0].amqp_port();
    let http = cluster.http_port(0);
    let node = json!({"pid": pid, "amqp": amqp, "http": http, "mqtt": mqtt});
    let peers = json!([cluster[1].pid(), cluster[2].pid()]);
    Program::python("growth/fanout_bursts.py").arg("--ports", amqp).arg("--node", node).arg("--peers", peers).pass();
}

#[test]
fn connections_grow_within_bounds() {
    grow("connections");
}

#[test]
fn stored_sessions_and_retained_messages_grow_within_bounds() {
    grow("sessions,retained,limits");
}

#[test]
fn stalled_readers_and_shovels_grow_within_bounds() {
    // These rows must raise no alarm, and on the smaller node the test binary and full caches alone reach the
    // watermark.
    grow_at(2, "stalled,shovels,before");
}
