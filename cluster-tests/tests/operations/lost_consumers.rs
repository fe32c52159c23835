//! `rolling_restart` waits for consumers, and stops at those that do not come back.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{Connection, ConnectionProperties, Consumer};
use serde_json::{Value, json};
use warren_cluster_tests::{Node, Setup, amqp, runtime, wait_for};

/// A consumer that ends with its connection, and does not reconnect. The queue `private` is declared as exclusive.
async fn subscribe(node: &Node, queue: &str, client: &str) -> (Connection, Consumer) {
    let uri = format!("amqp://guest:guest@127.0.0.1:{}/%2f", node.amqp_port());
    let properties = ConnectionProperties::default().with_connection_name(client.into());
    let connection = Connection::connect(&uri, properties).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    if queue == "private" {
        let exclusive = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(queue.into(), exclusive, FieldTable::default()).await.unwrap();
    }
    let consuming =
        channel.basic_consume(queue.into(), client.into(), BasicConsumeOptions::default(), FieldTable::default());
    (connection, consuming.await.unwrap())
}

/// The exit status, the JSON document and standard error of a restart that checks only once.
fn restart(node: &Node, options: &[&str]) -> (Option<i32>, Value, String) {
    let output =
        node.ctl(&[&["rolling_restart", "--wait-for-consumers", "0", "--formatter", "json"], options].concat());
    let document = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), document, String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_queue_that_has_lost_all_its_consumers_stops_the_restart_unless_that_is_accepted() {
    // The nodes restart in the order 1, 2, 0.
    let cluster = Setup::new().start(3);
    amqp::with_channel(&cluster[0], async |channel| {
        for queue in ["orders", "shared"] {
            amqp::declare_quorum(&channel, queue).await.unwrap();
        }
    });
    let runtime = runtime();
    let clients =
        [(1, "orders", "billing-7"), (1, "private", "viewer"), (1, "shared", "first"), (2, "shared", "second")];
    let clients = clients.map(|(node, queue, name)| runtime.block_on(subscribe(&cluster[node], queue, name)));
    let loss = |node: usize, queue: &str, client: &str| json!([{"node": cluster[node].name(), "vhost": "/", "queue": queue, "consumers_before": 1, "clients": [client]}]);

    let (status, document, errors) = restart(&cluster[0], &[]);
    assert_eq!((status, &document["lost_consumers"]), (Some(69), &loss(1, "orders", "billing-7")), "{errors}");
    assert_eq!(document["restarted"], json!([cluster[1].name()]));
    assert!(errors.contains("  'orders' in vhost '/' had 1 (billing-7)\nRestart those programs"), "{errors}");
    assert!(errors.contains("'shared' in vhost '/' has 1 of 2"), "{errors}");
    assert!(clients[3].0.status().connected());

    let (status, document, errors) = restart(&cluster[0], &["--accept-lost-consumers"]);
    assert_eq!((status, &document["lost_consumers"]), (Some(0), &loss(2, "shared", "second")), "{errors}");
    assert_eq!(document["restarted"].as_array().map(Vec::len), Some(3));
    assert!(errors.contains("'shared' in vhost '/' had 1 (second)"), "{errors}");
}

#[test]
fn the_wait_ends_once_each_queue_has_a_consumer_or_is_deleted() {
    let cluster = Setup::new().start(1);
    let node = &cluster[0];
    let queues = [("orders", "quorum"), ("events", "classic"), ("obsolete", "classic")];
    amqp::with_channel(node, async |channel| {
        for (queue, kind) in queues {
            amqp::declare(&channel, queue, kind, &[]).await;
        }
    });
    let runtime = runtime();
    let _before = queues.map(|(queue, _)| runtime.block_on(subscribe(node, queue, "before")));
    assert_eq!(node.ctl(&["rolling_restart", "--wait-for-consumers", "soon"]).status.code(), Some(64));

    let arguments = ["upgrade", "-n", node.name(), "rolling_restart", "--accept-pause", "--wait-for-consumers", "300"];
    let mut command = node.command().args(arguments).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(command.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.ends_with("is back, and waiting for the consumers of 3 queues")));

    let _after = ["orders", "events"].map(|queue| runtime.block_on(subscribe(node, queue, "after")));
    node.ctl_ok(&["delete_queue", "obsolete"]);
    assert!(lines.any(|line| line == "All nodes have restarted."));
    assert!(command.wait().unwrap().success());
}

#[test]
fn a_standby_does_not_wait_for_the_consumers_of_its_primary() {
    // Both nodes have the same name, so the copied consumer looks like one that the restart has ended.
    let primary = Setup::new().http().start(1);
    let standby = Setup::new().start(1);
    amqp::with_channel(&primary[0], async |channel| amqp::declare_quorum(&channel, "orders").await.unwrap());
    let runtime = runtime();
    let _consumer = runtime.block_on(subscribe(&primary[0], "orders", "billing-7"));

    let node = &standby[0];
    let url = format!("http://guest:guest@127.0.0.1:{}", primary.http_port(0));
    let follow = node.command().args(["standby", "-n", node.name(), "follow", &url, "--vhost", "/"]).output().unwrap();
    assert!(follow.status.success(), "{follow:?}");
    wait_for("the copy of the consumer", Duration::from_secs(60), || node.ctl_rows(&["list_consumers"])?.pop());

    let (status, document, errors) = restart(node, &["--accept-pause"]);
    assert_eq!((status, &document["lost_consumers"]), (Some(0), &json!([])), "{errors}");
}
