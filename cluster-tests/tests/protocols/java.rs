//! Qpid JMS, Spring Boot and the stream client for Java. The programs are in `clients/java/consumers`.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use warren_cluster_tests::{PortBlock, Program, Setup, Stop};

use super::amqp10::describe;

const POLL: Duration = Duration::from_millis(100);

#[test]
#[ignore = "installs Java libraries, and takes minutes: part of make test-full"]
fn java_programs_keep_consuming_through_kills_and_a_rolling_restart() {
    let setup = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/setup.sh")).arg("maven").status();
    assert!(setup.unwrap().success(), "the Java libraries cannot be installed");

    let ports = PortBlock::new();
    let stream_ports = [0, 1, 2].map(|index| ports.amqp(index).to_string());
    let mut cluster = Setup::new().line("stream.advertised_host = 127.0.0.1").lay_out(3);
    for (node, port) in cluster.iter().zip(&stream_ports) {
        node.configure(|text| format!("{text}\nstream.listeners.tcp.1 = 127.0.0.1:{port}\n"));
    }
    cluster.start_all();

    let directory = cluster.directory();
    let mut program = Program::python("java_consumers.py")
        .arg("--ports", cluster.ports())
        .arg("--stream-ports", stream_ports.join(","))
        .arg("--nodes", cluster.iter().map(describe).collect::<Value>())
        .arg("--dir", directory.display())
        .start();

    // A node stays down for as long as the program's file for it exists.
    let mut is_down = [false; 3];
    while program.is_running() {
        for (index, is_down) in is_down.iter_mut().enumerate() {
            let wanted = directory.join(format!("down-{index}")).exists();
            match (std::mem::replace(is_down, wanted), wanted) {
                (false, true) => _ = cluster[index].stop(Stop::Kill),
                (true, false) => cluster.restart(index),
                _ => {}
            }
        }
        std::thread::sleep(POLL);
    }
    program.pass();
}
