//! What a newcomer does first: `warren local-cluster`, and the example that it prints.

use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use warren_cluster_tests::{PortBlock, Program, wait_for, warren_binary};

struct Script {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Script {
    fn start(directory: &Path, ports: &[u16]) -> Script {
        let list = |ports: &[u16]| {
            let texts: Vec<String> = ports.iter().map(u16::to_string).collect();
            texts.join(" ")
        };
        let mut child = Command::new(warren_binary())
            .arg("local-cluster")
            .env("WARREN_RUN_DIR", directory)
            .env("WARREN_RUN_AMQP_PORTS", list(&ports[..3]))
            .env("WARREN_RUN_PEER_PORTS", list(&ports[3..]))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the script can be run");
        let out = BufReader::new(child.stdout.take().expect("its output is piped"));
        Script { child, out }
    }

    /// Everything up to the line that says how to stop.
    fn greeting(&mut self) -> String {
        self.read_until("Ctrl-C")
    }

    /// Everything up to the line that contains `wanted`.
    fn read_until(&mut self, wanted: &str) -> String {
        let mut text = String::new();
        while !text.contains(wanted) {
            let read = self.out.read_line(&mut text).expect("it prints text");
            assert!(read > 0, "the script ended early: {text}");
        }
        text
    }

    /// Ends it as Ctrl-C does, with the signal that no ancestor can have told it to ignore.
    fn end(&mut self) -> String {
        let pid = Pid::from_raw(self.child.id() as i32).expect("a child has a pid");
        kill_process(pid, Signal::TERM).expect("a child can be signalled");
        wait_for("the script to end", Duration::from_secs(80), || {
            self.child.try_wait().expect("a child can be waited for")
        });
        let mut rest = String::new();
        self.out.read_to_string(&mut rest).expect("it prints text");
        rest
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.end();
        }
    }
}

/// The four lines that the greeting shows for Python.
fn example(greeting: &str) -> String {
    let lines: Vec<&str> = greeting
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != "import pika")
        .take_while(|line| !line.is_empty())
        .collect();
    assert_eq!(lines.len(), 4, "{greeting}");
    lines.join("\n")
}

#[test]
fn the_printed_example_works_as_pasted_and_again_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let claim = PortBlock::new();
    let amqp = (0..3).map(|node| claim.amqp(node));
    let ports: Vec<u16> = amqp.chain((0..3).map(|node| claim.peer(node))).collect();
    for _ in 0..2 {
        let mut script = Script::start(directory.path(), &ports);
        let greeting = script.greeting();
        for port in &ports[..3] {
            assert!(greeting.contains(&format!("127.0.0.1:{port}")), "{greeting}");
        }
        assert_eq!(greeting.matches("http://127.0.0.1:").count(), 3, "{greeting}");
        assert!(greeting.ends_with("\nStop:            Ctrl-C\n"), "trial.sh waits for this line: {greeting}");
        // Web MQTT and Web STOMP.
        assert_eq!(greeting.split_whitespace().filter(|word| word.ends_with("/ws")).count(), 6, "{greeting}");
        let printed = Program::paste(&example(&greeting));
        assert_eq!(printed.trim(), "b'Hello, Warren!'");

        let mut second = Script::start(directory.path(), &ports);
        let status = wait_for("the second start to fail", Duration::from_secs(60), || second.child.try_wait().unwrap());
        assert_eq!(status.code(), Some(69), "a second cluster on the same ports");

        let goodbye = script.end();
        assert!(goodbye.contains("Stopped"), "{goodbye}");
    }
}

#[test]
fn the_samples_of_the_manual_print_what_it_shows() {
    let directory = tempfile::tempdir().unwrap();
    let block = PortBlock::new();
    let amqp = [0, 1, 2].map(|node| block.amqp(node));
    let peer = [0, 1, 2].map(|node| block.peer(node));
    let mut script = Script::start(directory.path(), &[amqp, peer].concat());
    script.greeting();

    Program::python("manual.py")
        .arg("--warren", warren_binary().display())
        .arg("--dir", directory.path().display())
        .arg("--ports", amqp.map(|port| port.to_string()).join(","))
        .pass();
}

/// Runs a command in `directory` as a second shell would, without any of Warren's variables.
#[track_caller]
fn expect_in(directory: &Path, words: &str, status: i32, text: &str) {
    let mut command = Command::new(warren_binary());
    let Output { status: found, stdout, stderr } =
        command.args(words.split(' ')).current_dir(directory).env_clear().output().unwrap();
    let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(found.code() == Some(status) && printed.contains(text), "{words}: {found}: {printed}");
}

#[test]
fn commands_beside_it_find_its_nodes_and_start_a_killed_one_again() {
    let home = tempfile::tempdir().unwrap();
    // Deeper than a socket's address can name.
    let home = home.path().join("deep".repeat(30));
    fs::create_dir(&home).unwrap();
    let run = home.join("run");
    let claim = PortBlock::new();
    let ports: Vec<u16> = (0..3).map(|node| claim.amqp(node)).chain((0..3).map(|node| claim.peer(node))).collect();
    let expect = |words, status, text| expect_in(&home, words, status, text);
    expect("local-cluster --start w1", 69, "no cluster is running");
    let mut script = Script::start(&run, &ports);
    script.greeting();
    expect("ctl ping", 0, "w1@localhost");
    expect("ctl ping -n w3", 0, "w3@localhost");
    expect_in(&run, "ctl ping -n w3@localhost", 69, "--data-dir");
    expect("local-cluster --start w1", 69, "w1 is already running");
    expect("local-cluster --start w4", 69, "w1 to w3");

    let pid = fs::read_to_string(run.join("data/w1@localhost.pid")).unwrap();
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    script.read_until("w1 has exited");
    expect("ctl ping -n w1", 69, "the node is not running");
    expect("ctl ping", 0, "w2@localhost");

    // The kernel chose this port, and would give it to the next program that asks.
    let configuration = fs::read_to_string(run.join("w1.conf")).unwrap();
    let metrics = configuration.lines().find_map(|line| line.strip_prefix("prometheus.tcp.port = ")).unwrap();
    let bound = tokio::net::TcpSocket::new_v4().unwrap().bind(format!("127.0.0.1:{metrics}").parse().unwrap());
    assert_eq!(bound.map_err(|error| error.kind()), Err(ErrorKind::AddrInUse));

    let taken = TcpListener::bind(("127.0.0.1", ports[0])).unwrap();
    expect("local-cluster --start w1", 69, "cannot listen");
    drop(taken);
    expect("local-cluster --start w1", 0, "");
    expect("ctl check_running -n w1", 0, "");
    script.end();
    expect("ctl ping -n w1", 69, "the node is not running");

    fs::write(run.join("w3.enabled_plugins"), "no list").unwrap();
    let mut script = Script::start(&run, &ports);
    let mut errors = String::new();
    script.child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
    assert!(errors.contains("w3 failed to start") && errors.contains("expected a list"), "{errors}");
    assert_eq!(script.child.wait().unwrap().code(), Some(69));
}

#[test]
fn a_decommissioned_node_stays_out_until_it_is_added_as_a_new_one() {
    let home = tempfile::tempdir().unwrap();
    let run = home.path().join("run");
    let claim = PortBlock::new();
    let ports: Vec<u16> = (0..3).map(|node| claim.amqp(node)).chain((0..3).map(|node| claim.peer(node))).collect();
    let expect = |words, text| expect_in(home.path(), words, 0, text);
    let mut script = Script::start(&run, &ports);
    script.greeting();
    expect("ctl add_vhost kept", "");

    expect("ctl decommission w1@localhost -n w2", "done");
    let report = script.read_until("--start w1");
    assert!(report.contains("w1 was removed from the cluster"), "{report}");
    assert!(run.join("data/removed/w1/1/node.json").exists());
    script.end();

    let mut script = Script::start(&run, &ports);
    let greeting = script.greeting();
    assert!(greeting.contains("w1 was removed") && !greeting.contains("w1@localhost"), "{greeting}");

    expect("local-cluster --start w1", "");
    expect("ctl list_vhosts -n w1", "kept");
}
