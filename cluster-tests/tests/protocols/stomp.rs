//! STOMP with stomp.py and a frame-level client, whose cases are in `clients/python/stomp_cases`, and Web STOMP with
//! @stomp/stompjs in Chromium.

use serde_json::{Value, json};
use warren_cluster_tests::{
    Cluster, PortBlock, Program, Pytest, Setup, can_isolate, clients_directory, isolated, warren_binary,
};

use crate::network::pki::Pki;

/// Starts nodes with STOMP on the claim's AMQP ports, and WebSocket on its peer ports.
fn start(setup: Setup, count: usize, lines: &str) -> (Cluster, PortBlock) {
    let mut cluster = setup.http().line("auth_failure_delay = 10").lay_out(count);
    let ports = PortBlock::new();
    for index in 0..count {
        let tcp = ports.amqp(index);
        let web = ports.peer(index);
        let listeners = format!("stomp.listeners.tcp.1 = 127.0.0.1:{tcp}\nweb_stomp.tcp.listener = 127.0.0.1:{web}");
        cluster[index].configure(|text| format!("{text}{listeners}\n{lines}\n"));
    }
    cluster.start_all();
    (cluster, ports)
}

fn pass(count: usize, lines: &str, modules: &str, extra: &Value) {
    let (cluster, ports) = start(Setup::new(), count, lines);
    pass_on(&cluster, &ports, count, modules, extra);
}

fn pass_on(cluster: &Cluster, ports: &PortBlock, count: usize, modules: &str, extra: &Value) {
    let describe = |index: usize| {
        let node = &cluster[index];
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
        json!({
            "warren": ["env", secret, data, warren_binary()], "name": node.name(), "pid": node.pid(), "extra": extra,
            "stomp": ports.amqp(index), "web": ports.peer(index), "http": cluster.http_port(index),
        })
    };
    let program = Pytest::new("stomp_cases", modules).arg("--ports", cluster.ports());
    program.arg("--nodes", (0..count).map(describe).collect::<Value>()).pass();
    for node in (0..count).map(|index| &cluster[index]) {
        assert!(!node.log().contains("panicked"), "see {}", node.log_path().display());
    }
}

#[test]
fn clients_work_on_any_node() {
    pass(3, "", "destinations,acknowledgements,frames,differences,operations", &Value::Null);
}

#[test]
fn receipted_messages_survive_a_killed_node() {
    pass(3, "", "faults", &Value::Null);
}

#[test]
fn abandoned_subscriptions_are_reported_before_the_disk_is_full() {
    let (cluster, ports) = start(Setup::new().own_disks(512), 3, "");
    pass_on(&cluster, &ports, 3, "abandoned", &Value::Null);
    assert!(cluster[0].log().contains("durable STOMP subscriptions without a subscriber are filling this node"));
}

#[test]
fn settings_take_effect() {
    let pki = Pki::new();
    let secure = PortBlock::new();
    let tcp = secure.amqp(0);
    let web = secure.peer(0);
    let lines = [
        pki.options("ssl_options", "server"),
        pki.options("web_stomp.ssl", "server"),
        format!("stomp.listeners.ssl.1 = 127.0.0.1:{tcp}\nweb_stomp.ssl.listener = 127.0.0.1:{web}\n"),
        std::fs::read_to_string(clients_directory().join("python/stomp_cases/settings.conf")).unwrap(),
    ];
    pass(1, &lines.concat(), "settings", &json!({"pki": pki.path(""), "stomp": tcp, "web": web}));
}

#[test]
fn a_browser_sends_and_receives() {
    fn browse() {
        let (_cluster, ports) = start(Setup::new(), 1, "");
        Program::node("web_stomp.js").arg("--ports", ports.peer(0)).arg("--limit", 300).pass();
    }
    // Chromium aborts its requests when any interface gains or loses an address, as those of the harness's tests do.
    if can_isolate() { isolated(browse) } else { browse() }
}
