//! The load generator.

use serde_json::Value;
use warren_cluster_tests::Cluster;

#[test]
fn polling_consumers_get_every_message() {
    let cluster = Cluster::start(1);
    let arguments =
        format!("perf amqp091 --get --json -z 60 -C 200 --queues 2 --uri amqp://127.0.0.1:{}", cluster[0].amqp_port());
    let output = cluster[0].command().args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["consumed"], 200, "{report}");
}
