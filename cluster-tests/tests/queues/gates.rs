//! Delayed delivery, deduplication and message groups. The cases are in `clients/python/gates`.

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, PortBlock, Pytest, Setup, Stop, warren_binary};

/// Nodes with HTTP, with MQTT on the claim's AMQP ports, and with STOMP on its peer ports.
pub fn start(count: usize, line: &str) -> (Cluster, PortBlock) {
    start_with(Setup::new().line(line), count)
}

/// Like [`start`], for nodes that need more than a line.
pub fn start_with(setup: Setup, count: usize) -> (Cluster, PortBlock) {
    let mut cluster = setup.http().lay_out(count);
    let ports = PortBlock::new();
    for index in 0..count {
        cluster[index].configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", ports.amqp(index)));
        cluster[index].configure(|text| format!("{text}stomp.listeners.tcp.1 = 127.0.0.1:{}\n", ports.peer(index)));
    }
    cluster.start_all();
    (cluster, ports)
}

fn pass(cluster: &Cluster, claim: &PortBlock, nodes: &[usize], modules: &str) {
    pass_package(cluster, claim, nodes, "gates", modules);
}

/// Runs the cases of some modules in a directory of `clients/python`.
pub fn pass_package(cluster: &Cluster, claim: &PortBlock, nodes: &[usize], package: &str, modules: &str) {
    let describe = |&index: &usize| {
        let node = &cluster[index];
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
        let ctl = json!(["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()]);
        let mqtt = claim.amqp(index);
        let stomp = claim.peer(index);
        let http = cluster.http_port(index);
        json!({"ctl": ctl, "pid": node.pid(), "mqtt": mqtt, "stomp": stomp, "http": http})
    };
    let ports: Vec<String> = nodes.iter().map(|index| cluster[*index].amqp_port().to_string()).collect();
    let nodes: Value = nodes.iter().map(describe).collect();
    Pytest::new(package, modules).arg("--ports", ports.join(",")).arg("--nodes", nodes).pass();
}

#[test]
fn messages_are_delayed_deduplicated_and_grouped_over_every_protocol() {
    let (cluster, claim) = start(3, "");
    pass(&cluster, &claim, &[0, 1, 2], "delays,deduplication,groups,options,over_stomp,taskiq_worker");
}

#[test]
fn dead_letters_and_mandatory_messages_wait_for_a_target() {
    let (cluster, claim) = start(3, "dead_letters.unroutable_limit = 100000");
    pass(&cluster, &claim, &[0, 1, 2], "waiting");
}

#[test]
fn delays_keys_and_groups_outlast_their_leader_and_a_restart_from_snapshots() {
    let (mut cluster, claim) = start(3, "");
    pass(&cluster, &claim, &[0, 1, 2], "failover:before");
    cluster[0].stop(Stop::Kill);
    pass(&cluster, &claim, &[1, 2], "failover:without_the_leader");
    cluster.restart(0);
    cluster.kill_all();
    cluster.start_all();
    pass(&cluster, &claim, &[0, 1, 2], "failover:after_the_restart");
}

#[test]
fn a_holding_queue_routes_by_current_bindings_after_a_pause() {
    // With one replica, the paused node is still the leader when it resumes.
    let (cluster, claim) = start(3, "quorum_queue.initial_cluster_size = 1");
    pass(&cluster, &claim, &[0, 1, 2], "stale_leader");
}
