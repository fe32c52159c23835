//! Messages that leave a queue in another order than they came: what is read for them, and what stays on disk.

use std::time::Duration;

use futures_util::StreamExt as _;
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel};
use warren_cluster_tests::{Node, Setup, Stop, amqp, runtime, wait_for};

const QUEUE: &str = "scattered";
const MESSAGES: usize = 20_000;
const SIZE: usize = 2000;

/// One message in a hundred goes first, and another one last.
fn priority(number: usize) -> u8 {
    match number % 100 {
        10 => 9,
        60 => 0,
        _ => 4,
    }
}

fn body(number: usize) -> Vec<u8> {
    format!("{number:08}").repeat(SIZE / 8).into_bytes()
}

fn bodies(of_priority: u8) -> Vec<Vec<u8>> {
    (0..MESSAGES).filter(|number| priority(*number) == of_priority).map(body).collect()
}

async fn fill(channel: &Channel) {
    amqp::declare_quorum(channel, QUEUE).await.unwrap();
    let mut confirms = Vec::new();
    for number in 0..MESSAGES {
        let properties = BasicProperties::default().with_priority(priority(number));
        let body = body(number);
        let sent = channel.basic_publish("".into(), QUEUE.into(), BasicPublishOptions::default(), &body, properties);
        confirms.push(sent.await.unwrap());
    }
    for confirm in confirms {
        assert!(confirm.await.unwrap().is_ack());
    }
}

/// Consumes the messages of a priority, and returns those that were prefetched behind them.
async fn consume(node: &Node, of_priority: u8, prefetch: u16) {
    let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
    channel.basic_qos(prefetch, BasicQosOptions::default()).await.unwrap();
    let options = BasicConsumeOptions::default();
    let mut consumer = channel.basic_consume(QUEUE.into(), "c".into(), options, FieldTable::default()).await.unwrap();
    for expected in bodies(of_priority) {
        let delivery = tokio::time::timeout(amqp::REPLY_TIMEOUT, consumer.next()).await.unwrap().unwrap().unwrap();
        assert!(delivery.data == expected);
        delivery.acker.ack(BasicAckOptions::default()).await.unwrap();
    }
    connection.close(200, "".into()).await.unwrap();

    let left = (0..MESSAGES).filter(|number| priority(*number) < of_priority).count();
    wait_for("the rest to be ready", amqp::REPLY_TIMEOUT, || {
        (node.ctl_rows(&["list_queues", "messages_ready"])?.first()?["messages_ready"] == left).then_some(())
    });
}

fn bytes_read(node: &Node) -> usize {
    let counters = std::fs::read_to_string(format!("/proc/{}/io", node.pid().unwrap())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

fn bytes_stored(node: &Node) -> usize {
    let files = std::fs::read_dir(node.database("queues")).unwrap();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len() as usize)).sum()
}

#[test]
fn a_message_is_read_and_kept_without_its_neighbours() {
    let mut cluster = Setup::new().line("memory_budget = 48MiB").start(1);
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        fill(&channel).await;
    });

    let before = bytes_read(&cluster[0]);
    runtime.block_on(consume(&cluster[0], 9, 10));
    let read = bytes_read(&cluster[0]) - before;
    assert!(read < MESSAGES / 100 * (3 * SIZE + (16 << 10)), "{read} bytes were read");

    // The open segment stays, and what was consumed since the last snapshot.
    runtime.block_on(consume(&cluster[0], 4, 100));
    let wait_below = |node: &Node, bytes| {
        wait_for("the log to shrink", Duration::from_secs(90), || (bytes_stored(node) < bytes).then_some(()));
    };
    wait_below(&cluster[0], MESSAGES * SIZE * 2 / 3);

    // A restart closes that segment, and the snapshot tells again what is live in it.
    cluster[0].ctl_ok(&["force_checkpoint"]);
    cluster[0].stop(Stop::Terminate);
    cluster.restart(0);
    wait_below(&cluster[0], 2 * MESSAGES / 100 * SIZE + (2 << 20));
    runtime.block_on(consume(&cluster[0], 0, 100));
}
