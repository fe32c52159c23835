//! `attach` as an operator runs it: over TLS, as a user who may touch only the test's queues.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

const HARNESS: &str = env!("CARGO_BIN_EXE_warren-jepsen");
const PASSWORD: &str = "open,sesame";
const START_LIMIT: Duration = Duration::from_secs(120);

/// One node that the harness has not started.
struct Broker {
    process: Child,
    directory: TempDir,
    port: u16,
}

/// A shell in which `$WARREN` runs the node of a directory, or its tools.
fn shell(directory: &TempDir, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(directory.path());
    command.env("WARREN", HARNESS.trim_end_matches("-jepsen")).env("HOME", directory.path());
    command.env("WARREN_DATA_DIR", directory.path().join("data"));
    command.env("RABBITMQ_CONFIG_FILE", directory.path().join("warren.conf"));
    command.env("RABBITMQ_NODENAME", "attached@127.0.0.1").env("RABBITMQ_ERLANG_COOKIE", "the-secret-of-this-test");
    command
}

impl Broker {
    fn start() -> Broker {
        let directory = tempfile::tempdir().unwrap();
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, peer_port, http_port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let configuration = format!(
            "listeners.tcp = none\nlisteners.ssl.1 = 127.0.0.1:{port}\npeer.ip = 127.0.0.1\npeer.port = {peer_port}\n\
             management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http_port}\n\
             ssl_options.certfile = node.pem\nssl_options.keyfile = node.key\n"
        );
        fs::write(directory.path().join("warren.conf"), configuration).unwrap();

        let script = "openssl req -x509 -newkey ed25519 -nodes -keyout node.key -out node.pem -subj /CN=node \
            -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
            exec \"$WARREN\" server";
        let log = File::create(directory.path().join("node.log")).unwrap();
        let process = shell(&directory, script).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let broker = Broker { process, directory, port };

        let deadline = Instant::now() + START_LIMIT;
        while broker.run("grep -q 'startup complete' node.log").0 != Some(0) {
            assert!(Instant::now() < deadline, "{}", broker.run("cat node.log").1);
            sleep(Duration::from_millis(100));
        }
        let own = r"'^(jepsen\.|amq\.default$)'";
        broker.ctl("add_vhost shop");
        broker.ctl(&format!("add_user tester {PASSWORD}"));
        broker.ctl(&format!("set_permissions -p shop tester {own} {own} {own}"));
        broker
    }

    /// Runs a script in a process group of its own, as a terminal would.
    fn run(&self, script: &str) -> (Option<i32>, String) {
        let output = shell(&self.directory, script).process_group(0).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    fn ctl(&self, arguments: &str) -> String {
        let (status, output) = self.run(&format!("\"$WARREN\" ctl {arguments}"));
        assert_eq!(status, Some(0), "{output}");
        output
    }

    /// Attaches with one fault. Requires that the fault is healed, and that neither a queue nor the password remains.
    fn attach(&self, begin: &str, arguments: &str) -> (Option<i32>, String) {
        let faults = format!("mine.begin = {begin}\nmine.heal = echo {PASSWORD} | tee healed\n");
        fs::write(self.directory.path().join("faults.conf"), faults).unwrap();
        let uri = format!("amqps://tester:{PASSWORD}@127.0.0.1:{}/shop?cacertfile=node.pem", self.port);
        let (status, output) = self.run(&format!(
            "exec '{HARNESS}' attach --uri '{uri}' --rate 20 --faults faults.conf --fault-spacing 1 {arguments}"
        ));

        assert!(self.directory.path().join("healed").exists() && !output.contains("sesame"), "{output}");
        assert_eq!(self.run("grep -r sesame store"), (Some(1), String::new()));
        assert_eq!(self.ctl("list_queues -s -p shop name").trim(), "");
        assert_eq!(self.run(&format!("'{HARNESS}' check store/latest")).0, status);
        (status, output)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn ctrl_c_heals_the_fault_and_still_gives_a_verdict() {
    let broker = Broker::start();
    // The interrupt waits until the clients have reconnected, and have done enough for a verdict.
    let begin = "\"$WARREN\" ctl close_all_connections -p shop test || exit; \
        deaths() { grep -c deaths store/latest/history.jsonl; }; enough=$(($(deaths) + 10)); \
        until [ $(deaths) -ge $enough ]; do sleep 0.2; done; kill -INT -$PPID";
    let (status, output) = broker.attach(begin, "--time-limit 7200 --fault-duration 3600");
    assert_eq!(status, Some(0), "{output}");
    assert!(output.lines().any(|line| line.starts_with("PASSED") && line.contains("Not evaluated: availability")));
    assert!(broker.run("cat store/latest/confirms.svg").1.contains("mine-1"));
    assert_eq!(broker.run(&format!("'{HARNESS}' replay store/latest")).0, Some(254));
}

#[test]
fn a_purge_fails_the_run() {
    let begin =
        "\"$WARREN\" ctl list_queues -s -p shop name | xargs -n1 \"$WARREN\" ctl purge_queue -p shop; kill $PPID";
    let (status, output) = Broker::start().attach(begin, "--workload queue --recovery-limit 1");
    assert_eq!(status, Some(1), "{output}");
    assert!(output.lines().any(|line| line.starts_with("FAILED") && line.contains("is lost")), "{output}");
}

#[test]
fn a_command_that_fails_is_healed_and_makes_the_run_inconclusive() {
    let (status, output) = Broker::start().attach("echo no such host; exit 3", "--workload backlog");
    assert_eq!(status, Some(2), "{output}");
    assert!(output.contains("| no such host") && output.contains("Faults injected: 1."), "{output}");
    assert!(output.lines().any(|line| line.starts_with("INCONCLUSIVE") && line.contains("mine.begin failed")));
}
