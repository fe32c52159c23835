//! Queues with very many bindings: importing them, and deleting such a queue while others publish.
//! `WARREN_TEST_BINDINGS` says how many are imported; what is measured is printed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lapin::options::{BasicPublishOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Confirmation};
use serde_json::{Value, json};
use warren_cluster_tests::process::resident_megabytes;
use warren_cluster_tests::{Cluster, Node, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);
/// Bindings of the queue that is deleted.
const DELETED: usize = 10_000;
/// Publishes of each client before the queue is deleted, and after it.
const AROUND: usize = 300;

/// One durable queue with so many bindings to `amq.topic`, each with a key of its own.
fn document(queue: &str, bindings: usize) -> Value {
    let binding = |n: usize| {
        json!({
            "source": "amq.topic",
            "vhost": "/",
            "destination": queue,
            "destination_type": "queue",
            "routing_key": format!("region.{}.station.{n}", n % 100),
            "arguments": {},
        })
    };
    json!({
        "queues": [{"vhost": "/", "name": queue, "durable": true, "arguments": {}}],
        "bindings": (0..bindings).map(binding).collect::<Vec<_>>(),
    })
}

fn import(cluster: &Cluster, document: &Value) {
    let file = cluster.directory().join("bindings.json");
    std::fs::write(&file, document.to_string()).expect("a file can be written");
    cluster[0].ctl_ok(&["import_definitions", file.to_str().expect("a path of letters")]);
}

/// The bindings that a node lists for a queue, without the one of the default exchange.
fn listed(node: &Node, queue: &str) -> Option<usize> {
    let rows = node.ctl_rows(&["list_bindings", "source_name", "destination_name"])?;
    Some(rows.iter().filter(|row| row["destination_name"] == queue && row["source_name"] != "").count())
}

#[test]
fn a_queue_with_very_many_topic_bindings_is_imported_whole() {
    let bindings = std::env::var("WARREN_TEST_BINDINGS").ok().and_then(|n| n.parse().ok()).unwrap_or(20_000);
    let cluster = Cluster::start(1);
    let memory = || cluster[0].pid().map_or(0.0, resident_megabytes);
    let before = memory();
    let began = Instant::now();
    import(&cluster, &document("stations", bindings));
    println!("{bindings} bindings imported in {:.1?}, {:.0} MB more", began.elapsed(), memory() - before);
    assert_eq!(listed(&cluster[0], "stations"), Some(bindings));
}

/// How far the deletion is, and how many publishes of each client were confirmed.
#[derive(Default)]
struct Progress {
    /// 0 before the queue is deleted, 1 meanwhile, 2 from then on.
    stage: AtomicUsize,
    confirmed: [AtomicUsize; 3],
}

/// The longest time that a publish of each stage took.
type Longest = [Duration; 3];

/// Publishes one message after the other to `amq.topic` until the queue has been deleted for a while; each must be
/// confirmed and reach the publisher's own queue.
async fn publish(cluster: &Cluster, index: usize, progress: &Progress) -> Longest {
    let (_connection, channel) = amqp::confirm_channel(&cluster[index]).await.unwrap();
    let queue = format!("kept.{index}");
    let key = format!("kept.{index}");
    channel.queue_declare(queue.as_str().into(), QueueDeclareOptions::durable(), FieldTable::default()).await.unwrap();
    let bind = QueueBindOptions::default();
    let bound = channel.queue_bind(queue.into(), "amq.topic".into(), "kept.#".into(), bind, FieldTable::default());
    bound.await.unwrap();
    let mut longest = Longest::default();
    let mut after = 0;
    while after < AROUND {
        let stage = progress.stage.load(Ordering::Relaxed);
        after += usize::from(stage == 2);
        let began = Instant::now();
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let properties = BasicProperties::default();
        let sent = channel.basic_publish("amq.topic".into(), key.as_str().into(), options, b"x", properties);
        let reply = tokio::time::timeout(amqp::REPLY_TIMEOUT, sent.await.unwrap()).await.expect("an answer in time");
        // One that no queue took would come back with its acknowledgement.
        assert!(matches!(reply, Ok(Confirmation::Ack(None))), "{reply:?}");
        longest[stage] = longest[stage].max(began.elapsed());
        progress.confirmed[index].fetch_add(1, Ordering::Relaxed);
    }
    longest
}

#[test]
fn publishers_go_on_while_a_queue_with_many_bindings_of_their_exchange_is_deleted() {
    let cluster = Arc::new(Cluster::start(3));
    import(&cluster, &document("crowded", DELETED));
    for node in cluster.iter() {
        wait_for("every node to have the bindings", SOON, || (listed(node, "crowded") == Some(DELETED)).then_some(()));
    }
    let progress = Arc::new(Progress::default());
    runtime().block_on(async {
        let publisher = |index| {
            let cluster = Arc::clone(&cluster);
            let progress = Arc::clone(&progress);
            tokio::spawn(async move { publish(&cluster, index, &progress).await })
        };
        let publishers: Vec<_> = (0..3).map(publisher).collect();
        let publishing = || progress.confirmed.iter().all(|confirmed| confirmed.load(Ordering::Relaxed) >= AROUND);
        while !publishing() && !publishers.iter().any(|publisher| publisher.is_finished()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        progress.stage.store(1, Ordering::Relaxed);
        let began = Instant::now();
        channel.queue_delete("crowded".into(), QueueDeleteOptions::default()).await.unwrap();
        println!("a queue with {DELETED} bindings was deleted in {:.1?}", began.elapsed());
        progress.stage.store(2, Ordering::Relaxed);
        for (index, publisher) in publishers.into_iter().enumerate() {
            let [before, meanwhile, after] = publisher.await.expect("every publish is confirmed");
            println!("node {}: longest before {before:.1?}, meanwhile {meanwhile:.1?}, after {after:.1?}", index + 1);
        }
    });
    for node in cluster.iter() {
        wait_for("the bindings to be gone", SOON, || (listed(node, "crowded") == Some(0)).then_some(()));
        assert_eq!(listed(node, "kept.0"), Some(1), "others stay");
    }
}
