//! A whole run by a user who is not root: networks in a user namespace of its own, data in memory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// `nobody`, on every Linux.
const NOBODY: u32 = 65_534;

/// Gives everybody a copy of a program.
fn lend(program: &Path, directory: &Path) {
    let copy = directory.join(program.file_name().unwrap());
    fs::copy(program, &copy).unwrap();
    fs::set_permissions(copy, fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_partition_is_seen_and_survived_without_root() {
    let harness = Path::new(env!("CARGO_BIN_EXE_warren-jepsen"));
    let tested = harness.with_file_name("warren-tested");
    assert!(nix::unistd::geteuid().is_root(), "only root can become another user");
    assert!(tested.exists(), "`make build` builds warren-tested");
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
    [harness, &tested].into_iter().for_each(|program| lend(program, directory.path()));
    let mut command = Command::new(directory.path().join("warren-jepsen"));
    command.args(["run", "--net", "userns", "--workload", "queue", "--nemesis", "partition-halves", "--seed", "5"]);
    // The cut outlasts a failover, so that availability is judged during it.
    command.args(["--rate", "10", "--time-limit", "12", "--time-before-partition", "1", "--partition-duration", "10"]);
    command.args(["--calm", "0"]);
    command.args(["--bin", "./warren-tested", "--store", "store"]).current_dir(directory.path());
    command.env_remove("HOME").uid(NOBODY).gid(NOBODY);
    let output = command.output().unwrap();
    let told = [output.stdout, output.stderr].concat();
    let told = String::from_utf8_lossy(&told);
    assert!(output.status.success(), "{}: {told}", output.status);
    assert!(!told.contains("skipped"), "a test build gets every checker: {told}");
    let journal = fs::read_to_string(directory.path().join("store/latest/net.jsonl")).unwrap();
    let lines: Vec<Value> = journal.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let cut = lines.iter().filter(|line| line["action"] == "start" && line["probes"].is_array());
    let failing = |line: &Value| line["probes"].as_array().unwrap().iter().filter(|row| row[2] == false).count();
    assert!(cut.map(failing).max() >= Some(4), "one node is cut off from two others, both ways: {journal}");
}
