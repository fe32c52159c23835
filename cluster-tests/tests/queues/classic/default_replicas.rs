//! Durable classic queues that opt into nothing, on nodes with the shipped default.

use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use lapin::types::FieldTable;
use serde_json::{Value, json};
use warren_cluster_tests::amqp::text;
use warren_cluster_tests::{Cluster, Node, Setup, Stop, wait_for};

use super::{Client, PERSISTENT};
use crate::queues::hosts::ONE_COPY;

const SOON: Duration = Duration::from_secs(90);
const UNPLANNED: &str = "still have one copy";

/// The replicas of a queue that is not being converted, with 0 for a queue in the classic store.
fn replicas(node: &Node, queue: &str) -> Option<usize> {
    let rows = node.ctl_rows(&["list_queues", "name", "type", "mirrored", "conversion", "members"])?;
    let row = rows.into_iter().find(|row| row["name"] == queue)?;
    assert_eq!(row["type"], "classic");
    let members = row["members"].as_array().filter(|_| row["mirrored"] == true).map_or(0, Vec::len);
    (row["conversion"].is_null() || row["conversion"] == "").then_some(members)
}

fn await_replicas(node: &Node, queue: &str, count: usize) {
    wait_for(&format!("{count} replicas of {queue}"), SOON, || (replicas(node, queue)? == count).then_some(()));
}

fn findings(node: &Node) -> String {
    node.ctl_ok(&["cluster_status"])
}

#[test]
fn a_durable_queue_outlasts_its_disk_and_still_looks_like_a_classic_queue() {
    let denied = "deprecated_features.permit.classic_queue_mirroring = false";
    let mut cluster = Setup::new().line(denied).start(3);
    let client = Client::of(&cluster[0]);
    client.declare("plain", &[]);
    client.declare("typed", &[("x-queue-type", text("classic"))]);
    client.declare("mqtt-subscription-deviceqos1", &[]);
    let durable = QueueDeclareOptions::durable();
    for (queue, options) in [
        ("exclusive", QueueDeclareOptions { exclusive: true, ..durable }),
        ("auto-delete", QueueDeclareOptions { auto_delete: true, ..durable }),
        ("transient", QueueDeclareOptions::default()),
    ] {
        client.runtime.block_on(client.channel.queue_declare(queue.into(), options, FieldTable::default())).unwrap();
        assert_eq!(replicas(&cluster[0], queue), Some(0), "{queue}");
    }
    let found = ["plain", "typed", "mqtt-subscription-deviceqos1"].map(|queue| replicas(&cluster[0], queue));
    assert_eq!(found, [Some(3), Some(3), Some(0)]);

    // The way to one copy is open although mirroring is denied, and neither it nor the default is deprecated.
    cluster[0].ctl_ok(&["set_policy", "single", "^single$", ONE_COPY]);
    client.declare("single", &[]);
    assert_eq!(replicas(&cluster[0], "single"), Some(0));
    assert!(!cluster[0].ctl_ok(&["list_deprecated_features", "--used"]).contains("classic_queue_mirroring"));
    assert!(!findings(&cluster[0]).contains(UNPLANNED));
    let export: Value = cluster[0].ctl_ok(&["export_definitions", "-"]).parse().unwrap();
    let plain = export["queues"].as_array().unwrap().iter().find(|queue| queue["name"] == "plain").unwrap();
    assert_eq!((&plain["arguments"], export["policies"].as_array().unwrap().len()), (&json!({}), 1));

    client.publish(("", "plain"), 0..200, 100, PERSISTENT);
    cluster[0].stop(Stop::Kill);
    cluster[0].wipe();
    let survivor = Client::of(&cluster[1]);
    assert_eq!(survivor.ready("plain"), 200);
    let first = survivor.get("plain");
    assert_eq!((super::number(&first), first.redelivered), (0, false));
    survivor.expect("plain", 1..200);
}

#[test]
fn the_third_node_converts_the_queues_whose_owner_chose_nothing_else() {
    let mut cluster = Setup::new().lay_out_with_one_to_come(2);
    cluster[1].configure(|text| text + "classic_queue.default_replicas = 1\n");
    cluster.start_first(2);
    let client = Client::of(&cluster[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..100, 100, PERSISTENT);
    Client::of(&cluster[1]).declare("chosen", &[]);
    assert_eq!(replicas(&cluster[0], "jobs"), Some(0));

    cluster.restart(2);
    await_replicas(&cluster[0], "jobs", 3);
    cluster[0].ctl_ok(&["set_policy", "limit", ".*", r#"{"max-length": 1000}"#]);

    // The queue keeps its number under a leader whose file has another, and can still be given one copy.
    wait_for("the transfer", SOON, || {
        cluster[0].ctl(&["transfer_leadership", "jobs", cluster[1].name()]).status.success().then_some(())
    });
    assert_eq!(replicas(&cluster[1], "jobs"), Some(3));
    cluster[0].ctl_ok(&["set_policy", "single", "^jobs$", ONE_COPY, "--priority", "1"]);
    await_replicas(&cluster[1], "jobs", 0);
    cluster[0].ctl_ok(&["clear_policy", "single"]);
    await_replicas(&cluster[1], "jobs", 3);

    assert_eq!(replicas(&cluster[0], "chosen"), Some(0));
    assert!(!findings(&cluster[0]).contains(UNPLANNED));
    client.expect("jobs", 0..100);
}

/// The queues that the finding with this problem names.
fn named(node: &Node, problem: &str) -> Vec<String> {
    let status: Value = node.ctl_ok(&["cluster_status", "--formatter", "json"]).parse().unwrap();
    let findings = status["findings"].as_array().unwrap().iter().filter(|finding| finding["problem"] == problem);
    let queues = findings.flat_map(|finding| finding["queues"].as_array().unwrap());
    queues.map(|queue| queue["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn health_names_the_queues_of_two_nodes_whose_one_copy_nobody_chose() {
    let mut cluster = Setup::new().lay_out_with_one_to_come(1);
    // The queues that are declared through this node have chosen one copy.
    cluster[1].configure(|text| text + "classic_queue.default_replicas = 1\n");
    cluster.start_first(1);
    let client = Client::of(&cluster[0]);
    for queue in ["jobs", "mirrored", "single"] {
        client.declare(queue, &[]);
    }
    let transient = client.channel.queue_declare("transient".into(), Default::default(), FieldTable::default());
    client.runtime.block_on(transient).unwrap();
    assert!(named(&cluster[0], "single_copy").is_empty());

    cluster.restart(1);
    Client::of(&cluster[1]).declare("chosen", &[]);
    assert_eq!(named(&cluster[1], "single_copy"), ["jobs", "mirrored", "single"]);
    let check = cluster[0].ctl(&["check_health"]);
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stderr).contains("third node"), "{check:?}");

    cluster[0].ctl_ok(&["set_policy", "ha", "^mirrored$", r#"{"ha-mode": "all"}"#]);
    cluster[0].ctl_ok(&["set_policy", "single", "^single$", ONE_COPY]);
    assert_eq!(named(&cluster[0], "single_copy"), ["jobs"]);
    cluster[0].ctl_ok(&["delete_queue", "jobs"]);
    wait_for("a cluster without warnings", SOON, || cluster[0].ctl(&["check_health"]).status.success().then_some(()));
}

/// Nothing records why a queue has its two replicas, so it keeps them as if its cluster had shrunk from three nodes.
#[test]
#[should_panic(expected = "the queue still needs both nodes")]
fn clearing_its_policy_returns_a_queue_on_two_nodes_to_one_copy() {
    let cluster = Cluster::start(2);
    cluster[0].ctl_ok(&["set_policy", "ha", ".*", r#"{"ha-mode": "all"}"#]);
    let client = Client::of(&cluster[0]);
    client.declare("jobs", &[]);
    let transient = client.channel.queue_declare("witness".into(), Default::default(), FieldTable::default());
    client.runtime.block_on(transient).unwrap();
    for queue in ["jobs", "witness"] {
        await_replicas(&cluster[0], queue, 2);
    }

    // The node begins both conversions together, and a transient queue has no default replicas.
    cluster[0].ctl_ok(&["clear_policy", "ha"]);
    await_replicas(&cluster[0], "witness", 0);
    assert_ne!(replicas(&cluster[0], "jobs"), Some(2), "the queue still needs both nodes");
    await_replicas(&cluster[0], "jobs", 0);
}

#[test]
fn existing_queues_are_named_until_the_flag_allows_their_conversion() {
    // The legacy store gives no queue its default replicas.
    let mut cluster = Setup::new().line("feature_flags.forced_on_init = -khepri_db").lay_out(3);
    cluster[1].configure(|text| text + "classic_queue.default_replicas = 1\n");
    cluster.start_all();
    let client = Client::of(&cluster[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..100, 100, PERSISTENT);
    Client::of(&cluster[1]).declare("chosen", &[]);
    let before = findings(&cluster[0]);
    assert!(before.contains(UNPLANNED) && before.contains("enable_feature_flag khepri_db"), "{before}");

    cluster[0].ctl_ok(&["enable_feature_flag", "khepri_db"]);
    await_replicas(&cluster[0], "jobs", 3);
    assert_eq!(replicas(&cluster[0], "chosen"), Some(0));
    assert!(!findings(&cluster[0]).contains(UNPLANNED));
    client.expect("jobs", 0..100);
}

#[test]
fn existing_queues_are_named_until_the_third_node_has_room_for_them() {
    let mut cluster = Setup::new().lay_out_with_one_to_come(2);
    cluster[1].configure(|text| text + "classic_queue.default_replicas = 1\n");
    // No disk has that much room.
    cluster[2].configure(|text| text + "disk_free_limit.absolute = 100000GB\n");
    cluster.start_first(2);
    let client = Client::of(&cluster[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..100, 100, PERSISTENT);
    Client::of(&cluster[1]).declare("chosen", &[]);

    cluster.restart(2);
    let lack = format!("disk space on {}", cluster[2].name());
    wait_for("the refusal", SOON, || {
        let rows = cluster[1].ctl_rows(&["list_queues", "name", "conversion_waits_for"])?;
        rows.iter().any(|row| row["name"] == "jobs" && row["conversion_waits_for"] == lack).then_some(())
    });
    let waiting = findings(&cluster[0]);
    assert!(waiting.contains(UNPLANNED) && waiting.contains("queue 'jobs'"), "{waiting}");
    assert!(!waiting.contains("queue 'chosen'"), "{waiting}");
    cluster[0].ctl_ok(&["check_if_node_is_mirror_sync_critical"]);

    // Another queue passes the waiting one, since its nodes have room.
    let two = json!({"ha-mode": "nodes", "ha-params": [cluster[0].name(), cluster[1].name()]}).to_string();
    cluster[0].ctl_ok(&["set_policy", "two", "^chosen$", &two]);
    await_replicas(&cluster[0], "chosen", 2);
    cluster[0].ctl_ok(&["clear_policy", "two"]);
    await_replicas(&cluster[0], "chosen", 0);

    cluster[2].ctl_ok(&["set_disk_free_limit", "1MB"]);
    await_replicas(&cluster[0], "jobs", 3);
    assert_eq!(replicas(&cluster[0], "chosen"), Some(0));
    assert!(!findings(&cluster[0]).contains(UNPLANNED));
    client.expect("jobs", 0..100);
}

#[test]
fn a_decommission_moves_the_replicas_and_takes_none_away_unasked() {
    let mut cluster = Setup::new().lay_out_with_one_to_come(3);
    cluster.start_first(3);
    let client = Client::of(&cluster[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..100, 100, PERSISTENT);
    drop(client);

    let refused = cluster[1].ctl(&["decommission", cluster[0].name()]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && message.contains("--allow-fewer-replicas"), "{refused:?}");

    cluster.restart(3);
    cluster[1].ctl_ok(&["decommission", cluster[0].name()]);
    await_replicas(&cluster[1], "jobs", 3);
    cluster[1].ctl_ok(&["decommission", cluster[3].name(), "--allow-fewer-replicas"]);
    await_replicas(&cluster[1], "jobs", 2);
    Client::of(&cluster[1]).expect("jobs", 0..100);
}

fn standby(node: &Node, arguments: &[&str]) -> String {
    let output = node.command().args(["standby", "-n", node.name()]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn url(cluster: &Cluster) -> String {
    format!("http://guest:guest@127.0.0.1:{}", cluster.http_port(0))
}

fn await_following(node: &Node) {
    wait_for("the first copy", SOON, || standby(node, &["status"]).contains("State: following").then_some(()));
}

fn await_copy(node: &Node, queue: &str, messages: u64) {
    wait_for(&format!("{messages} messages in the copy of {queue}"), SOON, || {
        let rows = node.ctl_rows(&["list_queues", "name", "messages"])?;
        rows.iter().any(|row| row["name"] == queue && row["messages"] == messages).then_some(())
    });
}

#[test]
fn the_first_copy_of_a_single_node_has_the_messages_of_its_queues() {
    let [mut east, west] = ["east", "west"].map(|name| Setup::new().named(name).http().start(1));
    east[0].ctl_ok(&["set_policy", "single", "^chosen$", ONE_COPY]);
    let client = Client::of(&east[0]);
    for queue in ["jobs", "chosen"] {
        client.declare(queue, &[]);
        client.publish(("", queue), 0..100, 100, PERSISTENT);
    }
    drop(client);

    standby(&west[0], &["follow", &url(&east)]);
    await_following(&west[0]);
    east[0].stop(Stop::Kill);
    let status = standby(&west[0], &["status"]);
    assert!(status.contains("queue 'chosen'") && !status.contains("queue 'jobs'"), "{status}");

    standby(&west[0], &["promote"]);
    let client = Client::of(&west[0]);
    client.expect("jobs", 0..100);
    assert_eq!(client.ready("chosen"), 0);
}

#[test]
fn two_nodes_give_a_standby_their_later_queues_too_and_each_queue_still_needs_one_node() {
    let mut east = Setup::new().named("east").http().lay_out_with_one_to_come(2);
    east.start_first(2);
    let west = Setup::new().named("west").http().start(1);
    east[0].ctl_ok(&["set_policy", "single", "^chosen$", ONE_COPY]);
    let client = Client::of(&east[0]);
    client.declare("jobs", &[]);
    standby(&west[0], &["follow", &url(&east), "--vhost", "/"]);
    await_following(&west[0]);

    client.declare("later", &[]);
    client.declare("chosen", &[]);
    assert_eq!(["jobs", "later", "chosen"].map(|queue| replicas(&east[0], queue)), [Some(1), Some(1), Some(0)]);
    east[1].stop(Stop::Kill);
    client.publish(("", "later"), 0..100, 100, PERSISTENT);
    east.restart(1);
    await_copy(&west[0], "later", 100);
    assert!(named(&west[0], "not_copied").is_empty());

    east.restart(2);
    await_replicas(&east[0], "later", 3);
    client.publish(("", "later"), 100..200, 100, PERSISTENT);
    await_copy(&west[0], "later", 200);
    standby(&west[0], &["promote"]);
    Client::of(&west[0]).expect("later", 0..200);
}

#[test]
fn a_standby_names_the_queues_that_it_lacks_until_its_primary_has_the_flag() {
    let east = Setup::new().named("east").http().line("feature_flags.forced_on_init = -warren_0.11.0").start(1);
    let west = Setup::new().named("west").http().start(1);
    let client = Client::of(&east[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..100, 100, PERSISTENT);
    standby(&west[0], &["follow", &url(&east)]);
    wait_for("the warning", SOON, || (named(&west[0], "not_copied") == ["jobs"]).then_some(()));
    assert_eq!(replicas(&east[0], "jobs"), Some(0));

    east[0].ctl_ok(&["enable_feature_flag", "warren_0.11.0"]);
    await_copy(&west[0], "jobs", 100);
    assert!(named(&west[0], "not_copied").is_empty());
}

#[test]
fn a_standby_of_one_node_takes_the_queue_over_and_can_give_it_back() {
    let [east, west] = [("east", 3), ("west", 1)].map(|(name, count)| Setup::new().named(name).http().start(count));
    let promote = |cluster: &Cluster| {
        wait_for("a planned promotion", SOON, || {
            let mut command = cluster[0].command();
            command.args(["standby", "-n", cluster[0].name(), "promote", "--planned", "--own-url", &url(cluster)]);
            command.output().unwrap().status.success().then_some(())
        });
    };

    let client = Client::of(&east[0]);
    client.declare("jobs", &[]);
    client.publish(("", "jobs"), 0..50, 100, PERSISTENT);
    drop(client);
    standby(&west[0], &["follow", &url(&east)]);

    promote(&west);
    assert_eq!(replicas(&west[0], "jobs"), Some(1), "the queue stays in its log");
    let client = Client::of(&west[0]);
    client.publish(("", "jobs"), 50..100, 100, PERSISTENT);
    client.declare("later", &[]);
    client.publish(("", "later"), 0..10, 100, PERSISTENT);
    drop(client);

    promote(&east);
    await_replicas(&east[0], "jobs", 3);
    Client::of(&east[0]).expect("jobs", 0..100);
    Client::of(&east[0]).expect("later", 0..10);
}
