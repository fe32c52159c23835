//! Virtual hosts, permissions, policies, exchanges and queue placement, as clients see them.

use std::time::Duration;

use futures_util::StreamExt as _;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Connection, ConnectionProperties};
use serde_json::Value;
use warren_cluster_tests::{Cluster, Host, Node, Program, Setup, amqp, on_both_hosts, runtime};

/// A new virtual host, and a channel in it.
struct Vhost<'a> {
    node: &'a Node,
    name: &'a str,
    channel: Channel,
    connection: Connection,
}

impl<'a> Vhost<'a> {
    async fn new(node: &'a Node, name: &'a str, queue_type: &str) -> Self {
        node.ctl_ok(&["add_vhost", name, "--default-queue-type", queue_type]);
        node.ctl_ok(&["set_permissions", "-p", name, "guest", ".*", ".*", ".*"]);
        let uri = format!("amqp://guest:guest@127.0.0.1:{}/{name}", node.amqp_port());
        let connection = Connection::connect(&uri, ConnectionProperties::default()).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.confirm_select(Default::default()).await.unwrap();
        Vhost { node, name, channel, connection }
    }

    fn ctl(&self, arguments: &[&str]) {
        self.node.ctl_ok(&[arguments, &["-p", self.name]].concat());
    }

    /// One column of `list_queues`, ordered by queue name.
    fn column(&self, column: &str) -> Vec<Value> {
        let mut rows = self.node.ctl_rows(&["list_queues", "-p", self.name, "name", column]).unwrap();
        rows.sort_by_key(|row| row["name"].to_string());
        rows.iter().map(|row| row[column].clone()).collect()
    }

    async fn declare(&self, queue: &str, argument: Option<(&str, AMQPValue)>) -> lapin::Result<lapin::Queue> {
        amqp::try_declare(&self.channel, queue, argument.as_slice()).await
    }

    /// How many of twelve messages a new queue keeps.
    async fn capacity(&self, queue: &str, max_length: Option<i32>) -> u32 {
        self.declare(queue, max_length.map(|limit| ("x-max-length", AMQPValue::LongInt(limit)))).await.unwrap();
        for _ in 0..12 {
            amqp::publish(&self.channel, queue, b"m", amqp::REPLY_TIMEOUT).await.unwrap();
        }
        amqp::ready(&self.channel, queue).await.unwrap()
    }
}

#[test]
fn the_broker_model_holds_on_three_nodes() {
    let cluster = Cluster::start(3);
    let node = &cluster[0];
    runtime().block_on(async {
        the_lowest_length_limit_counts(Vhost::new(node, "limits", "quorum").await).await;
        the_default_type_applies_where_it_fits(Vhost::new(node, "default", "quorum").await).await;
        a_passive_declare_needs_no_configure_permission(Vhost::new(node, "passive", "classic").await).await;
        a_policy_with_an_unsupported_key_is_skipped(Vhost::new(node, "keys", "classic").await).await;
        deleting_a_vhost_closes_its_connections(Vhost::new(node, "deleted", "classic").await).await;
    });
    Program::python("routing/exchanges.py").arg("--ports", cluster.ports()).pass();
}

async fn the_lowest_length_limit_counts(v: Vhost<'_>) {
    v.ctl(&["set_policy", "p", ".*", r#"{"max-length": 10}"#]);
    v.ctl(&["set_operator_policy", "o", ".*", r#"{"max-length": 5}"#]);
    assert_eq!(v.capacity("operator", None).await, 5);
    v.ctl(&["clear_operator_policy", "o"]);
    assert_eq!(v.capacity("policy", None).await, 10);
    assert_eq!(v.capacity("argument", Some(3)).await, 3);
}

async fn the_default_type_applies_where_it_fits(v: Vhost<'_>) {
    for (queue, exclusive, auto_delete) in [("a", false, false), ("b", true, false), ("c", false, true)] {
        let options = QueueDeclareOptions { exclusive, auto_delete, ..QueueDeclareOptions::durable() };
        v.channel.queue_declare(queue.into(), options, FieldTable::default()).await.unwrap();
        assert_eq!(amqp::ready(&v.channel, queue).await.unwrap(), 0);
    }
    assert_eq!(v.column("type"), ["quorum", "classic", "classic"]);
}

async fn a_passive_declare_needs_no_configure_permission(v: Vhost<'_>) {
    v.declare("q", None).await.unwrap();
    v.ctl(&["set_permissions", "guest", "", ".*", ".*"]);
    assert_eq!(amqp::ready(&v.channel, "q").await.unwrap(), 0);
    let refused = v.declare("q", None).await.unwrap_err();
    assert!(refused.to_string().contains("ACCESS_REFUSED"), "{refused}");
}

async fn a_policy_with_an_unsupported_key_is_skipped(v: Vhost<'_>) {
    v.declare("q", None).await.unwrap();
    v.ctl(&["set_policy", "--priority", "2", "mixed", ".*", r#"{"message-ttl": 1000, "max-age": "1D"}"#]);
    v.ctl(&["set_policy", "--priority", "1", "pure", ".*", r#"{"message-ttl": 2000}"#]);
    assert_eq!(v.column("policy"), ["pure"]);
}

async fn deleting_a_vhost_closes_its_connections(v: Vhost<'_>) {
    v.declare("q", None).await.unwrap();
    let mut events = v.connection.events_listener();
    v.node.ctl_ok(&["delete_vhost", v.name]);
    let error = loop {
        if let lapin::Event::Error(error) =
            tokio::time::timeout(Duration::from_secs(60), events.next()).await.unwrap().unwrap()
        {
            break error;
        }
    };
    assert!(error.to_string().contains("CONNECTION_FORCED"), "{error}");
    assert!(Vhost::new(v.node, v.name, "classic").await.column("type").is_empty());
}

on_both_hosts!(balanced_classic_queues_spread_evenly);

fn balanced_classic_queues_spread_evenly(host: Host) {
    let cluster = Setup::new().host(host).start(3);
    amqp::with_channel(&cluster[0], async |channel| {
        let balanced = [("x-queue-leader-locator", amqp::text("balanced"))];
        for n in 0..30 {
            amqp::declare(&channel, &format!("q{n}"), "classic", &balanced).await;
        }
    });

    cluster.await_metadata();
    for node in cluster.iter() {
        assert_eq!(node.ctl_rows(&["list_queues", "--local", "name"]).unwrap().len(), 10);
    }
}
