//! The commands of `docs/guides/migration.md`, as they are written there, into a cluster that was just installed.

use std::path::{Path, PathBuf};

use lapin::Channel;
use serde_json::Value;
use warren_cluster_tests::{Cluster, Node, Setup, amqp};

use super::migrate::fixture;

const GUIDE: &str = include_str!("../../../docs/guides/migration.md");
/// The backlog of the queue `orders`, as in the guide.
const ORDERS: usize = 1200;

/// A new cluster of three nodes. It has the default settings, in which shovels and federation are enabled.
fn install_target() -> Cluster {
    Setup::new().http().shovels().start(3)
}

/// A new broker with the guide's quorum queue `orders`, and the classic queue `jobs` of a client that asks for nothing.
fn install_source() -> Cluster {
    let source = Setup::new().named("rabbit").http().shovels().start(1);
    amqp::with_channel(&source[0], async |channel| {
        amqp::declare_quorum(&channel, "orders").await.unwrap();
        amqp::try_declare(&channel, "jobs", &[]).await.unwrap();
    });
    source
}

/// Follows the guide on the target's first node, with the test's addresses and paths in place of the guide's.
struct Operator<'a> {
    node: &'a Node,
    directory: PathBuf,
    replacements: Vec<(&'static str, String)>,
}

impl<'a> Operator<'a> {
    fn of(target: &'a Cluster) -> Self {
        let replacements = vec![
            ("localhost:15673", format!("127.0.0.1:{}", target.http_port(0))),
            ("localhost:5673", format!("127.0.0.1:{}", target[0].amqp_port())),
        ];
        Operator { node: &target[0], directory: target.directory(), replacements }
    }

    fn between(source: &Cluster, target: &'a Cluster) -> Self {
        let mut operator = Operator::of(target);
        operator.replacements.push(("localhost:15672", format!("127.0.0.1:{}", source.http_port(0))));
        operator.replacements.push(("localhost:5672", format!("127.0.0.1:{}", source[0].amqp_port())));
        operator
    }

    fn adapt(&self, text: &str) -> String {
        let adapted = self.replacements.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
        assert!(!adapted.contains("localhost:"), "the guide names an address that is not the test's: {adapted}");
        adapted
    }

    /// Writes the guide's `plan.json`.
    fn write_plan(&self) {
        let is_plan = |line: &&str| [r#"{"source":"#, r#""target":"#].iter().any(|key| line.starts_with(key));
        let plan: String = GUIDE.lines().map(str::trim).filter(is_plan).collect();
        std::fs::write(self.directory.join("plan.json"), self.adapt(&plan)).unwrap();
    }

    /// Runs a command that the guide must contain, and returns what it printed.
    #[track_caller]
    fn run(&self, line: &str, status: i32) -> String {
        assert!(
            GUIDE.lines().any(|written| written.trim_start_matches(['$', ' ']) == line),
            "not in the guide: {line}"
        );
        let mut command = self.node.command();
        command.args(self.adapt(line).split(' ').skip(1)).current_dir(&self.directory);

        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(status), "{line}\n{printed}");
        printed
    }
}

/// The type and the number of replicas of a queue.
fn placement(node: &Node, vhost: &str, queue: &str) -> Option<(String, usize)> {
    let rows = node.ctl_rows(&["list_queues", "-p", vhost, "name", "type", "members"]).unwrap();
    let row = rows.iter().find(|row| row["name"] == queue)?;
    Some((row["type"].as_str()?.to_owned(), row["members"].as_array()?.len()))
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

#[test]
fn definitions_are_copied_from_a_running_broker() {
    let source = install_source();
    let target = install_target();
    let operator = Operator::between(&source, &target);

    let import = "warren migrate definitions --from http://guest:guest@localhost:15672 --to w1@localhost";
    let preview = operator.run(&format!("{import} --dry-run"), 0);
    assert!(preview.contains(r#"+ queue "orders" in vhost "/""#), "{preview}");
    assert_eq!(placement(&target[0], "/", "orders"), None);

    operator.run(import, 0);
    let diff = operator.run("warren migrate diff --from http://guest:guest@localhost:15672 --to w1@localhost", 0);
    assert!(diff.contains(" 0 differences"), "{diff}");
    assert_eq!(placement(&target[0], "/", "orders"), Some(("quorum".to_owned(), 3)));
    assert_eq!(placement(&target[0], "/", "jobs"), Some(("classic".to_owned(), 3)));

    // The source's clients log in as before, and find their queues.
    amqp::with_channel(&target[1], async |channel| amqp::publish_confirmed(&channel, "jobs", b"job").await);
    assert_eq!(amqp::with_channel(&target[2], async |channel| amqp::drain(&channel, "jobs").await.unwrap()), [b"job"]);
}

#[test]
fn definitions_are_read_from_a_stopped_node() {
    let target = install_target();
    let mut operator = Operator::of(&target);
    operator.replacements.push(("DIR", format!("{}/mnesia", fixture(&target, "3.13-killed"))));

    // Status 1 is that of a warning: this node was killed, and one of its queues has an argument that is dropped.
    let preview = operator.run("warren migrate mnesia DIR --dry-run", 1);
    assert!(preview.contains("ha.orders"), "{preview}");

    operator.run("warren migrate mnesia DIR --out definitions.json --report report.json", 1);
    let definitions = read_json(&target.directory().join("definitions.json"));
    assert!(definitions["users"].as_array().unwrap().iter().any(|user| user["name"] == "guest"), "{definitions}");
    assert_eq!(read_json(&target.directory().join("report.json"))["tables"]["rabbit_user"]["written"], 2);

    operator.run("warren migrate mnesia DIR --to w1@localhost --mirrored-to quorum", 1);
    assert_eq!(placement(&target[0], "shop", "ha.orders"), Some(("quorum".to_owned(), 3)));
    for (user, password) in [("guest", "guest"), ("alice", "alice-secret")] {
        target[0].ctl_ok(&["authenticate_user", user, password]);
    }
}

/// Publishes the numbers below `count`, which the queue must confirm.
async fn fill(channel: &Channel, queue: &str, count: usize) {
    let mut confirms = Vec::new();
    for number in 0..count {
        confirms.push(amqp::publish_for_confirm(channel, queue, number.to_string().as_bytes()).await.unwrap());
    }
    for confirm in confirms {
        assert!(confirm.await.unwrap().is_ack());
    }
}

/// Empties a queue, which must hold the numbers below `count` in order.
fn assert_holds(node: &Node, queue: &str, count: usize) {
    let bodies = amqp::with_channel(node, async |channel| amqp::drain(&channel, queue).await.unwrap());
    let numbers: Vec<usize> = bodies.iter().map(|body| String::from_utf8_lossy(body).parse().unwrap()).collect();
    assert_eq!(numbers, Vec::from_iter(0..count), "{queue}");
}

#[test]
fn a_cutover_moves_the_backlogs() {
    let source = install_source();
    let target = install_target();
    let backlogs = [("orders", ORDERS), ("jobs", 30)];
    for (queue, count) in backlogs {
        amqp::with_channel(&source[0], async |channel| fill(&channel, queue, count).await);
    }
    let operator = Operator::between(&source, &target);

    operator.write_plan();
    let linked = operator.run("warren migrate cutover plan.json --until federation --two-way", 0);
    assert!(linked.contains("definitions: done") && linked.contains("federation: done"), "{linked}");
    operator.run("warren migrate cutover plan.json --until consumers", 0);
    operator.run("warren migrate cutover plan.json --status", 0);
    let finished = operator.run("warren migrate cutover plan.json", 0);
    assert!(finished.contains("Nothing remains in the source."), "{finished}");

    assert_eq!(placement(&target[0], "/", "jobs"), Some(("classic".to_owned(), 3)));
    for (queue, count) in backlogs {
        assert_holds(&target[1], queue, count);
        assert_holds(&source[0], queue, 0);
    }
}
