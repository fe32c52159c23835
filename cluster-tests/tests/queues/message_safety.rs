//! Work that the broker defers, retries or resumes after a restart loses no confirmed message.

use std::time::Duration;

use lapin::Channel;
use lapin::types::AMQPValue;
use warren_cluster_tests::amqp::{declare, publish_batch, text};
use warren_cluster_tests::{Cluster, Node, Program, Setup, Stop, amqp, runtime, wait_for};
use warren_jepsen::client::meta_kv::MetaKv;
use warren_proto::test_service::FailpointRequest;

use super::hosts::{keep_one_copy, type_of};

const SOON: Duration = Duration::from_secs(60);

async fn declare_delay(channel: &Channel, queue: &str, ttl_ms: i32, exchange: &str, key: &str) {
    let arguments = [
        ("x-message-ttl", AMQPValue::LongInt(ttl_ms)),
        ("x-dead-letter-exchange", text(exchange)),
        ("x-dead-letter-routing-key", text(key)),
    ];
    declare(channel, queue, "quorum", &arguments).await;
}

pub fn wait_ready(node: &Node, queue: &str, count: usize) {
    wait_for(&format!("{count} messages in {queue}"), SOON, || {
        let rows = node.ctl_rows(&["list_queues", "name", "messages_ready"])?;
        rows.iter().any(|row| row["name"] == queue && row["messages_ready"] == count).then_some(())
    });
}

pub async fn set_failpoint(node: &Node, name: &str, action: &str) {
    let mut service = MetaKv::connect(node.peer_address(), node.secret()).await.unwrap();
    service.failpoint(FailpointRequest { name: name.to_owned(), action: action.to_owned() }).await.unwrap();
}

#[test]
fn deferred_and_retried_work_spares_later_messages() {
    let cluster = Setup::new().tested().start(3);
    Program::python("queues/redeclare.py").arg("--ports", cluster.ports()).pass();
    Program::python("queues/unroutable_dead_letters.py").arg("--ports", cluster.ports()).pass();
    assert!(cluster.iter().any(|node| node.log().contains("dead letters have no route")));
    keep_one_copy(&cluster[0], "^local$");
    runtime().block_on(async {
        for kind in ["local", "classic", "quorum"] {
            a_purge_whose_reply_is_lost_is_applied_once(&cluster, kind).await;
        }
        a_declare_replaces_an_expired_queue_whose_delete_is_slow(&cluster[0]).await;
    });
}

async fn a_purge_whose_reply_is_lost_is_applied_once(cluster: &Cluster, kind: &'static str) {
    let (_first, at_leader) = amqp::confirm_channel(&cluster[0]).await.unwrap();
    let (_second, remote) = amqp::confirm_channel(&cluster[2]).await.unwrap();
    declare(&at_leader, kind, type_of(kind), &[]).await;
    publish_batch(&at_leader, kind, 5).await;
    set_failpoint(&cluster[2], "queue.event", "return").await;
    let purge = tokio::spawn(async move { remote.queue_purge(kind.into(), Default::default()).await });
    wait_ready(&cluster[0], kind, 0);
    publish_batch(&at_leader, kind, 2).await;
    set_failpoint(&cluster[2], "queue.event", "").await;
    assert_eq!(purge.await.unwrap().unwrap(), 5);
    assert_eq!(amqp::ready(&at_leader, kind).await.unwrap(), 2);
}

async fn a_declare_replaces_an_expired_queue_whose_delete_is_slow(node: &Node) {
    let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
    let single = ("x-quorum-initial-group-size", AMQPValue::LongInt(1));
    let arguments = [("x-expires", AMQPValue::LongInt(2000)), single];
    declare(&channel, "expiring", "quorum", &arguments).await;
    publish_batch(&channel, "expiring", 1).await;
    set_failpoint(node, "queue.expire", "return").await;
    let probe = connection.create_channel().await.unwrap();
    let expired = async {
        // Slower than the expiry, which each passive declare renews.
        while amqp::ready(&probe, "expiring").await.is_ok() {
            tokio::time::sleep(Duration::from_secs(3)).await;
        }
    };
    tokio::time::timeout(SOON, expired).await.unwrap();
    assert_eq!(declare(&channel, "expiring", "quorum", &arguments).await, 0);
    publish_batch(&channel, "expiring", 2).await;
    assert_eq!(amqp::ready(&channel, "expiring").await.unwrap(), 2);
}

#[test]
fn messages_that_expire_during_a_restart_are_dead_lettered_and_drops_are_counted() {
    let mut cluster = Setup::new().tested().start(1);
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        declare_delay(&channel, "a", 1000, "", "z").await;
        declare(&channel, "z", "quorum", &[]).await;
        publish_batch(&channel, "a", 1000).await;
    });
    cluster[0].stop(Stop::Terminate);
    // The messages expire while the metadata is being replayed.
    cluster[0].set_variable("FAILPOINTS", "meta.apply=5*sleep(400)");
    cluster.restart(0);
    wait_ready(&cluster[0], "z", 1000);

    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let limit = [("x-max-length", AMQPValue::LongInt(0)), ("x-overflow", text("reject-publish"))];
        declare(&channel, "full", "quorum", &limit).await;
        publish_batch(&channel, "full", 1).await;
        for (cause, exchange, key) in [
            ("no_exchange", "missing", ""),
            ("unroutable", "", "missing"),
            ("cycle", "", "cycle"),
            ("refused", "", "full"),
        ] {
            let arguments = [
                ("x-message-ttl", AMQPValue::LongInt(0)),
                ("x-dead-letter-exchange", text(exchange)),
                ("x-dead-letter-routing-key", text(key)),
                ("x-dead-letter-strategy", text("at-most-once")),
            ];
            declare(&channel, cause, "quorum", &arguments).await;
            publish_batch(&channel, cause, 3).await;
            let sample = format!("warren_dead_letters_dropped_total{{cause=\"{cause}\"}} 3\n");
            wait_for(&sample, SOON, || cluster[0].ctl_ok(&["metrics"]).contains(&sample).then_some(()));
        }
    });
    assert!(cluster[0].log().contains("dropping dead letters"));
}

#[test]
fn a_classic_queue_keeps_dead_letters_until_a_target_without_a_majority_has_them() {
    let mut cluster = Cluster::start(3);
    // The source must still serve when two nodes are down.
    keep_one_copy(&cluster[0], "^work$");
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    runtime.block_on(async {
        declare(&channel, "dead", "quorum", &[]).await;
        let arguments = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))];
        declare(&channel, "work", "classic", &arguments).await;
        publish_batch(&channel, "work", 5).await;
    });
    cluster[1].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    runtime.block_on(async {
        wait_for("the leader to step down", SOON, || {
            let rows = cluster[0].ctl_rows(&["quorum_status", "dead"])?;
            rows.iter().all(|row| row["Raft State"] != "leader").then_some(())
        });
        while let Some(message) = channel.basic_get("work".into(), Default::default()).await.unwrap() {
            message.delivery.acker.reject(Default::default()).await.unwrap();
        }
        // The dead letters wait for as long as this publish, which has its only copy in the node's memory.
        assert_eq!(amqp::publish(&channel, "dead", b"probe", Duration::from_secs(6)).await.unwrap(), None);
    });
    cluster[0].stop(Stop::Kill);
    cluster.start_all();
    wait_ready(&cluster[0], "dead", 5);
    wait_for("the source to let go", SOON, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "messages"])?;
        rows.iter().any(|row| row["name"] == "work" && row["messages"] == 0).then_some(())
    });
}
