//! Classic queues under an `ha-mode` policy. Most cases are in `clients/python/mirrored`.

use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Node, Program, Setup, Stop, runtime, wait_for};

use super::{Client, PERSISTENT};
use crate::gates::{pass_package, start};
use crate::message_safety::set_failpoint;

const SOON: Duration = Duration::from_secs(60);
const MIRROR_ALL: [&str; 4] = ["set_policy", "ha", ".*", r#"{"ha-mode": "all"}"#];

#[test]
fn mirrored_queues_keep_the_classic_rules_and_are_converted_under_their_clients() {
    let (cluster, claim) = start(3, "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true");
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "rules,members,conversion,to_quorum");
    cluster[0].ctl_ok(&MIRROR_ALL);
    Program::python("classic_arguments.py").arg("--ports", cluster.ports()).pass();
}

#[test]
fn a_default_celery_worker_loses_no_task_with_the_leader_of_its_queue() {
    let (cluster, claim) = start(3, "");
    pass_package(&cluster, &claim, &[0, 1, 2], "mirrored", "failover");
}

#[test]
fn denied_mirroring_is_refused_in_policies_and_dropped_from_imports() {
    let (cluster, claim) = start(1, "deprecated_features.permit.classic_queue_mirroring = false");
    pass_package(&cluster, &claim, &[0], "mirrored", "denied");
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
