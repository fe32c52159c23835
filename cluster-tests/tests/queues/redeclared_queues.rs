//! Publishes on a node that has not heard yet that their queue was deleted and declared again.

use lapin::options::BasicPublishOptions;
use lapin::{Channel, Confirmation, PublisherConfirm};
use warren_cluster_tests::{Cluster, Host, Node, Setup, amqp, on_both_hosts, runtime, wait_for};
use warren_jepsen::client::meta_kv::MetaKv;
use warren_proto::test_service::{FailpointRequest, GroupsRequest};

async fn service(node: &Node) -> MetaKv {
    MetaKv::connect(node.peer_address(), node.secret()).await.unwrap()
}

/// The metadata's leader and one of its followers.
async fn leader_and_follower(cluster: &Cluster) -> (&Node, &Node) {
    for (index, node) in cluster.iter().enumerate() {
        let groups = service(node).await.groups(GroupsRequest { digest: false }).await.unwrap().groups;
        if groups.iter().any(|group| group.name == "metadata" && group.role == "leader") {
            return (node, &cluster[(index + 1) % 3]);
        }
    }
    panic!("the metadata has no leader");
}

/// Sets what the node does before it writes to its logs. While it pauses, its metadata may lag.
async fn before_writing(node: &Node, action: &str) {
    let request = FailpointRequest { name: "wal.append".to_owned(), action: action.to_owned() };
    service(node).await.failpoint(request).await.unwrap();
}

async fn delete(channel: &Channel, queue: &str) {
    channel.queue_delete(queue.into(), Default::default()).await.unwrap();
}

async fn outcome(confirm: PublisherConfirm) -> Confirmation {
    tokio::time::timeout(amqp::REPLY_TIMEOUT, confirm).await.unwrap().unwrap()
}

on_both_hosts!(a_publish_for_a_deleted_queue_is_routed_again);
fn a_publish_for_a_deleted_queue_is_routed_again(host: Host) {
    // Otherwise a reachable node hears of the deletion, and catches up before it routes.
    let cluster = Setup::new().host(host).tested().line("metadata_store.visibility_wait = 0").start(3);
    runtime().block_on(async {
        let (current, lagging) = leader_and_follower(&cluster).await;
        let (_admin, admin) = amqp::confirm_channel(current).await.unwrap();
        let (connection, publisher) = amqp::confirm_channel(lagging).await.unwrap();
        let transactional = connection.create_channel().await.unwrap();
        transactional.tx_select().await.unwrap();
        let kinds = ["classic", "quorum", "stream"];
        for (queue, kind) in kinds.into_iter().zip(kinds).chain([("transaction", "classic"), ("gone", "classic")]) {
            amqp::declare(&admin, queue, kind, &[]).await;
            amqp::ready(&publisher, queue).await.unwrap();
            assert!(outcome(amqp::publish_for_confirm(&publisher, queue, b"old").await.unwrap()).await.is_ack());
        }

        before_writing(lagging, "pause").await;
        for (queue, kind) in kinds.into_iter().zip(kinds).chain([("transaction", "classic")]) {
            delete(&admin, queue).await;
            amqp::declare(&admin, queue, kind, &[]).await;
        }
        delete(&admin, "gone").await;
        let mut confirms = Vec::new();
        for queue in kinds {
            for body in [b"1", b"2"] {
                confirms.push(amqp::publish_for_confirm(&publisher, queue, body).await.unwrap());
            }
        }
        let mandatory = BasicPublishOptions { mandatory: true, ..Default::default() };
        let returned = publisher.basic_publish("".into(), "gone".into(), mandatory, b"m", Default::default());
        let returned = returned.await.unwrap();
        drop(amqp::publish_for_confirm(&transactional, "transaction", b"t").await.unwrap());
        // Their replies show that the publishes are routed.
        for channel in [&publisher, &transactional] {
            channel.basic_qos(1, Default::default()).await.unwrap();
        }
        before_writing(lagging, "").await;

        transactional.tx_commit().await.unwrap();
        let mut returns = 0;
        for confirm in confirms.into_iter().chain([returned]) {
            let Confirmation::Ack(returned) = outcome(confirm).await else { panic!("a publish was rejected") };
            returns += usize::from(returned.is_some());
        }
        assert_eq!(returns, 1);
        for queue in ["classic", "quorum"] {
            assert_eq!(amqp::drain(&admin, queue).await.unwrap(), [b"1", b"2"], "{queue}");
        }
        assert_eq!(amqp::ready(&admin, "stream").await.unwrap(), 2);
        assert_eq!(amqp::drain(&admin, "transaction").await.unwrap(), [b"t"]);

        a_successor_of_another_name_gets_messages_in_order(current, lagging).await;
        a_resumed_node_confirms_nothing_into_its_deleted_queue(current, lagging).await;
    });
}

async fn a_successor_of_another_name_gets_messages_in_order(current: &Node, lagging: &Node) {
    let (_admin, admin) = amqp::confirm_channel(current).await.unwrap();
    let (_publisher, publisher) = amqp::confirm_channel(lagging).await.unwrap();
    let bind = async |channel: &Channel, queue: &str| {
        let binding =
            channel.queue_bind(queue.into(), "amq.fanout".into(), "".into(), Default::default(), Default::default());
        binding.await.unwrap();
    };
    amqp::declare(&admin, "blue", "classic", &[]).await;
    bind(&publisher, "blue").await;

    before_writing(lagging, "pause").await;
    delete(&admin, "blue").await;
    amqp::declare(&admin, "green", "classic", &[]).await;
    bind(&admin, "green").await;
    let mut confirms = Vec::new();
    let mut publish = async |number: u8| {
        let body = [number];
        let mandatory = BasicPublishOptions { mandatory: true, ..Default::default() };
        let sent = publisher.basic_publish("amq.fanout".into(), "".into(), mandatory, &body, Default::default());
        confirms.push(sent.await.unwrap());
        publisher.basic_qos(1, Default::default()).await.unwrap();
    };
    publish(0).await;
    tokio::join!(before_writing(lagging, ""), async {
        for number in 1..=u8::MAX {
            publish(number).await;
        }
    });
    // Any message is returned if its node has applied the delete and not yet the bind. All others must arrive.
    let mut returns = 0;
    for confirm in confirms {
        let Confirmation::Ack(returned) = outcome(confirm).await else { panic!("a publish was rejected") };
        returns += usize::from(returned.is_some());
    }
    let numbers: Vec<u8> = amqp::drain(&admin, "green").await.unwrap().iter().map(|body| body[0]).collect();
    assert!(numbers.len() + returns == 256 && numbers.is_sorted_by(|a, b| a < b), "{returns} returned, {numbers:?}");
}

async fn a_resumed_node_confirms_nothing_into_its_deleted_queue(other: &Node, home: &Node) {
    let (_admin, admin) = amqp::confirm_channel(other).await.unwrap();
    let (_publisher, publisher) = amqp::confirm_channel(home).await.unwrap();
    amqp::declare(&publisher, "moved", "classic", &[]).await;
    before_writing(home, "pause").await;
    home.suspend();
    wait_for("the node to be seen as down", amqp::REPLY_TIMEOUT, || {
        let rows = other.ctl_rows(&["cluster_status"])?;
        (rows.first()?["running_nodes"].as_array()?.len() == 2).then_some(())
    });
    delete(&admin, "moved").await;
    amqp::declare(&admin, "moved", "classic", &[]).await;
    let confirm = amqp::publish_for_confirm(&publisher, "moved", b"m").await.unwrap();
    home.resume();
    publisher.basic_qos(1, Default::default()).await.unwrap();
    before_writing(home, "").await;
    assert!(outcome(confirm).await.is_ack());
    assert_eq!(amqp::drain(&admin, "moved").await.unwrap(), [b"m"]);
}
