//! Delayed delivery, deduplication and message groups. The cases are in `clients/python/gates`.

use serde_json::{Value, json};
use warren_cluster_tests::{Claim, Cluster, Program, Setup, Stop, warren_binary};

/// Nodes with HTTP, and with MQTT on the claim's AMQP ports.
fn start(count: usize, line: &str) -> (Cluster, Claim) {
    let (mut cluster, ports) = (Setup::new().http().line(line).lay_out(count), Claim::new());
    for index in 0..count {
        cluster[index].configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", ports.amqp(index)));
    }
    cluster.start_all();
    (cluster, ports)
}

fn pass(cluster: &Cluster, mqtt: &Claim, nodes: &[usize], modules: &str) {
    let describe = |&index: &usize| {
        let node = &cluster[index];
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
        let ctl = json!(["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()]);
        json!({"ctl": ctl, "pid": node.pid(), "mqtt": mqtt.amqp(index), "http": cluster.http_port(index)})
    };
    let ports: Vec<String> = nodes.iter().map(|index| cluster[*index].amqp_port().to_string()).collect();
    let nodes: Value = nodes.iter().map(describe).collect();
    Program::python("mqtt_suite.py")
        .arg("--package", "gates")
        .arg("--ports", ports.join(","))
        .arg("--nodes", nodes)
        .arg("--modules", modules)
        .pass();
}

#[test]
fn messages_are_delayed_deduplicated_and_grouped_over_every_protocol() {
    let (cluster, mqtt) = start(3, "");
    pass(&cluster, &mqtt, &[0, 1, 2], "delays,deduplication,groups,taskiq_worker");
}

#[test]
fn delays_keys_and_groups_outlast_their_leader_and_a_restart_from_snapshots() {
    let (mut cluster, mqtt) = start(3, "");
    pass(&cluster, &mqtt, &[0, 1, 2], "failover:before");
    cluster[0].stop(Stop::Kill);
    pass(&cluster, &mqtt, &[1, 2], "failover:without_the_leader");
    cluster.restart(0);
    cluster.kill_all();
    cluster.start_all();
    pass(&cluster, &mqtt, &[0, 1, 2], "failover:after_the_restart");
}

#[test]
fn what_an_older_machine_version_would_ignore_is_refused() {
    let (cluster, mqtt) = start(1, "quorum_queue.machine_version_limit = 3");
    pass(&cluster, &mqtt, &[0], "old_version");
}
