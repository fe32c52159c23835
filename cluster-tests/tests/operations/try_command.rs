//! `warren try`: a broker for one command, and the drill of the manual's programs.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, amqp, python_binary, wait_for, warren_binary};

/// `warren try` with its temporary data in `directory`.
fn warren_try(directory: &Path) -> Command {
    let mut command = Command::new(warren_binary());
    command.arg("try").env("TMPDIR", directory).env("WARREN", warren_binary());
    command
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).unwrap().next().is_none()
}

pub(super) fn has_ended(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "))
}

/// The first Python program on a page of the manual.
fn program_of(page: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides").join(page)).unwrap();
    let (_, rest) = text.split_once("```python\n").unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// Drills Python text. Returns the exit status and the report.
fn drill(options: &[&str], program: &str) -> (Option<i32>, Value) {
    drill_command(options, |command| {
        command.arg(python_binary()).args(["-c", program]);
    })
}

/// Drills the program whose words `add_program` appends.
pub(super) fn drill_command(options: &[&str], add_program: impl FnOnce(&mut Command)) -> (Option<i32>, Value) {
    let directory = tempfile::tempdir().unwrap();
    let mut command = warren_try(directory.path());
    add_program(command.args(options).args(["--json", "--"]));
    let Output { status, stdout, stderr } = command.output().unwrap();

    println!("{}", String::from_utf8_lossy(&stderr));
    assert!(is_empty(directory.path()));
    (status.code(), serde_json::from_slice(&stdout).expect("the output is the report alone"))
}

pub(super) fn results(report: &Value) -> Vec<&str> {
    report["faults"].as_array().unwrap().iter().map(|fault| fault["result"].as_str().unwrap()).collect()
}

#[test]
fn a_command_gets_a_broker_with_its_definitions_and_passes_its_output_and_status_through() {
    let files = tempfile::tempdir().unwrap();
    let definitions = files.path().join("definitions.json");
    let queue = json!({"name": "orders", "vhost": "shop", "durable": true, "auto_delete": false, "arguments": {}});
    fs::write(&definitions, json!({"queues": [queue]}).to_string()).unwrap();
    let configuration = files.path().join("rabbitmq.conf");
    fs::write(&configuration, "listeners.tcp.default = 1\ndefault_pass = p@ss/word\ndefault_vhost = shop\n").unwrap();

    let directory = tempfile::tempdir().unwrap();
    let program = "import os, pika, subprocess
channel = pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL'])).channel()
channel.confirm_delivery()
channel.basic_publish('', 'orders', b'first', mandatory=True)
subprocess.run([os.environ['WARREN'], 'ctl', '-s', '-p', 'shop', 'list_queues'], check=True)
raise SystemExit(7)";
    let mut command = warren_try(directory.path());
    command.arg("--definitions").arg(&definitions).arg("--config").arg(&configuration);
    let output = command.arg("--").arg(python_binary()).args(["-c", program]).output().unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(7), "{errors}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "orders\t1\n");
    assert!(errors.contains("rabbitmq.conf:1: `warren try` leaves out listeners.tcp.default"), "{errors}");
    assert!(is_empty(directory.path()));
}

#[test]
fn a_trial_takes_nothing_from_another_broker_unless_it_is_asked_to() {
    let live = Cluster::start(1);
    amqp::declare_and_publish(&live[0], "orders");
    let depth = || live[0].ctl_rows(&["list_queues", "messages"])?.first()?["messages"].as_u64();
    let published = wait_for("the messages", Duration::from_secs(30), || depth().filter(|depth| *depth > 0));

    let uri = format!("amqp://guest:guest@127.0.0.1:{}", live[0].amqp_port());
    let shovel = |name: &str, source: &str| {
        let value = json!({"src-uri": source, "src-queue": "orders", "dest-uri": "amqp://", "dest-queue": name});
        json!({"vhost": "/", "component": "shovel", "name": name, "value": value})
    };
    let upstream = json!({"vhost": "/", "component": "federation-upstream", "name": "hub", "value": {"uri": uri}});
    let policy =
        json!({"vhost": "/", "name": "copy", "pattern": "^amq.topic$", "definition": {"federation-upstream": "hub"}});
    let files = tempfile::tempdir().unwrap();
    let definitions = files.path().join("definitions.json");
    let parameters = [shovel("intake", &uri), shovel("inner", "amqp://"), upstream];
    fs::write(&definitions, json!({"parameters": parameters, "policies": [policy]}).to_string()).unwrap();
    let configuration = files.path().join("rabbitmq.conf");
    let lines =
        ["source.uris.1 = {uri}", "source.queue = orders", "destination.uris.1 = amqp://", "destination.queue = b"];
    let lines = lines.map(|line| format!("shovel.static.fixed.{}\n", line.replace("{uri}", &uri)));
    fs::write(&configuration, lines.concat()).unwrap();

    let run_until = |options: &[&str], condition: &str| {
        let directory = tempfile::tempdir().unwrap();
        let mut command = warren_try(directory.path());
        command.arg("--definitions").arg(&definitions).arg("--config").arg(&configuration).args(options);
        let script = format!("until {condition}; do sleep 0.2; done");
        let output = command.args(["--", "timeout", "60", "sh", "-c", &script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };

    // A node starts all of its shovels in one round, so the others would have started with the local one.
    let said = run_until(&[], r#""$WARREN" ctl shovel_status name state | grep -q 'inner.running'"#);
    for link in [r#"the shovel "intake""#, r#"the static shovel "fixed""#, r#"the federation upstream "hub""#] {
        assert!(said.contains(link), "{said}");
    }
    assert!(!said.contains("inner"), "{said}");
    assert_eq!(depth(), Some(published));

    let said = run_until(&["--remote-links"], r#""$WARREN" ctl shovel_status name state | grep -q 'intake.running'"#);
    assert!(!said.contains("does not start"), "{said}");
}

#[test]
fn without_a_command_it_prints_the_addresses_and_serves_until_its_input_closes() {
    let directory = tempfile::tempdir().unwrap();
    let mut run = warren_try(directory.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(run.stdout.take().unwrap()).lines().next().unwrap().unwrap();

    let addresses: Value = serde_json::from_str(&line).unwrap();
    for name in ["AMQP_URL", "MQTT_URL", "STOMP_URL", "STREAM_URL", "MANAGEMENT_URL"] {
        let (_, address) = addresses[name].as_str().unwrap().split_once("guest:guest@").unwrap();
        std::net::TcpStream::connect(address).expect(name);
    }

    drop(run.stdin.take());
    assert!(run.wait().unwrap().success());
    assert!(is_empty(directory.path()));
}

#[test]
fn a_killed_run_leaves_no_process_and_no_data() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"sleep 600 & echo $$ $! $(cat "$WARREN_DATA_DIR/w1@localhost.pid"); wait"#;
    let mut run = warren_try(directory.path()).args(["--", "sh", "-c", script]).stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(run.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let pids: Vec<&str> = line.split(' ').collect();
    assert!(pids.len() == 3 && !pids.iter().copied().any(has_ended), "{line}");

    run.kill().unwrap();
    run.wait().unwrap();
    wait_for("the processes and the data to go", Duration::from_secs(60), || {
        (pids.iter().copied().all(has_ended) && is_empty(directory.path())).then_some(())
    });
}

#[test]
fn a_run_that_is_killed_as_its_command_starts_leaves_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let script = "echo $$; kill -9 $PPID; exec sleep 600 >/dev/null 2>&1";
    let output = warren_try(directory.path()).args(["--", "sh", "-c", script]).output().unwrap();
    let pid = String::from_utf8(output.stdout).unwrap();
    wait_for("the command and the data to go", Duration::from_secs(60), || {
        (has_ended(pid.trim()) && is_empty(directory.path())).then_some(())
    });
}

#[test]
fn a_run_under_nohup_outlasts_a_hangup() {
    let mut command = Command::new("nohup");
    command.arg(warren_binary()).args(["try", "--", "sh", "-c", "kill -HUP $PPID $$; exit 7"]);
    assert_eq!(command.output().unwrap().status.code(), Some(7));
}

#[test]
fn a_consumer_that_ignores_a_cancel_fails_for_that_reason() {
    let (status, report) = drill(&["--faults", "cancel", "--timeout", "1"], &program_of("try.md"));
    assert_eq!((status, results(&report)), (Some(1), vec!["not_recovered"]), "{report}");
    assert_eq!(
        report["problems"][0]["text"],
        "The consumer of `orders` did not subscribe again within 1 s after it was cancelled."
    );
    assert_eq!(report["risks"][0]["risk"], "no_prefetch_limit");
}

#[test]
fn the_whole_drill_passes_the_program_of_getting_started() {
    let ports = "[int(url.rpartition(':')[2]) for url in os.environ['AMQP_URLS'].split(',')]";
    let program = format!("import os\n{}", program_of("getting-started.md").replace("(5672, 5673, 5674)", ports));
    let (status, report) = drill(&["--faults"], &program);
    let expected = vec!["recovered", "not_judged", "recovered", "recovered", "recovered", "recovered"];
    assert_eq!((status, results(&report)), (Some(0), expected), "{report}");
    assert_eq!(report["risks"], json!([]));
}

#[test]
fn the_whole_drill_passes_a_consumer_that_subscribes_again_at_once() {
    let subscribes_again = "channel.add_on_cancel_callback(lambda frame: channel.basic_consume('orders', print))
        channel.basic_consume(";
    let program = program_of("try.md").replace("channel.basic_consume(", subscribes_again);
    let program = program.replace("os.environ[\"AMQP_URL\"]", "os.environ[\"AMQP_URL\"] + '?heartbeat=5'");
    let (status, report) = drill(&["--faults"], &program);
    let expected = vec!["recovered", "recovered", "not_judged", "recovered", "recovered", "recovered"];
    assert_eq!((status, results(&report)), (Some(0), expected), "{report}");
}
