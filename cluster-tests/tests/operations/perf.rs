//! The load generator.

use serde_json::Value;
use warren_cluster_tests::{Cluster, amqp, runtime};

#[test]
fn polling_consumers_get_every_message() {
    let cluster = Cluster::shared(1);
    let arguments =
        format!("perf amqp091 --get --json -z 60 -C 200 --queues 2 --uri amqp://127.0.0.1:{}", cluster[0].amqp_port());
    let output = cluster[0].command().args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["consumed"], 200, "{report}");
}

#[test]
fn a_fanout_gives_every_queue_every_message() {
    let cluster = Cluster::shared(1);
    let port = cluster[0].amqp_port();
    let arguments = format!("perf amqp091 --fanout --json -z 60 -C 50 -u fan --queues 3 --uri amqp://127.0.0.1:{port}");
    let output = cluster[0].command().args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!([&report["confirmed"], &report["consumed"]], [50, 150], "{report}");
}

#[test]
fn messages_with_headers_have_ids_of_their_own() {
    let cluster = Cluster::shared(1);
    let arguments =
        format!("perf amqp091 --headers --no-consume -C 2 -u q --uri amqp://127.0.0.1:{}", cluster[0].amqp_port());
    let output = cluster[0].command().args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let get =
            async || channel.basic_get("q".into(), Default::default()).await.unwrap().unwrap().delivery.properties;
        let first = get().await;
        let second = get().await;
        assert_ne!(first.message_id(), second.message_id());
        assert_eq!(first.headers().as_ref().unwrap().inner().len(), 3);
    });
}
