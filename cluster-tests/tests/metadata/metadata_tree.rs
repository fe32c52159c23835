//! Operators look at the metadata tree as each node has it; nobody sees what a password is hashed to.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use lapin::ExchangeKind;
use lapin::options::{BasicPublishOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use serde_json::Value;
use warren_cluster_tests::{Cluster, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

#[test]
fn the_tree_is_shown_on_every_node_without_hashes_of_passwords() {
    let cluster = Cluster::shared(3);
    cluster[0].ctl_ok(&["add_vhost", "pro/d", "--description", "for orders"]);
    cluster[0].ctl_ok(&["add_user", "alice", "s3cret"]);
    cluster[0].ctl_ok(&["set_permissions", "-p", "pro/d", "alice", ".*", ".*", ".*"]);
    for node in cluster.iter() {
        wait_for("every node to have the permission", SOON, || {
            let listed = node.ctl_ok(&["metadata", "list", ":vhosts/*/:user_permissions/alice"]);
            (listed == "/:warren/:vhosts/pro%2Fd/:user_permissions/alice [permission]\n").then_some(())
        });
        let vhost: Value = serde_json::from_str(&node.ctl_ok(&["metadata", "get", ":vhosts/pro%2Fd"])).unwrap();
        assert_eq!((&vhost["record"], &vhost["fields"]["description"]), (&"virtual host".into(), &"for orders".into()));
        assert_eq!(vhost["children"], serde_json::json!([":exchanges", ":user_permissions"]));
        let user: Value = serde_json::from_str(&node.ctl_ok(&["metadata", "get", "/:warren/:users/alice"])).unwrap();
        assert!(user["fields"].get("password_hash").is_none() && user.get("payload").is_none(), "{user}");
        let tree = node.ctl_ok(&["metadata", "tree"]);
        assert!(tree.starts_with("/:warren\n") && tree.contains("\n        amq.topic [exchange]\n"), "{tree}");
    }
    let as_json =
        |action: &str| cluster[0].ctl_rows(&["metadata", action, ":vhosts/pro%2Fd/:user_permissions"]).unwrap();
    let path = "/:warren/:vhosts/pro%2Fd/:user_permissions/alice";
    let permission = serde_json::json!({"path": path, "record": "permission", "child_list_length": 0});
    assert!(as_json("list").contains(&permission) && as_json("tree").contains(&permission));
    let exchange = cluster[0].ctl_ok(&["metadata", "get", ":vhosts/pro%2Fd/:exchanges/amq.topic"]);
    let exchange: Value = serde_json::from_str(&exchange).unwrap();
    assert!(exchange["fields"]["arguments"].is_string() && exchange["readable"]["arguments"].is_object(), "{exchange}");
    // An export has a line for each node and one that says what it is.
    let export = cluster[1].ctl_ok(&["metadata", "export"]);
    let mut lines = export.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    let head = lines.next().unwrap();
    assert_eq!(head["format"], "warren-metadata");
    let nodes: Vec<Value> = lines.collect();
    assert_eq!(Some(nodes.len() as u64), head["nodes"].as_u64());
    let user = nodes.iter().find(|node| node["path"] == "/:warren/:users/alice").unwrap();
    assert!(user.get("payload").is_none());
    // What is wrong is said with RabbitMQ's exit codes.
    let exit = |arguments: &[&str]| {
        let output = cluster[2].ctl(arguments);
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (code, text) = exit(&["metadata", "get", ":vhosts/none"]);
    assert!(code == 65 && text.contains("does not exist"), "{code} {text}");
    let (code, text) = exit(&["metadata", "get", ":vhosts/*"]);
    assert!(code == 65 && text.contains("possibly_matching_many_nodes"), "{code} {text}");
    let (code, text) = exit(&["metadata", "get", ":vhosts/*/.."]);
    assert!(code == 65 && text.contains("condition_targets_parent"), "{code} {text}");
    let (code, text) = exit(&["metadata", "drop", ":vhosts"]);
    assert!(code == 65 && text.contains("unknown action"), "{code} {text}");
    assert_eq!(exit(&["metadata"]).0, 64);
}

#[test]
fn changes_are_told_to_who_watches_them_on_any_node() {
    let cluster = Cluster::start(3);
    let mut watching = cluster[2].start_ctl(&["metadata", "watch", ":vhosts/*"]);
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut next = || serde_json::from_str::<Value>(&lines.next().expect("another line").unwrap()).unwrap();
    let start = next()["revision"].as_u64().unwrap();
    cluster[0].ctl_ok(&["add_vhost", "orders"]);
    cluster[0].ctl_ok(&["add_user", "nobody", "is_told"]);
    cluster.await_metadata();
    cluster[1].ctl_ok(&["update_vhost_metadata", "orders", "--description", "of all shops"]);
    cluster[1].ctl_ok(&["delete_vhost", "orders"]);
    for what in ["created", "changed", "deleted"] {
        let change = next();
        let told = ["change", "path", "record"].map(|field| change[field].as_str().unwrap_or_default().to_owned());
        assert_eq!(told, [what, "/:warren/:vhosts/orders", "virtual host"]);
    }
    watching.kill().unwrap();
    watching.wait().unwrap();

    let mut resumed = cluster[2].start_ctl(&["metadata", "watch", ":users/*", "--from", &start.to_string()]);
    let lines = BufReader::new(resumed.stdout.take().unwrap()).lines().take(2);
    let lines: Vec<Value> = lines.map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
    resumed.kill().unwrap();
    resumed.wait().unwrap();
    assert_eq!((&lines[0]["revision"], &lines[1]["path"]), (&start.into(), &"/:warren/:users/nobody".into()));

    let too_late = cluster[2].ctl(&["metadata", "watch", "--from", "1"]);
    assert!(too_late.status.code() == Some(69) && String::from_utf8_lossy(&too_late.stderr).contains("compacted"));
    assert_eq!(cluster[2].ctl(&["metadata", "list", "--from", "1"]).status.code(), Some(64));
}

#[test]
fn names_of_every_kind_survive_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3);
    // 250 bytes in UTF-8, with what separates and escapes in paths.
    let queue = format!("{}/%2F:*.#", "\u{1f430}".repeat(60)) + "ü";
    assert_eq!(queue.len(), 250);
    let exchange = "orders/eu/%";
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
        channel.exchange_declare(exchange.into(), ExchangeKind::Direct, durable, FieldTable::default()).await.unwrap();
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(queue.as_str().into(), durable, FieldTable::default()).await.unwrap();
        for key in ["", "a/b"] {
            let bind = QueueBindOptions::default();
            channel
                .queue_bind(queue.as_str().into(), exchange.into(), key.into(), bind, FieldTable::default())
                .await
                .unwrap();
        }
    });
    cluster.flush();
    for node in cluster.iter() {
        let rows = node.ctl_rows(&["list_bindings", "source_name", "destination_name", "routing_key"]).unwrap();
        let mut keys: Vec<&str> = rows
            .iter()
            .filter(|row| row["source_name"] == exchange && row["destination_name"] == queue.as_str())
            .filter_map(|row| row["routing_key"].as_str())
            .collect();
        keys.sort_unstable();
        assert_eq!(keys, ["", "a/b"], "on {}", node.name());
    }
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        for key in ["", "a/b"] {
            let publish = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
            let confirmed = channel.basic_publish(exchange.into(), key.into(), publish, b"x", Default::default());
            assert!(confirmed.await.unwrap().await.unwrap().is_ack());
        }
        assert_eq!(amqp::drain(&channel, &queue).await.unwrap().len(), 2);
    });
}
