//! Messages that one queue passes on to others.

use std::time::Duration;

use futures_util::StreamExt as _;
use lapin::options::BasicNackOptions;
use lapin::types::AMQPValue;
use lapin::{Channel, ExchangeKind};
use warren_cluster_tests::amqp::{declare, text};
use warren_cluster_tests::{Cluster, Host, Node, Program, Setup, Stop, amqp, on_both_hosts, runtime, wait_for};

use crate::queues::hosts::{keep_one_copy, type_of};
use crate::queues::message_safety::{set_failpoint, wait_ready};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn letters_outlast_a_deletion_and_a_cycle_and_overflow_once() {
    let cluster = Cluster::shared(3);
    keep_one_copy(&cluster[0], "^local-");
    Program::python("queues/outbox.py").arg("--ports", cluster.ports()).pass();
}

/// The leader hears no confirm, so its successor sends all again that the targets already have.
#[test]
fn each_type_of_target_gets_each_letter_once_after_a_deletion_and_a_failover() {
    const TARGETS: [&str; 4] = ["quorum", "local", "classic", "stream"];
    const MESSAGES: usize = 100;
    const PREFETCH: usize = 32;
    let mut cluster = Setup::new().tested().start(3);
    keep_one_copy(&cluster[2], "^local$");
    let runtime = runtime();
    let bodies: Vec<Vec<u8>> = (0..MESSAGES).map(|n| n.to_string().into_bytes()).collect();

    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[2])).unwrap();
    runtime.block_on(async {
        for kind in TARGETS {
            declare_target(&channel, kind).await;
        }
        declare_source(&cluster[0], &[]).await;

        set_failpoint(&cluster[0], "queue.event", "return").await;
        for body in &bodies {
            amqp::publish_confirmed(&channel, "source", body).await;
        }

        // All die at once, since a silent target soon gets no more.
        let subscribe = channel.basic_consume("source".into(), "".into(), Default::default(), Default::default());
        let mut deliveries = subscribe.await.unwrap().skip(MESSAGES - 1);
        let last = deliveries.next().await.unwrap().unwrap();
        last.acker.nack(BasicNackOptions { multiple: true, requeue: false }).await.unwrap();
    });
    wait_dead(&cluster[2], MESSAGES);
    TARGETS.iter().for_each(|target| wait_ready(&cluster[2], target, PREFETCH));

    cluster[2].ctl_ok(&["delete_queue", "source"]);
    cluster[0].stop(Stop::Kill);

    TARGETS.iter().for_each(|target| wait_ready(&cluster[2], target, MESSAGES));
    for queue in ["quorum", "local", "classic"] {
        assert_eq!(runtime.block_on(amqp::drain(&channel, queue)).unwrap(), bodies);
    }
    wait_ready(&cluster[2], "stream", MESSAGES);
}

on_both_hosts!(a_classic_queues_backlog_for_a_paused_target_holds_up_no_other_target);
fn a_classic_queues_backlog_for_a_paused_target_holds_up_no_other_target(host: Host) {
    const MESSAGES: usize = 70_000;
    // The paused node must not count as gone, however long the publishes take.
    let cluster = Setup::new().host(host).line("net_ticktime = 600").start(3);
    keep_one_copy(&cluster[2], "^local$");
    runtime().block_on(async {
        let (_far, far) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        declare_target(&far, "local").await;
        let connection = amqp::connect(&cluster[0]).await.unwrap();
        let near = connection.create_channel().await.unwrap();
        declare_target(&near, "quorum").await;
        let arguments = [("x-dead-letter-exchange", text("dlx")), ("x-max-length", AMQPValue::LongInt(0))];
        declare(&near, "source", "classic", &arguments).await;

        cluster[2].suspend();
        for _ in 0..MESSAGES {
            near.basic_publish("".into(), "source".into(), Default::default(), b"", Default::default()).await.unwrap();
        }
        wait_ready(&cluster[0], "quorum", MESSAGES);

        cluster[2].resume();
        wait_ready(&cluster[0], "local", MESSAGES);
    });
}

#[test]
fn dead_letters_outlast_a_stop_of_their_targets_node_and_a_crash_of_their_own() {
    const MESSAGES: usize = 50;
    let mut cluster = Cluster::start(3);
    keep_one_copy(&cluster[2], "^(local|source)$");
    let runtime = runtime();
    let (_far, far) = runtime.block_on(amqp::confirm_channel(&cluster[2])).unwrap();
    runtime.block_on(declare_target(&far, "local"));
    cluster[2].stop(Stop::Terminate);

    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let arguments = [("x-dead-letter-exchange", text("dlx")), ("x-message-ttl", AMQPValue::LongInt(0))];
        for (source, kind) in [("source", "classic"), ("mirrored", "classic"), ("replicated", "quorum")] {
            declare(&channel, source, kind, &arguments).await;
            amqp::publish_batch(&channel, source, MESSAGES).await;
        }
    });
    wait_dead(&cluster[0], MESSAGES);
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    wait_dead(&cluster[0], MESSAGES);

    cluster.restart(2);
    wait_ready(&cluster[2], "local", 3 * MESSAGES);
}

/// They are more than the number of letters at which a quorum queue postpones expiry.
#[test]
fn many_letters_without_a_route_hold_up_no_expiry_and_health_names_the_route() {
    const MESSAGES: usize = 70_000;
    let cluster = Cluster::start(1);
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    runtime.block_on(async {
        let arguments = [("x-dead-letter-exchange", text("dlx")), ("x-message-ttl", AMQPValue::LongInt(1))];
        declare(&channel, "source", "quorum", &arguments).await;
        amqp::publish_batch(&channel, "source", MESSAGES).await;
    });
    wait_dead(&cluster[0], MESSAGES);
    runtime.block_on(amqp::publish_batch(&channel, "source", 1));
    wait_dead(&cluster[0], MESSAGES + 1);

    let is_named = || cluster[0].ctl_ok(&["cluster_status"]).contains("exchange 'dlx' does not exist");
    wait_for("the finding", SOON, || is_named().then_some(()));
    runtime.block_on(declare_target(&channel, "quorum"));
    wait_ready(&cluster[0], "quorum", MESSAGES + 1);
}

/// The queue has no majority when it is deleted, so only the metadata knows of that when its members start again.
#[test]
fn letters_outlast_a_crash_of_all_replicas_just_after_their_queues_deletion() {
    let mut cluster = Cluster::start(3);
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[2])).unwrap();
    let arguments = [("x-message-ttl", AMQPValue::LongInt(1)), ("x-quorum-initial-group-size", AMQPValue::LongInt(1))];
    runtime.block_on(declare_source(&cluster[0], &arguments));
    cluster[0].ctl_ok(&["add_member", "source", cluster[1].name()]);
    wait_for("a second voter", SOON, || {
        let rows = cluster[0].ctl_rows(&["quorum_status", "source"])?;
        (rows.iter().filter(|row| row["Membership"] == "voter").count() == 2).then_some(())
    });
    assert_eq!(runtime.block_on(amqp::publish(&channel, "source", b"owed", SOON)).unwrap(), Some(true));
    wait_dead(&cluster[0], 1);

    cluster[1].stop(Stop::Kill);
    runtime.block_on(declare_target(&channel, "classic"));
    cluster[0].ctl_ok(&["delete_queue", "source"]);
    cluster[0].stop(Stop::Kill);
    cluster.restart(1);
    cluster.restart(0);

    wait_ready(&cluster[2], "classic", 1);
}

fn wait_dead(node: &Node, count: usize) {
    wait_for(&format!("{count} letters in the outbox"), SOON, || {
        let rows = node.ctl_rows(&["list_queues", "name", "messages_dlx"])?;
        rows.iter().any(|row| row["name"] == "source" && row["messages_dlx"] == count).then_some(())
    });
}

/// Declares a queue that is named after its kind, and gets the source's dead letters.
async fn declare_target(channel: &Channel, kind: &str) {
    channel.exchange_declare("dlx".into(), ExchangeKind::Fanout, Default::default(), Default::default()).await.unwrap();
    declare(channel, kind, type_of(kind), &[]).await;
    channel.queue_bind(kind.into(), "dlx".into(), "".into(), Default::default(), Default::default()).await.unwrap();
}

async fn declare_source(leader: &Node, more: &[(&str, AMQPValue)]) {
    let mut arguments = vec![
        ("x-dead-letter-exchange", text("dlx")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-overflow", text("reject-publish")),
    ];
    arguments.extend_from_slice(more);
    let (_connection, channel) = amqp::confirm_channel(leader).await.unwrap();
    declare(&channel, "source", "quorum", &arguments).await;
}
