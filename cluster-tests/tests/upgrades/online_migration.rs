//! The legacy metadata store, and `enable_feature_flag khepri_db` on a running cluster.

use std::process::Child;
use std::time::Duration;

use lapin::options::{ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::{Channel, ExchangeKind};
use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Program, Setup, Stop, amqp, runtime, wait_for, warren_binary};
use warren_jepsen::client::meta_kv::MetaKv;
use warren_proto::test_service::FailpointRequest;

const SOON: Duration = Duration::from_secs(60);
const ENABLE: &[&str] = &["enable_feature_flag", "khepri_db"];
const QUEUES: [&str; 2] = ["classic", "quorum"];

fn legacy() -> Setup {
    Setup::new().line("feature_flags.forced_on_init = -khepri_db")
}

fn document(node: &Node, command: &str) -> Value {
    serde_json::from_str(&node.ctl_ok(&[command, "--formatter", "json"])).unwrap()
}

fn names(node: &Node, command: &str) -> Vec<String> {
    let rows = node.ctl_rows(&[command, "name"]).unwrap();
    let mut names: Vec<String> = rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

fn assert_refused(node: &Node, command: &[&str], words: &[&str]) {
    let output = node.ctl(command);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && words.iter().all(|word| error.contains(word)), "{command:?}: {error}");
}

/// Waits until the nodes use `store`, and their feature flag says so.
fn await_store(nodes: &[Node], store: &str) {
    let flag = json!({"name": "khepri_db", "state": if store == "raft" { "enabled" } else { "disabled" }});
    for node in nodes {
        wait_for(&format!("{} to use the {store} store", node.name()), SOON, || {
            let flags = node.ctl_rows(&["list_feature_flags", "name", "state"])?;
            (flags.contains(&flag) && document(node, "migration_status")["store"] == store).then_some(())
        });
    }
}

fn with_channel<T>(node: &Node, work: impl AsyncFnOnce(&Channel) -> lapin::Result<T>) -> T {
    runtime().block_on(async {
        let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
        let result = work(&channel).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
        result
    })
}

fn bodies() -> Vec<Vec<u8>> {
    (0..20).map(|n| vec![n]).collect()
}

fn fill_queues(node: &Node) {
    with_channel(node, async |channel| {
        channel.queue_declare("classic".into(), QueueDeclareOptions::durable(), Default::default()).await?;
        amqp::declare_quorum(channel, "quorum").await?;
        for body in bodies() {
            for queue in QUEUES {
                assert_eq!(amqp::publish(channel, queue, &body, SOON).await?, Some(true));
            }
        }
        Ok(())
    });
}

fn assert_messages_survived(node: &Node) {
    for queue in QUEUES {
        assert_eq!(with_channel(node, async |channel| amqp::drain(channel, queue).await), bodies(), "{queue}");
    }
}

fn set_failpoint(node: &Node, phase: &str, action: &str) {
    runtime().block_on(async {
        let mut service = MetaKv::connect(node.peer_address(), node.secret()).await.unwrap();
        service.failpoint(FailpointRequest { name: format!("mig.{phase}"), action: action.to_owned() }).await.unwrap();
    });
}

/// Starts a migration that pauses when it enters `phase`.
fn migrate_until(node: &Node, phase: &str) -> Child {
    set_failpoint(node, phase, "pause");
    let command = node.start_ctl(ENABLE);
    wait_for(phase, SOON, || (document(node, "migration_status")["phase"] == phase).then_some(()));
    command
}

fn await_all_running(nodes: &[Node]) {
    for node in nodes {
        let running = || Some(document(node, "cluster_status")["running_nodes"].as_array()?.len());
        wait_for("all nodes to see each other", SOON, || (running()? == nodes.len()).then_some(()));
    }
}

fn run_clients(cluster: &Cluster, clients: usize) {
    Program::python("operations/online_migration.py")
        .arg("--ports", cluster.ports())
        .arg("--warren", warren_binary().display())
        .arg("--data-dir", cluster[0].data_dir().display())
        .arg("--queues", 300)
        .arg("--bindings", 3000)
        .arg("--clients", clients)
        .pass();
    await_store(cluster, "raft");
}

#[test]
fn busy_clients_notice_nothing_and_messages_survive_the_switch_and_a_restart() {
    let mut cluster = legacy().start(3);
    fill_queues(&cluster[1]);
    with_channel(&cluster[0], async |channel| {
        let options = ExchangeDeclareOptions { durable: true, auto_delete: true, ..Default::default() };
        channel.exchange_declare("unbound".into(), ExchangeKind::Direct, options, Default::default()).await
    });
    cluster.flush();
    await_all_running(&cluster);
    assert_refused(&cluster[0], &["purge_legacy_store"], &["khepri_db"]);
    run_clients(&cluster, 20);

    let queues = names(&cluster[0], "list_queues");
    cluster.flush();
    await_all_running(&cluster);
    assert_messages_survived(&cluster[1]);
    assert!(cluster.iter().all(|node| names(node, "list_queues") == queues));
    with_channel(&cluster[0], async |channel| {
        channel
            .queue_bind("quorum".into(), "unbound".into(), "".into(), Default::default(), Default::default())
            .await?;
        channel.queue_unbind("quorum".into(), "unbound".into(), "".into(), Default::default()).await
    });
    assert!(!names(&cluster[0], "list_exchanges").contains(&"unbound".to_owned()));

    assert!(cluster.iter().all(|node| node.database("legacy-migrated").exists()));
    cluster[2].ctl_ok(&["purge_legacy_store"]);
    assert!(!cluster.iter().any(|node| node.database("legacy-migrated").exists() || node.database("legacy").exists()));
}

#[test]
fn five_nodes_migrate_under_load_and_restart_from_a_snapshot() {
    let mut cluster = legacy().line("metadata_store.khepri.snapshot_interval = 100").start(5);
    await_all_running(&cluster);
    run_clients(&cluster, 5);
    cluster[4].stop(Stop::Kill);
    cluster.restart(4);
    cluster[4].ctl_ok(&["add_vhost", "after"]);
    assert_eq!(names(&cluster[4], "list_queues"), names(&cluster[0], "list_queues"));
}

#[test]
fn killing_the_coordinator_rolls_back_before_the_commit_point_and_not_after() {
    let mut cluster = legacy().tested().start(3);
    fill_queues(&cluster[0]);
    let mut vhosts = vec!["/"];
    for (round, phase) in ["check", "claim", "copy", "catch_up", "freeze", "switch", "finished"].into_iter().enumerate()
    {
        let coordinator = round % 3;
        let other = (round + 1) % 3;
        await_all_running(&cluster);
        let mut command = migrate_until(&cluster[coordinator], phase);
        cluster[coordinator].stop(Stop::Kill);
        assert!(!command.wait().unwrap().success());
        cluster[other].ctl_ok(&["add_vhost", phase]);
        vhosts.push(phase);
        vhosts.sort_unstable();
        cluster.restart(coordinator);
        await_store(&cluster, if phase == "finished" { "raft" } else { "legacy" });
        cluster.iter().for_each(|node| assert_eq!(names(node, "list_vhosts"), vhosts));
    }
    assert_messages_survived(&cluster[0]);
}

#[test]
fn a_node_that_dies_frozen_restarts_on_the_raft_store() {
    let mut cluster = legacy().tested().start(3);
    fill_queues(&cluster[2]);
    with_channel(&cluster[1], async |channel| amqp::declare_quorum(channel, "doomed").await);
    let mut command = migrate_until(&cluster[0], "switch");
    // Its guard is a revision of the legacy store.
    let mut delete = cluster[1].start_ctl(&["delete_queue", "doomed"]);
    cluster[2].stop(Stop::Kill);
    set_failpoint(&cluster[0], "switch", "");
    assert!(command.wait().unwrap().success() && delete.wait().unwrap().success());
    cluster.restart(2);
    await_store(&cluster, "raft");
    assert_eq!(names(&cluster[2], "list_queues"), QUEUES);
    assert_messages_survived(&cluster[2]);
}

#[test]
fn nodes_join_the_legacy_store_and_wait_for_a_running_migration() {
    let mut cluster = legacy().tested().lay_out_with_one_to_come(2);
    cluster.start_first(2);
    cluster[0].ctl_ok(&["add_vhost", "before"]);
    cluster.restart(2);
    await_store(&cluster, "legacy");
    assert_eq!(names(&cluster[2], "list_vhosts"), ["/", "before"]);

    cluster[2].stop(Stop::Kill);
    assert_refused(&cluster[0], ENABLE, &["missing_clustered_nodes", "w3@localhost"]);
    wait_for("the removal", SOON, || {
        cluster[0].ctl(&["forget_cluster_node", "w3@localhost"]).status.success().then_some(())
    });
    cluster[2].wipe();

    cluster[1].ctl_ok(&["set_disk_free_limit", "1000000GB"]);
    assert_refused(&cluster[0], ENABLE, &["insufficient_disk_space", "w2@localhost"]);
    assert_eq!(document(&cluster[1], "migration_status")["phase"], "aborted");
    cluster[1].ctl_ok(&["set_disk_free_limit", "1MB"]);

    let mut command = migrate_until(&cluster[0], "catch_up");
    cluster[2].start();
    wait_for("the new node to boot", SOON, || cluster[2].ctl(&["ping"]).status.success().then_some(()));
    cluster[1].ctl_ok(&["add_vhost", "during"]);
    assert_eq!(document(&cluster[0], "cluster_status")["disk_nodes"], json!(["w1@localhost", "w2@localhost"]));
    set_failpoint(&cluster[0], "catch_up", "");
    assert!(command.wait().unwrap().success());
    cluster.wait_ready();
    await_store(&cluster, "raft");
    assert_eq!(names(&cluster[2], "list_vhosts"), ["/", "before", "during"]);
}

#[test]
fn a_forced_boot_can_diverge_and_blocks_the_migration_until_one_side_restarts() {
    let mut cluster = legacy().line("mnesia_table_loading_retry_timeout = 500").start(3);
    cluster[2].stop(Stop::Terminate);
    cluster[0].ctl_ok(&["add_vhost", "kept"]);
    assert_refused(&cluster[0], &["force_boot"], &["must be stopped"]);

    [0, 1].into_iter().for_each(|index| cluster[index].suspend());
    let (code, log) = cluster[2].refused_start(SOON);
    assert!(code == Some(75) && log.contains("timeout_waiting_for_tables"), "{code:?}: {log}");
    cluster[2].ctl_ok(&["force_boot"]);
    cluster.restart(2);
    cluster[2].ctl_ok(&["add_vhost", "lost"]);
    [0, 1].into_iter().for_each(|index| cluster[index].resume());

    let partitions = json!({
        "w1@localhost": ["w3@localhost"],
        "w2@localhost": ["w3@localhost"],
        "w3@localhost": ["w1@localhost", "w2@localhost"],
    });
    wait_for("the report", SOON, || {
        (document(&cluster[0], "cluster_status")["partitions"] == partitions).then_some(())
    });
    assert_refused(&cluster[0], ENABLE, &["legacy_store_diverged", "rabbit_vhost", "/kept", "/lost"]);
    assert_refused(
        &cluster[0],
        &["check_health"],
        &["tables_diverged", "[w1@localhost, w2@localhost] and [w3@localhost]"],
    );
    assert_refused(
        &cluster[0],
        &["rolling_restart", "--accept-pause"],
        &["legacy_store_diverged", "Stop all its nodes"],
    );
    let removal = cluster[0].ctl(&["forget_cluster_node", "w3@localhost", "--dry-run"]);
    assert!(String::from_utf8_lossy(&removal.stderr).contains("legacy_store_diverged"), "{removal:?}");
    cluster[2].stop(Stop::Terminate);
    cluster.restart(2);
    await_all_running(&cluster);
    cluster[2].ctl_ok(ENABLE);
    assert_eq!(names(&cluster[2], "list_vhosts"), ["/", "kept"]);
}

#[test]
fn a_minority_keeps_its_clients_refuses_changes_and_catches_up_by_itself() {
    let mut cluster = legacy().line("cluster_partition_handling = autoheal").start(3);
    let log = cluster[0].log();
    assert!(log.contains("a node without a majority refuses changes"), "{log}");
    fill_queues(&cluster[0]);

    cluster[0].suspend();
    cluster[1].ctl_ok(&["add_vhost", "majority"]);
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    cluster[0].resume();
    assert!(!cluster[0].ctl(&["add_vhost", "minority", "--timeout", "5"]).status.success());
    assert_eq!(with_channel(&cluster[0], async |channel| amqp::drain(channel, "classic").await), bodies());

    // The restarted node has forgotten the batch that the first one has missed.
    cluster.restart(1);
    wait_for("the missed change", SOON, || {
        names(&cluster[0], "list_vhosts").contains(&"majority".into()).then_some(())
    });
    cluster[0].ctl_ok(&["add_vhost", "healed"]);
    assert_eq!(names(&cluster[0], "list_vhosts"), names(&cluster[1], "list_vhosts"));
}

#[test]
fn one_of_two_nodes_starts_alone_only_after_a_forced_recovery() {
    let mut cluster = legacy().line("mnesia_table_loading_retry_timeout = 500").start(2);
    cluster[1].stop(Stop::Terminate);
    cluster[0].stop(Stop::Terminate);
    let (code, log) = cluster[0].refused_start(SOON);
    assert!(code == Some(75) && log.contains("timeout_waiting_for_tables"), "{code:?}: {log}");

    cluster[0].ctl_ok(&["force_standalone_boot", "--i-accept-data-loss"]);
    cluster.restart(0);
    cluster[0].ctl_ok(&["add_vhost", "alone"]);
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    assert_eq!(names(&cluster[0], "list_vhosts"), ["/", "alone"]);
}

#[test]
fn any_majority_resumes_with_the_newest_tables() {
    let mut cluster = legacy().line("cluster_partition_handling = pause_minority").start(3);
    let runtime = runtime();
    let serves = |node: &Node| runtime.block_on(amqp::connect(node)).is_ok();
    cluster[0].stop(Stop::Kill);
    cluster[1].ctl_ok(&["add_vhost", "first"]);
    cluster[1].stop(Stop::Kill);
    wait_for("the last node to pause", SOON, || (!serves(&cluster[2])).then_some(()));

    cluster.restart(0);
    wait_for("it to resume", SOON, || serves(&cluster[2]).then_some(()));
    cluster[0].ctl_ok(&["add_vhost", "second"]);

    // Now the node that outlives the others stays away, and the one that has missed a write is there first.
    cluster[0].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    cluster[1].start();
    cluster.restart(0);
    cluster[1].wait_ready(SOON);
    assert_eq!(names(&cluster[1], "list_vhosts"), ["/", "first", "second"]);
}

#[test]
fn a_minority_refuses_clients_until_a_majority_is_back() {
    let mut cluster = legacy().line("cluster_partition_handling = pause_minority").start(3);
    fill_queues(&cluster[0]);
    let runtime = runtime();
    let connection = runtime.block_on(amqp::connect(&cluster[0])).unwrap();
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    wait_for("the connection to be closed", SOON, || (!connection.status().connected()).then_some(()));
    assert!(runtime.block_on(amqp::connect(&cluster[0])).is_err());
    cluster.start_all();
    wait_for("the node to resume", SOON, || runtime.block_on(amqp::connect(&cluster[0])).ok());
    assert_messages_survived(&cluster[0]);
}
