//! What a deployment relies on: protective settings, peer discovery, plugins and packages.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, PortBlock, Program, Setup, Stop, amqp, runtime, wait_for, warren_binary};

const LIMIT: Duration = Duration::from_secs(60);

/// Imports a document as Windows PowerShell saves it.
fn import(cluster: &Cluster, document: Value) -> Output {
    let file = cluster.directory().join("definitions.json");
    let bytes: Vec<u8> = format!("\u{feff}{document}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, bytes).unwrap();
    cluster[0].ctl(&["import_definitions", file.to_str().unwrap()])
}

#[track_caller]
fn expect(output: Output, status: i32, text: &str) {
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(status) && printed.contains(text), "{}: {printed}", output.status);
}

#[test]
fn protective_settings_take_effect_at_any_log_level() {
    let settings = "
        log.console.level = none
        log.console.formater = json
        background_gc_target_interval = 60
        raft.data_dir = raft
        credential_validator.min_length = 5
        credential_validator.regexp = ^[a-z]
        password_hashing_module = rabbit_password_hashing_sha512
        queue_types.quorum.enabled = false
        runtime_parameters.limits.federation-upstream-set = 1
        runtime_parameters.global.max_value_size = 100
        channel_tx_message_max = 1
        prevent_startup_if_node_was_reset = true";
    let mut cluster = Setup::new().line(settings).lay_out(1);
    let raft = cluster.directory().join("w1/raft/w1@localhost");
    fs::create_dir_all(&raft).unwrap();
    fs::set_permissions(&raft, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.start_all();
    let node = &cluster[0];
    assert_eq!(fs::metadata(&raft).unwrap().permissions().mode() & 0o777, 0o750);
    assert!(node.log().contains("`log.console.formatter`") && node.log().contains("background_gc_target_interval"));

    expect(node.ctl(&["add_user", "shop", "abcd"]), 65, "password length is 5");
    node.ctl_ok(&["add_user", "shop", "abcde"]);
    expect(node.ctl(&["change_password", "shop", "12345"]), 65, "credential_validator.regexp");
    expect(import(&cluster, json!({"users": [{"name": "shop", "password": "abc"}]})), 69, "password length");
    node.ctl_ok(&["authenticate_user", "shop", "abcde"]);
    assert_eq!(node.ctl_ok(&["export_definitions", "-"]).matches("hashing_sha512").count(), 2);

    let set = |name| json!({"parameters": [{"vhost": "/", "component": "federation-upstream-set", "name": name, "value": []}]});
    (0..2).for_each(|_| expect(import(&cluster, set("first")), 0, ""));
    expect(import(&cluster, set("second")), 69, "limited to 1");
    expect(node.ctl(&["set_parameter", "federation-upstream-set", "second", "[]"]), 69, "limited to 1");

    node.ctl_ok(&["set_global_parameter", "note", &json!("x".repeat(98)).to_string()]);
    let large = json!("x".repeat(99));
    expect(node.ctl(&["set_global_parameter", "note", &large.to_string()]), 69, "max_value_size");
    expect(import(&cluster, json!({"global_parameters": [{"name": "note", "value": large}]})), 69, "max_value_size");

    runtime().block_on(async {
        let connection = amqp::connect(node).await.unwrap();
        let refused = amqp::declare_quorum(&connection.create_channel().await.unwrap(), "q").await.unwrap_err();
        assert!(refused.to_string().contains("not enabled"), "{refused}");
        let channel = connection.create_channel().await.unwrap();
        channel.tx_select().await.unwrap();
        for count in [1, 2] {
            for _ in 0..count {
                let _ = channel.basic_publish("".into(), "q".into(), Default::default(), b"", Default::default()).await;
            }
            assert_eq!(channel.tx_commit().await.is_ok(), count == 1);
        }
    });

    cluster[0].stop(Stop::Kill);
    fs::remove_dir_all(cluster[0].database("")).unwrap();
    let (status, log) = cluster[0].refused_start(LIMIT);
    assert!(status == Some(78) && log.contains("lost its data"), "{log}");
    cluster[0].wipe();
    cluster[0].set_variable("WARREN_DEFAULT_PASS", "abc");
    let (status, log) = cluster[0].refused_start(LIMIT);
    assert!(status == Some(78) && log.contains("default_pass"), "{log}");
}

#[test]
fn imports_name_locked_out_users_and_names_stay_text() {
    let cluster = Setup::new().line("log.file = $(HOME)/logs/broker.log\nlog.file.formatter = json").start(1);
    let node = &cluster[0];
    let name = "=1+1\x1b[2J\u{9b}";
    let document = json!({
        "users": [{"name": "retired", "password_hash": "AAAA"}],
        "permissions": [{"user": "retired", "vhost": "/", "configure": r"^shop[\w-.]+$", "write": "", "read": ""}],
        "queues": [{"vhost": "/", "name": name, "durable": true}],
    });
    expect(import(&cluster, document), 0, "user 'retired' cannot log in");
    expect(import(&cluster, json!({"users": [{"name": "typo", "passwd": "x"}]})), 0, "user 'typo' cannot log in");
    assert_eq!(node.ctl_ok(&["-s", "list_queues", "name", "--formatter", "csv"]), "\"'=1+1\\u001b[2J\\u009b\"\n");
    assert_eq!(node.ctl_rows(&["list_queues", "name"]).unwrap(), [json!({"name": name})]);
    node.ctl_ok(&["delete_queue", name]);
    for log in [node.log(), fs::read_to_string(cluster.directory().join("w1/home/logs/broker.log")).unwrap()] {
        assert!(log.contains("=1+1") && !log.contains(['\x1b', '\u{9b}']), "{log}");
    }
}

#[test]
fn only_the_kubernetes_seed_forms_the_cluster() {
    let mut cluster = Setup::new().line("cluster_formation.peer_discovery_backend = k8s").lay_out(3);
    // Not the node that sorts first.
    let seed = format!("cluster_formation.k8s.seed_node = w3@localhost:{}\n", cluster[2].peer_address().port());
    (0..3).for_each(|index| cluster[index].configure(|text| text + &seed));
    for index in [0, 1] {
        cluster[index].start();
        wait_for("a wait for the seed", LIMIT, || cluster[index].log().contains("waiting for the other").then_some(()));
    }
    cluster[2].start();
    cluster.wait_ready();
    let status = cluster[2].ctl_ok(&["cluster_status"]);
    assert!(status.contains("w1@localhost") && status.contains("w2@localhost"), "{status}");
}

#[test]
fn discovery_follows_host_names_as_they_change() {
    Program::python("operations/discovery.py").arg("--ports", 5672).arg("--binary", warren_binary().display()).pass();
}

#[test]
fn a_node_with_a_long_name_has_an_admin_socket() {
    let cluster = Setup::new().lay_out(1);
    let name = format!("{}@localhost", "n".repeat(150));
    let warren = |words: &[&str]| {
        let mut command = cluster[0].command();
        command.args(words).args(["--node", &name]);
        command
    };
    let log = fs::File::create(cluster[0].log_path()).unwrap();
    let mut server = warren(&["server", "--config", "warren.conf"]).stdout(log).spawn().unwrap();
    // Without the secret, only the socket leads to the node.
    let started = warren(&["ctl", "await_startup", "-t", "60"]).env_remove("WARREN_ERLANG_COOKIE").output();
    server.kill().unwrap();
    server.wait().unwrap();
    expect(started.unwrap(), 0, "");
}

fn plugins(node: &Node, words: &str) -> Output {
    let mut command = node.command();
    command.env("WARREN_CONFIG_FILE", "warren.conf").args(["plugins", "-n", node.name()]);
    command.args(words.split(' ')).output().unwrap()
}

#[test]
fn plugins_open_and_close_their_listeners() {
    let claim = PortBlock::new();
    let address = ("127.0.0.1", claim.amqp(0));
    let is_open = || TcpStream::connect(address).is_ok();
    let mut cluster = Setup::new().line(&format!("stream.listeners.tcp.1 = 127.0.0.1:{}", address.1)).lay_out(1);
    expect(plugins(&cluster[0], "set --offline rabbitmq_shovel"), 0, "Offline change");
    cluster.start_all();
    let node = &cluster[0];
    node.ctl_ok(&["await_startup"]);
    let file = || fs::read_to_string(cluster.directory().join("w1/enabled_plugins")).unwrap();
    assert!(!is_open());

    let taken = TcpListener::bind(address).unwrap();
    expect(plugins(node, "enable rabbitmq_stream"), 69, "cannot listen");
    expect(plugins(node, "enable rabbitmq_stream rabbitmq_nothing"), 70, "rabbitmq_nothing");
    expect(plugins(node, "is_enabled rabbitmq_stream"), 69, "not enabled");
    assert_eq!(file(), "[rabbitmq_shovel].\n");
    drop(taken);

    node.ctl_ok(&["suspend_listeners"]);
    expect(plugins(node, "enable rabbitmq_stream"), 0, "enabled:\n  rabbitmq_stream");
    assert!(!is_open());
    node.ctl_ok(&["resume_listeners"]);
    assert!(is_open());
    expect(plugins(node, "enable rabbitmq_stream"), 0, "Plugin configuration unchanged");
    expect(plugins(node, "list -e"), 0, "[E*] rabbitmq_stream ");
    assert_eq!(plugins(node, "list -q -E -m").stdout, b"rabbitmq_shovel\nrabbitmq_stream\n");
    expect(plugins(node, "disable --all"), 0, "disabled:\n  rabbitmq_shovel\n  rabbitmq_stream");
    assert!(!is_open() && file() == "[].\n");
    expect(plugins(node, "set rabbitmq_stream"), 0, "");
    expect(plugins(node, "enable rabbitmq_amqp1_0"), 0, "enabled:\n  rabbitmq_amqp1_0");
    assert!(is_open());
    expect(plugins(node, "enable rabbitmq_top"), 0, "Note: plugin rabbitmq_top only concerns Erlang");
    expect(plugins(node, "disable rabbitmq_top"), 0, "Plugin configuration unchanged");
    expect(plugins(node, "enable rabbitmq_tracing"), 0, "Note: plugin rabbitmq_tracing is not available");
    expect(plugins(node, "enable rabbitmq_trust_store"), 70, "plugins_not_found");
}

#[test]
fn the_installed_names_run_and_the_packaged_configuration_is_valid() {
    let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/packaging");
    let prefix = tempfile::tempdir().unwrap();
    let installed = Command::new(format!("{packaging}/install.sh")).arg(warren_binary()).arg(prefix.path()).output();
    expect(installed.unwrap(), 0, "");
    let run = |name: &str, words: &[&str]| Command::new(prefix.path().join(name)).args(words).output().unwrap();
    expect(run("bin/rabbitmqctl", &["check_config", &format!("{packaging}/warren.conf")]), 0, "is valid");
    expect(run("bin/rabbitmq-plugins", &["help"]), 0, "is_enabled");
    if warren_binary().with_file_name("warren-jepsen").exists() {
        expect(run("bin/warren-jepsen", &["list"]), 0, "partition-halves");
    }
}

#[test]
fn the_binary_needs_no_cpp_library_and_its_c_library_is_checked() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/packaging/check-libraries.sh");
    let check = |glibc: &str| Command::new(script).arg(warren_binary()).env("GLIBC", glibc).output().unwrap();
    // The version that it needs depends on the machine that built it.
    expect(check("99.0"), 0, "");
    expect(check("2.5"), 1, "needs glibc 2.");
}

#[test]
fn the_binary_is_packed_with_its_dependencies() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/packaging/dist.sh");
    let output = tempfile::tempdir().unwrap();
    let mut pack = Command::new(script);
    pack.arg(warren_binary()).arg(output.path()).envs([("GLIBC", "99.0"), ("DPKG_DEB_COMPRESSOR_TYPE", "none")]);
    expect(pack.output().unwrap(), 0, ".tar.gz");

    if Command::new("dpkg-shlibdeps").arg("--version").output().is_ok() {
        let mut depends = Command::new("sh");
        depends.args(["-c", "dpkg-deb --field warren_*.deb Depends"]).current_dir(output.path());
        expect(depends.output().unwrap(), 0, "libgcc-s1");
    }
}

#[test]
fn rabbitmqadmin_is_served_once_it_is_installed() {
    let mut cluster = Setup::new().http().lay_out(1);
    let programs = cluster.directory().to_owned();
    cluster[0].set_variable("PATH", programs.to_str().unwrap());
    cluster.start_all();
    let missing = http_get(&cluster, "/cli/rabbitmqadmin");
    assert!(missing.contains(" 404 ") && missing.contains("PATH"), "{missing}");

    let program: String = (0..20_000).map(|line| format!("# {line}\n")).collect();
    fs::write(programs.join("rabbitmqadmin"), &program).unwrap();
    fs::set_permissions(programs.join("rabbitmqadmin"), fs::Permissions::from_mode(0o755)).unwrap();
    let response = http_get(&cluster, "/cli/rabbitmqadmin");
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 ") && body == program, "{head}");
}

#[test]
fn a_node_starts_reloads_and_stops_as_its_systemd_unit_expects() {
    let mut cluster = Setup::new().line("shutdown.timeout = 300").lay_out(1);
    let path = cluster.directory().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(LIMIT)).unwrap();
    let await_state = |state: &[u8]| {
        let mut message = [0; 256];
        while !message.starts_with(state) {
            manager.recv(&mut message).unwrap();
        }
    };
    cluster[0].set_variable("NOTIFY_SOCKET", path.to_str().unwrap());
    cluster[0].start();
    await_state(b"READY=1");
    TcpStream::connect(("127.0.0.1", cluster[0].amqp_port())).unwrap();

    let unit = include_str!("../../../node/packaging/warren.service");
    let reload = unit.lines().find_map(|line| line.strip_prefix("ExecReload=")).unwrap();
    let pid = cluster[0].pid().unwrap().to_string();
    expect(Command::new("sh").args(["-c", reload]).env("MAINPID", pid).output().unwrap(), 0, "");
    cluster[0].ctl_ok(&["check_running"]);
    assert!(cluster[0].stop(Stop::Terminate).success());
    await_state(b"STOPPING=1\nEXTEND_TIMEOUT_USEC=330000000");
}

/// The whole response to a request by `guest`.
fn http_get(cluster: &Cluster, path: &str) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", cluster.http_port(0))).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn the_http_api_has_its_own_backends() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = Setup::new()
        .line("http_dispatch.auth_backends.1.authn = http\nhttp_dispatch.auth_backends.1.authz = internal")
        .line(&format!("auth_http.user_path = http://{}/user", silent.local_addr().unwrap()))
        .line("auth_http.request_timeout = 100")
        .http()
        .start(1);
    cluster[0].ctl_ok(&["authenticate_user", "guest", "guest"]);
    let response = http_get(&cluster, "/api/whoami");
    assert!(response.contains("Login failed"), "{response}");
}

#[test]
fn the_http_api_hashes_with_the_configured_algorithm() {
    let cluster = Setup::new().line("password_hashing_module = rabbit_password_hashing_sha512").http().start(1);
    let response = http_get(&cluster, "/api/auth/hash_password/secret");
    let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    assert_eq!(body["ok"].as_str().unwrap().len(), 92, "4 bytes of salt and 64 of hash, in Base64");
}

#[test]
fn streams_are_stored_in_their_own_directory() {
    let mut cluster = Setup::new().line("stream.data_dir = volume").start(1);
    let stream = json!({"vhost": "/", "name": "s", "durable": true, "auto_delete": false, "arguments": {"x-queue-type": "stream"}});
    expect(import(&cluster, json!({"queues": [stream]})), 0, "");
    runtime().block_on(async {
        let connection = amqp::connect(&cluster[0]).await.unwrap();
        let channel = connection.create_channel().await.unwrap();
        channel.confirm_select(Default::default()).await.unwrap();
        assert!(amqp::publish_for_confirm(&channel, "s", b"m").await.unwrap().await.unwrap().is_ack());
    });
    cluster[0].stop(Stop::Kill);
    fs::rename(cluster.directory().join("w1/volume/w1@localhost/streams"), cluster[0].database("streams")).unwrap();
    let (status, log) = cluster[0].refused_start(LIMIT);
    assert!(status == Some(78) && log.contains("stream.data_dir: move"), "{log}");
}
