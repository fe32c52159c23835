//! AMQP 1.0 with proton, rhea, RabbitMQ's Python client and a frame-level client. Most cases are in
//! `clients/python/amqp10`.

use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Program, Pytest, Setup, wait_for, warren_binary};

pub fn describe(node: &Node) -> Value {
    let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
    let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
    let ctl = json!(["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()]);
    json!({"name": node.name(), "pid": node.pid(), "ctl": ctl})
}

fn suite(setup: Setup, nodes: usize, modules: &str) {
    let cluster = setup.line("auth_failure_delay = 10").start(nodes);
    let described: Value = (0..nodes).map(|index| describe(&cluster[index])).collect();
    Pytest::new("amqp10", modules)
        .arg("--ports", cluster.ports())
        .arg("--nodes", described)
        .arg("--timeout", if std::env::var_os("WARREN_TEST_FRAMES").is_some() { 3600 } else { 300 })
        .pass();
    for index in 0..nodes {
        assert!(!cluster[index].log().contains("panicked"), "see {}", cluster[index].log_path().display());
    }
}

fn perf(node: &Node, arguments: &str) -> std::process::Output {
    let uri = format!("amqp://127.0.0.1:{}", node.amqp_port());
    node.command().arg("perf").args(arguments.split(' ')).args(["--uri", &uri]).output().unwrap()
}

#[test]
fn connections_links_and_messages_follow_the_standard() {
    suite(Setup::new(), 3, "connections,publishing,consuming,deferral,messages");
}

#[test]
fn clients_manage_the_topology() {
    suite(Setup::new(), 3, "management,rabbitmq_client");
}

#[test]
fn alarms_and_lost_nodes_stall_only_what_they_must() {
    suite(Setup::new().line("amqp10.management_request_timeout = 3s"), 3, "faults");
}

#[test]
fn connections_are_cheap_and_visible() {
    // The frame-level clients send no heartbeats, and many of them stay idle for the whole test.
    suite(Setup::new().line("heartbeat = 0"), 1, "resources");
}

#[test]
fn sessions_survive_mutated_frames() {
    // The frame-level clients send no heartbeats, and each refused frame would add a warning to the log.
    suite(Setup::new().line("heartbeat = 0\nlog.console.level = error"), 1, "mutations");
}

#[test]
fn the_frontend_does_not_go_through_amqp_091() {
    assert!(!include_str!("../../../node/frontends/amqp10/Cargo.toml").contains("warren-amqp091"));
}

#[test]
fn settings_take_effect() {
    let lines = [
        "anonymous_login_user = none",
        "heartbeat = 4",
        "max_message_size = 1024",
        "session_max_per_connection = 2",
        "link_max_per_session = 8",
        "amqp10.max_link_credit = 10",
        "amqp10.max_queue_credit = 4",
        "amqp10.max_incoming_window = 50",
        "amqp10.unauthorized_scope = link",
        "amqp10.forced_close_condition = amqp:internal-error",
        "deprecated_features.permit.amqp_address_v1 = false",
    ];
    suite(lines.into_iter().fold(Setup::new(), Setup::line), 1, "settings");
}

#[test]
fn rhea_works_and_reconnects_when_its_node_is_drained() {
    let cluster = Cluster::start(3);
    let mut rhea = Program::node("amqp10.js").arg("--ports", cluster.ports()).start();
    wait_for("the last part of the program", Duration::from_secs(150), || {
        let waits = cluster[0].log().contains("awaits-drain");
        (waits || !rhea.is_running()).then_some(())
    });
    cluster[0].ctl_ok(&["drain"]);
    rhea.pass();
}

#[test]
fn perf_accounts_for_every_message() {
    let cluster = Cluster::shared(1);
    for (count, options) in
        [(20_000, "--queue-type quorum"), (20_000, "--queue-type classic --queues 3"), (50, "--size 300000")]
    {
        let output = perf(&cluster[0], &format!("amqp10 --json --duration 60 --messages {count} {options}"));
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(["published", "confirmed", "consumed"].iter().all(|name| report[name] == count), "{report}");
    }
}

#[test]
fn the_programs_of_the_manual_run() {
    let cluster = Cluster::shared(1);
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guides/amqp10.md")).unwrap();
    let page = page.replace("5672", &cluster[0].amqp_port().to_string());
    let programs = page.split("```python\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    assert_eq!(programs.map(Program::paste).collect::<String>(), "ACCEPTED\nhello 0\n");
}
