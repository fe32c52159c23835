//! Nodes that are hard to remove: full ones, a standby's, lost ones, and those with many queues.

use std::time::Instant;

use warren_cluster_tests::{Cluster, Host, Node, Setup, Stop, amqp, on_both_hosts, runtime, wait_for};

use super::traffic::Queue;
use super::{LIMIT, STEADY, await_voters, complaints, found, get, items, join};

/// Declares queues through a node, each with a backlog of about `bytes`.
fn fill(node: &Node, names: &[impl AsRef<str>], bytes: usize) -> Vec<Queue> {
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(node)).unwrap();
    names.iter().map(|name| runtime.block_on(Queue::fill(&channel, name.as_ref(), bytes))).collect()
}

fn verify(node: &Node, queues: Vec<Queue>) {
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(node)).unwrap();
    queues.into_iter().for_each(|queue| runtime.block_on(queue.verify(&channel)));
}

fn numbered(kind: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{kind}-{number}")).collect()
}

#[test]
fn a_node_with_both_alarms_leaves_unless_its_disk_has_no_room_for_a_copy() {
    // Only a queue with one copy has to be copied on the node that leaves.
    let cluster = Setup::new().host(Host::Local).own_disks(512).start(3);
    let decommission = ["-t", "90", "decommission", cluster[0].name()];
    let mut queues = fill(&cluster[0], &["classic-full"], 4 << 20);
    queues.extend(fill(&cluster[0], &numbered("classic-empty", 10), 0));

    let pinned = format!(r#"{{"ha-mode": "nodes", "ha-params": ["{}"]}}"#, cluster[0].name());
    cluster[0].ctl_ok(&["set_policy", "pin", "^mirrored", &pinned]);
    queues.extend(fill(&cluster[0], &["mirrored"], 1));

    cluster.fill_disk_up_to(0, 60 << 20);
    let said = complaints(&cluster[STEADY], &decommission, 69);
    assert!(said.contains("'classic-full' in vhost '/': the node has too little room"), "{said}");
    assert!(said.contains("'mirrored' in vhost '/': a policy with ha-mode: nodes"), "{said}");
    assert!(!said.contains("classic-empty"), "{said}");

    cluster.release_disk(0);
    cluster[0].ctl_ok(&["set_disk_free_limit", "1000GB"]);
    cluster[0].ctl_ok(&["set_vm_memory_high_watermark", "0"]);
    cluster[0].ctl_ok(&["clear_policy", "pin"]);
    cluster[STEADY].ctl_ok(&decommission);
    verify(&cluster[STEADY], queues);
}

on_both_hosts!(a_standbys_classic_queues_outlast_a_forgotten_and_a_decommissioned_node);

fn a_standbys_classic_queues_outlast_a_forgotten_and_a_decommissioned_node(host: Host) {
    // Of a queue that has chosen one copy, a standby has only the definition, on one of its nodes.
    let primary = Setup::new().named("primary").host(Host::Local).http().start(1);
    let queues = fill(&primary[0], &numbered("classic", 20), 0);
    let mut cluster = Setup::new().host(host).http().start(3);
    let standby = |node: &Node, arguments: &[&str]| {
        let output = node.command().args(["standby", "-n", node.name()]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    standby(&cluster[STEADY], &["follow", &format!("http://guest:guest@127.0.0.1:{}", primary.http_port(0))]);
    wait_for("the copies", LIMIT, || (items(&get(&cluster, "queues")).count() == queues.len()).then_some(()));

    cluster[0].stop(Stop::Kill);
    let said = complaints(&cluster[STEADY], &["forget_cluster_node", cluster[0].name()], 0);
    assert!(!said.contains("deleted"), "{said}");
    cluster[STEADY].ctl_ok(&["-t", "90", "decommission", cluster[1].name()]);

    standby(&cluster[STEADY], &["promote"]);
    verify(&cluster[STEADY], queues);
}

#[test]
fn one_decommission_replaces_the_nodes_that_a_forced_recovery_has_left_behind() {
    let mut cluster = found(Setup::new(), 5, 3);
    let queues = fill(&cluster[STEADY], &["quorum", "stream"], 1);
    for index in 0..3 {
        cluster[index].stop(Stop::Kill);
    }
    cluster[STEADY].ctl_ok(&["force_standalone_boot", "--i-accept-data-loss"]);
    for index in 2..5 {
        join(&mut cluster, index);
    }

    let said = complaints(&cluster[STEADY], &["decommission", cluster[0].name(), "stranger@localhost"], 69);
    assert!(said.contains("node stranger@localhost is not in the cluster"), "{said}");
    let plan = wait_for("a plan", LIMIT, || {
        cluster[STEADY].ctl_rows(&["decommission", cluster[0].name(), cluster[1].name(), "--dry-run"])
    });
    assert_eq!(plan.len(), 4);

    cluster[STEADY].ctl_ok(&["-t", "90", "decommission", cluster[0].name(), cluster[1].name()]);
    assert_eq!(items(&get(&cluster, "nodes")).count(), 3);
    await_voters(&cluster, &[2, 3, 4]);
    verify(&cluster[STEADY], queues);
}

#[test]
fn a_forced_shrink_to_a_replica_that_was_still_copying_reports_the_loss() {
    let mut cluster = Setup::new().line("quorum_queue.initial_cluster_size = 1").start(3);
    fill(&cluster[0], &["quorum"], 4 << 20);

    // A replica takes no snapshot beyond its disk's limit, so the new one stays empty. The leader restarts, because it
    // would otherwise send the entries that it still has in memory.
    wait_for("a snapshot", LIMIT, || {
        cluster[0].ctl_ok(&["force_checkpoint"]);
        cluster[0].ctl_rows(&["quorum_status", "quorum"])?.pop().filter(|row| row["Snapshot Index"].as_u64() > Some(0))
    });
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    cluster[STEADY].ctl_ok(&["set_disk_free_limit", "1000GB"]);
    cluster[STEADY].ctl_ok(&["add_member", "quorum", cluster[STEADY].name()]);
    cluster[0].stop(Stop::Kill);

    let row = wait_for("the shrink", LIMIT, || {
        cluster[STEADY].ctl_rows(&["force_shrink", "--i-accept-data-loss"])?.pop().filter(|row| row["size"] == 1)
    });
    assert!(row["result"].as_str().unwrap().starts_with("incomplete copy: kept 0 messages"), "{row}");
}

#[test]
#[ignore = "moves thousands of queues; run by make test-full"]
fn a_node_with_a_thousand_empty_queues_leaves() {
    for kind in ["single", "classic", "quorum"] {
        let cluster = Cluster::start(4);
        cluster.keep_one_copy(super::SINGLE);
        let queues = fill(&cluster[0], &numbered(kind, 1_000), 0);

        let began = Instant::now();
        cluster[STEADY].ctl_ok(&["-t", "900", "decommission", cluster[0].name()]);
        println!("1000 empty {kind} queues have moved in {:.0?}", began.elapsed());
        verify(&cluster[STEADY], queues);
    }
}
