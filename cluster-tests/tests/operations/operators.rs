//! An operator's commands stop no working queue, and name what they delete.

use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Output};
use std::time::Duration;

use warren_cluster_tests::{Cluster, Node, Stop, amqp, wait_for};

const SOON: Duration = Duration::from_secs(60);

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Has a message confirmed by the quorum queue `orders`.
fn place_order(node: &Node) {
    amqp::with_channel(node, async |channel| {
        amqp::declare_quorum(&channel, "orders").await.unwrap();
        amqp::publish_confirmed(&channel, "orders", b"order").await;
    });
}

#[test]
fn a_replica_that_its_queue_needs_is_removed_only_by_force() {
    let mut cluster = Cluster::start(3);
    place_order(&cluster[0]);
    amqp::with_channel(&cluster[0], async |channel| amqp::declare(&channel, "events", "stream", &[]).await);
    cluster[2].stop(Stop::Kill);
    place_order(&cluster[0]);
    let needed = cluster[1].name();

    for (command, queue) in [("delete_member", "orders"), ("delete_replica", "events")] {
        let refused = cluster[0].ctl(&[command, queue, needed]);
        assert_eq!(refused.status.code(), Some(69));
        assert!(stderr(&refused).contains("w3@localhost does not reply"), "{refused:?}");
    }
    let shrunk = cluster[0].ctl(&["shrink", needed]);
    assert!(shrunk.status.code() == Some(69) && stderr(&shrunk).contains("failed for 1 of 1 queues"), "{shrunk:?}");
    place_order(&cluster[0]);

    let forced = cluster[0].ctl_rows(&["shrink", needed, "--force"]).unwrap();
    assert!(forced[0]["result"] == "ok" && forced[0]["size"] == 2, "{forced:?}");
    cluster[0].ctl_ok(&["delete_replica", "events", needed, "--force"]);
}

#[test]
fn a_stop_hook_waits_beside_a_drained_node_until_all_nodes_stop() {
    let mut cluster = Cluster::start(3);
    place_order(&cluster[0]);
    let hook = |node: usize, seconds| cluster[node].ctl(&["await_online_quorum_plus_one", "--stopping", "-t", seconds]);

    cluster[0].ctl_ok(&["drain"]);
    wait_for("the second node to be critical", SOON, || {
        stderr(&cluster[1].ctl(&["check_if_node_is_quorum_critical"])).contains("orders").then_some(())
    });
    assert_eq!(hook(1, "2").status.code(), Some(69));

    let mut third = cluster[2].start_ctl(&["await_online_quorum_plus_one", "--stopping"]);
    let second = hook(1, "120");
    assert!(third.wait().unwrap().success() && second.status.success(), "{second:?}");

    // The last node has no majority to tell.
    cluster[0].stop(Stop::Kill);
    cluster[1].stop(Stop::Kill);
    cluster[2].ctl_ok(&["await_online_quorum_plus_one", "--stopping"]);
    cluster[2].ctl_ok(&["drain"]);
}

#[test]
fn commands_that_remove_a_node_or_its_data_name_its_durable_queues() {
    let cluster = Cluster::start(3);
    // A node takes only those queues along of which it has the last copy.
    cluster.keep_one_copy("^(first|second|third)$");
    amqp::with_channel(&cluster[2], async |channel| amqp::try_declare(&channel, "replicated", &[]).await.unwrap());
    for (node, queue) in cluster.iter().zip(["first", "second", "third"]) {
        amqp::with_channel(node, async |channel| amqp::try_declare(&channel, queue, &[]).await.unwrap());
    }
    let names_only = |output: Output, queue: &str, verb: &str| {
        let said = stderr(&output);
        assert!(output.status.success() && said.matches("deleted").count() == 1, "{output:?}");
        assert!(said.contains(&format!("queue '{queue}' in vhost '/' {verb} deleted")), "{said}");
    };

    let forget = |options: &[&str]| cluster[0].ctl(&[&["forget_cluster_node", "w3@localhost"], options].concat());
    let running = forget(&["--dry-run"]);
    assert!(running.status.code() == Some(69) && stderr(&running).contains("'third'"), "{running:?}");
    cluster[2].ctl_ok(&["stop_app"]);
    for options in [&["--dry-run"][..], &[]] {
        let refused = forget(options);
        assert!(refused.status.code() == Some(65) && stderr(&refused).contains("'third'"), "{refused:?}");
    }
    names_only(forget(&["--dry-run", "--force"]), "third", "would be");
    names_only(forget(&["--force"]), "third", "was");

    cluster[1].ctl_ok(&["stop_app"]);
    let reset = |node: &Node, queue: &str| {
        let refused = node.ctl(&["reset"]);
        let said = stderr(&refused);
        assert!(refused.status.code() == Some(65) && said.contains(&format!("'{queue}'")), "{refused:?}");
        assert!(said.contains(&format!("warren ctl -n {} reset --force", node.name())), "{said}");
        names_only(node.ctl(&["reset", "--force"]), queue, "was");
    };
    reset(&cluster[1], "second");
    cluster[0].ctl_ok(&["delete_queue", "replicated"]);
    wait_for("the last node to note that it is alone", SOON, || {
        cluster[0].own_file("contacts.json").filter(|contacts| !contacts.contains("w2@"))
    });
    cluster[0].ctl_ok(&["stop_app"]);
    reset(&cluster[0], "first");
}

#[test]
fn root_leaves_a_stopped_nodes_files_to_their_owner() {
    const NOBODY: u32 = 65534;
    let mut cluster = Cluster::start(1);
    place_order(&cluster[0]);
    cluster[0].stop(Stop::Kill);
    let directory = cluster.directory();
    assert!(
        Command::new("chown").args(["-R", &format!("{NOBODY}:{NOBODY}")]).arg(&directory).status().unwrap().success()
    );

    cluster[0].ctl_ok(&["list_stored_replicas"]);
    cluster[0].ctl_ok(&["force_standalone_boot", "--i-accept-data-loss"]);

    assert_eq!(cluster[0].database("lineage.json").metadata().unwrap().uid(), NOBODY);
    let of_root = Command::new("find").arg(cluster[0].data_dir()).args(["-uid", "0"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&of_root.stdout), "");
}
