//! What the clients of a node keep while it is suspected, and what they lose once it is gone.

use std::time::Duration;

use futures_util::StreamExt as _;
use lapin::message::Delivery;
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, Consumer};
use serde_json::Value;
use warren_cluster_tests::{Cluster, Host, Node, Setup, Stop, amqp, on_both_hosts, runtime, wait_for};

use crate::queues::message_safety::wait_ready;

const SOON: Duration = Duration::from_secs(60);
const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// A classic queue with one copy, and one with the default replicas.
const QUEUES: [&str; 2] = ["single", "default"];

/// Starts three nodes, which count a silent peer as gone after so many seconds. With 600, it stays suspected throughout a test.
/// Queues whose names begin with `single` have one copy.
fn start(net_ticktime: u32) -> Cluster {
    let cluster = Setup::new().line(&format!("net_ticktime = {net_ticktime}")).start(3);
    cluster.keep_one_copy("^single");
    cluster
}

async fn consume(channel: &Channel, queue: &str) -> Consumer {
    let options = BasicConsumeOptions { no_ack: queue == REPLY_TO, ..BasicConsumeOptions::default() };
    channel.basic_consume(queue.into(), "".into(), options, FieldTable::default()).await.unwrap()
}

async fn next(consumer: &mut Consumer) -> Delivery {
    tokio::time::timeout(SOON, consumer.next()).await.expect("a delivery in time").unwrap().unwrap()
}

/// Declares an exclusive queue on a new connection.
async fn lock(node: &Node, queue: &str) -> lapin::Result<(Connection, Channel)> {
    let (connection, channel) = amqp::confirm_channel(node).await?;
    let exclusive = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(queue.into(), exclusive, FieldTable::default()).await?;
    Ok((connection, channel))
}

/// A single active consumer that holds a message, and the consumer that waits behind it.
struct Rivals {
    client: (Connection, Channel),
    active: Consumer,
    waiting: Consumer,
}

async fn rivals(home: &Channel, far: &Node, queue: &str) -> Rivals {
    amqp::try_declare(home, queue, &[("x-single-active-consumer", AMQPValue::Boolean(true))]).await.unwrap();
    let client = amqp::confirm_channel(far).await.unwrap();
    let mut active = consume(&client.1, queue).await;
    amqp::publish_confirmed(home, queue, b"held").await;
    assert_eq!(next(&mut active).await.data, b"held");
    Rivals { client, active, waiting: consume(home, queue).await }
}

fn suspend_until_suspected(node: &Node, observer: &Node) {
    node.suspend();
    wait_for("the node to be suspected", SOON, || {
        (observer.ctl_rows(&["cluster_status"])?.first()?["running_nodes"].as_array()?.len() == 2).then_some(())
    });
}

#[test]
fn a_suspected_node_keeps_what_its_clients_own_and_gets_what_was_sent_to_it() {
    let cluster = start(600);
    runtime().block_on(async {
        let (_near, near) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let consumers = [rivals(&near, &cluster[2], QUEUES[0]).await, rivals(&near, &cluster[2], QUEUES[1]).await];
        let (_owner, owner) = lock(&cluster[2], "lock").await.unwrap();
        amqp::try_declare(&owner, "single-expiring", &[("x-expires", AMQPValue::LongInt(5000))]).await.unwrap();

        suspend_until_suspected(&cluster[2], &cluster[0]);
        let confirm = amqp::publish_for_confirm(&near, "single-expiring", b"waits").await.unwrap();
        let (refused, ()) = tokio::join!(lock(&cluster[1], "lock"), tokio::time::sleep(Duration::from_secs(5)));
        assert!(refused.is_err_and(|error| error.to_string().contains("RESOURCE_LOCKED")));
        cluster[2].resume();

        assert!(confirm.await.unwrap().is_ack());
        assert_eq!(amqp::drain(&owner, "single-expiring").await.unwrap(), [b"waits"]);
        for (queue, mut rivals) in QUEUES.into_iter().zip(consumers) {
            amqp::publish_confirmed(&near, queue, b"later").await;
            assert_eq!(next(&mut rivals.active).await.data, b"later", "{queue}");
        }
    });
}

#[test]
fn direct_replies_to_a_suspected_node_hold_up_no_server_and_are_counted_if_it_dies() {
    const REPLIES: u8 = 69;
    let mut cluster = start(600);
    runtime().block_on(async {
        let (_other, other) = lock(&cluster[0], "requests").await.unwrap();
        let (_requester, requester) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        let mut replies = consume(&requester, REPLY_TO).await;
        let properties = BasicProperties::default().with_reply_to(REPLY_TO.into());
        requester.basic_publish("".into(), "requests".into(), Default::default(), b"", properties).await.unwrap();
        let mut requests = consume(&other, "requests").await;
        let address = next(&mut requests).await.properties.reply_to().clone().unwrap().to_string();

        suspend_until_suspected(&cluster[2], &cluster[0]);
        let (_server, server) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for number in 0..REPLIES {
            amqp::publish_confirmed(&server, &address, &vec![number; 1_000_000]).await;
        }

        cluster[2].resume();
        for number in 0..REPLIES {
            assert_eq!(next(&mut replies).await.data[0], number);
        }

        suspend_until_suspected(&cluster[2], &cluster[0]);
        amqp::publish(&other, &address, b"lost", SOON).await.unwrap();
        cluster[2].stop(Stop::Kill);
    });
    wait_for("the drop to be counted", SOON, || {
        let output = cluster[0].command().args(["diagnostics", "-n", cluster[0].name(), "metrics"]).output().ok()?;
        let metrics = String::from_utf8(output.stdout).ok()?;
        let count = metrics.lines().find_map(|line| line.strip_prefix("warren_direct_replies_dropped_total "))?;
        (count != "0").then_some(())
    });
}

#[test]
fn a_node_that_was_declared_gone_closes_the_clients_that_lost_something() {
    let cluster = start(4);
    runtime().block_on(async {
        let (_near, near) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let mut consumers = [rivals(&near, &cluster[2], QUEUES[0]).await, rivals(&near, &cluster[2], QUEUES[1]).await];
        let (owner, _channel) = lock(&cluster[2], "lock").await.unwrap();
        let (_bystander, bystander) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        amqp::declare(&bystander, "single-kept", "classic", &[]).await;

        cluster[2].suspend();
        let (to_exclusive, to_durable) =
            tokio::join!(amqp::publish(&near, "lock", b"", SOON), amqp::publish(&near, "single-kept", b"", SOON));
        assert_eq!((to_exclusive.unwrap(), to_durable.unwrap()), (Some(true), Some(false)));
        for rivals in &mut consumers {
            assert!(next(&mut rivals.waiting).await.redelivered);
        }
        let _successor = lock(&cluster[0], "lock").await.unwrap();
        cluster[2].resume();

        for connection in [&owner, &consumers[0].client.0, &consumers[1].client.0] {
            wait_for("the client to be closed", SOON, || (!connection.status().connected()).then_some(()));
        }
        amqp::publish_confirmed(&bystander, "single-kept", b"").await;
    });
}

#[test]
fn a_restarted_node_gives_up_a_forgotten_founder() {
    let mut cluster = start(600);
    let founder = cluster[2].name().to_owned();
    cluster[2].stop(Stop::Kill);
    cluster[0].ctl_ok(&["forget_cluster_node", &founder]);
    wait_for("the contact to go", SOON, || {
        cluster[0].own_file("contacts.json").filter(|saved| !saved.contains(&founder))
    });

    cluster[0].stop(Stop::Terminate);
    cluster.restart(0);
    wait_for("one link to remain", SOON, || {
        let metrics = cluster[0].ctl_ok(&["metrics"]);
        (metrics.matches("warren_peer_up{").count() == 1 && !metrics.contains(&founder)).then_some(())
    });
}

#[test]
fn the_consumers_of_a_crashed_node_keep_no_queue_alive() {
    let mut cluster = start(600);
    runtime().block_on(async {
        let (_near, near) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let (_far, far) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        let mut consumers = Vec::new();
        // An auto-delete queue has replicas only by a policy.
        cluster[0].ctl_ok(&["set_policy", "ha", "^default$", r#"{"ha-mode": "all"}"#]);
        for queue in QUEUES {
            let auto_delete = QueueDeclareOptions { auto_delete: true, ..QueueDeclareOptions::durable() };
            near.queue_declare(queue.into(), auto_delete, FieldTable::default()).await.unwrap();
            let expiring = format!("{queue}-expiring");
            amqp::try_declare(&near, &expiring, &[("x-expires", AMQPValue::LongInt(3000))]).await.unwrap();
            consumers.extend([consume(&far, &expiring).await, consume(&far, queue).await]);
        }
        cluster[2].stop(Stop::Kill);
    });
    wait_for("the queues to go", SOON, || cluster[0].ctl_rows(&["list_queues", "name"])?.is_empty().then_some(()));
}

#[test]
fn a_replaced_consumer_is_closed_although_the_leader_is_down_and_the_other_replica_has_restarted() {
    let mut cluster = start(4);
    runtime().block_on(async {
        let (_near, near) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let mut rivals = rivals(&near, &cluster[2], "default").await;

        cluster[2].suspend();
        assert!(next(&mut rivals.waiting).await.redelivered);
        wait_for("the follower to save the loss", SOON, || cluster[1].own_file("evictions.json"));
        cluster[1].stop(Stop::Kill);
        cluster.restart(1);
        cluster[0].stop(Stop::Kill);
        cluster[2].resume();

        wait_for("the client to be closed", SOON, || (!rivals.client.0.status().connected()).then_some(()));
    });
}

on_both_hosts!(a_channel_that_closes_during_a_pause_loses_neither_publishes_nor_acknowledgements);

fn a_channel_that_closes_during_a_pause_loses_neither_publishes_nor_acknowledgements(host: Host) {
    let cluster = Setup::new().host(host).line("net_ticktime = 600").start(3);
    runtime().block_on(async {
        let (_far, far) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        amqp::declare(&far, "plain", "classic", &[]).await;
        for body in ["settled", "held"] {
            amqp::publish_confirmed(&far, "plain", body.as_bytes()).await;
        }
        let connection = amqp::connect(&cluster[0]).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        let settled = channel.basic_get("plain".into(), Default::default()).await.unwrap().unwrap();
        let _held = channel.basic_get("plain".into(), Default::default()).await.unwrap().unwrap();

        suspend_until_suspected(&cluster[2], &cluster[0]);
        amqp::publish_unconfirmed(&channel, "plain", b"first").await;
        settled.delivery.acker.ack(Default::default()).await.unwrap();
        amqp::publish_unconfirmed(&channel, "plain", b"second").await;
        channel.close(200, "".into()).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
        cluster[2].resume();

        wait_ready(&cluster[2], "plain", 3);
        assert_eq!(amqp::drain(&far, "plain").await.unwrap(), ["held", "first", "second"].map(str::as_bytes));
    });
}

/// The bytes that a node uses for held publishes, and their limit.
fn held_publishes(node: &Node) -> [u64; 2] {
    let memory: Value = serde_json::from_str(&node.ctl_ok(&["memory_breakdown", "--formatter", "json"])).unwrap();
    ["used", "limit"].map(|key| memory["budget"]["held_publishes"][key].as_u64().unwrap())
}

#[test]
fn publishes_for_a_suspected_node_share_one_bound_and_hold_up_only_their_publisher() {
    // Each queue gets less than a channel may hold for it, and all together get far more than the node may.
    const QUEUE_COUNT: usize = 24;
    const MESSAGES: usize = 15;
    // A replicated queue would elect another leader, and no publish would wait for the suspected node.
    let setup = Setup::new().host(Host::Local);
    let cluster = setup.line("net_ticktime = 600\ntotal_memory_available_override_value = 256MiB").start(3);
    runtime().block_on(async {
        let (_other, other) = lock(&cluster[0], "near").await.unwrap();
        let (_far, far) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        for queue in 0..QUEUE_COUNT {
            amqp::declare(&far, &queue.to_string(), "classic", &[]).await;
        }
        let connection = amqp::connect(&cluster[0]).await.unwrap();
        let channel = connection.create_channel().await.unwrap();

        suspend_until_suspected(&cluster[2], &cluster[0]);
        let publishing = tokio::spawn(async move {
            for number in 0..QUEUE_COUNT * MESSAGES {
                amqp::publish_unconfirmed(&channel, &(number % QUEUE_COUNT).to_string(), &vec![0; 100_000]).await;
            }
            channel
        });
        wait_for("the bound to be reached", SOON, || {
            let [used, limit] = held_publishes(&cluster[0]);
            (used >= limit).then_some(())
        });
        tokio::time::sleep(Duration::from_secs(1)).await;
        amqp::publish_confirmed(&other, "near", b"").await;
        let [used, limit] = held_publishes(&cluster[0]);
        assert!(used < limit + limit / 4, "{used} bytes of {limit}");

        cluster[2].resume();
        let _channel = publishing.await.unwrap();
        (0..QUEUE_COUNT).for_each(|queue| wait_ready(&cluster[2], &queue.to_string(), MESSAGES));
        assert_eq!(held_publishes(&cluster[0])[0], 0);
    });
}
