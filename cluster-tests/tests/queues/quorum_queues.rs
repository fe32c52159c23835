//! What quorum queues promise beyond keeping messages, as client programs see it.

use std::collections::BTreeMap;
use std::time::Duration;

use lapin::options::BasicGetOptions;
use lapin::types::AMQPValue;
use lapin::{Channel, Connection};
use warren_cluster_tests::amqp::{declare, text};
use warren_cluster_tests::{Cluster, Node, Program, Stop, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

fn passes(program: &str) {
    let cluster = Cluster::shared(3);
    Program::python(program).arg("--ports", cluster.ports()).pass();
}

#[test]
fn priorities_and_limits() {
    passes("limits.py");
}

#[test]
fn messages_and_queues_expire() {
    passes("expiry.py");
}

#[test]
fn one_consumer_is_active_and_priorities_decide_which() {
    passes("single_active.py");
}

#[test]
fn dead_letters_reach_their_queues() {
    passes("dead_letters.py");
}

#[test]
fn consumers_that_hold_messages_too_long_lose_them() {
    passes("consumer_timeout.py");
}

#[test]
fn messages_wait_before_they_are_tried_again() {
    passes("delayed_retry.py");
}

#[test]
fn a_celery_worker_retries_acknowledges_late_and_heeds_priorities() {
    passes("celery_worker.py");
}

#[test]
fn fair_mode_gives_high_priorities_two_turns_of_three() {
    let cluster = Cluster::shared(1);
    Program::python("fair_share.py").arg("--ports", cluster.ports()).pass();
}

async fn channel(node: &Node) -> (Connection, Channel) {
    amqp::confirm_channel(node).await.unwrap()
}

#[test]
fn a_policy_that_limits_a_queue_refuses_publishes_until_it_is_cleared() {
    let cluster = Cluster::shared(3);
    runtime().block_on(async {
        let (_connection, channel) = channel(&cluster[0]).await;
        declare(&channel, "limited", "quorum", &[]).await;
        let publish = || amqp::publish(&channel, "limited", b"x", amqp::REPLY_TIMEOUT);
        assert_eq!(publish().await.unwrap(), Some(true));
        let limit = r#"{"max-length": 1, "overflow": "reject-publish"}"#;
        cluster[1].ctl_ok(&["set_policy", "limit", "limited", limit]);
        let mut taken = 1;
        while publish().await.unwrap() == Some(true) {
            taken += 1;
            assert!(taken < 5_000, "the policy has no effect");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(publish().await.unwrap(), Some(false));
        cluster[2].ctl_ok(&["clear_policy", "limit"]);
        let mut refused = 0;
        while publish().await.unwrap() == Some(false) {
            refused += 1;
            assert!(refused < 5_000, "the queue still refuses");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(amqp::drain(&channel, "limited").await.unwrap().len(), taken + 1);
    });
}

#[test]
fn an_unused_queue_lives_by_the_shorter_of_its_own_time_and_its_policys() {
    let cluster = Cluster::shared(3);
    cluster[0].ctl_ok(&["set_policy", "unused", "^short", r#"{"expires": 1000}"#]);
    cluster[0].ctl_ok(&["set_policy", "long", "^own", r#"{"expires": 100000}"#]);
    runtime().block_on(async {
        let (_connection, channel) = channel(&cluster[0]).await;
        declare(&channel, "short", "quorum", &[("x-expires", AMQPValue::LongInt(100_000))]).await;
        declare(&channel, "own", "quorum", &[("x-expires", AMQPValue::LongInt(1_000))]).await;
        declare(&channel, "none", "quorum", &[]).await;
    });
    wait_for("both to be gone", SOON, || {
        let rows = cluster[1].ctl_rows(&["list_queues", "name"])?;
        (rows.iter().map(|row| row["name"].as_str()).collect::<Vec<_>>() == [Some("none")]).then_some(())
    });
}

/// Messages that died wait for a queue whose only node is down, the leader that keeps them is killed, and all arrive.
#[test]
fn at_least_once_loses_no_dead_letter_when_the_target_is_down_and_the_leader_dies() {
    const MESSAGES: usize = 500;
    let mut cluster = Cluster::start(3);
    runtime().block_on(async {
        let (_c2, far) = channel(&cluster[2]).await;
        declare(&far, "dead", "quorum", &[("x-quorum-initial-group-size", AMQPValue::LongInt(1))]).await;
        let (_c0, near) = channel(&cluster[0]).await;
        let arguments = [
            ("x-dead-letter-exchange", text("")),
            ("x-dead-letter-routing-key", text("dead")),
            ("x-dead-letter-strategy", text("at-least-once")),
            ("x-overflow", text("reject-publish")),
            ("x-message-ttl", AMQPValue::LongInt(500)),
        ];
        declare(&near, "source", "quorum", &arguments).await;
    });
    cluster[2].stop(Stop::Kill);
    runtime().block_on(async {
        let (_c0, near) = channel(&cluster[0]).await;
        for n in 0..MESSAGES {
            let body = n.to_string();
            amqp::publish_confirmed(&near, "source", body.as_bytes()).await;
        }
    });
    let kept = |cluster: &Cluster, node: usize| {
        let rows = cluster[node].ctl_rows(&["list_queues", "name", "messages_dlx"])?;
        rows.iter().find(|row| row["name"] == "source")?["messages_dlx"].as_u64()
    };
    wait_for("all to be dead and kept", SOON, || (kept(&cluster, 0)? == MESSAGES as u64).then_some(()));
    let leader = cluster.wait_leader("source");
    cluster[leader].stop(Stop::Kill);
    cluster.restart(2);
    cluster.restart(leader);
    let counts = runtime().block_on(async {
        let (_c1, near) = channel(&cluster[1]).await;
        let mut counts = BTreeMap::<Vec<u8>, usize>::new();
        while counts.len() < MESSAGES {
            match near.basic_get("dead".into(), BasicGetOptions { no_ack: true }).await.unwrap() {
                Some(message) => *counts.entry(message.data.clone()).or_default() += 1,
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        counts
    });
    assert!((0..MESSAGES).all(|n| counts.get(n.to_string().as_bytes()) == Some(&1)), "{counts:?}");
    wait_for("the source to be empty", SOON, || (kept(&cluster, 1)? == 0).then_some(()));
}

async fn wait_for_ready(channel: &Channel, queue: &str, count: u32) {
    for _ in 0..600 {
        if amqp::ready(channel, queue).await.unwrap() == count {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{queue} does not have {count} ready messages");
}

/// What could go nowhere goes where a corrected policy says, and what was purged goes nowhere.
#[test]
fn kept_dead_letters_follow_the_policy_and_go_with_a_purge() {
    const MESSAGES: usize = 100;
    let cluster = Cluster::shared(3);
    let policy = |definition: &str| {
        cluster[1].ctl_ok(&["set_policy", "dead", "^kept", definition]);
    };
    let kept = || {
        let rows = cluster[2].ctl_rows(&["list_queues", "name", "messages_dlx"])?;
        rows.iter().find(|row| row["name"] == "kept")?["messages_dlx"].as_u64()
    };
    runtime().block_on(async {
        let (_connection, channel) = channel(&cluster[0]).await;
        declare(&channel, "kept", "quorum", &[]).await;
        declare(&channel, "found", "quorum", &[]).await;
        let misspelt = r#"{"dead-letter-exchange": "nowhere", "dead-letter-strategy": "at-least-once",
            "overflow": "reject-publish", "message-ttl": 1}"#;
        policy(misspelt);
        // The policy is there when a message dies and stays.
        while kept().is_none_or(|count| count == 0) {
            amqp::drain(&channel, "kept").await.unwrap();
            amqp::publish_confirmed(&channel, "kept", b"first").await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        cluster[0].ctl_ok(&["purge_queue", "kept"]);
        for n in 0..MESSAGES {
            amqp::publish_confirmed(&channel, "kept", n.to_string().as_bytes()).await;
        }
        wait_for("all to be dead and kept", SOON, || (kept()? == MESSAGES as u64).then_some(()));
        let corrected = misspelt.replace("\"nowhere\"", "\"\", \"dead-letter-routing-key\": \"found\"");
        policy(&corrected);
        wait_for_ready(&channel, "found", MESSAGES as u32).await;
        let expected: Vec<Vec<u8>> = (0..MESSAGES).map(|n| n.to_string().into_bytes()).collect();
        assert_eq!(amqp::drain(&channel, "found").await.unwrap(), expected);
        wait_for("none to be kept", SOON, || (kept()? == 0).then_some(()));
    });
}

#[test]
fn amqplib_programs_use_them_as_well() {
    let cluster = Cluster::shared(3);
    Program::node("quorum_queue.js").arg("--ports", cluster.ports()).pass();
}

#[test]
fn a_node_without_a_replica_lists_the_leader() {
    let cluster = Cluster::shared(3);
    runtime().block_on(async {
        let (_connection, far) = channel(&cluster[2]).await;
        declare(&far, "single", "quorum", &[("x-quorum-initial-group-size", AMQPValue::LongInt(1))]).await;
    });
    wait_for("the leader's name", SOON, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "leader"])?;
        (rows.first()?["leader"] == cluster[2].name()).then_some(())
    });
}
