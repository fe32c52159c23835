//! Classic queues under an `ha-mode` policy. Most cases are in `clients/python/mirrored`.

use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Host, Node, Setup, Stop, runtime, wait_for};

use super::{Client, PERSISTENT};
use crate::queues::gates::{pass_package, start, start_with};
use crate::queues::message_safety::set_failpoint;

const SOON: Duration = Duration::from_secs(60);
const MIRROR_ALL: [&str; 4] = ["set_policy", "ha", ".*", r#"{"ha-mode": "all"}"#];

#[test]
fn mirrored_queues_keep_the_classic_rules_and_become_quorum_queues() {
    // Programs go on declaring a converted queue as a classic one.
    let (cluster, claim) = start(3, "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true");
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "rules,order,members,to_quorum");
}

#[test]
fn queues_are_converted_under_their_clients() {
    // The policy converts only a queue that has one copy without it.
    let (cluster, claim) = start_with(Setup::new().host(Host::Local), 3);
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "conversion");
}

#[test]
fn a_default_celery_worker_loses_no_task_with_the_leader_of_its_queue() {
    let (cluster, claim) = start(3, "");
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "failover:by_default");
}

#[test]
fn a_celery_worker_loses_no_task_when_a_policy_mirrors_its_control_queues_too() {
    let (cluster, claim) = start(3, "");
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "failover:by_policy");
}

#[test]
fn denied_mirroring_is_refused_in_policies_and_dropped_from_imports() {
    let lines = "deprecated_features.permit.classic_queue_mirroring = false
        default_policies.operator.ha.vhost_pattern = ^/$
        default_policies.operator.ha.max_length = 9
        default_policies.operator.ha.classic_queues.ha_mode = all";
    let (cluster, claim) = start(1, lines);
    pass_package(&cluster, &claim, &[0], "mirrored", "denied");
    assert_eq!(feature(&cluster[0]), ("denied".to_owned(), false));
    let policies = cluster[0].ctl_ok(&["list_operator_policies"]);
    assert!(policies.contains("max-length") && !policies.contains("ha-mode"), "{policies}");
    assert!(cluster[0].log().contains("default_policies.operator.ha.classic_queues.ha_* has no effect"));
}

#[test]
fn a_queue_that_is_mirrored_during_an_upgrade_gets_a_mirror_on_the_older_node() {
    const LIMIT: &str = "quorum_queue.machine_version_limit = 9";
    let mut cluster = Setup::new().lay_out(2);
    cluster[1].configure(|text| format!("{text}\n{LIMIT}\n"));
    cluster.start_all();
    let await_two_voters_at = |node: &Node, version: u64| {
        wait_for(&format!("two voters at version {version}"), SOON, || {
            let rows = node.ctl_rows(&["quorum_status", "q"])?;
            let voters = rows.iter().filter(|row| row["Membership"] == "voter" && row["Machine Version"] == version);
            (voters.count() == 2).then_some(())
        });
    };

    Client::of(&cluster[0]).declare("q", &[]);
    cluster[0].ctl_ok(&MIRROR_ALL);
    await_two_voters_at(&cluster[0], 9);

    cluster[1].stop(Stop::Kill);
    cluster[1].configure(|text| text.replace(LIMIT, ""));
    cluster.restart(1);
    await_two_voters_at(&cluster[0], 11);
}

/// The state of the deprecated feature, and whether it is in use.
fn feature(node: &Node) -> (String, bool) {
    let find = |command: &[&str]| {
        node.ctl_rows(command).unwrap().into_iter().find(|row| row["name"] == "classic_queue_mirroring")
    };
    let row = find(&["list_deprecated_features"]).unwrap();
    let is_used = find(&["list_deprecated_features", "--used"]).is_some();
    assert_eq!(row["deprecation_phase"], "permitted_by_default");
    assert_eq!(node.ctl(&["check_if_any_deprecated_features_are_used"]).status.success(), !is_used);
    (row["state"].as_str().unwrap().to_owned(), is_used)
}

#[test]
fn the_deprecated_feature_is_in_use_while_queues_are_mirrored() {
    let mut cluster = Setup::new().start(1);
    Client::of(&cluster[0]).declare("q", &[]);
    assert_eq!(feature(&cluster[0]), ("permitted".to_owned(), false));
    cluster[0].ctl_ok(&MIRROR_ALL);
    await_converted(&cluster[0], true);
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    assert_eq!(feature(&cluster[0]), ("permitted".to_owned(), true));
    cluster[0].ctl_ok(&["clear_policy", "ha"]);
    await_converted(&cluster[0], false);
    assert_eq!(feature(&cluster[0]), ("permitted".to_owned(), false));
}

#[test]
fn default_operator_policies_mirror_the_queues_of_new_vhosts() {
    let lines = "default_policies.operator.count.vhost_pattern = ^/$
        default_policies.operator.count.classic_queues.ha_mode = exactly
        default_policies.operator.count.classic_queues.ha_params = 3
        default_policies.operator.count.classic_queues.ha_sync_mode = automatic
        default_policies.operator.named.vhost_pattern = ^shop$
        default_policies.operator.named.classic_queues.ha_mode = nodes
        default_policies.operator.named.classic_queues.ha_params = w1@localhost, w3@localhost";
    // Otherwise the queue would have three replicas without any policy.
    let cluster = Setup::new().host(Host::Local).line(lines).start(3);
    Client::of(&cluster[0]).declare("q", &[]);
    wait_for("three replicas", SOON, || (cluster[0].ctl_rows(&["quorum_status", "q"])?.len() == 3).then_some(()));
    assert!(cluster[0].ctl_ok(&["list_operator_policies"]).contains(r#""ha-sync-mode":"automatic""#));
    cluster[0].ctl_ok(&["add_vhost", "shop"]);
    let policies = cluster[0].ctl_ok(&["list_operator_policies", "-p", "shop"]);
    assert!(policies.contains(r#""ha-params":["w1@localhost","w3@localhost"]"#), "{policies}");
}

#[test]
fn conversions_take_turns_within_their_memory_and_give_it_back() {
    // The account has 16 MiB, and a conversion needs three times its largest message. So no two fit, and "huge" never
    // does.
    let cluster = Setup::new().tested().line("vm_memory_high_watermark.absolute = 512MiB").start(1);
    let node = &cluster[0];
    let client = Client::of(&cluster[0]);
    // The account keeps its size, and no alarm interferes.
    node.ctl_ok(&["set_vm_memory_high_watermark", "0.9"]);
    let queues = [("a", 2 << 20), ("b", 2 << 20), ("huge", 5 << 20)];
    for (queue, size) in queues {
        client.declare(queue, &[]);
        client.publish(("", queue), 0..4, size, PERSISTENT);
    }
    let logged = |line: &str| node.log().matches(line).count();
    let await_release = |conversions: usize| {
        wait_for("the conversions", SOON, || (logged("queue converted") == conversions).then_some(()));
        wait_for("an empty account", SOON, || {
            let memory: Value =
                serde_json::from_str(&node.ctl_ok(&["memory_breakdown", "--formatter", "json"])).ok()?;
            (memory["budget"]["conversions"] == json!({"used": 0, "limit": 16 << 20})).then_some(())
        });
    };

    runtime().block_on(set_failpoint(node, "handover.prepared", "1*return"));
    node.ctl_ok(&MIRROR_ALL);
    await_release(3);
    // Only the first in line logs that it waits.
    let waits = logged("conversion waits for memory");
    assert!(waits >= 1 && logged("failed to convert queue") >= 1, "{}", node.log());

    node.ctl_ok(&["clear_policy", "ha"]);
    await_release(6);
    assert!(logged("conversion waits for memory") > waits, "{}", node.log());

    node.ctl_ok(&["convert", "huge", "--to", "quorum"]);
    await_release(7);
    queues.into_iter().for_each(|(queue, _)| client.expect(queue, 0..4));
}

fn await_converted(node: &Node, mirrored: bool) {
    let is_blank = |value: &Value| value.is_null() || value == "";
    wait_for("the end of the conversion", SOON, || {
        let row = node.ctl_rows(&["list_queues", "mirrored", "conversion"])?.pop()?;
        ((row["mirrored"] == json!(true)) == mirrored && is_blank(&row["conversion"])).then_some(())
    });
}

#[test]
fn a_crash_on_either_side_of_the_commit_point_loses_and_doubles_nothing() {
    // The test waits for a debug line that tells when a conversion is prepared.
    let mut cluster =
        Setup::new().tested().line("log.default.level = debug").line("log.console.level = debug").start(1);
    Client::of(&cluster[0]).declare("q", &[]);
    let mut published = 0;
    for (point, reached) in [("handover.prepared", "conversion prepared"), ("handover.committed", "queue converted")] {
        for mirrored in [true, false] {
            let node = &cluster[0];
            Client::of(node).publish(("", "q"), published..published + 500, 3000, PERSISTENT);
            published += 500;
            let before = node.log().matches(reached).count();
            runtime().block_on(set_failpoint(node, point, "pause"));
            // The paused thread may hold up the reply.
            let mut command = node.start_ctl(if mirrored { &MIRROR_ALL } else { &["clear_policy", "ha"] });
            wait_for(point, SOON, || (node.log().matches(reached).count() > before).then_some(()));
            cluster[0].stop(Stop::Kill);
            command.wait().unwrap();
            cluster.restart(0);
            await_converted(&cluster[0], mirrored);
            assert_eq!(Client::of(&cluster[0]).ready("q"), published, "{point}, mirrored: {mirrored}");
        }
    }
    Client::of(&cluster[0]).expect("q", 0..published);
}
