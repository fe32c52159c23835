//! The command line against a node that runs: what scripts and people get of it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Setup, Stop, amqp, rounds, runtime, wait_for, warren_binary};

const SOON: Duration = Duration::from_secs(60);

fn fails(node: &Node, arguments: &[&str], code: i32) -> String {
    let output = node.ctl(arguments);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {errors}");
    errors
}

#[test]
fn a_virtual_host_has_a_description_tags_a_default_type_and_protection() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    node.ctl_ok(&["add_vhost", "v", "--description", "the first", "--tags", "a, b", "--default-queue-type", "quorum"]);
    let row = |node: &Node| {
        let rows = node.ctl_rows(&["list_vhosts", "name,description,tags", "default_queue_type", "metadata"]).unwrap();
        rows.into_iter().find(|row| row["name"] == "v").unwrap()
    };
    assert_eq!(
        row(node),
        json!({"name": "v", "description": "the first", "tags": ["a", "b"], "default_queue_type": "quorum",
               "metadata": {"description": "the first", "tags": ["a", "b"], "default_queue_type": "quorum"}})
    );
    // One that exists stays as it is.
    node.ctl_ok(&["add_vhost", "v", "--description", "another"]);
    assert_eq!(row(node)["description"], "the first");
    node.ctl_ok(&["update_vhost_metadata", "v", "--description", "another"]);
    assert_eq!((row(node)["description"].clone(), row(node)["tags"].clone()), (json!("another"), json!(["a", "b"])));
    node.ctl_ok(&["set_vhost_tags", "v", "x", "y,z"]);
    assert_eq!(row(node)["tags"], json!(["x", "y", "z"]));
    fails(node, &["add_vhost", "w", "--default-queue-type", "fast"], 64);
    fails(node, &["update_vhost_metadata", "v", "--default-queue-type", "fast"], 64);
    fails(node, &["update_vhost_metadata", "nowhere", "--description", "x"], 65);
    fails(node, &["set_vhost_tags", "nowhere", "x"], 65);
    node.ctl_ok(&["enable_vhost_deletion_protection", "v"]);
    assert!(fails(node, &["delete_vhost", "v"], 65).contains("protected"));
    node.ctl_ok(&["disable_vhost_deletion_protection", "v"]);
    node.ctl_ok(&["delete_vhost", "v"]);
    fails(node, &["delete_vhost", "v"], 65);
}

#[test]
fn tables_banners_and_machine_formats_are_those_of_rabbitmqctl() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    let nasty = "q\"\t, ü";
    let declare = json!({"queues": [{"vhost": "/", "name": "plain"}, {"vhost": "/", "name": nasty}]});
    let file = cluster.directory().join("queues.json");
    std::fs::write(&file, declare.to_string()).unwrap();
    node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
    let header = "name\tmessages";
    let rows = "plain\t0\nq\"\\t, ü\t0";
    assert_eq!(
        node.ctl_ok(&["list_queues"]),
        format!("Timeout: 60.0 seconds ...\nListing queues for vhost / ...\n{header}\n{rows}\n")
    );
    assert_eq!(node.ctl_ok(&["-q", "list_queues"]), format!("{header}\n{rows}\n"));
    assert_eq!(node.ctl_ok(&["-s", "list_queues"]), format!("{rows}\n"));
    assert!(!node.ctl_ok(&["list_queues", "--no-table-headers"]).contains(header));
    let names: Vec<Value> = node.ctl_rows(&["list_queues", "name"]).unwrap();
    assert_eq!(names, [json!({"name": "plain"}), json!({"name": nasty})]);
    let stream = node.ctl_ok(&["list_queues", "name", "--formatter", "json_stream"]);
    let streamed: Vec<Value> = stream.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(streamed, names);
    let csv = node.ctl_ok(&["list_queues", "name", "--formatter", "csv"]);
    assert_eq!(csv, format!("\"name\"\n\"plain\"\n\"{}\"\n", nasty.replace('"', "\"\"")));
    assert!(node.ctl_ok(&["list_queues", "--formatter", "pretty_table"]).contains('│'));
    let output = node.ctl(&["list_queues", "bogus,name"]);
    assert_eq!(output.status.code(), Some(64));
    assert!(output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).contains("bogus"));
    let done: Value = serde_json::from_str(&node.ctl_ok(&["add_vhost", "j", "--formatter", "json"])).unwrap();
    assert_eq!(done, json!({"result": "ok", "node": node.name()}));
    let message: Value = serde_json::from_str(&node.ctl_ok(&["check_running", "--formatter", "json"])).unwrap();
    assert!(message["message"].as_str().unwrap().contains("fully booted"), "{message}");
    assert_eq!(node.ctl_ok(&["list_unresponsive_queues", "-s"]), "");

    let term = node.ctl_ok(&["-q", "cluster_status", "--formatter", "erlang"]);
    let nodes = format!("['{}']", node.name());
    let start = format!("[{{nodes,[{{disc,{nodes}}}]}},\n {{running_nodes,{nodes}}},\n {{cluster_name,<<\"");
    assert!(term.starts_with(&start), "{term}");
    node.ctl_ok(&["change_cluster_node_type", "disc"]);
    fails(node, &["change_cluster_node_type", "ram"], 64);
}

#[test]
fn exit_codes_of_users_are_those_of_rabbitmqctl() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    fails(node, &["delete_user", "nope"], 67);
    fails(node, &["add_user", "guest", "x"], 70);
    fails(node, &["authenticate_user", "guest", "bad"], 65);
    let hash = node.ctl_ok(&["-s", "hash_password", "secret", "--hashing-algorithm", "sha512"]);
    node.ctl_ok(&["add_user", "moved", hash.trim(), "--pre-hashed-password"]);
    node.ctl_ok(&["authenticate_user", "moved", "secret"]);
    fails(node, &["add_user", "other", "secret", "--pre-hashed-password"], 65);
    fails(node, &["add_user", ""], 65);
    fails(node, &["add_user", "silent"], 65);
    assert!(!node.ctl_ok(&["-s", "list_users"]).contains("silent"));
    fails(node, &["set_policy", "p", "[", r#"{"max-length":1}"#], 69);
    fails(node, &["set_policy", "p", ".*", r#"{"max-lenght":1}"#], 69);
    assert_eq!(node.ctl_ok(&["-s", "list_policies"]), "\n");
    node.ctl_ok(&["add_user", "hashed", "plain"]);
    node.ctl_ok(&["authenticate_user", "hashed", "plain"]);
    let address = node.peer_address().to_string();
    // Another node replies where it is looked for.
    for verb in ["ping", "report"] {
        fails(node, &["-n", "no@localhost", "--address", &address, "--erlang-cookie", node.secret(), verb], 69);
    }
    // Nobody waits for a node that is not there, or this would take an hour.
    fails(node, &["-n", "no@localhost", "-t", "3600", "status"], 69);
}

#[test]
fn the_connections_of_a_user_are_closed_on_all_nodes_and_no_others() {
    let cluster = Cluster::shared(2);
    cluster[0].ctl_ok(&["add_user", "app", "secret"]);
    cluster[0].ctl_ok(&["set_permissions", "app", ".*", ".*", ".*"]);
    cluster.await_metadata();
    runtime().block_on(async {
        let mut open = Vec::new();
        let connect = async |node: usize, user: &str| {
            let uri = format!("amqp://{user}@127.0.0.1:{}/%2f", cluster[node].amqp_port());
            lapin::Connection::connect(&uri, Default::default()).await.unwrap()
        };
        let only_guest_is_left = || {
            wait_for("the connections to end", SOON, || {
                let users = cluster[0].ctl_rows(&["list_connections", "user"])?;
                (users == [json!({"user": "guest"})]).then_some(())
            });
        };
        for (node, user) in [(0, "app:secret"), (1, "app:secret"), (1, "guest:guest")] {
            open.push(connect(node, user).await);
        }
        let closed = cluster[0].ctl_ok(&["-q", "close_all_user_connections", "app", "enough of it"]);
        assert_eq!(closed, "Closed 2 connections\n");
        only_guest_is_left();
        open.push(connect(1, "app:secret").await);
        cluster[0].ctl_ok(&["delete_user", "app"]);
        only_guest_is_left();
        let closed = cluster[0].ctl_ok(&["-q", "close_all_connections", "--global", "--limit", "1", "bye"]);
        assert_eq!(closed, "Closed 1 connections\n");
    });
    fails(&cluster[0], &["close_all_connections", "--limit", "many", "bye"], 64);
}

#[test]
fn checks_and_facts_of_a_node_are_told() {
    let cluster = Setup::new().line("log.file = true").start(1);
    let node = &cluster[0];
    let port = node.amqp_port().to_string();
    node.ctl_ok(&["check_port_listener", &port]);
    fails(node, &["check_port_listener", "1"], 69);
    let json = |arguments: &[&str]| -> Value {
        let output = node.ctl(&[arguments, &["--formatter", "json"]].concat());
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let listeners = json(&["listeners"]);
    assert_eq!((&listeners["result"], &listeners["node"]), (&json!("ok"), &json!(node.name())));
    assert_eq!(listeners["listeners"].as_array().unwrap().len(), 2);
    let missing = json(&["check_port_listener", "1"]);
    let ports = [node.amqp_port(), node.peer_address().port()];
    assert_eq!((&missing["result"], &missing["missing"]), (&json!("error"), &json!(1)));
    assert!(ports.iter().all(|port| missing["ports"].as_array().unwrap().contains(&json!(port))), "{missing}");
    assert_eq!(missing["listeners"], listeners["listeners"]);
    for protocol in ["amqp", "amqp091", "AMQP0-9-1", "clustering"] {
        node.ctl_ok(&["check_protocol_listener", protocol]);
    }
    assert!(fails(node, &["check_protocol_listener", "mqtt"], 69).contains("amqp"));
    assert!(node.ctl_ok(&["check_port_connectivity"]).contains(&port));
    // The node listens on 127.0.0.1 only.
    fails(node, &["check_port_connectivity", "--address", "127.0.0.2", "-t", "1"], 69);
    assert!(node.ctl_ok(&["check_virtual_hosts"]).contains("All virtual hosts"));
    let log = node.ctl_ok(&["-s", "log_location"]);
    assert!(std::path::Path::new(log.trim()).is_file(), "{log}");
    assert_eq!(node.ctl_ok(&["-s", "log_location", "--all"]).lines().nth(1), Some("<stdout>"));
    assert_eq!(node.ctl_ok(&["-s", "discover_peers"]), "w1@localhost\n");
    assert!(node.ctl_ok(&["-s", "resolve_hostname", "localhost", "--address-family", "ipv4"]).contains("127.0.0.1"));
    assert!(node.ctl_ok(&["-s", "resolver_info"]).contains("127.0.0.1"));
    fails(node, &["resolve_hostname", "nowhere.invalid"], 69);
    let environment = node.ctl_ok(&["-s", "os_env"]);
    assert!(environment.contains("WARREN_DATA_DIR=") && environment.contains("WARREN_ERLANG_COOKIE=[redacted]"));
    assert!(!environment.contains("secret-of"), "{environment}");
    assert!(node.ctl_ok(&["-s", "command_line_arguments"]).contains("--config"));
    let memory: Value = serde_json::from_str(&node.ctl_ok(&["memory_breakdown", "--formatter", "json"])).unwrap();
    let parts = memory.as_object().unwrap().values().filter_map(Value::as_u64).sum::<u64>();
    assert_eq!(Some(parts), memory["total"]["rss"].as_u64(), "{memory}");
    assert_eq!(memory["mnesia"], 0);
    assert!(node.ctl_ok(&["memory_breakdown", "--unit", "mb"]).contains("other_proc: "));
    let check = "check_for_quorum_queues_without_an_elected_leader";
    assert!(node.ctl_ok(&[check]).contains("in vhost / ..."));
    assert!(node.ctl_ok(&[check, "--across-all-vhosts"]).contains("in all vhosts ..."));
    let report = node.ctl_ok(&["report"]);
    for part in ["status of node", "cluster_status of node", "list_users", "list_queues of vhost /"] {
        assert!(report.contains(part), "{part}");
    }
    assert!(node.ctl_ok(&["cluster_status"]).contains(concat!("w1@localhost: ", env!("CARGO_PKG_VERSION"), "\n")));
    assert!(!report.contains("secret-of") && !report.contains("guest\tguest"));
}

#[test]
fn the_log_level_is_set_while_the_node_runs() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let lines = |mark: &str| node.log().lines().filter(|line| line.contains(mark)).count();
    node.ctl_ok(&["set_log_level", "error"]);
    node.ctl_ok(&["set_policy", "unheard", ".*", r#"{"delivery-limit": 5}"#]);
    node.ctl_ok(&["set_log_level", "info"]);
    node.ctl_ok(&["set_policy", "heard", ".*", r#"{"delivery-limit": 5}"#]);
    wait_for("the line to be there", SOON, || (lines("policy=heard") == 1).then_some(()));
    assert_eq!(lines("policy=unheard"), 0);
    fails(node, &["set_log_level", "loud"], 64);
}

#[test]
fn definitions_pass_through_a_pipe() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    node.ctl_ok(&["add_user", "piped", "secret"]);
    let exported = node.ctl_ok(&["export_definitions", "-"]);
    node.ctl_ok(&["delete_user", "piped"]);
    let mut child = Command::new(warren_binary())
        .args(["ctl", "-n", node.name(), "--data-dir", node.data_dir().to_str().unwrap(), "import_definitions"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(exported.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
    node.ctl_ok(&["authenticate_user", "piped", "secret"]);
    assert_eq!(node.ctl_ok(&["export_definitions", "-"]), exported);
}

#[test]
fn a_password_that_was_encrypted_for_the_configuration_logs_in() {
    let encrypt = Command::new(warren_binary()).args(["ctl", "-s", "encrypt_conf_value", "wonderland", "key"]).output();
    let encrypted = String::from_utf8(encrypt.unwrap().stdout).unwrap();
    let cluster = Setup::new()
        .line(&format!("default_pass = {}", encrypted.trim()))
        .line("config_entry_decoder.passphrase = key")
        .start(1);
    cluster[0].ctl_ok(&["authenticate_user", "guest", "wonderland"]);
    assert!(!cluster[0].ctl_ok(&["environment"]).contains("wonderland"));
}

#[test]
fn a_log_is_read_followed_and_opened_anew_from_elsewhere() {
    let cluster = Setup::new().line("log.file = true").start(1);
    let node = &cluster[0];
    let log = PathBuf::from(node.ctl_ok(&["-s", "log_location"]).trim());
    let heard = |policy: &str| {
        node.ctl_ok(&["set_policy", policy, ".*", r#"{"delivery-limit": 5}"#]);
        wait_for("the line to be there", SOON, || {
            node.ctl_ok(&["-s", "log_tail", "-N", "3"]).contains(&format!("policy={policy}")).then_some(())
        });
    };
    heard("first");
    assert_eq!(node.ctl_ok(&["-s", "log_tail", "-N", "3"]).lines().count(), 3);
    assert_eq!(node.ctl_ok(&["-s", "log_tail_stream", "-d", "1"]), "");
    let mut follower = node.start_ctl(&["-s", "log_tail_stream"]);
    let (tell, told) = mpsc::channel();
    let lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let reader = std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| tell.send(line)));
    let followed = |policy: &str| told.try_iter().any(|line| line.contains(policy)).then_some(());
    let mut round = 0;
    wait_for("the log to be followed", SOON, || {
        round += 1;
        heard(&format!("next-{round}"));
        followed("policy=next")
    });
    std::fs::rename(&log, log.with_extension("old")).unwrap();
    node.ctl_ok(&["rotate_logs"]);
    heard("last");
    assert!(std::fs::read_to_string(&log).unwrap().contains("policy=last"));
    wait_for("the log to be followed into its next file", SOON, || followed("policy=last"));
    follower.kill().and_then(|()| follower.wait()).unwrap();
    reader.join().unwrap().unwrap();
}

#[test]
fn figures_of_sockets_and_memory_are_those_of_what_clients_did() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    amqp::with_channel(node, async |channel| {
        amqp::declare_quorum(&channel, "logged").await.unwrap();
        let exclusive = QueueDeclareOptions { exclusive: true, ..Default::default() };
        channel.queue_declare("held".into(), exclusive, Default::default()).await.unwrap();
        for queue in ["logged", "held"] {
            amqp::publish(&channel, queue, &[7; 1000], SOON).await.unwrap();
        }
        let columns = "recv_oct,recv_cnt,send_oct,send_cnt,send_pend";
        let traffic = node.ctl_rows(&["list_connections", columns]).unwrap().remove(0);
        let stat = |name: &str| traffic[name].as_u64().unwrap();
        assert!(stat("recv_oct") > 2000 && stat("send_oct") > 100, "{traffic}");
        assert!((1..stat("recv_oct")).contains(&stat("recv_cnt")), "{traffic}");
        assert!((1..stat("send_oct")).contains(&stat("send_cnt")) && stat("send_pend") == 0, "{traffic}");
        let queues = node.ctl_rows(&["list_queues", "name,messages_ram,message_bytes_ram,memory"]).unwrap();
        let held = queues.iter().find(|queue| queue["name"] == "held").unwrap();
        assert!(held["messages_ram"] == 1 && held["memory"].as_u64() >= Some(1000), "{held}");
        let logged = queues.iter().find(|queue| queue["name"] == "logged").unwrap();
        assert!(logged["messages_ram"] == 0 && logged["message_bytes_ram"] == 0, "{logged}");
        assert!((1..1000).contains(&logged["memory"].as_u64().unwrap()), "the state without the body: {logged}");
    });
    node.ctl_ok(&["reclaim_quorum_memory", "logged"]);
    fails(node, &["reclaim_quorum_memory", "nowhere"], 65);
}

#[test]
fn a_list_that_is_not_complete_says_so_and_is_still_a_list() {
    let cluster = Cluster::start(2);
    runtime().block_on(async {
        let (_connection, _channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        // Once it is known to be down, it is not asked.
        let output = wait_for("a node to be asked that stands still", SOON, || {
            cluster[1].suspend();
            let output = cluster[0].ctl(&["list_connections", "user", "--formatter", "json", "-t", "4"]);
            cluster[1].resume();
            (!output.status.success()).then_some(output)
        });
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(75) && errors.contains("w2@localhost"), "{errors}");
        let rows: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(rows, json!([{"user": "guest"}]));
    });
}

#[test]
fn a_node_counts_as_running_once_it_serves() {
    let mut cluster = Cluster::start(3);
    let exchanges: Vec<Value> =
        (0..5000).map(|n| json!({"vhost": "/", "name": format!("x{n}"), "type": "fanout", "durable": true})).collect();
    let file = cluster.directory().join("exchanges.json");
    std::fs::write(&file, json!({"exchanges": exchanges}).to_string()).unwrap();
    cluster[2].stop(Stop::Terminate);
    cluster[2].configure(|text| format!("{text}load_definitions = {}\n", file.display()));
    cluster[2].start();
    wait_for("the node to be shown as running", 2 * SOON, || {
        let status = cluster[0].ctl_rows(&["cluster_status"])?.remove(0);
        status["running_nodes"].as_array()?.contains(&json!("w3@localhost")).then_some(())
    });
    cluster[2].ctl_ok(&["check_running"]);
}

#[test]
fn a_virtual_host_that_others_keep_changing_is_deleted_or_not_but_never_said_to_be() {
    let cluster = Cluster::shared(2);
    // The test's side of the channel closes when it ends or fails.
    std::thread::scope(|scope| {
        let _changing = ["a", "b", "c", "d"].map(|tag| {
            let node = &cluster[1];
            let (running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
                    node.ctl(&["set_vhost_tags", "busy", tag]);
                }
            });
            running
        });
        for _ in 0..10 * rounds(2) {
            cluster[0].ctl_ok(&["add_vhost", "busy"]);
            let deleted = cluster[0].ctl(&["delete_vhost", "busy"]).status.success();
            let listed = cluster[0].ctl_ok(&["-s", "list_vhosts"]).lines().any(|line| line == "busy");
            assert_eq!(deleted, !listed);
        }
    });
    cluster[0].ctl_ok(&["reconcile_vhosts"]);
}

#[test]
fn stop_and_shutdown_return_when_the_process_has_ended() {
    let mut cluster = Cluster::start(1);
    for command in ["stop", "shutdown"] {
        cluster[0].ctl_ok(&[command]);
        assert_eq!(cluster[0].exited().and_then(|status| status.code()), Some(0), "{command}");
        cluster.restart(0);
    }
}

#[test]
fn messages_and_policies_of_a_queue_are_inspected_from_another_node() {
    let cluster = Cluster::start(2);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[1]).await.unwrap();
        amqp::declare_quorum(&channel, "q").await.unwrap();
        for body in [&b"first"[..], &[b'x'; 200]] {
            amqp::publish_confirmed(&channel, "q", body).await;
        }
    });
    let node = &cluster[0];
    let document = |arguments: &[&str]| -> Value {
        serde_json::from_str(&node.ctl_ok(&[arguments, &["--formatter", "json"]].concat())).unwrap()
    };
    assert!(node.ctl_ok(&["peek", "q", "1"]).contains("first"));
    let second = &document(&["peek", "q", "2"])["message"];
    assert_eq!((&second["payload (max 64 bytes)"], &second["routing_keys"]), (&json!("x".repeat(64)), &json!(["q"])));
    for (queue, position, status) in [("q", "3", 69), ("q", "0", 64), ("nope", "1", 69)] {
        fails(node, &["peek", queue, position], status);
    }
    wait_for("both messages to be counted", SOON, || {
        let sizes = node.ctl_rows(&["message_size_stats"])?;
        sizes[..2].iter().all(|row| row["Count"] == 1 && row["Percentage"] == "50.00").then_some(())
    });

    for (name, pattern, priority, target) in
        [("low", ".*", "1", "all"), ("high", "^q", "2", "queues"), ("other", "^x", "3", "all")]
    {
        node.ctl_ok(&[
            "set_policy",
            name,
            pattern,
            r#"{"max-length":5}"#,
            "--priority",
            priority,
            "--apply-to",
            target,
        ]);
    }
    let matching = |arguments: &[&str]| -> Vec<Value> {
        let found = document(&[&["list_policies_that_match"], arguments].concat());
        found["policies"].as_array().unwrap().iter().map(|policy| policy["name"].clone()).collect()
    };
    assert_eq!(matching(&["q"]), ["high", "low"]);
    assert_eq!(matching(&["amq.topic", "--object-type", "exchange"]), ["low"]);
    fails(node, &["list_policies_that_match", "nope"], 65);
}

#[test]
fn permissions_are_set_in_all_virtual_hosts_and_the_events_show_it() {
    let cluster = Cluster::shared(1);
    let node = &cluster[0];
    node.ctl_ok(&["add_vhost", "second"]);
    node.ctl_ok(&["add_user", "watcher", "secret"]);
    fails(node, &["set_permissions_globally", "nobody", "", "", ""], 67);
    fails(node, &["set_permissions_globally", "watcher", "(", "", ""], 69);
    fails(node, &["consume_event_stream", "--pattern", "("], 65);
    assert_eq!(node.ctl_ok(&["consume_event_stream", "--duration", "1", "--pattern", "^queue"]), "");
    let mut follower = node.start_ctl(&["consume_event_stream", "--pattern", "^permission"]);
    let (tell, told) = mpsc::channel();
    let lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let reader = std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| tell.send(line)));
    let mut round = 0;
    let line = wait_for("an event", SOON, || {
        round += 1;
        node.ctl_ok(&["add_vhost", &format!("unselected-{round}")]);
        node.ctl_ok(&["set_permissions_globally", "watcher", "^$", "^$", &format!("^{round}")]);
        told.try_recv().ok()
    });
    follower.kill().and_then(|()| follower.wait()).unwrap();
    reader.join().unwrap().unwrap();
    let event: Value = serde_json::from_str(&line).unwrap();
    assert_eq!((&event["event"], &event["user"]), (&json!("permission.created"), &json!("watcher")));
    assert_eq!(node.ctl_rows(&["list_user_permissions", "watcher"]).unwrap().len(), 2 + round);
}

#[test]
fn a_node_tells_its_secrets_hash_its_cipher_suites_and_its_virtual_hosts() {
    let mut cluster = Setup::new().lay_out(1);
    cluster[0].set_secret("a-secret-of-known-hash");
    cluster.start_all();
    let node = &cluster[0];
    assert_eq!(node.ctl_ok(&["-q", "erlang_cookie_hash"]), "giRSh33JsM6YFGC7DoECjg==\n");
    assert!(node.ctl_ok(&["-q", "cipher_suites", "--format", "openssl"]).starts_with("TLS_AES_256_GCM_SHA384\n"));
    fails(node, &["cipher_suites", "--format", "erlang"], 65);
    assert!(node.ctl_ok(&["restart_vhost"]).contains("Vhost '/' is already running"));
    fails(node, &["restart_vhost", "-p", "nope"], 70);
    assert!(fails(node, &["reset_offset", "--stream", "s"], 64).contains("--reference"));
}
