//! Memory and disk alarms: who is stopped by them, who goes on, and when they are over.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Program, Running, Stop, amqp, runtime, wait_for};

const SOON: Duration = Duration::from_secs(60);

/// Publishers on each node and a consumer, which tell how they fare.
struct Clients {
    program: Running,
    state: PathBuf,
    stop_file: PathBuf,
    publishers: Vec<String>,
}

impl Clients {
    /// Starts them and waits until all of them work.
    fn start(cluster: &Cluster) -> Clients {
        let state = cluster.directory().join("state.json");
        let stop_file = cluster.directory().join("stop");
        let program = Program::python("alarms.py")
            .arg("--ports", cluster.ports())
            .arg("--state", state.display())
            .arg("--stop-file", stop_file.display())
            .start();
        let publishers = (0..cluster.len()).map(|node| format!("publisher-{node}")).collect();
        let clients = Clients { program, state, stop_file, publishers };
        clients.wait("everybody to work", |seen| {
            let confirmed = |name: &str| seen[name]["confirmed"].as_u64() > Some(3);
            clients.publishers.iter().all(|name| confirmed(name))
                && confirmed("unaware")
                && seen["consumer"]["consumed"].as_u64() > Some(3)
        });
        clients
    }

    /// What everybody has seen.
    fn seen(&self) -> Value {
        let text = fs::read_to_string(&self.state).unwrap_or_default();
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Waits until what they have seen is as said.
    fn wait(&self, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, SOON, || Some(self.seen()).filter(|seen| is_so(seen)))
    }

    /// Waits until each publisher was told so many times that it is blocked, and why the last time.
    fn wait_blocked(&self, times: usize, reason: &str) {
        self.wait("the publishers to hear that they are blocked", |seen| {
            self.publishers.iter().all(|name| {
                let told = seen[name]["blocked"].as_array();
                told.is_some_and(|told| told.len() == times && told[times - 1] == reason)
            })
        });
    }

    /// Waits until each publisher was told so many times that it is not blocked any more, and goes on.
    fn wait_unblocked(&self, times: u64) {
        let at = self.wait("the publishers to hear that they are unblocked", |seen| {
            self.publishers.iter().all(|name| seen[name]["unblocked"] == times)
        });
        self.wait("the publishers to go on", |seen| {
            let confirmed = |seen: &Value, name: &str| seen[name]["confirmed"].as_u64();
            self.publishers.iter().all(|name| confirmed(seen, name) > confirmed(&at, name).map(|count| count + 2))
        });
    }

    fn finish(self) {
        for (name, seen) in self.seen().as_object().into_iter().flatten() {
            assert!(seen.get("ended").is_none(), "{name} lost its connection: {seen}");
            assert!(seen.get("told").is_none(), "{name} was told of what it does not know: {seen}");
        }
        fs::write(&self.stop_file, b"").expect("a file can be written");
        self.program.pass();
    }
}

/// The nodes with alarms and what these are for, as a node knows them.
fn alarms(node: &Node) -> Vec<(String, String)> {
    let status = node.ctl_rows(&["cluster_status"]).expect("the node answers").remove(0);
    let text = |alarm: &Value, key: &str| alarm[key].as_str().unwrap_or_default().to_owned();
    let alarms = status["alarms"].as_array().expect("there is a list");
    alarms.iter().map(|alarm| (text(alarm, "node"), text(alarm, "resource"))).collect()
}

fn wait_alarms(node: &Node, expected: &[(&Node, &str)]) {
    let expected: Vec<_> = expected.iter().map(|(node, what)| (node.name().to_owned(), (*what).to_owned())).collect();
    wait_for(&format!("{} to know of {expected:?}", node.name()), SOON, || {
        let mut known = alarms(node);
        known.sort();
        (known == expected).then_some(())
    });
}

/// The states of all connections, sorted.
fn states(node: &Node) -> Vec<String> {
    let rows = node.ctl_rows(&["list_connections", "state"]).unwrap_or_default();
    let mut states: Vec<String> = rows.iter().map(|row| row["state"].as_str().unwrap_or_default().to_owned()).collect();
    states.sort();
    states
}

/// Runs a check: its exit code, and what it printed.
fn check(node: &Node, arguments: &[&str]) -> (Option<i32>, String) {
    let output = node.ctl(arguments);
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn publishers_on_every_node_are_blocked_until_no_node_is_short_and_consumers_go_on() {
    let cluster = Cluster::start(3);
    let clients = Clients::start(&cluster);
    let [one, two, three] = &cluster[..] else { unreachable!() };
    assert_eq!(states(one), ["running"; 5]);

    two.ctl_ok(&["set_vm_memory_high_watermark", "absolute", "1MB"]);
    clients.wait_blocked(1, "low on memory");
    let line = format!("Memory alarm on node {}", two.name());
    let (code, text) = check(one, &["check_alarms"]);
    assert!(code == Some(69) && text.contains(&line), "{code:?} {text}");
    let (code, text) = check(one, &["check_local_alarms"]);
    assert!(code == Some(0) && text.contains("reported no local alarms"), "{code:?} {text}");
    assert_eq!(check(two, &["check_local_alarms"]).0, Some(69));
    let (code, text) = check(one, &["alarms"]);
    assert!(code == Some(0) && text.contains(&line), "{code:?} {text}");
    let log = one.log();
    assert!(log.contains("resource alarm set") && log.contains(two.name()), "{log}");

    // Whoever does not publish goes on, new clients too.
    let before = clients.seen()["consumer"]["consumed"].as_u64();
    clients.wait("the consumer to go on", |seen| {
        seen["consumer"]["consumed"].as_u64() > before.map(|consumed| consumed + 20)
    });
    wait_for("the connections to be shown as they are", SOON, || {
        (states(three) == ["blocked", "blocked", "blocked", "blocked", "blocking"]).then_some(())
    });
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(three).await.expect("a client can connect");
        amqp::declare_quorum(&channel, "declared-under-an-alarm").await.expect("it can declare");
        assert_eq!(amqp::ready(&channel, "declared-under-an-alarm").await.unwrap(), 0);
    });

    // A second node: the alarm stays when the first one has enough again. Clients are silent for several heartbeats
    // meanwhile.
    three.ctl_ok(&["set_vm_memory_high_watermark", "0"]);
    cluster.iter().for_each(|node| wait_alarms(node, &[(two, "memory"), (three, "memory")]));
    two.ctl_ok(&["set_vm_memory_high_watermark", "0.6"]);
    wait_alarms(one, &[(three, "memory")]);
    let confirmed =
        |seen: &Value| clients.publishers.iter().map(|name| seen[name]["confirmed"].clone()).collect::<Vec<_>>();
    let before = confirmed(&clients.seen());
    std::thread::sleep(Duration::from_secs(8));
    let seen = clients.seen();
    assert_eq!(confirmed(&seen), before, "nothing is published while one node is short");
    assert!(clients.publishers.iter().all(|name| seen[name].get("unblocked").is_none()), "{seen}");

    three.ctl_ok(&["set_vm_memory_high_watermark", "0.6"]);
    clients.wait_unblocked(1);
    wait_for("the connections to run", SOON, || (states(one) == ["running"; 5]).then_some(()));
    assert_eq!(check(one, &["check_alarms"]).0, Some(0));

    // The other resource, and both at once.
    one.ctl_ok(&["set_disk_free_limit", "1000TB"]);
    clients.wait_blocked(2, "low on disk");
    one.ctl_ok(&["set_disk_free_limit", "50MB"]);
    clients.wait_unblocked(2);
    clients.finish();
}

#[test]
fn an_alarm_goes_with_its_node_and_one_that_starts_knows_those_of_others() {
    let mut cluster = Cluster::start(3);
    let queue = "held-back";
    let runtime = runtime();
    runtime.block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, queue).await.unwrap();
    });
    cluster[1].ctl_ok(&["set_vm_memory_high_watermark", "0"]);
    wait_alarms(&cluster[0], &[(&cluster[1], "memory")]);
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);

    // Its first client publishes at once, and is held back all the same.
    let (connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    let reply = runtime.block_on(amqp::publish_for_confirm(&channel, queue, b"held")).unwrap();
    wait_for("the publisher to be blocked", SOON, || (states(&cluster[0]) == ["blocked"]).then_some(()));
    runtime.block_on(async {
        let (_connection, other) = amqp::confirm_channel(&cluster[2]).await.unwrap();
        assert_eq!(amqp::ready(&other, queue).await.unwrap(), 0, "nothing is published");
    });

    cluster[1].stop(Stop::Kill);
    let confirmed = runtime.block_on(async { tokio::time::timeout(SOON, reply).await });
    assert!(confirmed.expect("it goes on without the node").unwrap().is_ack(), "what was held back is published");
    assert!(alarms(&cluster[0]).is_empty());
    drop(connection);

    // What was set at run time is over with the process.
    cluster.restart(1);
    assert_eq!(check(&cluster[1], &["check_alarms"]).0, Some(0));
}

#[test]
fn a_blocked_client_that_leaves_is_noticed_and_one_can_be_told_to_go() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let clients = Clients::start(&cluster);
    node.ctl_ok(&["set_vm_memory_high_watermark", "0"]);
    clients.wait_blocked(1, "low on memory");
    // The program is killed: its sockets are closed without a goodbye.
    drop(clients);
    wait_for("the node to forget its clients", SOON, || states(node).is_empty().then_some(()));

    let runtime = runtime();
    let (connection, channel) = runtime.block_on(amqp::confirm_channel(node)).unwrap();
    let _reply = runtime.block_on(amqp::publish_for_confirm(&channel, "nowhere", b"x")).unwrap();
    wait_for("the publisher to be blocked", SOON, || (states(node) == ["blocked"]).then_some(()));
    node.ctl_ok(&["close_all_connections", "go away"]);
    wait_for("the client to be told", SOON, || (!connection.status().connected()).then_some(()));
    wait_for("the node to forget it", SOON, || states(node).is_empty().then_some(()));
    assert_eq!(check(node, &["check_alarms"]).0, Some(69), "the alarm is still there");
}

#[test]
fn a_failed_check_writes_one_document_to_joined_outputs() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.ctl_ok(&["set_vm_memory_high_watermark", "absolute", "1MB"]);
    wait_for("the alarm", SOON, || (check(node, &["check_alarms"]).0 == Some(69)).then_some(()));

    let path = cluster.directory().join("output");
    for words in [&["check_alarms"][..], &["check_port_listener", "1"]] {
        let file = std::fs::File::create(&path).unwrap();
        let mut command = node.command();
        command.args(["diagnostics", "-n", node.name(), "--formatter", "json"]).args(words);
        assert!(!command.stdout(file.try_clone().unwrap()).stderr(file).status().unwrap().success());
        let document: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).expect("one document");
        assert_eq!(document["result"], "error");
    }
}

#[test]
fn limits_are_set_shown_and_refused_as_with_rabbitmqctl() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let status = || node.ctl_rows(&["status"]).expect("the node answers").remove(0);
    let shown = status();
    assert_eq!(shown["vm_memory_high_watermark_setting"], json!({"relative": 0.6}));
    assert!(matches!(shown["disk_free_limit"].as_u64(), Some(1..=1_000_000_000)), "{shown}");
    assert_eq!(shown["alarms"], json!([]));
    assert!(shown["vm_memory_high_watermark_limit"].as_u64() > Some(100_000_000), "{shown}");
    let (code, text) = check(node, &["alarms"]);
    assert!(code == Some(0) && text.contains("reported no alarms, local or clusterwide"), "{text}");
    assert_eq!(node.ctl_ok(&["check_alarms", "--formatter", "json"]), "{\"result\":\"ok\"}\n");
    assert_eq!(node.ctl_ok(&["-s", "check_alarms"]), "");

    let said = node.ctl_ok(&["set_vm_memory_high_watermark", "absolute", "1MiB"]);
    assert_eq!(said, format!("Setting memory threshold on {} to 1MiB bytes ...\n", node.name()));
    let said = node.ctl_ok(&["set_disk_free_limit", "mem_relative", "1000000"]);
    assert_eq!(said, format!("Setting disk free limit on {} to 1000000 times the total RAM ...\n", node.name()));
    let shown = status();
    assert_eq!(shown["vm_memory_high_watermark_setting"], json!({"absolute": 1 << 20}));
    assert_eq!(shown["alarms"], json!(["memory", "disk"]));
    let lines =
        [format!("Memory alarm on node {}", node.name()), format!("Free disk space alarm on node {}", node.name())];
    let output = node.ctl(&["check_alarms", "--formatter", "json"]);
    let document: Value = serde_json::from_slice(&output.stdout).expect("a document and nothing else");
    assert_eq!(output.stderr, output.stdout);
    let message = format!("Node {} reported alarms", node.name());
    assert_eq!(document, json!({"result": "error", "local": lines, "global": [], "message": message}));
    assert_eq!(output.status.code(), Some(69));
    let (code, text) = check(node, &["-s", "check_local_alarms"]);
    assert_eq!((code, text.as_str()), (Some(69), ""));
    for (verb, heading) in [("status", "Alarms\n\n"), ("cluster_status", "Alarms\n\n")] {
        let text = node.ctl_ok(&[verb]);
        assert!(text.contains(&format!("{heading}{}\n", lines.join("\n"))), "{text}");
    }
    let metrics = node.ctl_ok(&["metrics"]);
    for sample in [
        "rabbitmq_alarms_memory_used_watermark 1\n",
        "rabbitmq_alarms_free_disk_space_watermark 1\n",
        "rabbitmq_resident_memory_limit_bytes 1048576\n",
    ] {
        assert!(metrics.contains(sample), "{metrics}");
    }

    for (arguments, code) in [
        (&["set_vm_memory_high_watermark"][..], 64),
        (&["set_vm_memory_high_watermark", "absolute"], 64),
        (&["set_vm_memory_high_watermark", "0.5", "0.6"], 64),
        (&["set_vm_memory_high_watermark", "1.1"], 65),
        (&["set_vm_memory_high_watermark", "much"], 65),
        (&["set_vm_memory_high_watermark", "absolute", "10XB"], 65),
        (&["set_disk_free_limit", "mem_relative"], 64),
        (&["set_disk_free_limit", "mem_relative", "x"], 65),
        (&["set_disk_free_limit", "10XB"], 65),
    ] {
        assert_eq!(check(node, arguments).0, Some(code), "{arguments:?}");
    }
}
