//! Each reason for holding a publish, on each protocol. The table is in `clients/python/holds/reasons.py`.

use std::fs;
use std::time::Duration;

use serde_json::json;
use warren_cluster_tests::{Node, PortBlock, Program, Setup, runtime};
use warren_jepsen::client::meta_kv::MetaKv;
use warren_proto::test_service::FailpointRequest;

/// Runs the arguments of `warren ctl`, or `failpoint NAME ACTION`, and returns the output.
fn run_command(node: &Node, words: &[&str]) -> String {
    let ["failpoint", name, action] = *words else { return node.ctl_ok(words) };
    runtime().block_on(async {
        let mut service = MetaKv::connect(node.peer_address(), node.secret()).await.unwrap();
        service.failpoint(FailpointRequest { name: name.to_owned(), action: action.to_owned() }).await.unwrap();
    });
    String::new()
}

#[test]
fn a_held_publisher_shows_its_reason_is_served_and_releases_its_consumers() {
    let ports = PortBlock::new();
    let [mqtt, stomp, stream, metrics] = [ports.amqp(0), ports.peer(0), ports.amqp(1), ports.peer(1)];
    let cluster = Setup::new()
        .tested()
        .http()
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}"))
        .line("mqtt.max_packet_size_authenticated = 2300000")
        // MQTT's replies are so short that a busy machine can need more than the default 15 s to fill the output.
        .line("mqtt.tcp_listen_options.send_timeout = 120s")
        .line("stream.initial_credits = 10\nstream.credits_required_for_unblocking = 5")
        .line(&format!("stomp.listeners.tcp.1 = 127.0.0.1:{stomp}"))
        .line(&format!("stream.listeners.tcp.1 = 127.0.0.1:{stream}"))
        .line(&format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {metrics}"))
        // The intake gets an eighth of the watermark at boot, and keeps that size when the watermark is raised.
        .line("vm_memory_high_watermark.absolute = 96MiB")
        .start(1);
    cluster[0].ctl_ok(&["set_vm_memory_high_watermark", "absolute", "2GB"]);

    let http = cluster.http_port(0);
    let mut program = Program::python("holds/reasons.py")
        .arg("--ports", cluster.ports())
        .arg("--listeners", json!({"mqtt": mqtt, "stomp": stomp, "stream": stream, "metrics": metrics, "http": http}))
        .arg("--directory", cluster.directory().display())
        .start();

    // Python has no client for the service that sets failpoints, so the program leaves its commands in a file.
    let command = cluster.directory().join("command");
    while program.is_running() {
        if let Ok(text) = fs::read_to_string(&command) {
            let output = run_command(&cluster[0], &text.lines().collect::<Vec<_>>());
            fs::write(cluster.directory().join("output"), output).unwrap();
            fs::remove_file(&command).unwrap();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    program.pass();
    assert!(!cluster[0].log().contains("panicked"));
}

#[test]
fn a_requester_that_reads_slowly_holds_up_no_server_and_loses_no_reply() {
    let cluster = Setup::new().line("vm_memory_high_watermark.absolute = 96MiB").start(2);
    for node in cluster.iter() {
        node.ctl_ok(&["set_vm_memory_high_watermark", "absolute", "2GB"]);
    }
    Program::python("holds/slow_requester.py").arg("--ports", cluster.ports()).pass();
}
