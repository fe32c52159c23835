//! Classic queues whose clients are connected to other nodes than the one that has the queue.

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicGetOptions, BasicPublishOptions, QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Consumer};
use warren_cluster_tests::{Cluster, Host, Program, Setup, Stop, amqp, on_both_hosts, runtime, wait_for};

use super::hosts::keep_one_copy;

/// Longer than it takes to judge a silent node down.
const A_WHILE: Duration = Duration::from_secs(3);
const SOON: Duration = Duration::from_secs(60);

/// Three nodes for a test of what clients see while the only node of their queue is down.
fn start_with_unreplicated_queues() -> Cluster {
    Setup::new().host(Host::Local).start(3)
}

async fn consume(channel: &Channel, queue: &str) -> Consumer {
    let options = BasicConsumeOptions::default();
    channel.basic_consume(queue.into(), queue.into(), options, FieldTable::default()).await.unwrap()
}

/// Publishes a message until it is confirmed.
async fn publish(channel: &Channel, queue: &str, body: &str) {
    let deadline = Instant::now() + SOON;
    while amqp::publish(channel, queue, body.as_bytes(), SOON).await.unwrap() != Some(true) {
        assert!(Instant::now() < deadline, "{queue} does not take {body}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// What the consumer gets next.
async fn next(consumer: &mut Consumer) -> Delivery {
    let delivery = tokio::time::timeout(SOON, consumer.next()).await.expect("the consumer is served");
    delivery.expect("the consumer goes on").expect("the connection goes on")
}

/// The consumer gets what is published from now on, perhaps behind something whose reply was lost.
async fn serves(channel: &Channel, queue: &str, consumer: &mut Consumer, body: &str) {
    publish(channel, queue, body).await;
    loop {
        let delivery = next(consumer).await;
        delivery.acker.ack(BasicAckOptions::default()).await.unwrap();
        if delivery.data == body.as_bytes() {
            return;
        }
        assert!(delivery.redelivered, "{queue}: {:?}", String::from_utf8_lossy(&delivery.data));
    }
}

on_both_hosts!(clients_of_another_node_go_on_after_either_node_stood_still);
fn clients_of_another_node_go_on_after_either_node_stood_still(host: Host) {
    let cluster = Setup::new().host(host).start(3);
    runtime().block_on(async {
        let (_home, home) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let own = QueueDeclareOptions { auto_delete: true, ..QueueDeclareOptions::default() };
        for (queue, options) in [("kept", QueueDeclareOptions::durable()), ("auto-delete", own)] {
            home.queue_declare(queue.into(), options, FieldTable::default()).await.unwrap();
        }
        let (_far, far) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        let mut consumers =
            [("kept", consume(&far, "kept").await), ("auto-delete", consume(&far, "auto-delete").await)];
        for (queue, consumer) in &mut consumers {
            serves(&far, queue, consumer, "before").await;
        }
        for silent in [1, 0] {
            cluster[silent].suspend();
            tokio::time::sleep(A_WHILE).await;
            cluster[silent].resume();
            for (queue, consumer) in &mut consumers {
                serves(&far, queue, consumer, &format!("after w{} stood still", silent + 1)).await;
            }
        }
    });
}

#[test]
fn a_consumer_on_another_node_outlives_a_restart_of_the_queues_node_and_its_old_settlements_mean_nothing() {
    let mut cluster = start_with_unreplicated_queues();
    let runtime = runtime();
    let (connection, far, mut consumer, old) = runtime.block_on(async {
        let (_home, home) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::try_declare(&home, "q", &[]).await.unwrap();
        let (connection, far) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        let mut consumer = consume(&far, "q").await;
        publish(&far, "q", "old").await;
        let old = next(&mut consumer).await;
        (connection, far, consumer, old)
    });
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    runtime.block_on(async {
        publish(&far, "q", "new").await;
        let again = next(&mut consumer).await;
        assert!(again.redelivered && again.data == b"old");
        assert_eq!(next(&mut consumer).await.data, b"new");
        old.acker.ack(BasicAckOptions::default()).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
        let (_home, home) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let deadline = Instant::now() + SOON;
        while amqp::ready(&home, "q").await.unwrap() == 0 {
            assert!(Instant::now() < deadline, "the answer to the old message took the new one");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(amqp::drain(&home, "q").await.unwrap(), [b"old", b"new"]);
    });
}

#[test]
fn a_client_that_leaves_while_it_waits_for_a_crashed_node_takes_no_messages() {
    let mut cluster = start_with_unreplicated_queues();
    runtime().block_on(async {
        let (_home, home) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        amqp::try_declare(&home, "far", &[]).await.unwrap();
        publish(&home, "far", "kept").await;
    });
    cluster[2].stop(Stop::Kill);
    wait_for("the queue to be down", SOON, || {
        cluster[0].ctl_rows(&["list_queues", "state"])?.iter().any(|queue| queue["state"] == "down").then_some(())
    });
    Program::python("queues/leave_during_outage.py")
        .arg("--ports", cluster[0].amqp_port())
        .arg("--queue", "far")
        .pass();

    cluster.restart(2);
    wait_for("its message and no consumer", SOON, || {
        let queues = cluster[2].ctl_rows(&["list_queues", "name", "messages_ready", "consumers"])?;
        queues.iter().any(|q| q["name"] == "far" && q["messages_ready"] == 1 && q["consumers"] == 0).then_some(())
    });
}

#[test]
fn requests_wait_for_a_node_that_crashed_but_not_for_one_that_was_stopped() {
    let mut cluster = start_with_unreplicated_queues();
    let runtime = runtime();
    let declare = async |channel: &Channel, queue: &str| {
        channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), FieldTable::default()).await
    };
    let (_connection, far) = runtime.block_on(async {
        let (_home, home) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for queue in ["declared", "consumed", "got"] {
            declare(&home, queue).await.unwrap();
            publish(&home, queue, queue).await;
        }
        let connection = amqp::connect(&cluster[1]).await.unwrap();
        let mut far = Vec::new();
        for _ in 0..3 {
            far.push(connection.create_channel().await.unwrap());
        }
        (connection, far)
    });
    let await_down = |cluster: &Cluster| {
        wait_for("a listing that does not wait for the node", SOON, || {
            let queues = cluster[1].ctl_rows(&["list_queues", "state", "messages"])?;
            (queues.len() == 3 && queues.iter().all(|queue| queue["state"] == "down")).then_some(())
        });
    };

    cluster[0].stop(Stop::Kill);
    await_down(&cluster);
    let mut requests = Box::pin(async {
        let get = far[2].basic_get("got".into(), BasicGetOptions::default());
        tokio::join!(declare(&far[0], "declared"), consume(&far[1], "consumed"), get)
    });
    let early = runtime.block_on(async { tokio::time::timeout(Duration::from_millis(500), &mut requests).await });
    assert!(early.is_err(), "answered while the node is down");
    cluster.restart(0);
    runtime.block_on(async {
        let (declared, mut consumer, got) = requests.await;
        assert_eq!(declared.unwrap().message_count(), 1);
        assert_eq!(next(&mut consumer).await.data, b"consumed");
        assert_eq!(got.unwrap().unwrap().data, b"got");
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        publish(&channel, "consumed", "later").await;
        assert_eq!(next(&mut consumer).await.data, b"later");
    });

    cluster[0].stop(Stop::Terminate);
    await_down(&cluster);
    let refused = runtime.block_on(async { tokio::time::timeout(SOON, declare(&far[0], "declared")).await });
    let error = refused.expect("nobody waits for a stopped node").unwrap_err().to_string();
    assert!(error.contains("is down or inaccessible"), "{error}");
}

#[test]
fn publishers_of_a_fanout_go_on_when_the_node_of_one_queue_is_down() {
    const COUNT: u32 = 200;
    let mut cluster = start_with_unreplicated_queues();
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(async {
        let (connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for (node, queue) in [(0, "here"), (2, "there")] {
            let (_connection, declares) = amqp::confirm_channel(&cluster[node]).await.unwrap();
            declares.queue_declare(queue.into(), QueueDeclareOptions::durable(), FieldTable::default()).await.unwrap();
            let options = QueueBindOptions::default();
            let none = FieldTable::default();
            declares.queue_bind(queue.into(), "amq.fanout".into(), "".into(), options, none).await.unwrap();
        }
        publish(&channel, "there", "so that the channel knows the queue").await;
        (connection, channel)
    });
    cluster[2].stop(Stop::Kill);
    runtime.block_on(async {
        // More than may wait for a queue.
        let body = vec![0; 100 << 10];
        let mut replies = Vec::new();
        for _ in 0..COUNT {
            let options = BasicPublishOptions::default();
            let properties = BasicProperties::default();
            replies
                .push(channel.basic_publish("amq.fanout".into(), "".into(), options, &body, properties).await.unwrap());
        }
        for reply in replies {
            let reply = tokio::time::timeout(SOON, reply).await.expect("it is answered").unwrap();
            assert!(reply.is_nack(), "one queue does not have it");
        }
        assert_eq!(amqp::ready(&channel, "here").await.unwrap(), COUNT);
    });
}

#[test]
fn a_closed_channel_requeues_what_it_holds_although_another_queue_has_lost_its_majority() {
    let cluster = Cluster::start(3);
    // With replicas, this queue would lose its majority too.
    keep_one_copy(&cluster[0], "^fine$");
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "stuck").await.unwrap();
        amqp::try_declare(&channel, "fine", &[]).await.unwrap();
        publish(&channel, "fine", "held").await;
        let mut consumer = consume(&channel, "fine").await;
        assert_eq!(next(&mut consumer).await.data, b"held");
        let (_other, other) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for node in &cluster[1..] {
            node.suspend();
        }
        let pending = amqp::publish_for_confirm(&channel, "stuck", b"waits").await.unwrap();
        tokio::time::sleep(A_WHILE).await;
        channel.close(200, "".into()).await.unwrap();
        drop(pending);
        let deadline = Instant::now() + SOON;
        let back = loop {
            match other.basic_get("fine".into(), BasicGetOptions::default()).await.unwrap() {
                Some(message) => break message,
                None => assert!(Instant::now() < deadline, "the message does not come back"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        assert!(back.delivery.redelivered && back.delivery.data == b"held");
        cluster[1..].iter().for_each(|node| node.resume());
    });
    // What was published is not lost with the channel.
    wait_for("the publish to arrive", SOON, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "messages"])?;
        rows.iter().any(|row| row["name"] == "stuck" && row["messages"] == 1).then_some(())
    });
}
