//! Channels and connections: transactions, request order, back-pressure, teardown and changes to what is open.

#[macro_use]
mod client;

use std::io::{ErrorKind, Read as _};
use std::net::Shutdown;
use std::time::Duration;

use client::{Client, TIMEOUT, name};
use warren_cluster_tests::{Cluster, Host, Node, Program, Setup, Stop, on_both_hosts, wait_for};
use warren_proto::amqp091::*;

use crate::queues::hosts::fewest_nodes;

const KINDS: [&str; 2] = ["classic", "quorum"];

fn guest(node: &Node) -> Client {
    Client::connect(node, "guest")
}

fn add_user(node: &Node, user: &str) {
    node.ctl_ok(&["add_user", user, user]);
    node.ctl_ok(&["set_permissions", user, ".*", ".*", ".*"]);
}

on_both_hosts!(transactions_commit_and_roll_back_on_both_queue_types);
fn transactions_commit_and_roll_back_on_both_queue_types(host: Host) {
    let cluster = Setup::new().line("max_transaction_size = 8MiB").start(fewest_nodes(host).max(2));
    Program::python("amqp091/transactions.py").arg("--ports", cluster.ports()).pass();
}

#[test]
fn requests_stay_behind_publishes_and_requeues_during_an_election() {
    let mut cluster = Cluster::start(3);
    let queues = ["get", "purge", "declare", "delete", "commit", "requeue"];
    let [mut get, mut purge, mut declare, mut delete, mut commit, mut requeue] = queues.map(|queue| {
        guest(&cluster[0]).declare(queue, "quorum");
        let mut client = guest(&cluster[1]);
        client.publish(queue, 1, 1);
        expect!(client.send(BasicGet { queue: name(queue), ..Default::default() }), BasicGetOk);
        client
    });
    expect!(commit.send(TxSelect::default()), TxSelectOk);
    cluster[0].stop(Stop::Kill);

    for (client, queue) in [&mut get, &mut purge, &mut declare, &mut delete, &mut commit].into_iter().zip(queues) {
        client.publish(queue, 5, 1);
    }
    get.send(BasicGet { queue: name("get"), ..Default::default() });
    purge.send(QueuePurge { queue: name("purge"), ..Default::default() }).publish("purge", 2, 1);
    declare.send(QueueDeclare { queue: name("declare"), passive: true, ..Default::default() });
    delete.send(QueueDelete { queue: name("delete"), ..Default::default() });
    commit.send(TxCommit::default());
    requeue.send(BasicReject { delivery_tag: 1, requeue: true });
    requeue.send(BasicGet { queue: name("requeue"), ..Default::default() });

    assert_eq!(expect!(get, BasicGetOk).message_count, 4);
    assert_eq!(expect!(purge, QueuePurgeOk).message_count, 5);
    assert_eq!(purge.stats("purge").message_count, 2);
    assert_eq!(expect!(declare, QueueDeclareOk).message_count, 5);
    assert_eq!(expect!(delete, QueueDeleteOk).message_count, 5);
    expect!(commit, TxCommitOk);
    assert_eq!(guest(&cluster[2]).stats("commit").message_count, 5);
    assert!(expect!(requeue, BasicGetOk).redelivered);
}

/// A consumer that has been sent more than its socket holds.
fn stalled_consumer(node: &Node, user: &str, queue: &str) -> Client {
    let mut client = Client::connect(node, user);
    client.qos(200, false);
    client.consume(queue);
    let port = client.socket.local_addr().unwrap().port();
    wait_for("the output to back up", TIMEOUT, || {
        let rows = node.ctl_rows(&["list_connections", "peer_port", "send_pend"])?;
        rows.iter().any(|row| row["peer_port"] == port && row["send_pend"].as_u64() >= Some(1 << 20)).then_some(())
    });
    client
}

fn fill(node: &Node, queue: &str, kind: &str) {
    let mut client = guest(node);
    client.declare(queue, kind);
    client.publish(queue, 200, 100_000);
    assert_eq!(client.stats(queue).message_count, 200);
}

on_both_hosts!(a_client_that_does_not_read_can_still_publish_and_make_requests);
fn a_client_that_does_not_read_can_still_publish_and_make_requests(host: Host) {
    let cluster = Cluster::shared(fewest_nodes(host));
    for kind in KINDS {
        let mut observer = guest(&cluster[0]);
        let output = format!("{kind}-output");
        observer.declare(&output, kind);
        fill(&cluster[0], kind, kind);
        let mut client = stalled_consumer(&cluster[0], "guest", kind);
        client.publish(&output, 1, 1);
        client.send(QueuePurge { queue: name(&output), nowait: true, ..Default::default() });
        client.publish(&output, 200, 100_000);
        wait_for("every publish", TIMEOUT, || (observer.stats(&output).message_count == 200).then_some(()));
        client.deliveries(200);
    }
}

#[test]
fn an_operator_can_close_a_client_that_does_not_read() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    add_user(node, "app");
    fill(node, "work", "quorum");
    let commands: [(&str, &[&str]); 3] =
        [("app", &["close_all_connections", "bye"]), ("app", &["delete_user", "app"]), ("guest", &["drain"])];
    let clients = commands.map(|(user, command)| {
        let client = stalled_consumer(node, user, "work");
        node.ctl_ok(command);
        wait_for("no connections", TIMEOUT, || node.ctl_rows(&["list_connections"]).filter(Vec::is_empty));
        assert_eq!(node.ctl_rows(&["list_queues", "messages_ready"]).unwrap()[0]["messages_ready"], 200);
        client
    });
    for client in clients {
        let error = wait_for("a reset", TIMEOUT, || client.socket.take_error().unwrap());
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

on_both_hosts!(teardown_succeeds_whatever_became_of_the_queue);
fn teardown_succeeds_whatever_became_of_the_queue(host: Host) {
    let mut cluster = Setup::new().host(host).start(3);
    let mut home = guest(&cluster[0]);
    let mut other = guest(&cluster[2]);
    let mut client = guest(&cluster[1]);
    for kind in KINDS {
        for _ in 0..10 {
            home.declare("raced", kind);
            client.consume("raced");
            let delete = QueueDelete { queue: name("raced"), if_empty: kind == "classic", ..Default::default() };
            home.send(delete.clone());
            other.send(delete);
            match client.cancel("raced").read() {
                Method::BasicCancel(_) => drop(expect!(client, BasicCancelOk)),
                reply => assert!(matches!(reply, Method::BasicCancelOk(_)), "{reply:?}"),
            }
            expect!(home, QueueDeleteOk);
            expect!(other, QueueDeleteOk);
        }
        home.declare(kind, kind);
        let cancel = BasicCancel { consumer_tag: name(kind), nowait: false };
        for end in [Method::from(cancel), ChannelClose::default().into(), ConnectionClose::default().into()] {
            let mut leaving = guest(&cluster[1]);
            let (class, id) = end.ids();
            leaving.consume(kind);
            assert_eq!(leaving.send(end).read().ids(), (class, id + 1));
            assert_eq!(home.stats(kind).consumer_count, 0, "the queue knows before the client does");
        }
        client.consume(kind);
    }

    cluster[0].stop(Stop::Kill);
    cluster[2].stop(Stop::Kill);
    for tag in ["classic", "quorum", "quorum"] {
        expect!(client.cancel(tag), BasicCancelOk);
    }
    cluster.start_all();
    for kind in KINDS {
        client.publish(kind, 1, 1);
        assert_eq!(client.stats(kind).consumer_count, 0, "the cancel arrives in the end");
    }
}

#[test]
fn a_client_that_closes_its_connection_closes_the_socket_first() {
    let cluster = Cluster::shared(1);
    let mut client = guest(&cluster[0]);
    expect!(client.send(ConnectionClose::default()), ConnectionCloseOk);
    client.socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    assert_eq!(client.socket.read(&mut [0]).map_err(|e| e.kind()), Err(ErrorKind::WouldBlock));
    client.socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.socket.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.socket.read(&mut [0]).unwrap(), 0);
}

on_both_hosts!(changes_reach_open_channels);
fn changes_reach_open_channels(host: Host) {
    let cluster = Cluster::shared(fewest_nodes(host));
    let node = &cluster[0];
    add_user(node, "app");
    global_prefetch_changes(node);
    tags_change(node);
    limits_change(node);
    permissions_change(node);
}

fn global_prefetch_changes(node: &Node) {
    let mut client = guest(node);
    client.declare("tasks", "classic");
    client.publish("tasks", 5000, 1);
    client.qos(1, true);
    client.consume("tasks");
    client.deliveries(1);
    client.qos(3, true);
    client.deliveries(2);
    assert_eq!(client.stats("tasks").message_count, 4997);
    client.qos(1, true);
    client.send(BasicAck { delivery_tag: 3, multiple: true }).deliveries(1);
    assert_eq!(client.stats("tasks").message_count, 4996);
    client.qos(0, true);
    client.deliveries(4996);
}

fn tags_change(node: &Node) {
    let mut client = Client::connect(node, "app");
    client.declare("signed", "classic");
    let as_other = Properties { user_id: Some(name("other")), ..Properties::default() };
    node.ctl_ok(&["set_user_tags", "app", "impersonator"]);
    client.publish_with("signed", 3, 1, &as_other);
    assert_eq!(client.stats("signed").message_count, 3);
    node.ctl_ok(&["set_user_tags", "app", "monitoring"]);
    client.publish_with("signed", 1, 1, &as_other);
    assert_eq!(expect!(client, ChannelClose).reply_code, 406);
}

fn limits_change(node: &Node) {
    let mut client = Client::connect(node, "app");
    node.ctl_ok(&["set_user_limits", "app", r#"{"max-channels": 0}"#]);
    expect!(client.send(ChannelClose::default()), ChannelCloseOk);
    assert_eq!(expect!(client.send(ChannelOpen::default()), ConnectionClose).reply_code, 530);
    node.ctl_ok(&["clear_user_limits", "app", "all"]);
}

fn permissions_change(node: &Node) {
    let mut client = Client::connect(node, "app");
    let mut admin = guest(node);
    for queue in ["kept", "revoked"] {
        client.declare(queue, "classic");
        client.consume(queue);
    }
    client.publish("kept", 3, 1);
    client.deliveries(3);
    node.ctl_ok(&["set_permissions", "app", ".*", "^$", "^kept$"]);
    admin.publish("revoked", 1, 1);
    admin.publish("kept", 1, 1);
    assert_eq!(expect!(client, BasicCancel).consumer_tag, name("revoked"));
    assert_eq!(expect!(client, BasicDeliver).consumer_tag, name("kept"));
    assert_eq!(client.stats("revoked").message_count, 1);
    client.publish("kept", 1, 1);
    assert_eq!(expect!(client, ChannelClose).reply_code, 403);
}
