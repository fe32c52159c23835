//! Routing by headers, the exchange types `x-recent-history` and `x-jms-topic`, and message interceptors.

use std::fs;
use std::time::Duration;

use warren_cluster_tests::{Node, PortBlock, Program, Setup, Stop, wait_for};

const SOON: Duration = Duration::from_secs(60);

fn history(ports: impl ToString, steps: &str) {
    Program::python("routing/recent_history.py").arg("--ports", ports).arg("--steps", steps).pass();
}

fn history_bytes(node: &Node) -> u64 {
    let metrics = node.ctl_ok(&["metrics"]);
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("warren_recent_history_bytes ")?.parse().ok())
        .expect("the metric")
}

#[test]
fn a_history_is_shared_bounded_and_outlasts_a_rolling_restart() {
    // Histories get 16 MiB of it.
    let mut cluster = Setup::new().line("vm_memory_high_watermark.absolute = 512MiB").start(3);
    history(cluster.ports(), "fill");
    let quiet = history_bytes(&cluster[0]);
    let await_quiet =
        |node: &Node| wait_for("only the quiet history", SOON, || (history_bytes(node) == quiet).then_some(()));
    history(cluster.ports(), "flood");
    (0..3).for_each(|index| await_quiet(&cluster[index]));
    for index in 0..3 {
        cluster[index].stop(Stop::Kill);
        cluster.restart(index);
        await_quiet(&cluster[index]);
    }
    history(cluster.ports(), "kept,replays,sources,races,crowd");
    cluster[0].ctl_ok(&["set_disk_free_limit", "1000000GB"]);
    let is_alarmed = || cluster[0].ctl_ok(&["metrics"]).contains("rabbitmq_alarms_free_disk_space_watermark 1");
    wait_for("the alarm", SOON, || is_alarmed().then_some(()));
    history(cluster.ports(), "withheld");
}

#[test]
fn a_history_outlasts_a_stop_and_a_crash_of_the_only_node_but_not_a_reset() {
    let mut cluster = Setup::new().start(1);
    history(cluster.ports(), "fill");
    cluster[0].stop(Stop::Terminate);
    cluster.restart(0);
    history(cluster.ports(), "kept,add");

    let directory = cluster[0].database("recent-history");
    wait_for("the save", SOON, || {
        fs::read(directory.join("journal")).ok()?.windows(5).any(|bytes| bytes == b"added").then_some(())
    });
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    history(cluster.ports(), "added");

    for command in ["stop_app", "reset", "start_app"] {
        cluster[0].ctl_ok(&[command]);
    }
    assert!(!directory.exists());
}

#[test]
fn a_history_outlasts_a_stop_of_all_nodes_and_the_disk_of_the_node_that_recorded_it() {
    let mut cluster = Setup::new().start(3);
    history(cluster.ports(), "fill");
    for index in 0..3 {
        cluster[index].stop(Stop::Terminate);
    }
    cluster[0].wipe();
    cluster.start_all();
    history(cluster.ports(), "kept");
}

#[test]
fn messages_are_routed_by_selectors() {
    let cluster = Setup::new().start(1);
    Program::python("routing/jms_topic.py").arg("--ports", cluster.ports()).pass();
}

#[test]
fn each_publish_is_routed_by_its_own_headers() {
    let cluster = Setup::new().start(1);
    Program::python("routing/varying_headers.py").arg("--ports", cluster.ports()).pass();
}

#[test]
fn interceptors_stamp_the_messages_of_each_protocol() {
    for overwrite in [false, true] {
        let ports = PortBlock::new();
        let cluster = Setup::new()
            .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", ports.amqp(0)))
            .line(&format!("message_interceptors.incoming.set_header_timestamp.overwrite = {overwrite}"))
            .line(&format!("message_interceptors.incoming.set_header_routing_node.overwrite = {overwrite}"))
            .line("message_interceptors.outgoing.timestamp.enabled = true")
            .start(1);
        Program::python("routing/interceptors.py")
            .arg("--ports", cluster.ports())
            .arg("--mqtt", ports.amqp(0))
            .arg("--node", cluster[0].name())
            .arg("--overwrite", overwrite)
            .pass();
    }
}
