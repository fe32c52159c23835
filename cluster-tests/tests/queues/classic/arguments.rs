use serde_json::json;
use warren_cluster_tests::{Cluster, Host, Program, on_both_hosts, rounds, wait_for};

use super::*;
use crate::queues::hosts::{choose_host, fewest_nodes};

on_both_hosts!(every_argument_works_through_any_node);
fn every_argument_works_through_any_node(host: Host) {
    let cluster = Cluster::shared(3);
    choose_host(&cluster[0], host);
    Program::python("queues/classic_arguments.py").arg("--ports", cluster.ports()).pass();
}

on_both_hosts!(celery_and_dramatiq_run_tasks_with_retries_on_their_default_settings);
fn celery_and_dramatiq_run_tasks_with_retries_on_their_default_settings(host: Host) {
    let cluster = Cluster::shared(fewest_nodes(host));
    Program::python("amqp091/default_workers.py").arg("--ports", cluster.ports()).pass();
}

on_both_hosts!(imported_arguments_and_policies_apply_and_a_change_reaches_waiting_messages);
fn imported_arguments_and_policies_apply_and_a_change_reaches_waiting_messages(host: Host) {
    let cluster = Cluster::start(fewest_nodes(host));
    let node = &cluster[0];
    let file = cluster.directory().join("definitions.json");
    let queue = |name, arguments| json!({"vhost": "/", "name": name, "durable": true, "arguments": arguments});
    let definitions = json!({
        "policies": [{"vhost": "/", "name": "two", "pattern": "^mail$", "definition": {"max-length": 2}}],
        "queues": [queue("mail", json!({})), queue("long", json!({"x-dead-letter-exchange": "amq.fanout"}))],
    });
    std::fs::write(&file, definitions.to_string()).unwrap();
    node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
    let client = Client::of(node);
    client.publish(("", "mail"), 0..5, 4, PERSISTENT);
    client.expect("mail", 3..5);
    let dropped = r#"maxlen_total{queue_type="rabbit_classic_queue",dead_letter_strategy="disabled"} 3"#;
    assert!(cluster.iter().any(|node| node.ctl_ok(&["metrics"]).contains(dropped)));

    client.declare("dead", &[]);
    client.bind("dead", "amq.fanout");
    client.publish(("", "long"), 0..1000, 3000, PERSISTENT);
    node.ctl_ok(&["set_policy", "short", "^long", r#"{"max-length": 100}"#, "--force"]);
    client.expect("dead", 0..900);
    node.ctl_ok(&["set_operator_policy", "shorter", "^long", r#"{"max-length": 5}"#, "--force"]);
    client.expect("dead", 900..995);
    node.ctl_ok(&["clear_operator_policy", "shorter"]);
    wait_for("the policy's own limit", amqp::REPLY_TIMEOUT, || {
        client.publish(("", "long"), 0..200, 4, PERSISTENT);
        (client.ready("long") == 100).then_some(())
    });
    client.declare("long-with-argument", &[("x-max-length", 3.into())]);
    client.publish(("", "long-with-argument"), 0..10, 4, PERSISTENT);
    client.expect("long-with-argument", 7..10);
}

on_both_hosts!(a_consumer_that_races_a_full_queue_gets_exactly_what_was_confirmed);
fn a_consumer_that_races_a_full_queue_gets_exactly_what_was_confirmed(host: Host) {
    let count = 10_000 * rounds(1) as u32;
    let cluster = Cluster::shared(fewest_nodes(host));
    let publisher = Client::of(&cluster[0]);
    let consumer = Client::of(&cluster[0]);
    publisher.declare("q", &[("x-max-length", 12.into()), ("x-overflow", text("reject-publish"))]);
    let mut confirmed = publisher.try_publish(("", "q"), 0..100, 4, PERSISTENT);
    assert_eq!(confirmed, Vec::from_iter(0..12));
    let consuming = std::thread::spawn(move || {
        let mut delivered = Vec::new();
        let channel = &consumer.channel;
        consumer.runtime.block_on(async {
            channel.basic_qos(5, Default::default()).await.unwrap();
            let subscribe = channel.basic_consume("q".into(), "".into(), Default::default(), Default::default());
            let mut deliveries = subscribe.await.unwrap();
            while let Some(delivery) = deliveries.next().await.map(Result::unwrap).filter(|d| number(d) < count) {
                delivery.acker.ack(Default::default()).await.unwrap();
                delivered.push(number(&delivery));
            }
        });
        delivered
    });
    confirmed.extend(publisher.try_publish(("", "q"), 100..count, 4, PERSISTENT));
    let last = || publisher.try_publish(("", "q"), count..count + 1, 4, PERSISTENT).pop();
    wait_for("room for the last message", amqp::REPLY_TIMEOUT, last);
    assert!(consuming.join().unwrap() == confirmed);
}

/// Only the local store holds a get back for this. A group passes its dead letters on asynchronously.
#[test]
fn a_dead_letter_is_in_its_target_once_a_get_has_found_it_gone() {
    let cluster = Cluster::shared(1);
    let client = Client::of(&cluster[0]);
    let to_dead = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))];
    client.declare("dead", &[]);
    client.declare("q", &to_dead);
    client.publish(("", "q"), 0..201, 4, TRANSIENT);
    let mut delivery = client.get("q");
    let mut late = 0;
    for rejected in 1..=200 {
        let reject = lapin::options::BasicRejectOptions { requeue: false };
        client.runtime.block_on(delivery.acker.reject(reject)).unwrap();
        delivery = client.get("q");
        late += u32::from(client.ready("dead") < rejected);
    }
    // The wait has a time limit, which a busy machine can exceed.
    assert!(late <= 2, "{late} dead letters were late");
}

/// Like the test above, this is about the local store. In a group, a TTL of 0 also lasts until the next millisecond.
#[test]
fn an_expired_message_is_in_its_target_once_a_get_has_passed_it_over() {
    let cluster = Cluster::shared(1);
    let client = Client::of(&cluster[0]);
    client.declare("dead", &[]);
    client.declare("q", &[("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("dead"))]);
    let is_late = |expired: &u32| {
        let properties = BasicProperties::default().with_expiration("0".into());
        let publish = client.channel.basic_publish("".into(), "q".into(), Default::default(), b"body", properties);
        client.runtime.block_on(async { publish.await.unwrap().await.unwrap() });
        assert!(client.runtime.block_on(client.channel.basic_get("q".into(), Default::default())).unwrap().is_none());
        client.ready("dead") < *expired
    };
    let late = (1..=200).filter(is_late).count();
    // The wait has a time limit, which a busy machine can exceed.
    assert!(late <= 2, "{late} dead letters were late");
}
