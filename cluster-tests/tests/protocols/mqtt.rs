//! MQTT with paho-mqtt, MQTT.js, Mosquitto's clients and a packet-level client. The cases are in `clients/python/mqtt`.

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, PortBlock, Program, Pytest, Setup, Stop, warren_binary};

use crate::network::pki::Pki;

const STAR_HINT: &str = "* in an MQTT filter matches only itself";

/// Nodes with MQTT on the claim's AMQP ports, and WebSocket on its peer ports.
struct Nodes {
    cluster: Cluster,
    ports: PortBlock,
    count: usize,
}

impl Nodes {
    fn start(count: usize, lines: &str) -> Nodes {
        Nodes::start_with(Setup::new(), count, lines)
    }

    fn start_with(setup: Setup, count: usize, lines: &str) -> Nodes {
        let mut nodes = Nodes::lay_out(setup, count, lines);
        nodes.cluster.start_all();
        nodes
    }

    fn lay_out(setup: Setup, count: usize, lines: &str) -> Nodes {
        let cluster = setup.line("auth_failure_delay = 10").lay_out(count);
        let ports = PortBlock::new();
        for index in 0..count {
            let tcp = ports.amqp(index);
            let web = ports.peer(index);
            let listeners = format!("mqtt.listeners.tcp.1 = 127.0.0.1:{tcp}\nweb_mqtt.tcp.listener = 127.0.0.1:{web}");
            cluster[index].configure(|text| format!("{text}{listeners}\n{lines}\n"));
        }
        Nodes { cluster, ports, count }
    }

    fn pass(&self, modules: &str, extra: &Value) {
        let describe = |index: usize| {
            let node = &self.cluster[index];
            let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
            let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
            json!({
                "ctl": ["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()], "binary": warren_binary(),
                "pid": node.pid(), "mqtt": self.ports.amqp(index), "web": self.ports.peer(index), "extra": extra,
            })
        };
        let nodes: Value = (0..self.count).map(describe).collect();
        Pytest::new("mqtt", modules).arg("--ports", self.cluster.ports()).arg("--nodes", nodes).pass();
        for node in (0..self.count).map(|index| &self.cluster[index]) {
            assert!(!node.log().contains("panicked"), "see {}", node.log_path().display());
        }
    }
}

#[test]
fn clients_work_on_any_node() {
    // On a busy machine, the default would disconnect a client that does not read before a case has seen it held.
    let mut nodes = Nodes::start(3, "mqtt.tcp_listen_options.send_timeout = 120s");
    nodes.pass("connections,sessions,messages,shares,rights,retained,dots,interop,operations", &Value::Null);
    assert!(nodes.cluster.iter().any(|node| node.log().contains(STAR_HINT)));
    let names_origin = |line: &str| line.contains("https://elsewhere.test") && line.contains("web_mqtt.allow_origins");
    assert!((0..nodes.count).any(|index| nodes.cluster[index].log().lines().any(names_origin)));
    Program::node("mqtt.js").arg("--ports", format!("{},{}", nodes.ports.amqp(0), nodes.ports.peer(1))).pass();

    nodes.pass("maintenance:before_the_stop", &Value::Null);
    nodes.cluster[2].stop(Stop::Terminate);
    nodes.pass("maintenance:during_the_stop", &Value::Null);
    nodes.cluster.restart(2);
    nodes.pass("maintenance:after_the_stop", &Value::Null);
}

#[test]
fn costs_stay_bounded_at_scale() {
    let claim = PortBlock::new();
    let port = claim.amqp(0);
    Nodes::start(1, &format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {port}"))
        .pass("scale", &json!({"prometheus": port}));
}

#[test]
fn quorum_sessions_survive_the_loss_of_nodes() {
    let mut nodes = Nodes::start(3, "mqtt.durable_queue_type = quorum\nmetadata_store.default_timeout = 6s");
    nodes.pass(
        "shares:skips_members,shares:qos_2,shares:is_transient,shares:its_backlog,faults:before_restart",
        &Value::Null,
    );
    nodes.cluster.kill_all();
    nodes.cluster.start_all();
    nodes.pass("faults:after_restart", &Value::Null);
}

#[test]
fn a_durable_queue_keeps_and_syncs_the_messages_of_every_protocol() {
    let claim = PortBlock::new();
    let stomp = claim.amqp(0);
    let prometheus = claim.peer(0);
    let lines = [
        format!("stomp.listeners.tcp.1 = 127.0.0.1:{stomp}"),
        format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {prometheus}"),
    ];
    let mut nodes = Nodes::start_with(Setup::new().http(), 1, &lines.join("\n"));
    let extra = json!({"stomp": stomp, "prometheus": prometheus, "http": nodes.cluster.http_port(0)});
    nodes.pass("durability:hurries,durability:before_the_kill", &extra);
    nodes.cluster.flush();
    nodes.pass("durability:after_the_kill", &extra);
}

#[test]
fn a_replicated_queue_keeps_the_messages_of_every_protocol() {
    let claim = PortBlock::new();
    let stomp = claim.amqp(0);
    let mut nodes = Nodes::lay_out(Setup::new().http(), 3, "");
    nodes.cluster[0].configure(|text| format!("{text}stomp.listeners.tcp.1 = 127.0.0.1:{stomp}\n"));
    nodes.cluster.start_all();
    let extra = json!({"stomp": stomp, "http": nodes.cluster.http_port(0)});
    nodes.pass("durability:before_the_kill", &extra);
    nodes.cluster.flush();
    nodes.pass("durability:after_the_kill", &extra);
}

#[test]
fn long_absent_sessions_keep_to_their_share_of_the_queue_limit() {
    let nodes = Nodes::start(1, "mqtt.min_session_retention_seconds = 1");
    nodes.pass("eviction:queue_limit", &Value::Null);
    assert!(nodes.cluster[0].log().contains("evicted a long-absent MQTT session"));
}

#[test]
fn long_absent_sessions_keep_to_their_share_of_the_disk() {
    let lines = "mqtt.min_session_retention_seconds = 1\ndisk_free_limit.absolute = 1MB";
    Nodes::start_with(Setup::new().own_disks(512), 1, lines).pass("eviction:of_the_disk", &Value::Null);
}

#[test]
fn frozen_nodes_lose_and_overwrite_nothing() {
    // Only a quorum queue's disconnected timeout takes messages from a client that stays connected.
    for (queue_type, modules) in
        [("classic", "stalls:pause,stalls:replaced,stalls:majority,stalls:wills"), ("quorum", "stalls:qos_2")]
    {
        let lines = format!("mqtt.durable_queue_type = {queue_type}\nconsumer_disconnected_timeout = 1000");
        Nodes::start(3, &lines).pass(modules, &Value::Null);
    }
}

#[test]
fn rabbitmqs_lenient_rules_can_be_selected() {
    let nodes = Nodes::start(1, "mqtt.star_is_wildcard = true\nrabbitmq_compatibility = 4.2");
    nodes.pass("lenient", &Value::Null);
    assert!(!nodes.cluster[0].log().contains(STAR_HINT));
}

#[test]
fn settings_take_effect() {
    let pki = Pki::new();
    let secure = PortBlock::new();
    let tcp = secure.amqp(0);
    let web = secure.peer(0);
    let lines = [
        pki.options("ssl_options", "server"),
        pki.options("web_mqtt.ssl", "server"),
        format!("mqtt.listeners.ssl.1 = 127.0.0.1:{tcp}\nweb_mqtt.ssl.listener = 127.0.0.1:{web}\n"),
        std::fs::read_to_string(warren_cluster_tests::clients_directory().join("python/mqtt/settings.conf")).unwrap(),
    ];
    let nodes = Nodes::start(1, &lines.concat());
    nodes.pass("settings", &json!({"pki": pki.path(""), "mqtt": tcp, "web": web}));
    assert!(nodes.cluster[0].log().lines().any(|line| line.contains("MQTT request refused") && line.contains("guest")));
}

#[test]
fn websockets_work_compressed_and_over_http2() {
    let pki = Pki::new();
    let secure = PortBlock::new();
    let lines: [&str; _] = [
        &pki.options("web_mqtt.ssl", "server"),
        &format!("web_mqtt.ssl.listener = 127.0.0.1:{}", secure.peer(0)),
        "web_mqtt.allow_origins.1 = https://app.example",
        "web_mqtt.ws_opts.max_frame_size = 3000000",
        "mqtt.login_timeout = 4s",
        "mqtt.proxy_protocol = true",
    ];
    let nodes = Nodes::start(1, &lines.join("\n"));
    Program::node("web_mqtt.js").arg("--ports", secure.peer(0)).arg("--ca", pki.path("ca.pem")).pass();
    nodes.pass("transports", &Value::Null);
}
