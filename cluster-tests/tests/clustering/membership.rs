//! Joining and leaving a cluster by an operator's word, and nodes whose app is stopped.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Setup, Stop, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

/// Nodes that know nothing of each other.
fn unknown_peers(setup: Setup, count: usize) -> Cluster {
    let mut cluster = setup.lay_out(count);
    for node in cluster.iter_mut() {
        node.configure(|text| {
            let kept = text.lines().filter(|line| !line.contains("classic_config.nodes."));
            kept.flat_map(|line| [line, "\n"]).collect()
        });
    }
    cluster
}

/// How another node names it: with its peer port, since several nodes share the host.
fn reached_at(node: &Node) -> String {
    let mut port = String::new();
    node.configure(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("peer.port = ")).expect("the port is configured");
        port = line.to_owned();
        text
    });
    format!("{}:{port}", node.name())
}

fn status(node: &Node) -> Option<Value> {
    node.ctl_rows(&["cluster_status"])?.into_iter().next()
}

fn names(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Waits until the nodes agree that they, and nobody else, are a cluster that runs.
fn wait_cluster(nodes: &[&Node]) {
    let all: Vec<String> = nodes.iter().map(|node| node.name().to_owned()).collect();
    for node in nodes {
        wait_for("the nodes to be one cluster", SOON, || {
            let status = status(node)?;
            let members = names(&status["disk_nodes"]);
            let mut running = names(&status["running_nodes"]);
            running.sort();
            (members == all && running == all).then_some(())
        });
    }
}

/// A verb that fails: its exit code, and what it said of why.
fn refused(node: &Node, arguments: &[&str]) -> (i32, String) {
    let output = node.ctl(arguments);
    (output.status.code().expect("it ends by itself"), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// A node of its own, with feature flags that others need not know.
fn define_flags(cluster: &Cluster, index: usize, flags: &Value) {
    let file = cluster.directory().join(format!("flags-{index}.json"));
    fs::write(&file, flags.to_string()).unwrap();
    let line = format!("feature_flags.test_definitions = {}\n", file.display());
    cluster[index].configure(|text| if text.contains(&line) { text } else { text + &line });
}

#[test]
fn a_node_that_joins_while_the_metadatas_leader_stands_still_is_not_taken_for_a_removed_one() {
    let mut cluster = Setup::new().lay_out(4);
    let new = cluster[3].name().to_owned();
    for (index, node) in cluster.iter().enumerate() {
        let of_the_cluster = |line: &&str| !line.contains("classic_config.nodes.") || index < 3 && !line.contains(&new);
        node.configure(|text| text.lines().filter(of_the_cluster).flat_map(|line| [line, "\n"]).collect());
    }
    cluster.start_all();
    let leader_by = |node: &Node| status(node)?["metadata_leader"].as_str().map(str::to_owned);
    let old = wait_for("a leader", SOON, || leader_by(&cluster[0]));
    let old = cluster.iter().find(|node| node.name() == old).expect("it is one of them");
    let other = cluster.iter().find(|node| node.name() != old.name()).expect("there are more");

    old.suspend();
    wait_for("another leader", SOON, || leader_by(other).filter(|name| name != old.name()));
    let mut joining = cluster[3].start_ctl(&["join_cluster", &reached_at(other)]);
    wait_for("the node to begin anew", SOON, || cluster[3].log().contains("node reset").then_some(()));
    // The node asks it too, and it still believes that it leads.
    std::thread::sleep(Duration::from_millis(500));
    old.resume();
    assert!(joining.wait().unwrap().success(), "{}", cluster[3].log());
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
}

#[test]
fn a_node_whose_flags_do_not_go_together_with_the_clusters_joins_nothing_and_keeps_what_it_has() {
    let mut cluster = unknown_peers(Setup::new(), 2);
    define_flags(&cluster, 0, &json!({"flags": [{"name": "of_the_cluster"}]}));
    define_flags(&cluster, 1, &json!({"flags": [{"name": "of_the_node"}]}));
    cluster.start_all();
    let target = reached_at(&cluster[0]);
    cluster[1].ctl_ok(&["add_vhost", "kept"]);
    let incompatible = |node: &Node, flag: &str| {
        let (code, why) = refused(node, &["join_cluster", &target]);
        assert!(code == 69 && why.contains("incompatible_feature_flags") && why.contains(flag), "{code}: {why}");
    };
    incompatible(&cluster[1], "of_the");
    assert_eq!(vhosts(&cluster[1]), ["/", "kept"]);

    // Nor while its app is stopped, when it counts as if it had been reset.
    cluster[1].ctl_ok(&["stop_app"]);
    incompatible(&cluster[1], "of_the_cluster");
    cluster[1].ctl_ok(&["start_app"]);
    cluster[1].ctl_ok(&["await_startup"]);
    assert_eq!(vhosts(&cluster[1]), ["/", "kept"]);
    let flags = cluster[1].ctl_rows(&["list_feature_flags"]).expect("the node answers");
    assert!(flags.iter().any(|flag| flag["name"] == "of_the_node" && flag["state"] == "enabled"), "{flags:?}");

    // Reset, and with a flag that it lacked, it joins and has it.
    cluster[1].ctl_ok(&["stop_app"]);
    cluster[1].ctl_ok(&["reset"]);
    cluster[1].stop(Stop::Terminate);
    define_flags(&cluster, 1, &json!({"flags": [{"name": "of_the_cluster"}]}));
    cluster.restart(1);
    cluster[1].ctl_ok(&["join_cluster", &target]);
    wait_cluster(&[&cluster[0], &cluster[1]]);
    let enabled = || {
        let flags = cluster[1].ctl_rows(&["list_feature_flags"])?;
        flags.iter().any(|flag| flag["name"] == "of_the_cluster" && flag["state"] == "enabled").then_some(())
    };
    wait_for("the node to have the cluster's flag", SOON, enabled);
    // The metadata shows them.
    wait_for("the metadata to show the flags", SOON, || {
        let shown = cluster[0].ctl(&["metadata", "get", "/:warren/:feature_flags"]);
        String::from_utf8_lossy(&shown.stdout).contains("of_the_cluster").then_some(())
    });
}

fn vhosts(node: &Node) -> Vec<String> {
    let rows = node.ctl_rows(&["list_vhosts", "name"]).expect("the node answers");
    let mut names: Vec<String> = rows.iter().map(|row| row["name"].as_str().unwrap_or_default().to_owned()).collect();
    names.sort();
    names
}

#[test]
fn an_app_is_stopped_and_started_again_in_one_process() {
    let mut cluster = Cluster::start(3);
    runtime().block_on(amqp::declare_filled(&cluster[2], &["kept"], 3));
    let pid = cluster[2].pid();
    let port = cluster[2].amqp_port();
    for _ in 0..2 {
        cluster[2].ctl_ok(&["stop_app"]);
    }
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err(), "clients can connect");
    cluster[2].ctl_ok(&["ping"]);
    for check in ["status", "node_health_check"] {
        assert_eq!(refused(&cluster[2], &[check]).0, 64, "{check}");
        cluster[0].ctl_ok(&[check]);
    }
    assert!(cluster[2].ctl_ok(&["report"]).contains("OS PID"));
    let said = cluster[2].ctl_ok(&["-q", "is_running"]);
    assert!(said.contains("is not running"), "{said}");
    let (code, why) = refused(&cluster[2], &["check_running"]);
    assert!(code == 69 && why.contains("app is stopped"), "{code}: {why}");
    let (code, why) = refused(&cluster[2], &["list_users"]);
    assert!(code == 64 && why.contains("start_app"), "{code}: {why}");
    wait_for("the others to see it as stopped", SOON, || {
        (names(&status(&cluster[0])?["running_nodes"]).len() == 2).then_some(())
    });
    assert_eq!(names(&status(&cluster[0]).unwrap()["disk_nodes"]).len(), 3);
    for _ in 0..2 {
        cluster[2].ctl_ok(&["start_app"]);
    }
    assert!(cluster[2].exited().is_none());
    assert_eq!(cluster[2].pid(), pid);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    let (code, why) = refused(&cluster[2], &["reset"]);
    assert!(code == 64 && why.contains("stop_app"), "{code}: {why}");
    let (code, why) = refused(&cluster[2], &["force_reset"]);
    assert!(code == 69 && why.contains("not supported with Raft-based metadata"), "{code}: {why}");
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        assert_eq!(amqp::drain(&channel, "kept").await.unwrap(), [b"kept"]);
    });
    // Its signals end it in either state.
    cluster[2].ctl_ok(&["stop_app"]);
    assert_eq!(cluster[2].stop(Stop::Terminate).code(), Some(0));
    assert_eq!(refused(&cluster[2], &["node_health_check"]).0, 69);
    cluster.restart(2);
}

#[test]
fn a_node_joins_a_cluster_and_gives_up_what_it_had() {
    let mut cluster = unknown_peers(Setup::new().line("metadata_store.default_timeout = 3000"), 3);
    cluster.start_all();
    let seed = reached_at(&cluster[0]);
    for (number, node) in cluster.iter().enumerate() {
        wait_cluster(&[node]);
        node.ctl_ok(&["add_vhost", &format!("of{number}")]);
        node.ctl_ok(&["add_user", &format!("user{number}"), "secret"]);
    }
    runtime().block_on(amqp::declare_filled(&cluster[1], &["lost"], 1));
    let pid = cluster[1].pid();
    let own = reached_at(&cluster[1]);
    let (code, why) = refused(&cluster[1], &["join_cluster", &own]);
    assert!(code == 70 && why.contains("cannot_cluster_node_with_itself"), "{code}: {why}");
    let (code, why) = refused(&cluster[1], &["join_cluster", "nobody@localhost:1"]);
    assert!(code == 69 && why.contains("is unreachable"), "{code}: {why}");
    assert_eq!(refused(&cluster[1], &["join_cluster", "--ram", &seed]).0, 64);
    for options in [&["--dry-run"][..], &[]] {
        let (code, why) = refused(&cluster[1], &[&["join_cluster", &seed], options].concat());
        assert!(
            code == 65 && why.contains("'lost' in vhost '/' would be deleted with its 1 messages"),
            "{code}: {why}"
        );
    }
    cluster[1].ctl_ok(&["join_cluster", &seed, "--force", "--dry-run"]);
    assert_eq!(vhosts(&cluster[1]), ["/", "of1"]);

    cluster[1].ctl_ok(&["join_cluster", &seed, "--force"]);
    wait_cluster(&[&cluster[0], &cluster[1]]);
    assert_eq!(cluster[1].pid(), pid);
    for node in &cluster[..2] {
        assert_eq!(vhosts(node), ["/", "of0"]);
        assert_eq!(node.ctl_rows(&["list_queues", "name"]).unwrap(), Vec::<Value>::new());
    }
    let text = cluster[1].ctl_ok(&["join_cluster", &seed]);
    assert!(text.contains("already a member"), "{text}");
    wait_for("both to vote", SOON, || {
        let rows = cluster[0].ctl_rows(&["metadata_store_status"])?;
        (rows.len() == 2 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
    // Who is in a cluster with others leaves that first.
    let third = reached_at(&cluster[2]);
    let (code, why) = refused(&cluster[1], &["join_cluster", &third]);
    assert!(code == 69 && why.contains("reset"), "{code}: {why}");

    // One of two is no majority: nothing is changed, there or here.
    cluster[1].stop(Stop::Kill);
    let (code, why) = wait_for("the majority to be missed", SOON, || {
        let (code, why) = refused(&cluster[2], &["join_cluster", &seed]);
        (code != 0).then_some((code, why))
    });
    assert!(code == 75 && why.contains("lost its majority"), "{code}: {why}");
    assert_eq!(vhosts(&cluster[2]), ["/", "of2"]);
    cluster[2].ctl_ok(&["authenticate_user", "user2", "secret"]);
    assert_eq!(names(&status(&cluster[0]).unwrap()["disk_nodes"]).len(), 2);
    cluster.restart(1);
    // In RabbitMQ's order of old.
    cluster[2].ctl_ok(&["stop_app"]);
    cluster[2].ctl_ok(&["reset"]);
    cluster[2].ctl_ok(&["join_cluster", &seed]);
    let (code, _) = refused(&cluster[2], &["list_users"]);
    assert_eq!(code, 64, "its app is still stopped");
    cluster[2].ctl_ok(&["start_app"]);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    assert_eq!(vhosts(&cluster[2]), ["/", "of0"]);

    // A start script repeats the join on nodes that the majority needs, whether or not the first node is up.
    for node in &cluster[1..] {
        node.ctl_ok(&["stop_app"]);
    }
    assert!(cluster[1].ctl_ok(&["join_cluster", &seed]).contains("already a member"));
    cluster[0].stop(Stop::Kill);
    assert!(cluster[2].ctl_ok(&["join_cluster", &seed]).contains("already a member"));
    cluster[0].start();
    for node in &cluster[1..] {
        node.ctl_ok(&["start_app"]);
    }
    cluster.wait_ready();
    wait_cluster(&cluster.iter().collect::<Vec<_>>());

    // It is a node like any other: it has members of queues, and comes back from a restart.
    runtime().block_on(amqp::declare_filled(&cluster[2], &["shared"], 3));
    cluster[2].stop(Stop::Kill);
    cluster.restart(2);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        assert_eq!(amqp::drain(&channel, "shared").await.unwrap(), [b"kept"]);
    });
}

#[test]
fn a_node_that_is_reset_leaves_its_cluster_and_is_blank() {
    let mut cluster = unknown_peers(Setup::new().line("metadata_store.default_timeout = 3000"), 3);
    cluster.start_all();
    let seed = reached_at(&cluster[0]);
    for node in &cluster[1..] {
        node.ctl_ok(&["join_cluster", &seed]);
    }
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    cluster[0].ctl_ok(&["add_vhost", "shared"]);
    runtime().block_on(async {
        amqp::declare_filled(&cluster[2], &["alone"], 1).await;
        amqp::declare_filled(&cluster[2], &["common"], 3).await;
    });
    wait_for("all members to vote", SOON, || {
        let rows = cluster[0].ctl_rows(&["quorum_status", "common"])?;
        (rows.len() == 3 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
    cluster[2].ctl_ok(&["stop_app"]);
    // Without a majority the node cannot leave, and keeps what it has.
    cluster[1].stop(Stop::Kill);
    let (code, why) = refused(&cluster[2], &["reset", "--force"]);
    assert!(code == 75 && why.contains("lost its majority"), "{code}: {why}");
    cluster.restart(1);
    wait_for("the node to be let go", SOON, || cluster[2].ctl(&["reset", "--force"]).status.success().then_some(()));
    wait_cluster(&[&cluster[0], &cluster[1]]);
    let queues = cluster[0].ctl_rows(&["list_queues", "name"]).expect("the node answers");
    assert_eq!(queues.len(), 1, "what was on that node alone is gone: {queues:?}");
    let rows = cluster[0].ctl_rows(&["quorum_status", "common"]).expect("the queue is there");
    assert_eq!(rows.len(), 2, "{rows:?}");
    cluster[2].ctl_ok(&["start_app"]);
    wait_cluster(&[&cluster[2]]);
    assert_eq!(vhosts(&cluster[2]), ["/"]);
    assert_eq!(cluster[2].ctl_rows(&["list_queues", "name"]).unwrap(), Vec::<Value>::new());
    cluster[2].ctl_ok(&["join_cluster", &seed]);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
}

#[test]
fn a_node_that_lost_its_disk_rejoins_the_cluster_that_calls_it_unless_it_has_left() {
    let mut cluster = unknown_peers(Setup::new(), 3);
    cluster.start_all();
    let seed = reached_at(&cluster[0]);
    for node in &cluster[1..] {
        node.ctl_ok(&["join_cluster", &seed]);
    }
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    cluster[0].ctl_ok(&["add_vhost", "shared"]);
    let replace_disk = |cluster: &mut Cluster, index: usize| {
        cluster[index].stop(Stop::Kill);
        cluster[index].wipe();
        cluster.restart(index);
    };

    // A cluster that calls too late is reported.
    cluster[..2].iter().for_each(Node::suspend);
    replace_disk(&mut cluster, 2);
    cluster[..2].iter().for_each(Node::resume);
    wait_for("the node to name the remedy", SOON, || cluster[2].log().contains("run join_cluster here").then_some(()));
    assert_eq!(vhosts(&cluster[2]), ["/"]);

    // On a busy machine a call may be late again.
    wait_for("the node to rejoin", SOON, || {
        replace_disk(&mut cluster, 2);
        (vhosts(&cluster[2]) == ["/", "shared"]).then_some(())
    });
    wait_cluster(&cluster.iter().collect::<Vec<_>>());

    // After a restart, a node dials the cluster's first member although that has left.
    cluster[0].stop(Stop::Terminate);
    let first = cluster[0].name().to_owned();
    wait_for("the node to be forgotten", SOON, || {
        cluster[1].ctl(&["forget_cluster_node", &first]).status.success().then_some(())
    });
    cluster[1].stop(Stop::Terminate);
    cluster.restart(1);
    cluster[0].wipe();
    cluster.restart(0);
    wait_cluster(&[&cluster[0]]);
}

#[test]
fn the_first_node_of_a_cluster_that_grew_by_joins_knows_the_others_without_the_metadata() {
    let mut cluster = unknown_peers(Setup::new(), 2);
    cluster.start_all();
    let seed = reached_at(&cluster[0]);
    cluster[1].ctl_ok(&["join_cluster", &seed]);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    cluster[0].ctl_ok(&["add_vhost", "shared"]);
    cluster.kill_all();
    // It waits for the other one, and does not take itself for alone.
    cluster[0].start();
    wait_for("the node to say whom it waits for", SOON, || {
        let log = cluster[0].log();
        let waits = "waiting for a majority of the metadata members";
        log.lines().rfind(|line| line.contains(waits))?.contains(cluster[1].name()).then_some(())
    });
    cluster[0].ctl_ok(&["stop_app"]);
    let (code, why) = refused(&cluster[0], &["reset"]);
    assert!(code == 69 && why.contains("nothing was deleted"), "{code}: {why}");
    cluster[1].start();
    cluster[0].ctl_ok(&["start_app"]);
    cluster.wait_ready();
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    // Nor does it where it has lost what it knew of the cluster.
    cluster[0].stop(Stop::Terminate);
    fs::remove_file(cluster[0].database("feature_flags.json")).unwrap();
    cluster.restart(0);
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    assert_eq!(vhosts(&cluster[0]), ["/", "shared"]);
}

#[test]
fn nodes_that_join_at_once_all_come_in() {
    let mut cluster = unknown_peers(Setup::new(), 4);
    cluster.start_all();
    let seed = reached_at(&cluster[0]);
    std::thread::scope(|scope| {
        for node in &cluster[1..] {
            scope.spawn(|| {
                // One change of members at a time: who comes too early is told so, and asks again.
                wait_for("the node to be taken in", SOON, || {
                    node.ctl(&["join_cluster", &seed]).status.success().then_some(())
                });
            });
        }
    });
    wait_cluster(&cluster.iter().collect::<Vec<_>>());
    wait_for("all to vote", SOON, || {
        let rows = cluster[0].ctl_rows(&["metadata_store_status"])?;
        (rows.len() == 4 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
}

#[test]
fn nodes_form_one_cluster_from_a_list_that_has_none_of_their_exact_names() {
    // The list spells the hosts differently, and leaves out the node that sorts first.
    let mut cluster = Setup::new().lay_out(3);
    for node in cluster.iter() {
        node.configure(|text| {
            let kept = text.lines().filter(|line| !line.contains("classic_config.nodes.1 "));
            kept.map(|line| line.replace("@localhost:", "@127.0.0.1:") + "\n").collect()
        });
    }
    cluster.start_all();
    wait_cluster(&cluster.iter().collect::<Vec<_>>());

    cluster.kill_all();
    cluster.start_all();
    wait_for("a cluster without findings", SOON, || cluster[0].ctl(&["check_health"]).status.success().then_some(()));
}

#[test]
fn a_node_with_data_that_is_not_with_its_listed_peers_boots_and_is_reported() {
    let mut cluster = unknown_peers(Setup::new(), 2);
    let seed = reached_at(&cluster[1]);
    let await_problem = |node: &Node, problem: &str| {
        wait_for(problem, SOON, || (status(node)?["findings"][0]["problem"] == problem).then_some(()));
        assert_eq!(node.ctl(&["check_health"]).status.code(), Some(69));
    };
    cluster[1].configure(|text| text + "cluster_formation.target_cluster_size_hint = 2\n");
    cluster.start_all();
    await_problem(&cluster[1], "missing_nodes");

    cluster[0].stop(Stop::Terminate);
    cluster[0].configure(|text| format!("{text}cluster_formation.classic_config.nodes.1 = {seed}\n"));
    cluster.restart(0);
    await_problem(&cluster[0], "separate_cluster");

    cluster[0].ctl_ok(&["join_cluster", &seed]);
    wait_for("a cluster without findings", SOON, || cluster[0].ctl(&["check_health"]).status.success().then_some(()));
}
