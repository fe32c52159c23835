//! Replicas are spread over the values of a node tag.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Setup, amqp, runtime, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
/// The zone of each node. Without a tag, the two idle nodes of zone `a` would be chosen as often as the others.
const ZONES: [&str; 5] = ["a", "a", "a", "b", "c"];

fn declare(cluster: &Cluster, through: usize, name: &str, arguments: Value) {
    let file = cluster.directory().join("queue.json");
    let queue = json!({"vhost": "/", "name": name, "durable": true, "arguments": arguments});
    fs::write(&file, json!({"queues": [queue]}).to_string()).unwrap();
    cluster[through].ctl_ok(&["import_definitions", file.to_str().unwrap()]);
}

/// The zones of a queue's replicas, sorted, such as `aab`.
fn zones(cluster: &Cluster, queue: &str) -> String {
    let rows = cluster[0].ctl_rows(&["list_queues", "name", "members"]).unwrap_or_default();
    let members = rows.iter().find(|row| row["name"] == queue).map(|row| row["members"].to_string());
    let members = members.unwrap_or_default();
    (0..ZONES.len()).filter(|index| members.contains(cluster[*index].name())).map(|index| ZONES[index]).collect()
}

fn await_spread(cluster: &Cluster, queue: &str) {
    wait_for(&format!("a replica of {queue} in each zone"), LIMIT, || (zones(cluster, queue) == "abc").then_some(()));
}

#[test]
fn replicas_are_spread_when_declared_grown_and_rebalanced() {
    let mut cluster = Setup::new()
        .line("quorum_queue.continuous_membership_reconciliation.enabled = true")
        .line("quorum_queue.continuous_membership_reconciliation.trigger_interval = 100")
        .lay_out(ZONES.len());
    for (index, zone) in ZONES.iter().enumerate() {
        cluster[index].configure(|text| format!("{text}node_tags.az = {zone}\n"));
    }
    cluster[1].configure(|text| text + "quorum_queue.member_placement_tag = az\n");
    cluster.start_all();
    // Three of the five voters share a zone. Only the second node has the key that says so.
    let findings = |index: usize| cluster[index].ctl_ok(&["cluster_status", "--formatter", "json"]);
    wait_for("a finding", LIMIT, || findings(1).contains("The metadata store stops with one zone").then_some(()));
    assert!(!findings(0).contains("weak_placement"));
    let plan = cluster[1].ctl(&["decommission", cluster[4].name(), "--dry-run"]);
    assert!(String::from_utf8_lossy(&plan.stderr).contains("one zone would stop the metadata store"), "{plan:?}");

    let node = &cluster[0];
    node.ctl_ok(&["set_policy", "spread", "^policy", r#"{"member-placement-tag": "az"}"#]);

    for (kind, size) in [("quorum", "x-quorum-initial-group-size"), ("stream", "x-initial-cluster-size")] {
        for (source, through, mut arguments) in
            [("argument", 0, json!({"x-member-placement-tag": "az"})), ("policy", 0, json!({})), ("key", 1, json!({}))]
        {
            let name = format!("{source}-{kind}");
            arguments["x-queue-type"] = kind.into();
            arguments[size] = 3.into();
            declare(&cluster, through, &name, arguments);
            await_spread(&cluster, &name);
        }
    }
    let status = node.ctl_rows(&["quorum_status", "argument-quorum"]).unwrap();
    assert_eq!(status.iter().filter_map(|row| row["AZ"].as_str()).collect::<String>(), "abc");

    let single = json!({"x-queue-type": "quorum", "x-quorum-initial-group-size": 1});
    declare(&cluster, 0, "policy-grown", single.clone());
    node.ctl_ok(&["grow_to_count", "3", "all", "--queue-pattern", "^policy-grown$"]);
    await_spread(&cluster, "policy-grown");
    let mut with_target = single.clone();
    with_target["x-quorum-target-group-size"] = 3.into();
    declare(&cluster, 0, "policy-reconciled", with_target);
    await_spread(&cluster, "policy-reconciled");

    declare(&cluster, 0, "crowded-quorum", single);
    declare(&cluster, 0, "crowded-stream", json!({"x-queue-type": "stream", "x-initial-cluster-size": 1}));
    for (queue, add) in [("crowded-quorum", "add_member"), ("crowded-stream", "add_replica")] {
        amqp::with_channel(node, async |channel| amqp::publish_confirmed(&channel, queue, b"kept").await);
        for index in [1, 2] {
            node.ctl_ok(&[add, queue, cluster[index].name()]);
        }
        assert_eq!(zones(&cluster, queue), "aaa");
    }
    node.ctl_ok(&["set_policy", "late", "^crowded", r#"{"member-placement-tag": "az"}"#]);
    // A rebalance skips a queue whose newest replica is still catching up.
    wait_for("a rebalance that spreads both", LIMIT, || {
        node.ctl_ok(&["rebalance", "all", "--queue-pattern", "^crowded"]);
        (zones(&cluster, "crowded-quorum") == "abc" && zones(&cluster, "crowded-stream") == "abc").then_some(())
    });
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[4]).await.unwrap();
        assert_eq!(amqp::drain(&channel, "crowded-quorum").await.unwrap(), [b"kept"]);
        assert_eq!(amqp::ready(&channel, "crowded-stream").await.unwrap(), 1);
    });
}
