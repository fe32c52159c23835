//! A change that would lose messages is refused, whichever way it comes, and a boot repeats no change.

use std::time::Duration;

use lapin::options::{BasicCancelOptions, BasicConsumeOptions, BasicQosOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Host, Node, Setup, SharedCluster, Stop, amqp, on_both_hosts, wait_for};

const SOON: Duration = Duration::from_secs(60);

/// The smallest cluster that keeps its classic queues on `host` by default.
fn shared(host: Host) -> SharedCluster {
    Cluster::shared(match host {
        Host::Local => 1,
        Host::Group => 3,
    })
}

fn fill(node: &Node, queue: &str, kind: &str, count: usize) {
    amqp::with_channel(node, async |channel| {
        amqp::declare(&channel, queue, kind, &[]).await;
        amqp::publish_batch(&channel, queue, count).await;
    });
}

fn depth(node: &Node, queue: &str) -> u32 {
    amqp::with_channel(node, async |channel| amqp::ready(&channel, queue).await.unwrap())
}

/// The command fails and says all of `words`, and so does its dry run.
#[track_caller]
fn assert_refused(node: &Node, arguments: &[&str], words: &[&str]) {
    let [dry, real] = [&["--dry-run"][..], &[]].map(|option| node.ctl(&[arguments, option].concat()));
    assert!(!real.status.success() && dry.status == real.status, "{dry:?} {real:?}");
    for output in [dry, real] {
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(words.iter().all(|word| said.contains(word)), "{arguments:?}: {said}");
    }
}

fn policy(name: &str, pattern: &str, definition: Value) -> Value {
    json!({"vhost": "/", "name": name, "pattern": pattern, "definition": definition})
}

fn names(node: &Node, listing: &str, column: &str) -> Vec<Value> {
    node.ctl_rows(&[listing]).unwrap().iter().map(|row| row[column].clone()).collect()
}

on_both_hosts!(a_lower_limit_needs_force_by_every_way);

fn a_lower_limit_needs_force_by_every_way(host: Host) {
    let cluster = shared(host);
    let node = &cluster[0];
    let limit = r#"{"max-length": 4}"#;
    node.ctl_ok(&["set_policy", "cap", "^o", limit]);
    node.ctl_ok(&["set_policy", "roomy", "^o", r#"{"max-length": 50}"#, "--priority", "1"]);
    fill(node, "old", "classic", 10);
    fill(node, "orders", "quorum", 9);

    let file = cluster.directory().join("lower.json");
    let document = json!({"users": [{"name": "new"}], "policies": [policy("roomy", "^o", json!({"max-length": 4}))]});
    std::fs::write(&file, document.to_string()).unwrap();
    let parameter = json!({"pattern": "^o", "priority": 0, "definition": {"max-length": 4}}).to_string();
    for arguments in [
        &["set_policy", "higher", "^o", limit, "--priority", "2"][..],
        &["clear_policy", "roomy"],
        &["set_operator_policy", "cap", "^o", limit],
        &["set_parameter", "operator_policy", "cap", &parameter],
        &["import_definitions", file.to_str().unwrap()],
    ] {
        assert_refused(
            node,
            arguments,
            &["'old' in vhost '/': Would drop 6", "'orders' in vhost '/': Would drop 5", "--force"],
        );
        node.ctl_ok(&[arguments, &["--force", "--dry-run"]].concat());
    }
    assert_refused(
        node,
        &["set_operator_policy", "idle", "^o", r#"{"expires": 60000}"#],
        &["deleted with its messages"],
    );
    assert_eq!(names(node, "list_users", "user"), ["guest"]);

    node.ctl_ok(&["set_operator_policy", "keep", "^old", r#"{"protected-from-deletion": true}"#]);
    assert_refused(node, &["clear_policy", "roomy", "--force"], &["'keep' protects"]);
    assert_eq!([depth(node, "old"), depth(node, "orders")], [10, 9]);

    node.ctl_ok(&["clear_operator_policy", "keep"]);
    node.ctl_ok(&["clear_policy", "roomy", "--force"]);
    wait_for("the limit to apply", SOON, || ([depth(node, "old"), depth(node, "orders")] == [4, 4]).then_some(()));
}

on_both_hosts!(a_loss_is_found_among_many_empty_queues);

fn a_loss_is_found_among_many_empty_queues(host: Host) {
    let cluster = shared(host);
    let node = &cluster[0];
    let queue = |name: String| json!({"vhost": "/", "name": name, "durable": true, "arguments": {}});
    let file = cluster.directory().join("empty.json");
    let queues: Vec<Value> = (0..300).map(|number| queue(format!("empty-{number}"))).collect();
    std::fs::write(&file, json!({ "queues": queues }).to_string()).unwrap();
    node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
    fill(node, "orders", "classic", 10);

    // The empty target of the dead letters gets the limit too, and has no room for six of them.
    let with_target = r#"{"max-length": 4, "dead-letter-exchange": "", "dead-letter-routing-key": "empty-0"}"#;
    assert_refused(node, &["set_policy", "cap", ".", r#"{"max-length": 4}"#], &["'orders' in vhost '/': Would drop 6"]);
    let [dry, real] =
        [&["--dry-run"][..], &[]].map(|option| node.ctl(&[&["set_policy", "cap", ".", with_target], option].concat()));
    assert!(!real.status.success(), "{real:?}");
    let refusal = String::from_utf8_lossy(&real.stderr);
    let loss = refusal.lines().find(|line| line.contains("'orders'")).unwrap();
    assert!(String::from_utf8_lossy(&dry.stderr).contains(loss), "{dry:?} {real:?}");

    node.ctl_ok(&["set_policy", "cap", ".", r#"{"max-length": 10}"#]);
    assert_eq!(depth(node, "orders"), 10);
}

#[test]
fn only_its_own_policy_ends_a_federation_link_unforced() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    node.ctl_ok(&["add_vhost", "east"]);
    node.ctl_ok(&["set_parameter", "federation-upstream", "east", r#"{"uri": "amqp:///east"}"#]);
    node.ctl_ok(&["set_policy", "federate", "^amq.topic$", r#"{"federation-upstream": "east"}"#]);

    let outranking = |definition| ["set_policy", "other", "topic$", definition, "--priority", "1"];
    assert_refused(node, &outranking(r#"{"alternate-exchange": "x"}"#), &["exchange 'amq.topic'", "link to 'east'"]);
    node.ctl_ok(&outranking(r#"{"federation-upstream-set": "all"}"#));
    node.ctl_ok(&["clear_policy", "other"]);
    node.ctl_ok(&["clear_policy", "federate"]);
}

on_both_hosts!(a_dry_run_ends_as_its_command_would_and_changes_nothing);

fn a_dry_run_ends_as_its_command_would_and_changes_nothing(host: Host) {
    let cluster = shared(host);
    let node = &cluster[0];
    fill(node, "orders", "classic", 3);
    let before = node.ctl_ok(&["export_definitions", "-"]);
    for (arguments, words) in [
        (&["add_user", "new", "a password"][..], ""),
        (&["delete_user", "guest"], ""),
        (&["set_permissions", "guest", "", "", ""], ""),
        (&["add_vhost", "new"], ""),
        (&["set_vhost_limits", r#"{"max-queues": 1}"#], ""),
        (&["set_global_parameter", "owner", "1"], ""),
        (&["delete_vhost", "/"], "'orders' in vhost '/' would be deleted with its 3 messages"),
        (&["delete_queue", "orders"], "3 messages"),
        (&["purge_queue", "orders"], "3 ready messages"),
    ] {
        let output = node.ctl(&[arguments, &["--dry-run"]].concat());
        assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains(words), "{output:?}");
    }
    assert_refused(node, &["delete_user", "nobody"], &["nobody"]);
    assert_refused(node, &["delete_queue", "orders", "--if-empty"], &["orders"]);
    assert_refused(node, &["set_arguments", "orders", r#"{"x-max-length": 1}"#], &["--force"]);
    assert_eq!((node.ctl_ok(&["export_definitions", "-"]), depth(node, "orders")), (before, 3));
}

#[test]
fn a_boot_applies_what_has_changed_and_names_what_it_skips() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("boot.json");
    let user = |name: &str| json!({"name": name, "password": "first", "tags": []});
    let mut boot = json!({
        "vhosts": [{"name": "/"}],
        "users": [{"name": "guest", "password": "guest"}, user("leaver"), user("ops")],
        "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "policies": [policy("cap", "^orders", json!({"max-length": 4}))],
    });
    std::fs::write(&file, boot.to_string()).unwrap();
    let mut cluster = Setup::new().line(&format!("load_definitions = {}", file.display())).start(1);
    cluster[0].ctl_ok(&["clear_policy", "cap"]);
    cluster[0].ctl_ok(&["delete_user", "leaver"]);
    cluster[0].ctl_ok(&["change_password", "ops", "second"]);
    fill(&cluster[0], "orders", "quorum", 9);

    boot["users"][2]["tags"] = json!(["monitoring"]);
    boot["policies"] =
        json!([policy("cap", "^orders", json!({"max-length": 5})), policy("mail", "^mail", json!({"max-length": 5})),]);
    boot["queues"] = json!([{"vhost": "/", "name": "odd", "type": "odd"}, {"vhost": "/", "name": "mail"}]);
    std::fs::write(&file, boot.to_string()).unwrap();
    // The node's own record is lost, as on a new node, so the cluster's has to do.
    cluster[0].stop(Stop::Terminate);
    std::fs::remove_file(cluster[0].database("applied_definitions.json")).unwrap();
    cluster.restart(0);

    let node = &cluster[0];
    assert_eq!([depth(node, "orders"), depth(node, "mail")], [9, 0]);
    assert_eq!(names(node, "list_policies", "name"), ["mail"]);
    assert_eq!(names(node, "list_users", "user"), ["guest", "ops"]);
    assert_eq!(names(node, "list_users", "tags")[1], json!(["monitoring"]));
    node.ctl_ok(&["authenticate_user", "ops", "second"]);
    let finding = || {
        let status = node.ctl_rows(&["cluster_status"]).unwrap().remove(0);
        let found =
            status["findings"].as_array()?.iter().find(|finding| finding["problem"] == "skipped_definitions")?;
        found["reason"].as_str().map(str::to_owned)
    };
    let reason = finding().unwrap();
    assert!(reason.contains("queue 'odd'") && reason.contains("policy 'cap'") && reason.contains("drop 4"), "{reason}");

    let forced = directory.path().join("forced.json");
    std::fs::write(&forced, json!({"policies": boot["policies"]}).to_string()).unwrap();
    node.ctl_ok(&["import_definitions", forced.to_str().unwrap(), "--force"]);
    assert!(!finding().unwrap().contains("policy 'cap'"));
}

#[test]
fn an_exclusive_consumer_is_alone_on_a_quorum_queue_and_refused_by_a_stream() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    fill(node, "ledger", "quorum", 0);
    fill(node, "events", "stream", 0);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let consume = async |queue: &str, exclusive: bool| {
            let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
            channel.basic_qos(1, BasicQosOptions::default()).await.unwrap();
            let options = BasicConsumeOptions { exclusive, ..BasicConsumeOptions::default() };
            let consumer = channel.basic_consume(queue.into(), "tag".into(), options, FieldTable::default()).await;
            consumer.map(|consumer| (connection, channel, consumer)).map_err(|error| error.to_string())
        };

        let (_connection, channel, _consumer) = consume("ledger", true).await.unwrap();
        assert!(consume("ledger", false).await.unwrap_err().contains("in exclusive use"));
        channel.basic_cancel("tag".into(), BasicCancelOptions::default()).await.unwrap();
        let _shared = consume("ledger", false).await.unwrap();
        assert!(consume("ledger", true).await.unwrap_err().contains("in exclusive use"));
        assert!(consume("events", true).await.unwrap_err().contains("exclusive consumers not supported"));
    });
}

#[test]
fn only_a_skipped_object_that_could_be_missed_refuses_an_import() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    let file = cluster.directory().join("skips.json");
    let import = ["import_definitions", file.to_str().unwrap()];
    let write = |queue: &str| {
        let binding = json!({
            "vhost": "/", "source": "amq.topic", "destination": queue, "destination_type": "queue", "routing_key": "a",
            "arguments": {}
        });
        let document = json!({"queues": [{"vhost": "/", "name": "amq.gen-left"}], "bindings": [binding]});
        std::fs::write(&file, document.to_string()).unwrap();
    };

    write("amq.gen-left");
    node.ctl_ok(&import);
    write("gone");
    assert_refused(node, &import, &["queue 'gone'", "skips.json' --allow-skips"]);
    node.ctl_ok(&[&import[..], &["--allow-skips"]].concat());
}

#[test]
fn a_transient_queue_of_a_stopped_node_refuses_no_limit() {
    let mut cluster = Cluster::start(3);
    amqp::with_channel(&cluster[2], async |channel| {
        channel.queue_declare("passing".into(), QueueDeclareOptions::default(), FieldTable::default()).await.unwrap();
    });
    cluster[2].stop(Stop::Kill);
    let limit = ["set_policy", "cap", "^passing", r#"{"max-length": 4}"#];
    wait_for("the node to be declared down", SOON, || cluster[0].ctl(&limit).status.success().then_some(()));
}
