//! Commits that settle a job and publish its results together. The clients are in `clients/python/atomic`.

use std::process::Command;
use std::time::Duration;

use warren_cluster_tests::{Program, Setup, Stop};

use super::gates::{pass_package, start};

/// Short, so that a kill comes while the jobs of its round are still under way.
const KILL_POLL: Duration = Duration::from_millis(10);

#[test]
fn commits_are_atomic_or_refused_and_operators_see_what_waits() {
    let (cluster, ports) = start(3, "");
    pass_package(&cluster, &ports, &[0, 1, 2], "atomic", "commits");
}

#[test]
fn each_result_arrives_once_while_nodes_and_workers_are_killed() {
    run_two_stages("pika", 600, 3);
}

#[test]
#[ignore = "installs Java, and takes minutes: part of make test-full"]
fn pika_and_java_take_twenty_thousand_jobs_through_forty_kills() {
    let setup = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/setup.sh")).arg("java").status();
    assert!(setup.unwrap().success(), "the Java client cannot be installed");
    run_two_stages("pika,java", 20_000, 20);
}

/// Each round kills one node and one worker.
fn run_two_stages(clients: &str, jobs: usize, rounds: usize) {
    let mut cluster = Setup::new().http().start(3);
    cluster[0].ctl_ok(&["set_policy", "once", "^(jobs|steps)$", r#"{"atomic-commit": true}"#]);
    let directory = cluster.directory();
    let mut program = Program::python("atomic/two_stages.py")
        .arg("--ports", cluster.ports())
        .arg("--http", cluster.http_port(0))
        .arg("--dir", directory.display())
        .arg("--clients", clients)
        .arg("--jobs", jobs)
        .arg("--rounds", rounds)
        .start();

    let mut kills = 0;
    while program.is_running() {
        for index in 0..3 {
            let request = directory.join(format!("kill-{index}"));
            if request.exists() {
                cluster[index].stop(Stop::Kill);
                cluster.restart(index);
                std::fs::remove_file(request).unwrap();
                kills += 1;
            }
        }
        std::thread::sleep(KILL_POLL);
    }
    program.pass();
    assert_eq!(kills, rounds);
}
