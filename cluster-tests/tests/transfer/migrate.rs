//! `warren migrate` into real nodes. The readers and the rules of `--follow` are tested in `node/tools/migrate`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, Program, amqp, runtime, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Unpacks a fixture and returns its directory.
pub(super) fn fixture(cluster: &Cluster, name: &str) -> String {
    let archive = format!("{}/../node/tools/migrate/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let directory = cluster.directory().join(name);
    fs::create_dir(&directory).unwrap();
    assert!(Command::new("tar").args(["xzmf", &archive]).current_dir(&directory).status().unwrap().success());
    directory.display().to_string()
}

fn command(node: &Node, arguments: &[&str]) -> Command {
    let mut command = node.command();
    command.arg("migrate").args(arguments).args(["--to", node.name()]);
    command
}

#[track_caller]
fn migrate(node: &Node, arguments: &[&str], status: i32) -> String {
    let output = command(node, arguments).output().unwrap();
    let out = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(status), "{out}{}", String::from_utf8_lossy(&output.stderr));
    out
}

/// A management API on loopback that serves the current value of `document`.
fn serve(document: Arc<Mutex<Value>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://admin:s3cret@{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let body = document.lock().unwrap().to_string();
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        }
    });
    url
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn mnesia_directories_are_imported_and_their_clients_carry_on() {
    let cluster = Cluster::start(2);
    let node = &cluster[0];
    let other = &cluster[1];
    let clean = fixture(&cluster, "3.10-clean");
    let import = ["mnesia", &format!("{clean}/mnesia")];
    let left_out = migrate(node, &import, 1);
    let unsupported = |line: &str| ["\"jx\"", "\"rhx\""].iter().any(|name| line.contains(name));
    assert!(left_out.lines().all(unsupported), "{left_out}");
    // A second import has nothing else to write.
    assert_eq!(migrate(node, &[import[0], import[1], "--dry-run"], 1), left_out);
    for vhost in ["prod", "staging/eu"] {
        node.ctl_ok(&["set_permissions", "-p", vhost, "guest", ".*", ".*", ".*"]);
    }
    let definitions = format!("{clean}/definitions.json");
    Program::python("operations/migrated.py").arg("--ports", cluster.ports()).arg("--definitions", definitions).pass();

    // Its user alice has another hash.
    let newer = format!("{}/mnesia", fixture(&cluster, "3.13-killed"));
    migrate(node, &["mnesia", &newer], 65);
    let map = format!("--node-map=fx1@localhost={},{}", other.name(), other.peer_address());
    let left_out = migrate(node, &["mnesia", &newer, "--on-conflict=replace", "--mirrored-to=quorum", &map], 1);
    assert_eq!(left_out, "");
    let queues =
        wait_for("the queues", TIMEOUT, || node.ctl_rows(&["list_queues", "-p", "shop", "name", "type", "pid"]));
    let queue = |name: &str| queues.iter().find(|queue| queue["name"] == name).unwrap();
    assert_eq!(queue("ha.orders")["type"], "quorum");
    assert!(queue("late.1")["pid"].to_string().contains(other.name()), "{queues:?}");
}

/// Adds an object of every kind.
fn populated(mut document: Value) -> Value {
    let policy = json!({"vhost": "v", "name": "p", "pattern": "^q", "definition": {"max-length": 9}});
    let binding = |source: &str, kind: &str, name: &str| {
        json!({"vhost": "/", "source": source, "destination_type": kind, "destination": name, "routing_key": "k",
               "arguments": {"n": 1}})
    };
    for (section, object) in [
        ("users", json!({"name": "u"})),
        ("vhosts", json!({"name": "v", "tags": [], "limits": {"max-queues": 9}})),
        ("permissions", json!({"vhost": "v", "user": "u", "configure": "", "write": "", "read": ".*"})),
        ("topic_permissions", json!({"vhost": "v", "user": "u", "exchange": "x", "write": "", "read": ".*"})),
        ("global_parameters", json!({"name": "g", "value": [1]})),
        ("parameters", json!({"vhost": "v", "component": "operator_policy", "name": "o", "value": policy})),
        ("parameters", json!({"vhost": "v", "component": "federation-upstream-set", "name": "f", "value": []})),
        ("policies", policy),
        ("exchanges", json!({"vhost": "/", "name": "x", "type": "direct"})),
        ("queues", json!({"vhost": "v", "name": "q"})),
        ("queues", json!({"vhost": "/", "name": "busy", "type": "quorum"})),
        ("bindings", binding("amq.direct", "queue", "busy")),
        ("bindings", binding("amq.direct", "exchange", "amq.fanout")),
        ("bindings", binding("x", "exchange", "amq.fanout")),
    ] {
        document[section].as_array_mut().unwrap().push(object);
    }
    document
}

#[test]
fn follow_creates_and_deletes_every_kind_but_spares_what_clients_use() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let original: Value = node.ctl_ok(&["export_definitions", "-"]).parse().unwrap();
    let source = Arc::new(Mutex::new(populated(original.clone())));
    let url = serve(Arc::clone(&source));
    let log = cluster.directory().join("follow.log");
    let file = File::create(&log).unwrap();
    let mut follow = command(node, &["definitions", "--from", &url, "--follow", "--interval=0.1"]);
    let mut follow = KillOnDrop(follow.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap());
    let await_line = |text: &str| wait_for(text, TIMEOUT, || fs::read_to_string(&log).unwrap().find(text));
    let diff = ["diff", "--from", &url];
    await_line("Following");
    migrate(node, &diff, 0);

    source.lock().unwrap()["exchanges"][0]["type"] = "topic".into();
    await_line(r#"updated exchange "x""#);
    migrate(node, &diff, 0);
    source.lock().unwrap()["exchanges"][0]["type"] = "nonsense".into();
    await_line("rejected: exchange 'x'");

    // A message that is unacknowledged without a consumer, and an exclusive queue: no export shows either.
    let runtime = runtime();
    let (connection, _channel, message) = runtime.block_on(async {
        let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
        amqp::publish_confirmed(&channel, "busy", b"kept").await;
        let message = channel.basic_get("busy".into(), Default::default()).await.unwrap().unwrap();
        let exclusive = QueueDeclareOptions { exclusive: true, ..Default::default() };
        channel.queue_declare("own".into(), exclusive, Default::default()).await.unwrap();
        channel.queue_bind("own".into(), "x".into(), "".into(), Default::default(), Default::default()).await.unwrap();
        (connection, channel, message)
    });
    *source.lock().unwrap() = original;
    await_line("not deleted: it has messages");
    await_line("not deleted: an exclusive queue is bound to it");
    let kept = migrate(node, &diff, 1);
    assert_eq!((kept.lines().count(), kept.matches("\"busy\"").count()), (3, 2), "{kept}");

    runtime.block_on(async {
        message.ack(Default::default()).await.unwrap();
        connection.close(200, "".into()).await.unwrap();
    });
    await_line(r#"deleted queue "busy""#);
    await_line(r#"deleted exchange "x""#);
    migrate(node, &diff, 0);
    kill_process(Pid::from_child(&follow.0), Signal::TERM).unwrap();
    assert!(wait_for("the follower to exit", TIMEOUT, || follow.0.try_wait().unwrap()).success());
    assert!(!fs::read_to_string(&log).unwrap().contains("s3cret"));
}
