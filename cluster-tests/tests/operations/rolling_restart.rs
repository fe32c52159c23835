//! `rolling_restart`, and the change of the cluster secret that it makes possible.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Load, Node, Setup, Stop, amqp, runtime, wait_for, warren_binary};

const SOON: Duration = Duration::from_secs(60);
const SECRET: &str = ".erlang.cookie";
const PREVIOUS_SECRET: &str = ".erlang.cookie.previous";
const ACCEPT: &str = "peer.accept_previous_secret = true";

fn write_secret(node: &Node, file: &str, secret: &str) {
    let path = node.data_dir().join(file);
    fs::create_dir_all(node.data_dir()).unwrap();
    fs::write(&path, secret).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

fn add_line(node: &Node, line: &str) {
    node.configure(|text| format!("{text}\n{line}\n"));
}

fn remove_line(node: &Node, line: &str) {
    node.configure(|text| text.replace(line, ""));
}

fn install(release: &Path, link: &Path) {
    let _ = fs::remove_file(link);
    symlink(release, link).unwrap();
}

fn document(node: &Node, command: &str) -> Value {
    node.ctl_ok(&[command, "--formatter", "json"]).parse().unwrap()
}

/// Waits until these are the findings about configurations and secrets.
fn await_outlook(node: &Node, expected: &[&str]) {
    wait_for(&format!("the findings {expected:?}"), SOON, || {
        let status = document(node, "cluster_status");
        let problems = status["findings"].as_array()?.iter().filter_map(|finding| finding["problem"].as_str());
        let mut found: Vec<&str> = problems.filter(|name| name.contains("config") || name.contains("secret")).collect();
        found.dedup();
        (found == expected).then_some(())
    });
}

fn boots(cluster: &Cluster) -> Vec<usize> {
    cluster.iter().map(|node| node.log().matches("Server startup complete").count()).collect()
}

fn assert_fails(node: &Node, options: &[&str], status: i32, words: &str) {
    let output = node.ctl(&[&["rolling_restart"], options].concat());
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(words), "{output:?}");
}

/// Passes a message through the shovel, and a new policy from the primary to its standby.
fn assert_links_work(node: &Node, primary: &Node, name: &str) {
    amqp::with_channel(node, async |channel| {
        amqp::publish_confirmed(&channel, "from", name.as_bytes()).await;
    });
    wait_for("the shovel", SOON, || {
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(node).await.ok()?;
            amqp::drain(&channel, "to").await.ok()?.iter().any(|body| body == name.as_bytes()).then_some(())
        })
    });

    primary.ctl_ok(&["set_policy", "-p", "followed", name, "^$", r#"{"max-length": 1}"#]);
    wait_for("the standby", SOON, || {
        node.ctl_rows(&["list_policies", "-p", "followed"])?.iter().any(|row| row["name"] == name).then_some(())
    });
}

/// Gives the cluster a shovel, and makes it the standby of a new one, which it returns.
fn start_links(node: &Node) -> Cluster {
    amqp::with_channel(node, async |channel| {
        for queue in ["from", "to"] {
            amqp::declare_quorum(&channel, queue).await.unwrap();
        }
    });
    let shovel = json!({"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"});
    node.ctl_ok(&["set_parameter", "shovel", "link", &shovel.to_string()]);

    let primary = Setup::new().named("primary").http().start(1);
    primary[0].ctl_ok(&["add_vhost", "followed"]);
    primary[0].ctl_ok(&["set_permissions", "-p", "followed", "guest", ".*", ".*", ".*"]);
    let url = format!("http://guest:guest@127.0.0.1:{}", primary.http_port(0));
    let follow = node.command().args(["standby", "-n", node.name(), "follow", &url, "--vhost", "followed"]).output();
    assert!(follow.as_ref().unwrap().status.success(), "{follow:?}");
    primary
}

#[test]
fn loaded_nodes_take_a_new_setting_binary_and_secret() {
    let mut cluster = Setup::new().shovels().lay_out(3);
    let installed = cluster.directory().join("warren");
    install(&warren_binary(), &installed);
    for index in 0..3 {
        cluster[index].set_binary(&installed);
        cluster[index].set_variable("WARREN_ERLANG_COOKIE", "");
        write_secret(&cluster[index], SECRET, "the old secret");
    }
    cluster.start_all();
    let primary = start_links(&cluster[0]);
    let load = Load::start(&cluster, "load");

    // One mistake, on the node that would go last, keeps all of them running.
    add_line(&cluster[0], "hartbeat = 17");
    await_outlook(&cluster[1], &["config_invalid"]);
    assert_fails(&cluster[0], &[], 69, "hartbeat");
    remove_line(&cluster[0], "hartbeat = 17");
    for node in cluster.iter() {
        write_secret(node, SECRET, "the new secret");
    }
    assert_fails(&cluster[0], &[], 69, "would not decrypt");
    for node in cluster.iter() {
        write_secret(node, PREVIOUS_SECRET, "the old secret");
    }
    assert_fails(&cluster[0], &[], 69, "no secret in common");

    let release = cluster.directory().join("next-release");
    fs::hard_link(warren_binary(), &release).or_else(|_| fs::copy(warren_binary(), &release).map(drop)).unwrap();
    install(&release, &installed);
    for node in cluster.iter() {
        add_line(node, ACCEPT);
        add_line(node, "net_ticktime = 77");
    }
    await_outlook(&cluster[1], &["config_changed"]);
    cluster[0].ctl_ok(&["rolling_restart", "--dry-run"]);
    assert_eq!(boots(&cluster), [1, 1, 1]);

    cluster[0].ctl_ok(&["rolling_restart"]);
    for node in cluster.iter() {
        let running = fs::read_link(format!("/proc/{}/exe", node.pid().unwrap())).unwrap();
        assert_eq!(running.file_name(), release.file_name());
        assert_eq!(document(node, "environment")["net_ticktime"], 77);
    }
    await_outlook(&cluster[1], &["previous_secret"]);
    assert_links_work(&cluster[0], &primary[0], "both-secrets");
    load.await_confirms(100);

    for node in cluster.iter() {
        remove_line(node, ACCEPT);
        fs::remove_file(node.data_dir().join(PREVIOUS_SECRET)).unwrap();
    }
    cluster[1].ctl_ok(&["rolling_restart"]);
    await_outlook(&cluster[1], &[]);
    assert_links_work(&cluster[0], &primary[0], "new-secret");
    assert_eq!(boots(&cluster), [3, 3, 3]);
    assert!(cluster.iter().all(|node| !node.log().contains("cannot be decrypted")));
    load.await_confirms(100);
    load.finish();
}

#[test]
fn a_lone_node_restarts_with_consent_and_names_the_flags_to_enable() {
    let mut cluster = Setup::new().lay_out(1);
    cluster[0].set_variable("RABBITMQ_FEATURE_FLAGS", "-rabbitmq_4.4.0,-warren_0.11.0");
    cluster.start_all();
    amqp::with_channel(&cluster[0], async |channel| amqp::try_declare(&channel, "lone", &[]).await.unwrap());

    assert_fails(&cluster[0], &["--dry-run"], 69, "--accept-pause");
    let done: Value = cluster[0].ctl_ok(&["rolling_restart", "--accept-pause", "--formatter", "json"]).parse().unwrap();
    assert_eq!(done["feature_flags"], json!(["rabbitmq_4.4.0", "warren_0.11.0"]));
    assert!(done["warnings"].to_string().contains("queue 'lone'"), "{done}");
    assert_eq!(boots(&cluster), [2]);

    let node = &cluster[0];
    let clash = format!("listeners.tcp.clash = {}", node.peer_address());
    let other_program = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("listeners.tcp.taken = {}", other_program.local_addr().unwrap());
    for (line, words) in [
        (clash.as_str(), "another listener"),
        (taken.as_str(), "in use"),
        ("log.file = /dev/null/log", "/dev/null/log"),
    ] {
        add_line(node, line);
        assert_fails(node, &["--accept-pause"], 69, words);
        remove_line(node, line);
    }

    // An interrupted command must not leave its node drained.
    let mut command = node.start_ctl(&["rolling_restart", "--accept-pause"]);
    wait_for("the drain", SOON, || (node.log().matches("entering maintenance mode").count() == 2).then_some(()));
    command.kill().unwrap();
    command.wait().unwrap();
    wait_for("the restart", SOON, || (boots(&cluster) == [3]).then_some(()));
}

fn queue(vhost: &str, name: &str, arguments: Value) -> Value {
    json!({"vhost": vhost, "name": name, "arguments": arguments})
}

fn grant(user: &str, vhost: &str, read: &str) -> Value {
    json!({"user": user, "vhost": vhost, "configure": "", "write": "", "read": read})
}

/// Definitions that a boot would skip: a line of the new configuration, the document, and words of the refusal. The cluster
/// has the virtual host `full`, whose only permitted queue is `old`.
fn bad_definitions() -> Vec<(&'static str, Value, &'static str)> {
    let policy = json!({"vhost": "/", "name": "p", "pattern": "", "definition": {"max-lenght": 1}});
    let exchange = |kind: &str| json!({"vhost": "/", "name": "x", "type": kind});
    let mut binding =
        json!({"vhost": "full", "source": "amq.topic", "destination": "old", "destination_type": "queue"});
    binding["routing_key"] = "#.a.#.b.#".into();
    let stream = queue("/", "q", json!({"x-queue-type": "stream"}));
    let transient = json!({"vhost": "/", "name": "q", "durable": false});
    vec![
        // These are wrong in any cluster.
        ("", json!({"policies": [policy]}), "did you mean 'max-length'"),
        ("", json!({"users": [{"name": "u", "password_hash": "?"}]}), "base64"),
        ("", json!({"vhosts": [{"name": "v", "limits": {"max-things": 1}}]}), "max-things"),
        ("", json!({"permissions": [grant("guest", "/", "(")]}), "permissions of user 'guest'"),
        ("", json!({"exchanges": [exchange("x-unknown")]}), "x-unknown"),
        ("", json!({"queues": [queue("/", "q", json!({"x-message-ttl": "soon"}))]}), "x-message-ttl"),
        ("", json!({"parameters": [{"vhost": "/", "component": "c", "name": "n"}]}), "component c"),
        ("", json!({"global_parameters": [{"name": "cluster_name", "value": 1}]}), "not a text"),
        // These depend on what the cluster holds.
        ("", json!({"permissions": [grant("nobody", "/", "")]}), "the user does not exist"),
        ("", json!({"queues": [queue("nowhere", "q", json!({}))]}), "the virtual host does not exist"),
        ("", json!({"queues": [queue("full", "q", json!({}))]}), "limit of 1"),
        ("", json!({"bindings": [binding]}), "#.a.#.b.#"),
        // These depend on a setting that the running node does not have yet.
        ("vhost_max = 2", json!({"vhosts": [{"name": "third"}]}), "virtual host 'third'"),
        ("cluster_exchange_limit = 3", json!({"exchanges": [exchange("direct")]}), "limit of 3"),
        ("queue_types.stream.enabled = false", json!({"queues": [stream]}), "queue 'q'"),
        ("deprecated_features.permit.transient_nonexcl_queues = false", json!({"queues": [transient]}), "queue 'q'"),
    ]
}

#[test]
fn definitions_are_checked_against_the_cluster_and_the_new_configuration() {
    let cluster = Setup::new().start(1);
    let node = &cluster[0];
    let directory = cluster.directory().join("definitions");
    fs::create_dir(&directory).unwrap();
    let write = |name: &str, document: Value| fs::write(directory.join(name), document.to_string()).unwrap();
    let full = json!({"name": "full", "limits": {"max-queues": 1}});
    write("1.json", json!({"vhosts": [full], "queues": [queue("full", "old", json!({}))]}));
    node.ctl_ok(&["import_definitions", directory.join("1.json").to_str().unwrap()]);
    add_line(node, &format!("load_definitions = {}", directory.display()));

    for (line, document, words) in bad_definitions() {
        write("1.json", document);
        add_line(node, line);
        assert_fails(node, &["--accept-pause"], 69, words);
        remove_line(node, line);
    }

    // A boot ignores the arguments of an existing queue, and lets a file use the objects of the files before it.
    let existing = queue("full", "old", json!({"x-message-ttl": "soon"}));
    let replicated = queue("new", "q", json!({"x-queue-type": "quorum"}));
    let delayed =
        json!({"vhost": "new", "name": "x", "type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}});
    write("1.json", json!({"vhosts": [{"name": "new"}], "queues": [existing]}));
    write(
        "2.json",
        json!({"permissions": [grant("guest", "new", "")], "queues": [replicated], "exchanges": [delayed]}),
    );
    let vhosts = || node.ctl_rows(&["list_vhosts"]).unwrap().len();
    node.ctl_ok(&["rolling_restart", "--accept-pause", "--dry-run"]);
    assert_eq!((boots(&cluster), vhosts()), (vec![1], 2));
    node.ctl_ok(&["rolling_restart", "--accept-pause"]);
    assert_eq!((boots(&cluster), vhosts()), (vec![2], 3));

    // A boot does not apply again what has not changed.
    node.ctl_ok(&["delete_user", "guest"]);
    node.ctl_ok(&["rolling_restart", "--accept-pause", "--dry-run"]);
}

#[test]
fn a_new_alarm_stops_the_restart_and_an_old_one_does_not() {
    let cluster = Setup::new().start(3);
    let limit = "disk_free_limit.absolute = 900000GB";
    cluster.iter().for_each(|node| add_line(node, limit));
    assert_fails(&cluster[0], &[], 69, "is back with a new disk alarm");
    assert_eq!(boots(&cluster), [1, 2, 1]);

    remove_line(&cluster[0], limit);
    remove_line(&cluster[2], limit);
    cluster[0].ctl_ok(&["rolling_restart"]);
    assert_eq!(boots(&cluster), [2, 3, 2]);
}

/// Starts three nodes. The second one restarts first, with a release that passes the check and runs the shell command
/// `before_boot` before it boots.
fn start_with_next_boot(before_boot: &str) -> Cluster {
    let mut cluster = Setup::new().lay_out(3);
    let installed = cluster.directory().join("warren");
    install(&warren_binary(), &installed);
    cluster[1].set_binary(&installed);
    cluster.start_all();

    let binary = warren_binary().display().to_string();
    let commands = format!("case $* in *--check) ;; server*) {before_boot} ;; esac\nexec '{binary}' \"$@\"");
    install_script(&commands, &installed);
    cluster
}

fn install_script(commands: &str, link: &Path) {
    let script = link.with_file_name("next-release");
    fs::write(&script, format!("#!/bin/sh\n{commands}\n")).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    install(&script, link);
}

/// Installs a release whose check reports `version`.
fn install_version(version: &str, link: &Path) {
    let edits = format!(r#"s/"version":"[^"]*"/"version":"{version}"/"#);
    install_script(&format!("'{}' \"$@\" | sed '{edits}'", warren_binary().display()), link);
}

#[test]
fn a_release_that_cannot_take_over_restarts_no_node() {
    const LIMIT: &str = "quorum_queue.machine_version_limit = 9";
    let mut cluster = Setup::new().lay_out(3);
    let installed = cluster.directory().join("warren");
    install(&warren_binary(), &installed);
    cluster[1].set_binary(&installed);
    for index in 0..3 {
        cluster[index].set_variable("RABBITMQ_FEATURE_FLAGS", "-warren_0.11.0");
    }
    cluster.start_all();

    for version in ["0.9.0", "0.99.0"] {
        install_version(version, &installed);
        assert_fails(&cluster[0], &[], 69, "only adjacent minor versions");
    }
    install_version("0.10.0", &installed);

    // The installed binary offers the same machine version, so only the flag rules the downgrade out.
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "new").await.unwrap();
    });
    let await_version = |node: &Node, version: u64| {
        wait_for("the queue's replicas", SOON, || {
            let replicas = node.ctl_rows(&["versions"])?;
            (replicas.iter().filter(|replica| replica["effective"] == version).count() == 3).then_some(())
        });
    };
    await_version(&cluster[0], 10);
    cluster[0].ctl_ok(&["rolling_restart", "--dry-run"]);
    cluster[0].ctl_ok(&["enable_feature_flag", "warren_0.11.0"]);
    assert_fails(&cluster[0], &[], 69, "release 0.10.0 cannot start, because warren_0.11.0 is enabled");

    // A limit that is set too late has the effect of an old release.
    await_version(&cluster[0], 11);
    install(&warren_binary(), &installed);
    add_line(&cluster[1], LIMIT);
    assert_fails(&cluster[0], &[], 69, "machine version 11, and it would offer only 9");
    assert_eq!(boots(&cluster), [1, 1, 1]);

    // A supervisor makes no check, so the next plan has to name the node.
    cluster[1].stop(Stop::Terminate);
    cluster.restart(1);
    let advice = format!("node {} is too old for some of its replicas", cluster[1].name());
    wait_for("the advice", SOON, || {
        let output = cluster[0].ctl(&["rolling_restart", "--dry-run"]);
        String::from_utf8_lossy(&output.stderr).contains(&advice).then_some(())
    });
}

#[test]
fn a_node_that_exits_is_reported_without_a_timeout() {
    let cluster = start_with_next_boot("exit 1");
    let untouched = format!("Left running as they were: {}, {}", cluster[2].name(), cluster[0].name());
    assert_fails(
        &cluster[0],
        &["--timeout", "60"],
        69,
        &format!("has exited. See its log.\nRestarted: none\n{untouched}"),
    );
    assert_eq!(boots(&cluster), [1, 1, 1]);
}

#[test]
fn a_node_that_is_slow_to_boot_is_waited_for_until_the_timeout() {
    let cluster = start_with_next_boot("exec sleep 300");
    assert_fails(&cluster[0], &["--timeout", "5"], 75, "is not back yet; gave up after 5 seconds");
}

#[test]
fn a_node_that_is_removed_during_its_restart_is_reported() {
    let cluster = start_with_next_boot("echo the boot hangs; exec sleep 300");
    std::thread::scope(|scope| {
        let node = &cluster[0];
        scope.spawn(move || assert_fails(node, &["--timeout", "60"], 69, "was removed from the cluster"));
        wait_for("the stop", SOON, || cluster[1].log().contains("the boot hangs").then_some(()));
        wait_for("the removal", SOON, || {
            node.ctl(&["forget_cluster_node", cluster[1].name()]).status.success().then_some(())
        });
    });
}

#[test]
fn a_warning_says_how_long_messages_wait_for_a_restarting_node() {
    let cluster = Setup::new().line("net_ticktime = 77").start(2);
    let node = &cluster[0];
    amqp::with_channel(node, async |channel| amqp::try_declare(&channel, "lone", &[]).await.unwrap());

    let plan = node.ctl(&["rolling_restart", "--accept-pause", "--dry-run"]);
    assert!(plan.status.success(), "{plan:?}");
    assert!(String::from_utf8_lossy(&plan.stderr).contains("wait for up to 77 seconds"), "{plan:?}");
}
