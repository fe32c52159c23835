//! What one client has declared, as others see it.

use std::time::Duration;

use lapin::options::{
    BasicConsumeOptions, BasicGetOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{Channel, ExchangeKind};
use warren_cluster_tests::{Cluster, Node, PortBlock, Program, Setup, Stop, amqp, rounds, runtime, scaled, wait_for};
use warren_jepsen::client::meta_kv::MetaKv;
use warren_proto::test_service::{FailpointRequest, GroupsRequest};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_binding_routes_on_every_node_once_it_gets_a_reply() {
    let mut cluster = Cluster::start(3);
    Program::python("visible.py").arg("--ports", cluster.ports()).arg("--rounds", 100 * rounds(1)).pass();
    // Nobody waits for a node that is down.
    cluster[1].stop(Stop::Kill);
    wait_for("the node to be seen as down", SOON, || {
        let rows = cluster[0].ctl_rows(&["cluster_status"])?;
        (rows.first()?["running_nodes"].as_array()?.len() == 2).then_some(())
    });
    Program::python("visible.py").arg("--ports", cluster.ports()).arg("--rounds", scaled(50, 200)).pass();
}

async fn service(node: &Node) -> MetaKv {
    MetaKv::connect(node.peer_address(), node.secret()).await.expect("the peer port takes connections")
}

/// The indexes of two nodes that follow the metadata's leader.
async fn followers(cluster: &Cluster) -> Vec<usize> {
    let mut found = Vec::new();
    for (index, node) in cluster.iter().enumerate() {
        let groups =
            service(node).await.groups(GroupsRequest { digest: false }).await.expect("the node answers").groups;
        if groups.iter().any(|group| group.name == "metadata" && group.role == "follower") {
            found.push(index);
        }
    }
    found
}

async fn declare(channel: &Channel, queue: &str, passive: bool) -> lapin::Result<lapin::Queue> {
    let options = QueueDeclareOptions { passive, ..QueueDeclareOptions::durable() };
    channel.queue_declare(queue.into(), options, FieldTable::default()).await
}

#[test]
fn what_a_node_has_not_heard_of_yet_is_looked_for_again() {
    // Nobody waits for the node that is behind.
    let cluster = Setup::new().tested().line("metadata_store.visibility_wait = 0").start(3);
    runtime().block_on(async {
        let followers = followers(&cluster).await;
        let [quick, slow] = followers[..] else { panic!("two nodes follow: {followers:?}") };
        let mut failpoints = service(&cluster[slow]).await;
        let action = |action: &str| FailpointRequest { name: "meta.apply".to_owned(), action: action.to_owned() };
        failpoints.failpoint(action("sleep(100)")).await.expect("the failpoint is set");
        let (_one, near) = amqp::confirm_channel(&cluster[quick]).await.unwrap();
        let (_other, far) = amqp::confirm_channel(&cluster[slow]).await.unwrap();
        for round in 0..5 {
            let name = |what: &str| format!("{what}.{round}");
            declare(&near, &name("declared"), false).await.unwrap();
            declare(&far, &name("declared"), true).await.expect("a passive declaration finds it");
            declare(&near, &name("got"), false).await.unwrap();
            let got = far.basic_get(name("got").into(), BasicGetOptions::default()).await;
            assert!(got.expect("basic.get finds it").is_none());
            declare(&near, &name("consumed"), false).await.unwrap();
            let consume = BasicConsumeOptions::default();
            let consumer = far.basic_consume(name("consumed").into(), "".into(), consume, FieldTable::default());
            consumer.await.expect("basic.consume finds it");
            let exchange = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
            let kind = ExchangeKind::Fanout;
            near.exchange_declare(name("source").into(), kind, exchange, FieldTable::default()).await.unwrap();
            let queue = name("declared");
            let source = name("source");
            let bind = QueueBindOptions::default();
            let bound = far.queue_bind(queue.into(), source.into(), "".into(), bind, FieldTable::default());
            bound.await.expect("queue.bind finds the exchange");
        }
        failpoints.failpoint(action("")).await.expect("the failpoint is gone");
        let missing = declare(&far, "nobody.declared", true).await.expect_err("it is nowhere");
        assert!(missing.to_string().contains("nobody.declared"), "{missing}");
    });
}

#[test]
fn a_reply_waits_for_a_leader_that_applies_after_its_followers() {
    let cluster = Setup::new().tested().line("metadata_store.visibility_wait = 20000").start(3);
    runtime().block_on(async {
        let followers = followers(&cluster).await;
        let leader = (0..3).find(|node| !followers.contains(node)).expect("a node leads");
        let slow_disk = FailpointRequest { name: "wal.fsync".to_owned(), action: "sleep(200)".to_owned() };
        service(&cluster[leader]).await.failpoint(slow_disk).await.expect("the failpoint is set");
        let (_connection, channel) = amqp::confirm_channel(&cluster[followers[0]]).await.unwrap();
        for round in 0..5 {
            let name = format!("seen.{round}");
            let (options, arguments) = Default::default();
            channel.exchange_declare(name.as_str().into(), ExchangeKind::Fanout, options, arguments).await.unwrap();
            let listed = cluster[leader].ctl_rows(&["list_exchanges", "name"]).expect("the leader lists exchanges");
            assert!(listed.iter().any(|row| row["name"] == name), "{name} is missing on the leader");
        }
    });
}

#[test]
fn a_new_leader_that_is_behind_does_not_bring_back_a_cleared_limit() {
    let cluster = Setup::new().tested().line("metadata_store.visibility_wait = 0").start(3);
    runtime().block_on(async {
        let followers = followers(&cluster).await;
        let (quick, slow) = (&cluster[followers[0]], &cluster[followers[1]]);
        quick.ctl_ok(&["set_policy", "--apply-to", "queues", "short", "^jobs$", r#"{"max-length": 1}"#]);
        let (_connection, channel) = amqp::confirm_channel(quick).await.unwrap();
        amqp::declare_quorum(&channel, "jobs").await.unwrap();
        let (_other, far) = amqp::confirm_channel(slow).await.unwrap();
        declare(&far, "jobs", true).await.unwrap();

        let mut failpoints = service(slow).await;
        let action = |action: &str| FailpointRequest { name: "meta.apply".to_owned(), action: action.to_owned() };
        failpoints.failpoint(action("pause")).await.unwrap();
        quick.ctl_ok(&["clear_policy", "short"]);
        let fill = async {
            while amqp::ready(&channel, "jobs").await.unwrap() < 20 {
                amqp::publish_confirmed(&channel, "jobs", b"job").await;
            }
        };
        tokio::time::timeout(SOON, fill).await.expect("the limit is lifted");

        // The node that is behind still takes publishes.
        quick.ctl_ok(&["transfer_leadership", "jobs", slow.name()]);
        amqp::publish_confirmed(&far, "jobs", b"job").await;
        failpoints.failpoint(action("")).await.unwrap();
        assert_eq!(amqp::ready(&far, "jobs").await.unwrap(), 21);
    });
}

#[test]
fn every_protocol_waits_for_the_routes_of_a_node_that_is_behind() {
    let mut cluster = Setup::new().tested().http().shovels().lay_out(3);
    let claim = PortBlock::new();
    for index in 0..3 {
        cluster[index].configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", claim.amqp(index)));
        cluster[index].configure(|text| format!("{text}stomp.listeners.tcp.1 = 127.0.0.1:{}\n", claim.peer(index)));
    }
    cluster.start_all();

    let followers = runtime().block_on(async {
        let followers = followers(&cluster).await;
        let slow_disk = FailpointRequest { name: "wal.fsync".to_owned(), action: "sleep(300)".to_owned() };
        service(&cluster[followers[1]]).await.failpoint(slow_disk).await.expect("the failpoint is set");
        followers
    });
    crate::queues::gates::pass_package(&cluster, &claim, &followers, "gates", "behind");
}
