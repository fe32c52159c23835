//! Situations that an operator has to be able to get out of.

use std::fs;
use std::path::PathBuf;

use serde_json::json;
use warren_cluster_tests::{Node, PortBlock, Setup, Stop, amqp, runtime, wait_for};

use super::{LIMIT, declare, document, publish, put, replace_port};

#[test]
fn one_of_two_nodes_leaves_by_a_reset_or_by_being_forgotten() {
    let cluster = Setup::new().http().start(2);
    let check_alone = |queue: &str| {
        assert_eq!(document(&cluster[0], &["cluster_status"])["disk_nodes"], json!([cluster[0].name()]));
        cluster[0].ctl_ok(&["add_vhost", queue]);
        publish(&cluster[0], queue, b"later", 1);
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            assert_eq!(amqp::drain(&channel, queue).await.unwrap(), [b"first", b"later"]);
        });
    };

    cluster[0].ctl_ok(&["set_policy", "mirrored", "^mirrored$", r#"{"ha-mode": "all"}"#]);
    for (name, kind) in [("reset", "quorum"), ("mirrored", "classic"), ("events", "stream")] {
        declare(&cluster, 1, name, kind);
        publish(&cluster[1], name, b"first", 1);
    }
    cluster[1].ctl_ok(&["stop_app"]);
    cluster[1].ctl_ok(&["reset"]);
    check_alone("reset");
    check_alone("mirrored");
    publish(&cluster[0], "events", b"later", 1);

    cluster[1].ctl_ok(&["join_cluster", cluster[0].name()]);
    cluster[1].ctl_ok(&["start_app"]);
    declare(&cluster, 1, "forgotten", "quorum");
    publish(&cluster[1], "forgotten", b"first", 1);
    let forget = ["forget_cluster_node", cluster[1].name()];
    assert_eq!(cluster[0].ctl(&forget).status.code(), Some(69), "a running node was removed");
    cluster[1].ctl_ok(&["stop_app"]);
    cluster[0].ctl_ok(&forget);
    check_alone("forgotten");
    cluster[1].ctl_ok(&["reset"]);
}

#[test]
fn a_stopped_cluster_starts_with_new_peer_ports_although_one_list_is_old() {
    let ports = PortBlock::new();
    let mut cluster = Setup::new().start(3);
    cluster.kill_all();
    for (index, node) in cluster.iter().enumerate() {
        for peer in (0..3).filter(|peer| index < 2 || *peer == index) {
            replace_port(node, cluster[peer].peer_address().port(), ports.peer(peer));
        }
    }

    cluster.start_all();
    wait_for("all links to work", LIMIT, || cluster[2].ctl(&["check_health"]).status.success().then_some(()));
}

/// The segment files of a node's streams, oldest first.
fn segments(node: &Node) -> Vec<PathBuf> {
    let streams = fs::read_dir(node.database("streams")).unwrap().flatten();
    let files = streams.flat_map(|stream| fs::read_dir(stream.path()).unwrap().flatten()).map(|file| file.path());
    let mut segments: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|kind| kind == "segment")).collect();
    segments.sort();
    segments
}

#[test]
fn a_crash_reports_lost_stream_segments_and_not_those_that_retention_deleted() {
    const BODY: &[u8] = &[0; 30_000];
    let mut cluster = Setup::new().http().start(1);
    let fill = |name: &str, limit: u64| {
        let arguments =
            json!({"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 50_000, "x-max-length-bytes": limit});
        put(&cluster, 0, &format!("queues/%2F/{name}"), json!({"durable": true, "arguments": arguments}));
        publish(&cluster[0], name, BODY, 6);
        cluster[0].ctl_ok(&["force_checkpoint"]);
        wait_for("a snapshot", LIMIT, || {
            cluster[0].ctl_rows(&["quorum_status", name])?[0]["Snapshot Index"].as_u64().filter(|index| *index > 6)
        });
    };
    fill("damaged", 1_000_000);
    let lost = segments(&cluster[0]).remove(0);
    fill("trimmed", 200_000);
    let in_snapshots = segments(&cluster[0]);
    publish(&cluster[0], "trimmed", BODY, 10);
    wait_for("retention to delete a segment", LIMIT, || in_snapshots.iter().any(|file| !file.exists()).then_some(()));

    cluster[0].stop(Stop::Kill);
    fs::remove_file(lost).unwrap();
    cluster.restart(0);
    publish(&cluster[0], "trimmed", BODY, 1);
    let is_reported = |stream: &str| cluster[0].log().contains(&format!("can supply them stream={stream}"));
    wait_for("the loss to be logged", LIMIT, || is_reported("damaged").then_some(()));
    assert!(!is_reported("trimmed"));
}
