//! Shovels, federation, transfer and cut-over. Most cases are in `clients/python/forwarding`.

use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use lapin::options::BasicPublishOptions;
use serde_json::{Value, json};
use warren_cluster_tests::{
    Cluster, Host, Node, PortBlock, Program, Pytest, Setup, Stop, amqp, on_both_hosts, scaled, wait_for, warren_binary,
};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queue_features::{Features, Scale};

use crate::harness::rabbitmq::RabbitMq;
use crate::network::pki::Pki;
use crate::queues::hosts::fewest_nodes;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Some cases expect their clusters to have certain names, or the same one.
fn setup(name: &str) -> Setup {
    Setup::new().http().shovels().line(&format!("cluster_name = {name}")).line("auth_failure_delay = 10")
}

/// A cluster for the cases of `shovels` and `federation`. They read events, and a key of the event exchange turns it on.
fn start_with_events(name: &str, nodes: usize) -> Cluster {
    setup(name).line("event_exchange.vhost = /").line("shovel.min_delete_after_duration = 15").start(nodes)
}

fn start(name: &str, nodes: usize) -> Cluster {
    setup(name).start(nodes)
}

/// A node that also serves MQTT and streams, and its description.
fn start_with_all_protocols(name: &str, max_message_size: usize) -> (Cluster, Value, PortBlock) {
    let ports = PortBlock::new();
    let mqtt = ports.amqp(0);
    let stream = ports.amqp(1);
    let lines = format!(
        "mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}
         stream.listeners.tcp.1 = 127.0.0.1:{stream}
         stream.advertised_host = 127.0.0.1
         max_message_size = {max_message_size}"
    );
    let cluster = setup(name).line(&lines).start(1);
    let mut nodes = describe(&cluster);
    for (key, value) in
        [("mqtt", json!(mqtt)), ("stream", json!(stream)), ("max_message_size", json!(max_message_size))]
    {
        nodes[0][key] = value;
    }
    (cluster, nodes, ports)
}

fn move_from(peer: Value, modules: &str) {
    let (home, nodes, _ports) = start_with_all_protocols("home", 100_000);
    suite_at(&home, nodes, peer, modules);
}

fn describe(cluster: &Cluster) -> Value {
    let describe = |(index, node): (usize, &Node)| {
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let warren = json!(["env", secret, format!("WARREN_DATA_DIR={}", node.data_dir().display()), warren_binary()]);
        let amqp = node.amqp_port();
        let http = cluster.http_port(index);
        json!({"name": node.name(), "pid": node.pid(), "amqp": amqp, "http": http, "warren": warren})
    };
    cluster.iter().enumerate().map(describe).collect()
}

fn suite(home: &Cluster, peer: Value, modules: &str) {
    suite_at(home, describe(home), peer, modules);
}

fn suite_at(home: &Cluster, nodes: Value, peer: Value, modules: &str) {
    Pytest::new("forwarding", modules)
        .arg("--ports", home.ports())
        .arg("--home", nodes)
        .arg("--peer", peer)
        .arg("--timeout", 900)
        .pass();
    for node in home.iter() {
        assert!(
            !["panicked", "hunter2", "guest:guest"].iter().any(|text| node.log().contains(text)),
            "see {}",
            node.log_path().display()
        );
    }
}

fn await_status(node: &Node, column: &str, expected: &str) {
    wait_for(expected, TIMEOUT, || node.ctl_ok(&["shovel_status", column]).contains(expected).then_some(()));
}

#[test]
fn shovels_and_links_forward_messages() {
    let home = start_with_events("home", 3);
    suite(&home, describe(&start("peer", 1)), "shovels,federation,faults");
    assert!(home.iter().any(|node| node.log().contains("raising src-delete-after-duration")));
}

#[test]
fn an_author_reaches_no_more_through_the_broker_than_directly() {
    let home = start("home", 1);
    suite(&home, describe(&home), "authors");
}

#[test]
fn only_a_successor_gets_the_upstream_queues_of_a_cluster() {
    let [home, peer] = [(); 2].map(|()| Setup::new().http().shovels().start(1));
    suite(&home, describe(&peer), "names");
}

on_both_hosts!(transfer_and_cutover_lose_nothing);
fn transfer_and_cutover_lose_nothing(host: Host) {
    suite(&start("same", fewest_nodes(host)), describe(&start("same", 1)), "transfer,cutover");
}

#[test]
fn a_move_changes_no_message_and_harms_no_source() {
    let (_peer, nodes, _ports) = start_with_all_protocols("peer", 1_000_000);
    move_from(nodes, "moves,oversized");
}

#[test]
fn a_service_tries_the_target_and_goes_back() {
    let (_peer, nodes, _ports) = start_with_all_protocols("peer", 100_000);
    move_from(nodes, "trials");
}

#[test]
fn a_restart_is_reported_only_for_the_messages_of_a_link_that_it_endangers() {
    let mut home = start("home", 1);
    let peer = start("peer", 1);
    let addresses = |cluster: &Cluster| {
        let api = format!("http://guest:guest@127.0.0.1:{}", cluster.http_port(0));
        json!({"api": api, "amqp": format!("amqp://guest:guest@127.0.0.1:{}", cluster[0].amqp_port())})
    };
    let plan = home.directory().join("plan.json");
    std::fs::write(&plan, json!({"source": addresses(&peer), "target": addresses(&home)}).to_string()).unwrap();
    let cutover = || {
        let options = ["--until", "federation", "--vhost", "/", "--wait", "60"];
        let output =
            Command::new(warren_binary()).args(["migrate", "cutover"]).arg(&plan).args(options).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let ports = [peer[0].amqp_port(), home[0].amqp_port()];
    let run = |script: &str| {
        Program::paste(&format!(
            "import pika, time
old, new = [pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', port)).channel() for port in {ports:?}]
{script}"
        ));
    };

    run("old.confirm_delivery()
for name, modes in [('unmoved', [1, 1, 1]), ('persistent', [2, 2, 2]), ('mixed', [2, 1, 1]), ('late', [1])]:
    old.queue_declare(name, durable=True)
    for mode in modes:
        old.basic_publish('', name, 'x', pika.BasicProperties(delivery_mode=mode))");
    let (status, said) = cutover();
    assert_eq!(status, Some(0), "{said}");
    run("got = []
for _ in range(3):
    assert old.basic_get('unmoved', auto_ack=True)[0]
for name in ['persistent', 'mixed']:
    new.basic_consume(name, lambda *delivery: got.append(delivery), auto_ack=name == 'persistent')
deadline = time.monotonic() + 60
while len(got) < 6:
    assert time.monotonic() < deadline, got
    new.connection.sleep(0.05)");

    assert!(home[0].stop(Stop::Terminate).success());
    home[0].start();
    home[0].wait_ready(TIMEOUT);
    let (status, said) = cutover();
    assert_eq!((status, said.matches("may have dropped").count()), (Some(0), 0), "{said}");

    // A crash loses the counts. Messages leave two source queues before it, but only one of them through its link.
    run("old.confirm_delivery()
old.basic_publish('', 'unmoved', 'x')");
    assert_eq!(cutover().0, Some(0));
    run("assert old.basic_get('unmoved', auto_ack=True)[0]
assert next(new.consume('late', inactivity_timeout=60))[0]");
    wait_for("the link's acknowledgement", TIMEOUT, || {
        peer[0].ctl_ok(&["list_queues", "name", "messages"]).contains("late\t0").then_some(())
    });
    home[0].stop(Stop::Kill);
    home[0].start();
    home[0].wait_ready(TIMEOUT);
    let (_, said) = cutover();
    assert!(said.contains("of a link: queue \"late\"") && !said.contains("of a link: queue \"unmoved\""), "{said}");
}

#[test]
fn a_tool_that_succeeds_has_accounted_for_every_message() {
    suite(&start("home", 1), describe(&start("peer", 1)), "accounting");
}

#[test]
fn a_tool_for_files_accounts_for_every_message() {
    suite(&start("home", 1), describe(&start("peer", 1)), "files");
}

on_both_hosts!(a_backup_does_not_warn_of_a_node_that_stopped_with_nothing_to_pass_on);
fn a_backup_does_not_warn_of_a_node_that_stopped_with_nothing_to_pass_on(host: Host) {
    let mut cluster = Setup::new().host(host).start(3);
    Program::paste(&format!(
        "import pika
channel = pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {})).channel()
for kind in ['classic', 'quorum']:
    channel.queue_declare(kind, durable=True, arguments={{'x-queue-type': kind}})
    channel.queue_delete(kind)",
        cluster[1].amqp_port()
    ));
    assert!(cluster[1].stop(Stop::Terminate).success());

    let node = &cluster[0];
    let directory = cluster.directory().join("backup");
    let output = node.command().args(["backup", "-n", node.name(), "create"]).arg(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_backup_is_a_consistent_cut() {
    suite(&start("home", 1), describe(&start("peer", 1)), "cuts");
}

#[test]
fn a_move_accounts_for_what_remains() {
    let (_peer, nodes, _ports) = start_with_all_protocols("peer", 1_000_000);
    move_from(nodes, "remains");
}

#[test]
fn a_move_accounts_for_its_sources() {
    suite(&start("home", 1), describe(&start("peer", 1)), "sources");
}

fn table_as_json(table: &FieldTable) -> Value {
    let plain = |value: &FieldValue| match value {
        FieldValue::Bool(flag) => json!(flag),
        FieldValue::LongStr(_) => json!(value.as_str()),
        _ => json!(value.as_int()),
    };
    table.iter().map(|(name, value)| (name.to_owned(), plain(value))).collect()
}

/// A queue with drawn features, and the properties of its messages. No time is so short that it runs out during a test.
fn draw_queue(rng: &mut fastrand::Rng, name: &str) -> Value {
    let features = Features::draw(rng, Scale { time_ms: 1_000_000, length: 2 });
    let message = |id| {
        let properties = features.messages.properties(id);
        json!({
            "headers": properties.headers.as_ref().map(table_as_json),
            "priority": properties.priority,
            "expiration": properties.expiration.as_deref(),
        })
    };
    json!({
        "name": name,
        "arguments": table_as_json(&features.arguments(Some(&format!("{name}.dead")))),
        "policy": features.policy_definition(),
        "messages": (1..=rng.u64(12..24)).map(message).collect::<Value>(),
        "paused": rng.u8(..4) == 0,
    })
}

on_both_hosts!(drawn_queues_come_back_from_each_tool_as_their_twins_are);
fn drawn_queues_come_back_from_each_tool_as_their_twins_are(host: Host) {
    let seed = std::env::var("WARREN_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("WARREN_TEST_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let queues: Value = (0..scaled(8, 16)).map(|number| draw_queue(&mut rng, &format!("q{number}"))).collect();

    let home = start("home", fewest_nodes(host));
    let peer = start("peer", 1);
    let file = home.directory().join("queues.json");
    std::fs::write(&file, queues.to_string()).unwrap();
    Pytest::new("forwarding", "round_trips")
        .arg("--ports", home.ports())
        .arg("--home", describe(&home))
        .arg("--peer", describe(&peer))
        .arg("--queues", file.display())
        .arg("--timeout", 900)
        .pass();
}

#[test]
fn every_field_survives_a_cutover_that_is_killed() {
    let (_peer, nodes, _ports) = start_with_all_protocols("peer", 1_000_000);
    move_from(nodes, "shop");
}

#[test]
fn a_static_shovel_verifies_its_tls_peer() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let ca = pki.path("other-ca.pem");
    let shovel = format!(
        "listeners.ssl.1 = 127.0.0.1:{port}
         shovel.static.s.source.uris.1 = amqp://
         shovel.static.s.source.declare.1 = queue a durable
         shovel.static.s.source.predeclared = true
         shovel.static.s.source.queue = a
         shovel.static.s.destination.uris.1 = amqps://guest:guest@127.0.0.1:{port}?cacertfile={ca}
         shovel.static.s.destination.queue = b
         shovel.static.s.reconnect_delay = 1"
    );
    let mut cluster = Setup::new().shovels().line(&pki.options("ssl_options", "server")).line(&shovel).start(1);
    let node = &mut cluster[0];
    await_status(node, "termination_reason", "certificate");
    std::fs::copy(pki.path("ca.pem"), ca).unwrap();
    await_status(node, "state", "running");
    let connect = format!("pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {}))", node.amqp_port());
    Program::paste(&format!("import pika\nwith {connect} as c: c.channel().basic_publish('', 'a', 'hello')"));
    await_status(node, "forwarded", "1");
    assert!(node.ctl_ok(&["metrics"]).contains("rabbitmq_shovel_static{status=\"running\"} 1\n"));
    assert!(!node.ctl(&["delete_shovel", "s"]).status.success());
    assert!(!node.ctl_ok(&["environment"]).contains("guest:guest"));
    assert!(node.stop(Stop::Terminate).success());
    node.configure(|text| text.replace("source.queue", "source.qeueu"));
    assert!(node.refused_start(TIMEOUT).1.contains("qeueu"));
}

/// Publishes numbered messages to `amq.fanout`, and awaits their confirms.
fn publish_to_fanout(node: &Node, numbers: Range<u32>) {
    amqp::with_channel(node, async |channel| {
        for number in numbers {
            let options = BasicPublishOptions { mandatory: true, ..Default::default() };
            let properties = lapin::BasicProperties::default().with_delivery_mode(2);
            let body = number.to_string();
            let sent = channel.basic_publish("amq.fanout".into(), "".into(), options, body.as_bytes(), properties);
            assert_eq!(sent.await.unwrap().await.unwrap(), lapin::Confirmation::Ack(None));
        }
    });
}

/// Waits until the queue `out` has `count` messages, and the shovels have `own` durable queues and no others.
fn await_queues(node: &Node, count: u64, own: usize) {
    wait_for(&format!("{count} messages and {own} queues of shovels"), TIMEOUT, || {
        let rows = node.ctl_rows(&["list_queues", "name", "messages", "durable"])?;
        let is_filled = rows.iter().any(|row| row["name"] == "out" && row["messages"] == count);
        (is_filled && rows.len() == own + 1 && rows.iter().all(|row| row["durable"] == true)).then_some(())
    });
}

#[test]
fn the_queue_of_a_static_shovel_is_retired_once_no_node_has_the_shovel() {
    let mut cluster = Setup::new().shovels().lay_out(3);
    let shovel = "shovel.static.s.source.uris.1 = amqp://\nshovel.static.s.source.exchange = amq.fanout\n\
                  shovel.static.s.destination.uris.1 = amqp://\nshovel.static.s.destination.queue = out\n";
    cluster[2].configure(|text| text + shovel);
    cluster.start_all();
    await_status(&cluster[2], "state", "running");
    publish_to_fanout(&cluster[0], 0..1);
    await_queues(&cluster[0], 1, 1);

    // The other nodes lack the shovel, and must leave its queue alone while its node is away.
    assert!(cluster[2].stop(Stop::Terminate).success());
    publish_to_fanout(&cluster[0], 1..11);
    cluster[2].configure(|text| text.replace(shovel, ""));
    cluster[2].start();
    cluster.wait_ready();
    await_queues(&cluster[0], 11, 0);
}

#[test]
fn a_static_shovel_in_erlang_terms_reads_from_the_queue_that_it_declared() {
    let mut cluster = Setup::new().shovels().lay_out(1);
    let terms = r#"[{rabbit, [{consumer_timeout, undefined}]}, {rabbitmq_shovel, [{shovels, [{tap, [
        {source, [{uris, ["amqp://"]}, {queue, <<>>}, {declarations, [
            {'queue.declare', [exclusive]}, {'queue.bind', [{exchange, <<"amq.fanout">>}]}]}]},
        {destination, [{uris, ["amqp://"]}, {publish_fields, [{exchange, <<>>}, {routing_key, <<"copy">>}]},
            {publish_properties, [{app_id, <<"tap">>}]},
            {declarations, [{'queue.declare', [{queue, <<"copy">>}, durable,
                {arguments, [{<<"x-queue-type">>, longstr, <<"quorum">>}]}]}]}]},
        {reconnect_delay, 0.5}]}]}]}]."#;
    let file = cluster.directory().join("advanced.config");
    std::fs::write(&file, terms).unwrap();
    cluster[0].set_variable("RABBITMQ_ADVANCED_CONFIG_FILE", file.to_str().unwrap());
    cluster.start_all();
    let node = &cluster[0];
    await_status(node, "state", "running");
    Program::paste(&format!(
        "import pika
channel = pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {})).channel()
channel.queue_declare('copy', durable=True, arguments={{'x-queue-type': 'quorum'}})
channel.basic_publish('amq.fanout', '', 'hello')
_, properties, body = next(channel.consume('copy', inactivity_timeout=60))
assert (properties.app_id, body) == ('tap', b'hello')",
        node.amqp_port()
    ));
}

#[test]
fn an_imported_shovel_is_stored_encrypted_and_runs() {
    let cluster = Setup::new().shovels().start(1);
    let node = &cluster[0];
    let file = cluster.directory().join("definitions.json");
    let value = json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"});
    let parameter = json!({"vhost": "/", "component": "shovel", "name": "s", "value": value});
    std::fs::write(&file, json!({"parameters": [parameter]}).to_string()).unwrap();

    node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
    await_status(node, "state", "running");
    assert!(!node.ctl_ok(&["metadata", "export"]).contains("amqp://"));
}

#[test]
fn uris_are_encrypted_at_rest_and_outlive_the_cluster_secret() {
    let mut cluster = Setup::new().shovels().lay_out(1);
    cluster[0].set_variable("RABBITMQ_FEATURE_FLAGS", "-khepri_db");
    cluster.start_all();
    let file = cluster.directory().join("definitions.json");
    let node = &mut cluster[0];
    let uri = "amqp://ada:hunter2@";
    let old_secret = node.secret().to_owned();
    node.ctl_ok(&["add_user", "ada", "hunter2"]);
    node.ctl_ok(&["set_permissions", "ada", ".*", ".*", ".*"]);
    for (component, value) in [
        ("shovel", json!({"src-uri": [uri], "src-queue": "a", "dest-uri": uri, "dest-queue": "b"})),
        ("federation-upstream", json!({"uri": uri})),
        ("federation-upstream-set", json!([{"upstream": "p", "uri": uri}])),
    ] {
        node.ctl_ok(&["set_parameter", component, "p", &value.to_string()]);
    }
    node.ctl_ok(&["set_global_parameter", "copy", &json!({"uri": uri}).to_string()]);
    let export_and_import = |node: &Node| {
        node.ctl_ok(&["export_definitions", file.to_str().unwrap()]);
        node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
        std::fs::read_to_string(&file).unwrap().matches(uri).count()
    };
    let restart = |node: &mut Node, variable: &str, value: &str| {
        assert!(node.stop(Stop::Terminate).success());
        node.set_variable(variable, value);
        node.start();
        node.wait_ready(TIMEOUT);
    };
    let on_disk = |node: &Node, text: &str| {
        Command::new("grep").args(["-rqF", text]).arg(node.data_dir()).status().unwrap().success()
    };
    assert_eq!(export_and_import(node), 5);
    assert!(on_disk(node, "src-queue") && !on_disk(node, "hunter2"));

    restart(node, "WARREN_ERLANG_COOKIE", "another secret");
    await_status(node, "termination_reason", "WARREN_PREVIOUS_ERLANG_COOKIE");
    assert_eq!(export_and_import(node), 0);
    let status = node.ctl_ok(&["cluster_status"]);
    for text in ["undecryptable_uri (warning)", "shovel 'p'", "federation-upstream 'p'"] {
        assert!(status.contains(text), "{status}");
    }

    restart(node, "WARREN_PREVIOUS_ERLANG_COOKIE", &old_secret);
    assert!(!node.ctl_ok(&["cluster_status"]).contains("undecryptable_uri"));
    wait_for("the new key", TIMEOUT, || node.log().contains("encrypted stored URIs").then_some(()));
    node.ctl_ok(&["enable_feature_flag", "khepri_db"]);

    restart(node, "WARREN_PREVIOUS_ERLANG_COOKIE", "");
    await_status(node, "state", "running");
    assert_eq!(export_and_import(node), 5);
    assert!(!on_disk(node, "hunter2"));
}

#[test]
fn a_shovel_moves_from_a_silent_node_only_after_its_lease() {
    let cluster = Setup::new().shovels().start(3);
    let value = json!({"src-uri": "amqp://", "src-exchange": "amq.fanout", "dest-uri": "amqp://", "dest-exchange": "amq.direct"});
    cluster[0].ctl_ok(&["set_parameter", "shovel", "s", &value.to_string()]);
    let runs = |node: &&Node| node.log().contains("forwarding started");
    let first = wait_for("the shovel", TIMEOUT, || cluster.iter().find(runs));
    first.suspend();
    wait_for("its successor", TIMEOUT, || (cluster.iter().filter(runs).count() == 2).then_some(()));
    first.resume();
    wait_for("the first copy to stop", TIMEOUT, || first.log().contains("forwarding stopped").then_some(()));
    assert!(first.log().contains("lease expired"));
}

#[test]
fn the_commands_of_the_manual_run() {
    let cluster = Setup::new().shovels().start(1);
    let pages =
        [include_str!("../../../docs/guides/shovels.md"), include_str!("../../../docs/guides/federation.md")].concat();
    let without_prompts = pages.lines().map(|line| line.trim_start_matches(['$', ' ']));
    for line in without_prompts.filter_map(|line| line.strip_prefix("warren ctl -n w1@localhost ")) {
        cluster[0].ctl_ok(&line.split(' ').map(|word| word.trim_matches('\'')).collect::<Vec<_>>());
    }
    let sample = "rabbitmq_federation_links{status=\"running\"} 1\n";
    wait_for(sample, TIMEOUT, || cluster[0].ctl_ok(&["metrics"]).contains(sample).then_some(()));
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_3_13_is_cut_over() {
    suite(
        &start_with_events("home", 3),
        RabbitMq::start("3.13.7", "rabbit3").describe(),
        "federation,transfer:drained,cutover",
    );
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_4_2_is_the_other_side() {
    suite(
        &start_with_events("home", 1),
        RabbitMq::start("4.2.5", "rabbit1").describe(),
        "shovels,federation,transfer,cutover",
    );
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_3_13_is_moved_field_by_field() {
    move_from(RabbitMq::start("3.13.7", "rabbit1").describe(), "shop,moves");
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_4_2_is_moved_field_by_field() {
    move_from(RabbitMq::start("4.2.5", "rabbit1").describe(), "shop,moves");
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_4_2_is_accounted_for() {
    move_from(RabbitMq::start("4.2.5", "rabbit1").describe(), "remains,sources");
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_3_13_is_left_one_service_at_a_time() {
    let rabbitmq = RabbitMq::start("3.13.7", "rabbit1");
    move_from(rabbitmq.describe(), "trials");
    suite(&start("home", 3), rabbitmq.describe(), "trials:polls,ring");
}

#[test]
#[ignore = "installs and runs RabbitMQ: part of make test-full"]
fn rabbitmq_4_2_is_left_one_service_at_a_time() {
    let rabbitmq = RabbitMq::start("4.2.5", "rabbit1");
    move_from(rabbitmq.describe(), "trials");
    suite(&start("home", 3), rabbitmq.describe(), "trials:polls,ring");
}
