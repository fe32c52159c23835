//! Redrives, pauses, protection and the log of deletions. The cases are in `clients/python/queue_actions`.

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Host, PortBlock, Pytest, Setup, Stop, on_both_hosts, warren_binary};

/// Three nodes with HTTP, and with MQTT on the claim's AMQP ports.
fn start(host: Host) -> (Cluster, PortBlock) {
    let mut cluster = Setup::new().host(host).http().lay_out(3);
    let ports = PortBlock::new();
    for index in 0..3 {
        cluster[index].configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", ports.amqp(index)));
    }
    cluster.start_all();
    (cluster, ports)
}

fn pass(cluster: &Cluster, claim: &PortBlock, nodes: &[usize], modules: &str) {
    let describe = |&index: &usize| {
        let node = &cluster[index];
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
        let ctl = json!(["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()]);
        let mqtt = claim.amqp(index);
        let http = cluster.http_port(index);
        json!({"ctl": ctl, "name": node.name(), "log": node.log_path(), "mqtt": mqtt, "http": http})
    };
    let ports: Vec<String> = nodes.iter().map(|index| cluster[*index].amqp_port().to_string()).collect();
    Pytest::new("queue_actions", modules)
        .arg("--ports", ports.join(","))
        .arg("--nodes", nodes.iter().map(describe).collect::<Value>())
        .pass();
}

on_both_hosts!(selected_messages_are_redriven_moved_and_deleted);
fn selected_messages_are_redriven_moved_and_deleted(host: Host) {
    let (cluster, claim) = start(host);
    pass(&cluster, &claim, &[0, 1, 2], "jobs");
}

on_both_hosts!(messages_are_found_moved_and_deleted_by_their_ids);
fn messages_are_found_moved_and_deleted_by_their_ids(host: Host) {
    let (cluster, claim) = start(host);
    pass(&cluster, &claim, &[0, 1, 2], "ids");
}

on_both_hosts!(queues_are_paused_and_protected_and_their_deletions_are_logged);
fn queues_are_paused_and_protected_and_their_deletions_are_logged(host: Host) {
    let (cluster, claim) = start(host);
    pass(&cluster, &claim, &[0, 1, 2], "pause,deletion");
}

on_both_hosts!(the_arguments_of_running_queues_change);
fn the_arguments_of_running_queues_change(host: Host) {
    let (cluster, claim) = start(host);
    pass(&cluster, &claim, &[0, 1, 2], "arguments,costs");
}

on_both_hosts!(a_killed_node_ends_no_pause_and_its_job_loses_nothing);
fn a_killed_node_ends_no_pause_and_its_job_loses_nothing(host: Host) {
    let (mut cluster, claim) = start(host);
    pass(&cluster, &claim, &[0, 1, 2], "failover:before");
    cluster[0].stop(Stop::Kill);
    pass(&cluster, &claim, &[1, 2], "failover:without_the_leader");
    if host == Host::Local {
        pass(&cluster, &claim, &[1, 2], "failover:only_copy");
    }
    cluster.restart(0);
    cluster.kill_all();
    cluster.start_all();
    pass(&cluster, &claim, &[0, 1, 2], "failover:after_the_restart");
}

#[test]
fn arguments_do_not_change_in_the_legacy_store() {
    let mut cluster = Setup::new().http().lay_out(1);
    cluster[0].set_variable("RABBITMQ_FEATURE_FLAGS", "-khepri_db");
    cluster.start_all();
    pass(&cluster, &PortBlock::new(), &[0], "legacy_store");
}
