//! How a cluster forms, how a node ends, and what a node refuses.

use std::time::Duration;

use warren_cluster_tests::{Cluster, Setup, Stop, amqp, wait_for};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Runtime::new().expect("a runtime can be started")
}

/// The names that a node counts as running, sorted.
fn running(cluster: &Cluster, index: usize) -> Option<Vec<String>> {
    let rows = cluster[index].ctl_rows(&["cluster_status"])?;
    let names = rows.first()?["running_nodes"].as_array()?;
    let mut names: Vec<String> = names.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect();
    names.sort();
    Some(names)
}

fn forms_one_cluster(cluster: &Cluster) {
    let all: Vec<String> = cluster.iter().map(|node| node.name().to_owned()).collect();
    for index in 0..cluster.len() {
        wait_for("every node to see all", Duration::from_secs(60), || {
            running(cluster, index).filter(|names| *names == all)
        });
    }
}

#[test]
fn nodes_started_in_any_order_form_one_cluster() {
    for order in [[2, 1, 0], [1, 0, 2]] {
        let mut cluster = Setup::new().lay_out(3);
        for index in order {
            cluster[index].start();
            std::thread::sleep(Duration::from_millis(700));
        }
        cluster.wait_ready();
        forms_one_cluster(&cluster);
    }
}

#[test]
fn nodes_started_at_once_form_one_cluster_which_outlives_a_restart_of_all() {
    let mut cluster = Cluster::start(3);
    forms_one_cluster(&cluster);
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        amqp::declare_quorum(&channel, "kept").await.unwrap();
        amqp::publish_confirmed(&channel, "kept", b"kept").await;
    });
    for node in cluster.iter_mut() {
        assert!(node.stop(Stop::Terminate).success());
    }
    cluster.start_all();
    forms_one_cluster(&cluster);
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        assert_eq!(amqp::drain(&channel, "kept").await.unwrap(), [b"kept"]);
    });
}

#[test]
fn one_node_alone_is_a_cluster_of_one() {
    let mut cluster = Cluster::start(1);
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "alone").await.unwrap();
        amqp::publish_confirmed(&channel, "alone", b"alone").await;
    });
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        assert_eq!(amqp::drain(&channel, "alone").await.unwrap(), [b"alone"]);
    });
}

#[test]
fn an_orderly_stop_completes_says_goodbye_to_clients_and_exits_with_zero() {
    let mut cluster = Cluster::start(3);
    let runtime = runtime();
    let connection = runtime.block_on(amqp::connect(&cluster[0])).unwrap();
    let status = cluster[0].stop(Stop::Terminate);
    assert!(status.success(), "ended with {status}");
    assert!(!cluster[0].log().contains("graceful shutdown timed out"));
    let refused = runtime.block_on(connection.create_channel());
    assert!(refused.is_err(), "the connection still works");
    cluster.restart(0);
    forms_one_cluster(&cluster);
}

#[test]
fn a_second_process_on_a_data_directory_refuses_to_start() {
    let cluster = Cluster::start(1);
    let output = cluster[0].server_command().output().unwrap();
    assert_eq!(output.status.code(), Some(78));
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let pid = cluster[0].pid().unwrap().to_string();
    assert!(text.contains(&pid), "the holder's pid is not named: {text}");
}

#[test]
fn an_unknown_configuration_key_is_refused_with_its_line() {
    let mut cluster = Setup::new().line("no.such.key = 1").lay_out(1);
    cluster[0].start();
    let status = wait_for("the node to give up", Duration::from_secs(60), || cluster[0].exited());
    assert_eq!(status.code(), Some(78));
    let log = cluster[0].log();
    assert!(log.contains("no.such.key"), "the key is not named: {log}");
}

#[test]
fn users_vhosts_and_permissions_are_seen_on_every_node() {
    let cluster = Cluster::shared(3);
    cluster[0].ctl_ok(&["add_vhost", "shop"]);
    cluster[1].ctl_ok(&["add_user", "alice", "secret"]);
    cluster.await_metadata();
    cluster[2].ctl_ok(&["set_permissions", "-p", "shop", "alice", "^a", ".*", ".*"]);
    cluster.await_metadata();
    for node in cluster.iter() {
        let permissions = node.ctl_ok(&["-s", "list_permissions", "-p", "shop"]);
        assert_eq!(permissions.trim(), "alice\t^a\t.*\t.*", "on {}", node.name());
    }
    let unknown = cluster[0].ctl(&["delete_user", "nobody"]);
    assert_eq!(unknown.status.code(), Some(67));
}

#[test]
fn a_wiped_node_waits_for_a_majority_and_comes_back_as_a_new_member() {
    let mut cluster = Setup::new().line("cluster_formation.discovery_retry_interval = 100").start(3);
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    cluster[2].wipe();
    // One of three is no majority: it knows the cluster and cannot change its members.
    cluster[2].start();
    let waits = "waiting to be admitted to the cluster, which needs a majority of its nodes";
    wait_for("the node to say what it waits for", Duration::from_secs(60), || {
        cluster[2].log().contains(waits).then_some(())
    });
    assert_eq!(cluster[2].ctl(&["check_running"]).status.code(), Some(69));
    assert!(std::net::TcpStream::connect(("127.0.0.1", cluster[2].amqp_port())).is_err());
    cluster.restart(1);
    cluster[2].wait_ready(Duration::from_secs(60));
    forms_one_cluster(&cluster);
    let old = cluster[0].log().matches("replacing its metadata member").count()
        + cluster[1].log().matches("replacing its metadata member").count();
    assert!(old > 0, "the old member is still there");
    wait_for("the new member to vote", Duration::from_secs(60), || {
        let rows = cluster[0].ctl_rows(&["metadata_store_status"])?;
        (rows.len() == 3 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
}

#[test]
fn of_five_stopped_nodes_two_wait_and_the_third_opens_all() {
    let mut cluster = Cluster::start(5);
    cluster[0].ctl_ok(&["add_vhost", "kept"]);
    for node in cluster.iter_mut() {
        assert!(node.stop(Stop::Terminate).success());
    }
    let before = [1, 3].map(|index| (index, cluster[index].log().len()));
    for (index, _) in before {
        cluster[index].start();
    }
    for (index, before) in before {
        wait_for("the node to say what it waits for", Duration::from_secs(60), || {
            cluster[index].log()[before..].contains("waiting for a majority of the metadata members").then_some(())
        });
        // What a load balancer asks.
        let running = cluster[index].ctl(&["check_running"]);
        assert_eq!(running.status.code(), Some(69));
        assert!(String::from_utf8_lossy(&running.stderr).contains("waiting for a metadata leader"), "{running:?}");
        assert!(std::net::TcpStream::connect(("127.0.0.1", cluster[index].amqp_port())).is_err());
    }
    cluster[4].start();
    for index in [1, 3, 4] {
        cluster[index].wait_ready(Duration::from_secs(60));
        assert!(cluster[index].ctl_ok(&["-s", "list_vhosts", "name"]).lines().any(|line| line == "kept"));
    }
    for index in [0, 2] {
        cluster.restart(index);
    }
    forms_one_cluster(&cluster);
}

#[test]
fn a_node_joins_by_way_of_one_that_does_not_lead_without_having_heard_of_the_leader() {
    let mut cluster = Setup::new().lay_out(4);
    // Keeps those lines of the list of nodes that are wanted.
    let only = |text: String, wanted: &dyn Fn(&str) -> bool| -> String {
        let kept = text.lines().filter(|line| !line.contains("classic_config.nodes.") || wanted(line));
        kept.flat_map(|line| [line, "\n"]).collect()
    };
    for index in 0..3 {
        cluster[index].configure(|text| only(text, &|line| !line.contains("w4@")));
        cluster[index].start();
    }
    cluster.wait_ready();
    let leader = wait_for("a leader of the metadata", Duration::from_secs(60), || {
        let rows = cluster[0].ctl_rows(&["cluster_status"])?;
        rows.first()?["metadata_leader"].as_str().map(str::to_owned)
    });
    let names = ["w1@", "w2@"];
    let seed = names.into_iter().find(|name| !leader.starts_with(name)).expect("one of two does not lead");
    cluster[3].configure(|text| only(text, &|line| line.contains("w4@") || line.contains(seed)));
    cluster.restart(3);
    forms_one_cluster(&cluster);
}
