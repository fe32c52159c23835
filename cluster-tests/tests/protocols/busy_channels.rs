//! Channels of one connection, one of which waits for a queue that has no majority.

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicGetOptions, ChannelFlowOptions, ConfirmSelectOptions,
    QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{Channel, Connection};
use warren_cluster_tests::{Cluster, Program, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

/// Connects to the first node, and declares the quorum queue `stuck` and the classic queue `local`.
async fn connect(cluster: &Cluster) -> (Connection, Channel) {
    let (connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
    amqp::declare_quorum(&channel, "stuck").await.unwrap();
    channel.queue_declare("local".into(), QueueDeclareOptions::default(), FieldTable::default()).await.unwrap();
    (connection, channel)
}

/// Has the first node be alone.
fn cut_off(cluster: &Cluster) {
    cluster[1].suspend();
    cluster[2].suspend();
}

fn reconnect(cluster: &Cluster) {
    cluster[1].resume();
    cluster[2].resume();
}

async fn consume(channel: Channel, queue: &str) -> lapin::Result<lapin::Consumer> {
    channel.basic_consume(queue.into(), "".into(), BasicConsumeOptions::default(), FieldTable::default()).await
}

#[test]
fn a_channel_that_waits_for_a_queue_without_a_majority_keeps_no_other_waiting() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let (connection, waiting) = connect(&cluster).await;
        cut_off(&cluster);
        let consumer = tokio::spawn(consume(waiting.clone(), "stuck"));
        tokio::time::sleep(Duration::from_millis(500)).await;

        let working = connection.create_channel().await.unwrap();
        working.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
        let mut deliveries = consume(working.clone(), "local").await.unwrap();
        for number in 0..100u32 {
            let body = number.to_string();
            amqp::publish_confirmed(&working, "local", body.as_bytes()).await;
            let delivery = tokio::time::timeout(SOON, deliveries.next()).await.expect("a delivery").unwrap().unwrap();
            assert_eq!(delivery.data, body.as_bytes());
            delivery.ack(BasicAckOptions::default()).await.unwrap();
        }
        working.close(200, "done".into()).await.unwrap();
        assert!(!consumer.is_finished(), "it waits for its majority");

        reconnect(&cluster);
        let mut consumer = consumer.await.unwrap().expect("the queue has its majority again");
        amqp::publish_confirmed(&waiting, "stuck", b"hello").await;
        let delivery = tokio::time::timeout(amqp::REPLY_TIMEOUT, consumer.next()).await.expect("a delivery");
        assert_eq!(delivery.unwrap().unwrap().data, b"hello");
    });
}

#[test]
fn closing_a_channel_that_its_queue_does_not_hear_of_keeps_no_other_waiting() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let (connection, working) = connect(&cluster).await;
        let leaving = connection.create_channel().await.unwrap();
        let _consumer = consume(leaving.clone(), "stuck").await.unwrap();
        cut_off(&cluster);
        let closing = tokio::spawn(async move { leaving.close(200, "done".into()).await });
        tokio::time::sleep(Duration::from_millis(200)).await;
        for _ in 0..100 {
            amqp::publish_confirmed(&working, "local", b"hello").await;
        }
        assert!(!closing.is_finished(), "the queue has not heard of it");
        reconnect(&cluster);
        closing.await.unwrap().unwrap();
    });
}

#[test]
fn what_is_sent_on_a_channel_that_waits_is_handled_behind_what_it_waits_for_and_in_order() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let (connection, waiting) = connect(&cluster).await;
        cut_off(&cluster);
        let getting = waiting.clone();
        let got = tokio::spawn(async move { getting.basic_get("stuck".into(), BasicGetOptions::default()).await });
        tokio::time::sleep(Duration::from_millis(500)).await;
        let mut replies = Vec::new();
        for number in 0..1000u32 {
            replies.push(amqp::publish_for_confirm(&waiting, "local", number.to_string().as_bytes()).await.unwrap());
        }
        let watching = connection.create_channel().await.unwrap();
        let looked = Instant::now();
        while looked.elapsed() < Duration::from_secs(1) {
            assert_eq!(amqp::ready(&watching, "local").await.unwrap(), 0, "they wait for the answer to basic.get");
        }
        // More than the node keeps for busy channels: then it reads no further.
        for number in 1000..1200u32 {
            replies.push(
                amqp::publish_for_confirm(&waiting, "local", format!("{number:60000}").as_bytes()).await.unwrap(),
            );
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!got.is_finished());

        reconnect(&cluster);
        assert!(got.await.unwrap().unwrap().is_none(), "the queue is empty");
        for reply in replies {
            assert!(tokio::time::timeout(SOON, reply).await.expect("a confirm").unwrap().is_ack());
        }
        let bodies = amqp::drain(&watching, "local").await.unwrap();
        let numbers: Vec<u32> = bodies.iter().map(|b| String::from_utf8_lossy(b).trim().parse().unwrap()).collect();
        assert!(numbers.iter().copied().eq(0..1200), "{numbers:?}");
    });
}

#[test]
fn a_connection_ends_while_a_channel_of_it_waits_and_leaves_no_consumer() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let (connection, waiting) = connect(&cluster).await;
        cut_off(&cluster);
        let consumer = tokio::spawn(consume(waiting, "stuck"));
        let other = connection.create_channel().await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let refused = other.channel_flow(ChannelFlowOptions { active: false }).await;
        let error = refused.expect_err("that is not implemented, and ends the connection");
        assert!(
            error.to_string().contains("NOT-IMPLEMENTED") || error.to_string().contains("NOT_IMPLEMENTED"),
            "{error}"
        );
        assert!(consumer.await.unwrap().is_err(), "it ended with its connection");

        reconnect(&cluster);
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::publish_confirmed(&channel, "stuck", b"hello").await;
    });
    wait_for("nobody to consume", SOON, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "consumers", "messages_ready"])?;
        rows.iter()
            .any(|row| row["name"] == "stuck" && row["consumers"] == 0 && row["messages_ready"] == 1)
            .then_some(())
    });
}

#[test]
fn the_get_of_a_client_that_left_is_given_up_and_its_message_stays() {
    let cluster = Cluster::start(3);
    let await_one_ready = async |channel: &Channel, queue: &str| {
        let deadline = Instant::now() + SOON;
        while amqp::ready(channel, queue).await.unwrap() != 1 {
            assert!(Instant::now() < deadline, "{queue} lacks its message");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    runtime().block_on(async {
        let (_connection, channel) = connect(&cluster).await;
        amqp::publish_confirmed(&channel, "stuck", b"kept").await;
        cut_off(&cluster);
        let leaves = Program::python("leave_while_waiting.py").arg("--ports", cluster.ports());
        leaves.arg("--method", "get").arg("--waits-for", "stuck").arg("--queue", "local").pass();
        await_one_ready(&channel, "local").await;
        reconnect(&cluster);
        // The request may be in the queue's log, and check the message out once it has a majority.
        await_one_ready(&channel, "stuck").await;
    });
}

#[test]
fn what_a_client_sent_before_it_left_counts_although_its_channel_waits() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let (_connection, channel) = connect(&cluster).await;
        cut_off(&cluster);
        let leaves = Program::python("leave_while_waiting.py").arg("--ports", cluster.ports());
        leaves.arg("--method", "purge").arg("--waits-for", "stuck").arg("--queue", "local").pass();
        assert_eq!(amqp::ready(&channel, "local").await.unwrap(), 0, "it waits behind the other method");
        reconnect(&cluster);
        let deadline = Instant::now() + SOON;
        while amqp::ready(&channel, "local").await.unwrap() == 0 {
            assert!(Instant::now() < deadline, "the publish is lost");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(amqp::drain(&channel, "local").await.unwrap(), [b"left behind"]);
    });
}
