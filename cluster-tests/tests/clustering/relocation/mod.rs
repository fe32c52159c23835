//! A cluster grows and shrinks with `rebalance --replicas` and `decommission`, and queues get their size back.

mod departures;
mod traffic;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lapin::options::QueueDeclareOptions;
use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Setup, Stop, amqp, runtime, wait_for};

use self::traffic::{Queue, Traffic};

const LIMIT: Duration = Duration::from_secs(90);
/// The founder that stays to the end. Clients and commands go through it.
const STEADY: usize = 2;
/// The pattern for the classic queues that are to have one copy. Such a queue moves through a temporary group.
const SINGLE: &str = "^single";
const MIRRORING: [&str; 4] = ["set_policy", "mirrors", "^mirrored", r#"{"ha-mode": "exactly", "ha-params": 3}"#];

/// Lays out nodes in three zones, and starts the first `founders`. The others join when they start.
fn found(setup: Setup, count: usize, founders: usize) -> Cluster {
    let mut cluster = setup.http().lay_out(count);
    for index in 0..count {
        let is_later =
            |line: &str| (founders.max(index + 1)..count).any(|later| line.contains(&format!(".nodes.{} ", later + 1)));
        cluster[index].configure(|text| {
            let kept: String = text.lines().filter(|line| !is_later(line)).flat_map(|line| [line, "\n"]).collect();
            format!("{kept}node_tags.zone = z{}\n", index % 3)
        });
    }
    cluster.start_first(founders);
    cluster
}

fn join(cluster: &mut Cluster, index: usize) {
    cluster[index].start();
    cluster.wait_ready();
}

/// The status and the body of the reply to a request such as `GET moves`.
fn api(cluster: &Cluster, request: &str, body: &str) -> (u16, Value) {
    let mut socket = TcpStream::connect(("127.0.0.1", cluster.http_port(STEADY))).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let headers = "Host: localhost\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nContent-Type: application/json";
    let request = request.replace(' ', " /api/");
    write!(socket, "{request} HTTP/1.0\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();

    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}

fn get(cluster: &Cluster, path: &str) -> Value {
    api(cluster, &format!("GET {path}"), "").1
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The queues that are meant to have replicas.
fn replicated(cluster: &Cluster) -> Vec<Value> {
    let mut groups: Vec<Value> = items(&get(cluster, "cluster/groups")).cloned().collect();
    groups.retain(|group| group["kind"] != "metadata" && !group["name"].as_str().unwrap().starts_with("single"));
    assert!(!groups.is_empty());
    groups
}

fn voters(group: &Value) -> Vec<&Value> {
    items(&group["members"]).filter(|member| member["voter"] == true).map(|member| &member["node"]).collect()
}

fn await_voters(cluster: &Cluster, nodes: &[usize]) {
    let is_there = |group: &Value| {
        let voters = voters(group);
        voters.len() == nodes.len() && nodes.iter().all(|index| voters.contains(&&json!(cluster[*index].name())))
    };
    wait_for(&format!("voters on {nodes:?}"), LIMIT, || replicated(cluster).iter().all(is_there).then_some(()));
}

/// Waits for a command, while no queue may have fewer than three voters.
fn supervise(cluster: &Cluster, mut command: Child, traffic: &Traffic, phase: &str) {
    let began = Instant::now();
    while command.try_wait().unwrap().is_none() {
        let asked = Instant::now();
        for group in replicated(cluster) {
            assert!(voters(&group).len() >= 3, "{group}");
        }
        // The surveys must not be what the publisher waits for.
        std::thread::sleep((asked.elapsed() * 5).clamp(Duration::from_millis(200), Duration::from_secs(5)));
    }
    let output = command.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    traffic.report(&format!("{phase} in {:.0?}", began.elapsed()));
}

/// All that a node's open connections have received, by the kernel's count. The node's own leaves out streams' segments.
fn received(node: &Node) -> u64 {
    let output =
        Command::new("ss").args(["--tcp", "--numeric", "--info", "--processes", "--oneline"]).output().unwrap();
    let sockets = String::from_utf8_lossy(&output.stdout);
    let owner = format!("pid={},", node.pid().unwrap());
    let fields = sockets.lines().filter(|socket| socket.contains(&owner)).flat_map(str::split_whitespace);
    fields.filter_map(|field| field.strip_prefix("bytes_received:")?.parse::<u64>().ok()).sum()
}

fn grow_to_five(cluster: &mut Cluster, traffic: &Traffic) {
    join(cluster, 3);
    join(cluster, 4);
    traffic.report("joining");
    let count = replicated(cluster).len();
    wait_for("confirms at rest", LIMIT, || (traffic.latencies.lock().unwrap().len() >= count.min(100)).then_some(()));
    traffic.report("at rest");

    let plan = cluster[STEADY].ctl_rows(&["rebalance", "all", "--replicas", "--dry-run"]).unwrap();
    assert_eq!(plan.len(), count * 3 * 2 / 5);
    assert_eq!(get(cluster, "moves")["state"], "none");
    let command = cluster[STEADY].start_ctl(&["-q", "-t", "900", "rebalance", "all", "--replicas"]);
    supervise(cluster, command, traffic, "rebalance");

    let groups = replicated(cluster);
    for name in (0..5).map(|index| json!(cluster[index].name())) {
        assert_eq!(groups.iter().filter(|group| voters(group).contains(&&name)).count(), count * 3 / 5, "{name}");
        // A busy machine may have had an election since.
        assert!(groups.iter().filter(|group| group["leader"] == name).count() >= count / 10, "{name}");
    }

    let live: u64 = plan.iter().map(|planned| planned["bytes"].as_u64().unwrap()).sum();
    let sent = received(&cluster[3]) + received(&cluster[4]);
    println!("{} moves have sent {sent} bytes for {live} live ones", plan.len());
    assert!((live / 100 * 95..=live * 3 / 2).contains(&sent));
}

fn shrink_to_three(cluster: &mut Cluster, traffic: &Traffic) {
    // The first node is asked itself.
    let command = cluster[0].start_ctl(&["-q", "-t", "900", "decommission", cluster[0].name()]);
    supervise(cluster, command, traffic, "decommission");

    traffic.has_crash.store(true, Ordering::Relaxed);
    let command = cluster[STEADY].start_ctl(&["-q", "-t", "900", "decommission", cluster[1].name()]);
    wait_for("the first moves", LIMIT, || {
        let status = get(cluster, "moves");
        (status["node"] == cluster[1].name() && (status["done"] != 0 || status["moves"] != json!([]))).then_some(())
    });
    cluster[3].stop(Stop::Kill);
    cluster[3].start();
    supervise(cluster, command, traffic, "decommission with a kill");

    for index in [0, 1] {
        assert_eq!(wait_for("the node to exit", LIMIT, || cluster[index].exited()).code(), Some(78));
    }
    assert_eq!(items(&get(cluster, "nodes")).count(), 3);
    await_voters(cluster, &[2, 3, 4]);
}

/// `count` is a multiple of 20, so that five nodes get equal shares.
fn three_five_three(count: usize, backlog: usize) {
    let mut cluster = found(Setup::new(), 5, 3);
    cluster[0].ctl_ok(&MIRRORING);
    cluster.keep_one_copy(SINGLE);
    let runtime = runtime();
    let clients = [0, 1, 2].map(|index| runtime.block_on(amqp::confirm_channel(&cluster[index])).unwrap());
    let fill = |number: usize| {
        let kinds = ["quorum", "stream", "classic", "single", "quorum", "stream", "mirrored", "single"];
        let name = format!("{}-{number}", kinds[number % kinds.len()]);
        // Half of the backlog is in the first queue of each type.
        let bytes = backlog / 2 / count + if number < 4 { backlog / 8 } else { 0 };
        runtime.block_on(Queue::fill(&clients[number % 3].1, &name, bytes))
    };
    let mut queues: Vec<Queue> = (0..count).map(fill).collect();

    let traffic = Arc::new(Traffic::default());
    let publisher = runtime.spawn({
        let traffic = Arc::clone(&traffic);
        let channel = clients[STEADY].1.clone();
        async move {
            traffic.run(&channel, &mut queues).await;
            queues
        }
    });
    grow_to_five(&mut cluster, &traffic);
    shrink_to_three(&mut cluster, &traffic);
    traffic.is_over.store(true, Ordering::Relaxed);

    for queue in runtime.block_on(publisher).unwrap() {
        runtime.block_on(queue.verify(&clients[STEADY].1));
    }
    let is_restored = || (items(&get(&cluster, "cluster/groups")).count() == count / 4 * 3 + 1).then_some(());
    wait_for("the queues with one copy to have no group", LIMIT, is_restored);
    assert!((0..5).all(|index| !cluster[index].log().contains("resource alarm set")));
}

#[test]
fn a_cluster_goes_from_three_nodes_to_five_and_back_without_its_first_two() {
    three_five_three(20, 16 << 20);
}

#[test]
#[ignore = "moves gigabytes; run by make test-full"]
fn a_thousand_queues_with_two_gigabytes_go_from_three_nodes_to_five_and_back() {
    three_five_three(1_000, 2 << 30);
}

/// What a command that must exit with `status` prints on standard error.
fn complaints(node: &Node, arguments: &[&str], status: i32) -> String {
    let output = node.ctl(arguments);
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn queues_get_the_replicas_that_they_asked_for_unless_an_operator_has_shrunk_them() {
    const SIZE_ONE: &str = "quorum_queue.initial_cluster_size = 1\n";
    let declare = |node: &Node, name: &str, kind: &str, arguments: &[(&str, lapin::types::AMQPValue)]| {
        amqp::with_channel(node, async |channel| amqp::declare(&channel, name, kind, arguments).await);
    };

    // These two record no size that they are owed, like those of earlier releases.
    let mut cluster = found(Setup::new().line(SIZE_ONE), 3, 1);
    declare(&cluster[0], "old-queue", "quorum", &[]);
    declare(&cluster[0], "old-stream", "stream", &[]);
    cluster[0].stop(Stop::Terminate);
    let definitions = cluster.directory().join("definitions.json");
    let queue = json!({"vhost": "/", "name": "booted", "durable": true, "arguments": {"x-queue-type": "quorum"}});
    std::fs::write(&definitions, json!({"queues": [queue]}).to_string()).unwrap();
    cluster.iter().for_each(|node| node.configure(|text| text.replace(SIZE_ONE, "")));
    cluster[0].configure(|text| format!("{text}load_definitions = {}\n", definitions.display()));
    join(&mut cluster, 0);

    declare(&cluster[0], "queue", "quorum", &[]);
    declare(&cluster[0], "stream", "stream", &[]);
    declare(&cluster[0], "single", "quorum", &[("x-quorum-initial-group-size", lapin::types::AMQPValue::LongInt(1))]);
    join(&mut cluster, 1);
    declare(&cluster[0], "pair", "quorum", &[]);
    declare(&cluster[0], "shrunk", "quorum", &[]);
    cluster[0].ctl_ok(&["delete_member", "shrunk", cluster[1].name()]);
    join(&mut cluster, 2);

    // Each step of the others' growth takes a round, which would have grown `single` and `shrunk` too.
    wait_for("the replicas", LIMIT, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "members"])?;
        let has_its_size = |row: &Value| {
            let size = if row["name"] == "single" || row["name"] == "shrunk" { 1 } else { 3 };
            items(&row["members"]).count() == size
        };
        (rows.len() == 8 && rows.iter().all(has_its_size)).then_some(())
    });
}

#[test]
fn early_queues_grow_and_a_decommission_weakens_or_deletes_none_without_consent() {
    let setup = Setup::new().line("cluster_formation.target_cluster_size_hint = 3");
    let mut cluster = found(setup.line("quorum_queue.member_placement_tag = zone"), 4, 1);
    let [first, second, _, fourth] = [0, 1, 2, 3].map(|index| cluster[index].name().to_owned());
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(&cluster[0])).unwrap();
    cluster.keep_one_copy(SINGLE);
    let [quorum, stream, classic, _] =
        ["quorum", "stream", "classic", "single"].map(|name| runtime.block_on(Queue::fill(&channel, name, 1)));
    join(&mut cluster, 1);
    join(&mut cluster, 2);
    wait_for("the classic queue's group", LIMIT, || (replicated(&cluster).len() == 3).then_some(()));
    await_voters(&cluster, &[0, 1, 2]);

    assert!(complaints(&cluster[STEADY], &["decommission", &second], 69).contains("no other node"));
    join(&mut cluster, 3);
    assert!(complaints(&cluster[STEADY], &["decommission", &second], 69).contains("one zone"));
    let request = format!("POST nodes/{first}/decommission");
    assert_eq!(api(&cluster, &request, r#"{"dryrun": true}"#).0, 400);
    assert_eq!(items(&api(&cluster, &request, r#"{"dry_run": true}"#).1["moves"]).count(), 4);

    cluster[STEADY].ctl_ok(&["add_member", "quorum", &fourth]);
    let findings = get(&cluster, "health/findings").to_string();
    assert!(findings.contains("weak_placement") && findings.contains(&format!("shrink {fourth}")), "{findings}");
    cluster[STEADY].ctl_ok(&["delete_member", "quorum", &fourth]);

    cluster[0].stop(Stop::Kill);
    wait_for("the node to be down", LIMIT, || {
        (get(&cluster, &format!("nodes/{first}"))["running"] == false).then_some(())
    });
    assert!(complaints(&cluster[STEADY], &["decommission", &first], 69).contains("queue 'single'"));
    let warnings = complaints(&cluster[STEADY], &["-t", "90", "decommission", &first, "--i-accept-data-loss"], 0);
    assert!(warnings.contains("durable queue 'single'"), "{warnings}");
    await_voters(&cluster, &[1, 2, 3]);

    let (_owner, channel) = runtime.block_on(amqp::confirm_channel(&cluster[1])).unwrap();
    let exclusive = QueueDeclareOptions { exclusive: true, ..Default::default() };
    runtime.block_on(channel.queue_declare("own".into(), exclusive, Default::default())).unwrap();
    let warnings = complaints(&cluster[STEADY], &["-t", "90", "decommission", &second, "--allow-fewer-replicas"], 0);
    assert!(warnings.contains("exclusive queue 'own'"), "{warnings}");
    await_voters(&cluster, &[2, 3]);

    let (_reader, channel) = runtime.block_on(amqp::confirm_channel(&cluster[3])).unwrap();
    for queue in [quorum, stream, classic] {
        runtime.block_on(queue.verify(&channel));
    }
}

#[test]
fn a_replacement_that_joins_before_the_dead_node_is_forgotten_gets_queues_and_streams() {
    let keys = ["enabled = true", "target_group_size = 3", "trigger_interval = 100"];
    let lines = keys.map(|key| format!("quorum_queue.continuous_membership_reconciliation.{key}"));
    let mut cluster = found(Setup::new().line(&lines.join("\n")), 4, 3);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[STEADY]).await.unwrap();
        for name in ["quorum", "stream"] {
            Queue::fill(&channel, name, 1).await;
        }
    });

    join(&mut cluster, 3);
    cluster[0].stop(Stop::Kill);
    cluster[STEADY].ctl_ok(&["forget_cluster_node", cluster[0].name()]);
    await_voters(&cluster, &[1, 2, 3]);
}
