//! Nodes whose binaries know different machine versions: the one that knows less holds the queue back, by name, until
//! it is upgraded or its member removed. `quorum_queue.machine_version_limit` makes a node such an old one.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use warren_cluster_tests::{Cluster, Load, Node, Setup, Stop, amqp, wait_for};

const SOON: Duration = Duration::from_secs(60);
const OLD: &str = "quorum_queue.machine_version_limit = 9\n";

/// What `versions` says of a queue: node, effective version, supported versions.
fn versions(node: &Node, queue: &str) -> Vec<(String, u64, String)> {
    let rows = node.ctl_rows(&["versions", "--queue-pattern", &format!("^{queue}$")]).expect("it answers");
    let text = |row: &Value, column: &str| row[column].as_str().unwrap_or_default().to_owned();
    let of = |row: &Value| (text(row, "node"), row["effective"].as_u64().unwrap_or_default(), text(row, "supported"));
    rows.iter().map(of).collect()
}

fn effective(node: &Node, queue: &str) -> Vec<u64> {
    versions(node, queue).into_iter().map(|(_, effective, _)| effective).collect()
}

/// Waits until all members say that this version is in effect.
fn wait_effective(node: &Node, queue: &str, versions: &[u64]) {
    wait_for("the queue's version", SOON, || (effective(node, queue) == versions).then_some(()));
}

fn lay_out() -> Cluster {
    let cluster = Setup::new().lay_out(3);
    cluster[2].configure(|text| text + OLD);
    cluster
}

#[test]
fn an_old_member_holds_its_queue_back_until_its_node_is_upgraded() {
    let mut cluster = lay_out();
    cluster.start_all();
    let load = Load::start(&cluster, "upgraded");
    wait_effective(&cluster[0], "upgraded", &[9, 9, 9]);
    let told = versions(&cluster[0], "upgraded");
    assert_eq!(told.len(), 3, "{told:?}");
    let old = told.iter().find(|(node, ..)| node == "w3@localhost").unwrap();
    assert_eq!(old.2, "1..9");
    assert!(told.iter().filter(|(node, ..)| node != "w3@localhost").all(|(.., known)| known == "1..11"), "{told:?}");

    // An absent member holds it back as well.
    cluster[2].stop(Stop::Terminate);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(effective(&cluster[0], "upgraded")[..2], [9, 9]);

    cluster[2].configure(|text| text.replace(OLD, ""));
    cluster.restart(2);
    wait_effective(&cluster[0], "upgraded", &[11, 11, 11]);
    // Its log now holds both versions' entries, and is replayed.
    cluster.kill_all();
    cluster.start_all();
    wait_effective(&cluster[1], "upgraded", &[11, 11, 11]);
    load.finish();
}

#[test]
fn a_queue_is_released_when_the_old_member_is_removed_and_does_not_take_it_again() {
    let mut cluster = lay_out();
    cluster.start_all();
    amqp::declare_and_publish(&cluster[0], "released");
    wait_effective(&cluster[0], "released", &[9, 9, 9]);
    cluster[2].stop(Stop::Kill);
    cluster[0].ctl_ok(&["delete_member", "released", "w3@localhost"]);
    wait_effective(&cluster[0], "released", &[11, 11]);
    cluster.restart(2);
    let refused = cluster[0].ctl(&["add_member", "released", "w3@localhost"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        refused.status.code() == Some(69) && why.contains("w3@localhost") && why.contains("machine version"),
        "{why}"
    );
    assert_eq!(effective(&cluster[1], "released"), [11, 11]);
    // New queues begin with what all of their nodes know.
    amqp::declare_and_publish(&cluster[1], "next");
    wait_effective(&cluster[1], "next", &[9, 9, 9]);
}

#[test]
fn a_node_that_was_downgraded_stops_its_members_alone_and_keeps_their_logs() {
    let mut cluster = Cluster::start(3);
    amqp::declare_and_publish(&cluster[0], "kept");
    wait_effective(&cluster[0], "kept", &[11, 11, 11]);
    cluster[2].stop(Stop::Terminate);
    cluster[2].configure(|text| text + OLD);
    cluster.restart(2);
    wait_for("the member to say that it is blocked", SOON, || {
        let rows = cluster[0].ctl_rows(&["quorum_status", "kept"])?;
        let row = rows.into_iter().find(|row| row["Node Name"] == "w3@localhost")?;
        (row["Raft State"] == "blocked_on_version" && row["supported_machine_version"] == 9).then_some(())
    });
    amqp::declare_and_publish(&cluster[2], "kept");
    cluster[2].stop(Stop::Terminate);
    cluster[2].configure(|text| text.replace(OLD, ""));
    cluster.restart(2);
    wait_effective(&cluster[0], "kept", &[11, 11, 11]);
    cluster[0].stop(Stop::Kill);
    amqp::declare_and_publish(&cluster[1], "kept");
}

#[test]
fn groups_rise_to_the_version_of_the_previous_release_before_the_upgrade_is_final() {
    const GROUPS: [&str; 3] = ["quorum", "stream", "classic"];
    let mut cluster = Setup::new().line("feature_flags.forced_on_init = -warren_0.11.0").lay_out(3);
    cluster[2].configure(|text| text + OLD);
    cluster.start_all();
    amqp::with_channel(&cluster[0], async |channel| {
        for kind in GROUPS {
            amqp::declare(&channel, kind, kind, &[]).await;
        }
    });
    cluster[0].ctl_ok(&["set_policy", "mirrored", "^classic$", r#"{"ha-mode": "all"}"#]);
    let wait_all = |node: &Node, version: u64| {
        for queue in GROUPS {
            wait_effective(node, queue, &[version; 3]);
        }
    };
    wait_all(&cluster[0], 9);
    amqp::declare_and_publish(&cluster[0], "new");
    let delivery_limit = |node: &Node| {
        let rows = node.ctl_rows(&["list_queues", "name", "delivery_limit"])?;
        Some(rows.iter().find(|row| row["name"] == "new")?["delivery_limit"].as_u64())
    };
    assert_eq!(wait_for("the queue's listing", SOON, || delivery_limit(&cluster[0])), Some(20));

    cluster[2].stop(Stop::Terminate);
    cluster[2].configure(|text| text.replace(OLD, ""));
    cluster.restart(2);
    wait_all(&cluster[0], 10);
    wait_for("the idle queue to get the new default", SOON, || delivery_limit(&cluster[0])?.is_none().then_some(()));

    cluster[0].ctl_ok(&["enable_feature_flag", "warren_0.11.0"]);
    wait_all(&cluster[0], 11);
}

#[test]
fn a_limit_below_the_oldest_version_that_serves_is_raised_with_a_warning() {
    let cluster = Setup::new().line("quorum_queue.machine_version_limit = 2").start(1);
    let log = cluster[0].log();
    assert!(log.lines().any(|line| line.contains("[warning]") && line.contains("machine_version_limit")), "{log}");

    amqp::declare_and_publish(&cluster[0], "raised");
    wait_effective(&cluster[0], "raised", &[9]);
}

/// Leaves a stopped node with the flags of 0.9. If it has run with [`OLD`], its machine version is that of 0.9 too.
fn store_flags_of_0_9(node: &Node) {
    let path = node.database("feature_flags.json");
    let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let enabled = file["enabled"].as_array_mut().unwrap();
    enabled.retain(|flag| flag["name"] != "warren_0.10.0" && flag["name"] != "warren_0.11.0");
    fs::write(path, file.to_string()).unwrap();
}

#[test]
fn a_node_from_0_9_does_not_start_while_a_policy_would_begin_to_cut_a_classic_queue() {
    let mut cluster = Setup::new().lay_out(1);
    cluster[0].configure(|text| text + OLD);
    cluster.start_all();
    amqp::with_channel(&cluster[0], async |channel| amqp::declare(&channel, "jobs", "classic", &[]).await);
    let set_policy = |node: &Node, apply_to: &str| {
        let definition = r#"{"dead-letter-strategy": "at-most-once", "max-length": 5}"#;
        node.ctl_ok(&["set_policy", "cap", "^jobs$", definition, "--apply-to", apply_to]);
    };
    let upgrade = |node: &mut Node| {
        node.stop(Stop::Terminate);
        store_flags_of_0_9(node);
        node.configure(|text| text.replace(OLD, ""));
    };
    set_policy(&cluster[0], "queues");
    let own_flags = cluster[0].own_file("feature_flags.json").unwrap();

    // A refused boot leaves the flags as they were, so the next one is refused too.
    upgrade(&mut cluster[0]);
    let flags = cluster[0].own_file("feature_flags.json");
    for _ in 0..2 {
        let (code, log) = cluster[0].refused_start(SOON);
        assert!(
            code == Some(78) && log.contains("'cap'") && log.contains("--apply-to quorum_queues"),
            "{code:?}: {log}"
        );
        assert_eq!(cluster[0].own_file("feature_flags.json"), flags);
    }

    // In place of 0.9, this release corrects the policy. It skips the check if it finds its own flags.
    cluster[0].configure(|text| text + OLD);
    fs::write(cluster[0].database("feature_flags.json"), own_flags).unwrap();
    cluster.restart(0);
    set_policy(&cluster[0], "quorum_queues");
    upgrade(&mut cluster[0]);
    cluster.restart(0);

    // A node that has run this release already applies the policy.
    set_policy(&cluster[0], "queues");
    upgrade(&mut cluster[0]);
    cluster.restart(0);
}
