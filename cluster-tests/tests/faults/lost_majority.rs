//! Majorities that are lost for good, and the way back.

use std::time::Duration;

use warren_cluster_tests::{Cluster, Node, Stop, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

async fn publish_numbers(node: &Node, queue: &str, numbers: std::ops::Range<u32>) {
    let (_connection, channel) = amqp::confirm_channel(node).await.unwrap();
    amqp::publish_numbers(&channel, queue, numbers, amqp::REPLY_TIMEOUT).await;
}

async fn holds_numbers(node: &Node, queue: &str, count: u32) {
    let (_connection, channel) = amqp::confirm_channel(node).await.unwrap();
    let bodies = amqp::drain(&channel, queue).await.unwrap();
    let numbers: Vec<u32> = bodies.iter().map(|b| String::from_utf8_lossy(b).parse().unwrap()).collect();
    assert!(numbers.iter().copied().eq(0..count), "{numbers:?}");
}

fn members(node: &Node, queue: &str) -> Option<Vec<(String, String)>> {
    let rows = node.ctl_rows(&["quorum_status", queue])?;
    let text = |row: &serde_json::Value, column: &str| row[column].as_str().unwrap_or_default().to_owned();
    Some(rows.iter().map(|r| (text(r, "Node Name"), text(r, "Raft State"))).collect())
}

#[test]
fn the_last_node_of_three_is_made_a_cluster_of_its_own_and_takes_in_new_ones() {
    let mut cluster = Cluster::start(3);
    let runtime = runtime();
    runtime.block_on(async {
        for queue in ["one", "two"] {
            let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            amqp::declare_quorum(&channel, queue).await.unwrap();
            publish_numbers(&cluster[0], queue, 0..100).await;
        }
    });
    // It must not depend on whether the last node led.
    cluster[0].stop(Stop::Kill);
    cluster[1].stop(Stop::Kill);
    cluster[0].wipe();
    cluster[1].wipe();
    let forced = |node: &Node, options: &[&str]| node.ctl(&[&["force_standalone_boot"], options].concat());
    let running = forced(&cluster[2], &["--i-accept-data-loss"]);
    assert_eq!(running.status.code(), Some(69), "refused while the node runs: {running:?}");
    cluster[2].stop(Stop::Kill);
    assert_eq!(forced(&cluster[2], &[]).status.code(), Some(64), "not without saying so");
    let done = forced(&cluster[2], &["--i-accept-data-loss"]);
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success() && said.contains("2 of its 2 quorum queues"), "{done:?}");
    let again = forced(&cluster[2], &["--i-accept-data-loss"]);
    assert!(String::from_utf8_lossy(&again.stdout).contains("0 of its 2 quorum queues"), "{again:?}");

    cluster.restart(2);
    runtime.block_on(async {
        publish_numbers(&cluster[2], "one", 100..110).await;
        holds_numbers(&cluster[2], "two", 100).await;
    });
    let history = ["list_history", "--event", "operation.force_standalone_boot"];
    wait_for("an entry for each time that it was forced", SOON, || {
        cluster[2].ctl_rows(&history).filter(|rows| rows.len() == 2)
    });

    // New nodes under the old names join, and are given members again.
    cluster.restart(0);
    cluster.restart(1);
    wait_for("three voters of the metadata", SOON, || {
        let rows = cluster[2].ctl_rows(&["metadata_store_status"])?;
        let voters = rows.iter().filter(|row| row["Membership"] == "voter").count();
        (rows.len() == 3 && voters == 3).then_some(())
    });
    for name in ["w1@localhost", "w2@localhost"] {
        wait_for("the queue to take its new member in", SOON, || {
            cluster[2].ctl(&["add_member", "one", name]).status.success().then_some(())
        });
    }
    wait_for("three members of the queue", SOON, || {
        let rows = cluster[2].ctl_rows(&["quorum_status", "one"])?;
        (rows.len() == 3 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
    cluster[2].stop(Stop::Kill);
    runtime.block_on(async {
        holds_numbers(&cluster[0], "one", 110).await;
        // Nobody counts the nodes that are lost: two of three are a majority, of the metadata as well.
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        amqp::declare_quorum(&channel, "three").await.unwrap();
        publish_numbers(&cluster[0], "three", 0..10).await;
        publish_numbers(&cluster[0], "one", 0..10).await;
        holds_numbers(&cluster[1], "one", 10).await;
    });
}

#[test]
fn nodes_that_return_after_a_forced_recovery_stop_and_keep_their_data() {
    let mut cluster = Cluster::start(3);
    // The recovery has to name a queue of which the survivor has no copy.
    cluster.keep_one_copy("^invoices$");
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "orders").await.unwrap();
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        let durable = lapin::options::QueueDeclareOptions { durable: true, ..Default::default() };
        channel.queue_declare("invoices".into(), durable, Default::default()).await.unwrap();
    });
    cluster[0].ctl_ok(&["await_online_quorum_plus_one"]);
    cluster[2].stop(Stop::Kill);
    runtime.block_on(publish_numbers(&cluster[0], "orders", 0..10));
    cluster[1].stop(Stop::Kill);
    cluster[0].stop(Stop::Kill);

    let end_of_log = |node: &Node| {
        let rows = node.ctl_rows(&["list_stored_replicas"]).unwrap();
        let orders = rows.iter().find(|row| row["name"] == "orders").unwrap();
        (orders["term"].as_u64().unwrap(), orders["index"].as_u64().unwrap())
    };
    assert!(end_of_log(&cluster[0]) > end_of_log(&cluster[2]));

    let warnings = |arguments: &[&str], node: &Node| String::from_utf8_lossy(&node.ctl(arguments).stderr).into_owned();
    let said = warnings(&["force_standalone_boot", "--i-accept-data-loss"], &cluster[0]);
    assert!(said.contains("queue 'invoices'") && !said.contains("queue 'orders'"), "{said}");
    cluster.restart(0);
    let said = warnings(&["check_health"], &cluster[0]);
    assert!(said.contains("w2@localhost is left behind") && !said.contains("start_app"), "{said}");

    // The survivor no longer dials the third node, which learns of the recovery from being refused.
    cluster[0].ctl_ok(&["forget_cluster_node", "w3@localhost", "--force"]);
    let is_fenced = |node: &mut Node| {
        let (status, log) = node.refused_start(SOON);
        assert!(status == Some(78) && log.contains("warren messages salvage"), "{status:?}: {log}");
    };
    is_fenced(&mut cluster[1]);
    is_fenced(&mut cluster[2]);
    runtime.block_on(publish_numbers(&cluster[0], "orders", 10..20));

    let rescued = cluster.directory().join("rescued.jsonl");
    let directory = cluster[1].data_dir().join(cluster[1].name());
    assert!(
        cluster[1].command().args(["messages", "salvage"]).arg(directory).arg(&rescued).status().unwrap().success()
    );
    assert_eq!(std::fs::read_to_string(rescued).unwrap().lines().count(), 10);

    // A node that joins inherits the recovery, also across its restarts.
    cluster[1].wipe();
    cluster.restart(1);
    cluster[1].stop(Stop::Kill);
    cluster.restart(1);
    runtime.block_on(holds_numbers(&cluster[1], "orders", 20));

    cluster[0].stop(Stop::Kill);
    cluster[1].stop(Stop::Kill);
    is_fenced(&mut cluster[2]);
}

#[test]
fn a_new_node_stays_connected_to_only_one_of_two_recovered_clusters() {
    let mut cluster = Cluster::start(3);
    cluster.kill_all();
    for node in [0, 2] {
        cluster[node].ctl_ok(&["force_standalone_boot", "--i-accept-data-loss"]);
        cluster.restart(node);
    }
    cluster[1].wipe();
    cluster.restart(1);

    let running =
        |node: usize| Some(cluster[node].ctl_rows(&["cluster_status"])?[0]["running_nodes"].as_array()?.len());
    wait_for("clusters of two nodes and of one", SOON, || {
        (running(0)? + running(2)? == 3 && running(1)? == 2).then_some(())
    });
}

#[test]
fn a_queue_whose_majority_is_lost_is_reduced_to_the_member_that_is_left() {
    let mut cluster = Cluster::start(5);
    let queue = "reduced";
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
        publish_numbers(&cluster[0], queue, 0..50).await;
    });
    let here = members(&cluster[0], queue).expect("the queue has members");
    let index = |name: &str| cluster.iter().position(|n| n.name() == name).expect("a node of the cluster");
    let on: Vec<usize> = here.iter().map(|(name, _)| index(name)).collect();
    let asked = (0..5).find(|n| !on.contains(n)).expect("five nodes");
    let left = on[0];
    let reduce = |node: &Node| node.ctl_rows(&["force_shrink", "--queue-pattern", "^reduced$", "--i-accept-data-loss"]);

    let refused = cluster[left].ctl(&["force_shrink", "--queue-pattern", "^reduced$", "--i-accept-data-loss"]);
    let rows = String::from_utf8_lossy(&refused.stdout);
    assert!(refused.status.code() == Some(69) && rows.matches("has a leader").count() == 1, "{refused:?}");
    assert_eq!(cluster[left].ctl(&["force_shrink"]).status.code(), Some(65), "not without saying so");
    for gone in &on[1..] {
        cluster[*gone].stop(Stop::Kill);
    }
    let check = || cluster[asked].ctl(&["check_for_quorum_queues_without_an_elected_leader", "^red"]);
    wait_for("the check to name the queue", SOON, || {
        let output = check();
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code() == Some(69) && text.contains("queue 'reduced' in vhost '/'")).then_some(())
    });
    let done = wait_for("the queue to be reduced", SOON, || {
        reduce(&cluster[left]).filter(|rows| rows.iter().any(|row| row["result"] == "ok"))
    });
    assert!(done.len() == 1 && done[0]["size"] == 1, "{done:?}");
    assert_eq!(check().status.code(), Some(0));
    runtime.block_on(publish_numbers(&cluster[asked], queue, 50..60));

    // The others come back: what they had of the queue is not part of it any more, and goes.
    for gone in &on[1..] {
        cluster.restart(*gone);
    }
    assert_eq!(members(&cluster[asked], queue).unwrap().len(), 1);
    cluster[asked].ctl_ok(&["add_member", queue, cluster[on[1]].name()]);
    wait_for("the queue's second member to vote", SOON, || {
        let rows = cluster[asked].ctl_rows(&["quorum_status", queue])?;
        (rows.len() == 2 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
    runtime.block_on(holds_numbers(&cluster[on[2]], queue, 60));
}
