//! Streams with pika, proton and rstream. The cases without faults are in `clients/python/streams`.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, PortBlock, Program, Pytest, Setup, Stop, wait_for, warren_binary};

const LIMIT: Duration = Duration::from_secs(90);

fn describe(node: &Node, stream: u16, http: u16) -> Value {
    let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
    let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
    let ctl = json!(["env", secret, data, warren_binary(), "ctl", "-q", "-n", node.name()]);
    let files = node.database("streams");
    json!({"name": node.name(), "pid": node.pid(), "ctl": ctl, "stream": stream, "http": http, "files": files})
}

/// Nodes that serve the stream protocol on the claim's AMQP ports.
fn start(count: usize) -> (Cluster, PortBlock) {
    let ports = PortBlock::new();
    let mut cluster = Setup::new().http().line("auth_failure_delay = 10").lay_out(count);
    for index in 0..count {
        let stream = ports.amqp(index);
        cluster[index].configure(|text| format!("{text}\nstream.listeners.tcp.1 = 127.0.0.1:{stream}\n"));
    }
    cluster.start_all();
    (cluster, ports)
}

fn suite(modules: &str) {
    let (cluster, ports) = start(3);
    let nodes: Value =
        (0..3).map(|index| describe(&cluster[index], ports.amqp(index), cluster.http_port(index))).collect();
    Pytest::new("streams", modules).arg("--ports", cluster.ports()).arg("--nodes", nodes).pass();
    assert!((0..3).all(|index| !cluster[index].log().contains("panicked")));
}

/// Publishes the numbers `from..to` to the stream `log` through a node, and reads all below `to` back.
fn log(node: &Node, from: u64, to: u64) -> Program {
    Program::python("streams/numbered_log.py").arg("--ports", node.amqp_port()).arg("--first", from).arg("--end", to)
}

/// The files of the node's streams, by their path below `streams/`.
fn files(node: &Node) -> BTreeMap<PathBuf, Vec<u8>> {
    let root = node.database("streams");
    let list = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |path: PathBuf| Some((path.strip_prefix(&root).ok()?.to_owned(), fs::read(&path).ok()?));
    list(root.clone()).flat_map(list).filter_map(read).collect()
}

fn await_identical(cluster: &Cluster) {
    wait_for("identical replicas", LIMIT, || {
        let [first, second, third] = [0, 1, 2].map(|index| {
            // Summaries of timestamps are a cache, which a replica rebuilds only when a search needs them.
            let mut files = files(&cluster[index]);
            files.retain(|path, _| path.extension() != Some("times".as_ref()));
            files
        });
        (!first.is_empty() && first == second && first == third).then_some(())
    });
}

#[test]
fn clients_of_all_protocols_publish_and_replay() {
    suite("over_amqp091,over_amqp10,frames,over_http,initial_offsets,lost_chunks,memory,sub_batches,over_rstream");
}

#[test]
fn a_crowd_of_new_names_displaces_no_stored_offset() {
    suite("names");
}

#[test]
fn operators_manage_consumer_groups() {
    suite("consumer_groups");
}

#[test]
#[ignore = "slow: part of make test-full"]
fn idle_streams_cost_little() {
    suite("idle");
}

#[test]
fn replicas_end_identical_after_crashes_corruption_and_replacement() {
    let mut cluster = Cluster::start(3);
    log(&cluster[0], 0, 10).pass();
    let leader = cluster.wait_leader("log");
    let other = (leader + 1) % 3;
    let client = log(&cluster[other], 10, 3000).start();
    wait_for("a second segment", LIMIT, || (files(&cluster[leader]).len() > 2).then_some(()));
    cluster[leader].stop(Stop::Kill);
    client.pass();
    // The log is truncated, so the node that returns has to copy segments.
    cluster[other].ctl(&["force_checkpoint"]);
    cluster.restart(leader);
    await_identical(&cluster);

    cluster[0].ctl_ok(&["force_checkpoint"]);
    cluster[0].stop(Stop::Kill);
    for (path, mut bytes) in files(&cluster[0]) {
        let at = bytes.len() - 20;
        bytes[at] ^= 0xff;
        fs::write(cluster[0].database("streams").join(path), bytes).unwrap();
    }
    cluster.restart(0);
    log(&cluster[0], 3000, 3010).pass();
    await_identical(&cluster);

    // Only a replica that is down has the first segment.
    cluster[2].stop(Stop::Kill);
    let first = files(&cluster[0]).into_keys().find(|path| path.extension() == Some("segment".as_ref())).unwrap();
    for index in [0, 1] {
        fs::remove_file(cluster[index].database("streams").join(&first)).unwrap();
    }
    let waiting = log(&cluster[0], 3010, 3010).start();
    wait_for("the hole", LIMIT, || cluster[0].ctl_rows(&["list_lost_segments", "log"])?.pop());
    assert_eq!(cluster[0].ctl(&["discard_lost_segments", "log"]).status.code(), Some(69));
    cluster.restart(2);
    waiting.pass();
    await_identical(&cluster);

    // Concurrent removals take turns, and the replica that stays has the whole history.
    let removals = [1, 2].map(|index| cluster[index].start_ctl(&["delete_member", "log", cluster[index].name()]));
    for removal in removals {
        let output = removal.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    for index in [1, 2] {
        wait_for("the replica's files to go", LIMIT, || files(&cluster[index]).is_empty().then_some(()));
    }
    for index in [1, 2] {
        cluster[0].ctl_ok(&["add_member", "log", cluster[index].name()]);
    }
    await_identical(&cluster);

    cluster.kill_all();
    cluster.start_all();
    log(&cluster[2], 3010, 3020).pass();
    cluster[0].stop(Stop::Kill);
    cluster[1].stop(Stop::Kill);
    log(&cluster[2], 3020, 3020).pass();
}

/// Like [`log`], with messages and segments so large that the segments share the Raft log's blob files.
fn large_log(node: &Node, from: u64, to: u64) -> Program {
    log(node, from, to).arg("--size", 300_000).arg("--segment-bytes", 500_000_000)
}

/// The links of the node's segments to blob files.
fn blob_links(node: &Node) -> Vec<PathBuf> {
    let list = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    list(node.database("streams")).flat_map(list).filter(|path| path.to_string_lossy().contains(".blob-")).collect()
}

#[test]
fn messages_that_are_written_once_survive_crashes_and_corruption() {
    let mut cluster = Cluster::start(3);
    large_log(&cluster[0], 0, 1).pass();
    let leader = cluster.wait_leader("log");
    let other = (leader + 1) % 3;
    large_log(&cluster[other], 1, 2).pass();
    let client = large_log(&cluster[other], 2, 120).start();
    wait_for("a shared blob file", LIMIT, || blob_links(&cluster[other]).pop());
    cluster[leader].stop(Stop::Kill);
    client.pass();
    cluster.restart(leader);
    cluster.kill_all();
    cluster.start_all();
    for index in 0..3 {
        large_log(&cluster[index], 120, 120).pass();
    }

    // Replaced and not overwritten, since the log may still use the file.
    for link in blob_links(&cluster[other]) {
        fs::remove_file(&link).and_then(|()| fs::write(&link, vec![7; 1 << 20])).unwrap();
    }
    large_log(&cluster[other], 120, 125).pass();
    assert!(cluster[other].log().contains("stream segment is corrupt"));
}

#[test]
fn an_initial_offset_outlasts_changes_of_an_empty_stream() {
    let numbered = |node: &Node, from, to| log(node, from, to).arg("--initial-offset", 1000);
    let mut cluster = Cluster::start(2);
    numbered(&cluster[0], 0, 0).pass();

    // The stream has no files yet, so only its snapshot can tell a new replica and a restarted one where it begins.
    cluster[0].ctl_ok(&["delete_member", "log", cluster[1].name()]);
    cluster[0].ctl_ok(&["force_checkpoint"]);
    cluster[0].ctl_ok(&["add_member", "log", cluster[1].name()]);
    cluster.kill_all();
    cluster.start_all();
    numbered(&cluster[1], 0, 3).pass();
    numbered(&cluster[0], 3, 5).pass();
}

#[test]
fn perf_accounts_for_every_message_and_the_manual_runs() {
    let (cluster, ports) = start(1);
    for (protocol, scheme, port) in [("stream", "stream", ports.amqp(0)), ("amqp091", "amqp", cluster[0].amqp_port())] {
        let uri = format!("{scheme}://127.0.0.1:{port}");
        let arguments = format!("perf {protocol} --queue-type stream --json -z 60 -C 10000 --queues 2 --uri {uri}");
        let output = cluster[0].command().args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(["published", "confirmed", "consumed"].iter().all(|name| report[name] == 10_000), "{report}");
    }
    let page = include_str!("../../../docs/guides/streams.md").replace("5672", &cluster[0].amqp_port().to_string());
    let program = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!(Program::paste(program), "0 b'hello'\n");
}
