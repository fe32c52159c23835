//! The harness as an operator runs it: on the `warren` beside it, without test features, with their own files.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

fn harness(directory: &Path, arguments: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_warren-jepsen"));
    let output = command.args(arguments.split_whitespace()).current_dir(directory).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_run_takes_the_users_files_and_names_what_it_leaves_out() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let real_data = path.join("real-data");
    fs::write(path.join("my.conf"), format!("heartbeat = 17\nraft.data_dir = {}\n", real_data.display())).unwrap();
    let arguments = json!({"x-queue-type": "quorum"});
    let one_replica = json!({"x-queue-type": "quorum", "x-quorum-initial-group-size": 1});
    let definitions = json!({
        "users": [{"name": "guest", "password": "changed", "tags": []}],
        "vhosts": [{"name": "shop"}],
        "queues": [
            {"vhost": "/", "name": "jepsen.mine", "durable": true, "auto_delete": false, "arguments": arguments},
            {"vhost": "shop", "name": "<b>cart", "durable": false},
            {"vhost": "shop", "name": "single", "durable": true, "arguments": one_replica},
        ],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "out", "value": {}}],
    });
    fs::write(path.join("my.json"), definitions.to_string()).unwrap();

    let (status, output) = harness(
        path,
        "run --disk dir --black-box --config my.conf --definitions my.json --workload classic,register --seed 1 \
         --nemesis kill:meta-leader --max-faults 1 --fault-duration 1 --time-limit 4 --calm 0 --rate 10",
    );
    assert_eq!(status, Some(0), "{output}");
    for expected in [
        "skipped  workload register",
        "skipped  checker groups",
        "skipped  keys of --config: raft.data_dir",
        "skipped  parts of --definitions: shovel parameters, users",
        "PASSED",
        "Faults injected: 1.",
        "valid    bystanders/neighbours",
        "valid    definitions/messages",
        "WARNING: 2 of your 3 queues would not survive the loss of a node",
        r#"queue "<b>cart" in "shop" is transient"#,
        r#"queue "single" in "shop" is on one node"#,
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(Path::new(output.lines().next_back().unwrap()).is_file(), "{output}");
    assert!(!real_data.exists());

    let of_run = |name: &str| fs::read_to_string(path.join("store/latest").join(name)).unwrap();
    let results: Value = of_run("results.json").parse().unwrap();
    let queues = results["overview"]["queues"].as_array().unwrap();
    assert!(queues.iter().all(|row| row["confirmed"].as_u64() > Some(0)), "{queues:?}");
    assert!(of_run("index.html").contains("&lt;b&gt;cart") && !of_run("index.html").contains("<b>cart"));
    assert!(of_run("index.html").contains("does not count towards the longest outage"));

    let of_node = |name: &str| fs::read_to_string(path.join("store/latest/nodes/n2").join(name)).unwrap();
    assert!(of_node("warren.conf").contains("heartbeat = 17"));
    assert!(of_node("groups-after.json").contains("//jepsen.mine"));

    let (status, output) = harness(path, "check store/latest");
    assert_eq!(status, Some(0), "{output}");
    assert!(output.contains("Messages: ") && output.contains("PASSED") && output.ends_with("\nvalid\n"), "{output}");
}

#[test]
fn the_standard_test_is_chosen_and_a_value_that_the_nodes_refuse_is_named() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("my.conf"), "heartbeat = often\n").unwrap();
    let (status, output) = harness(directory.path(), "run --disk dir --config my.conf --nodes 5");
    assert!(status != Some(0) && output.contains("heartbeat"), "{output}");

    let test: Value =
        serde_json::from_slice(&fs::read(directory.path().join("store/latest/test.json")).unwrap()).unwrap();
    assert_eq!(test["options"]["workload"], json!(["queue", "dead-letter", "meta-set", "queue-three"]));
    assert_eq!(test["options"]["time_limit"], 120);
    assert_eq!(test["options"]["fault_spacing"], 8);
    assert_eq!(test["options"]["nemesis"], json!(["kill", "pause", "partition-random-node"]));
    assert_eq!(test["options"]["bin"], env!("CARGO_BIN_EXE_warren-jepsen").trim_end_matches("-jepsen"));
}

#[test]
fn a_wrapper_around_the_systems_rabbitmq_is_never_run() {
    let directory = tempfile::tempdir().unwrap();
    let wrapper = directory.path().join("rabbitmq-server");
    fs::write(&wrapper, "#!/bin/sh\ntouch \"$0.ran\"\n").unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    for arguments in ["run --bin ./rabbitmq-server", "compare --rabbitmq ./rabbitmq-server"] {
        let (status, output) = harness(directory.path(), arguments);
        assert!(status == Some(254) && output.contains("rabbitmq-env"), "{output}");
    }
    assert!(!wrapper.with_extension("ran").exists());
}

#[test]
fn root_without_iptables_and_images_gets_proxies_and_directories() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    for tool in ["iptables-restore", "mkfs.ext4"] {
        fs::write(path.join(tool), format!("#!/bin/sh\necho {tool}: not found >&2\nexit 127\n")).unwrap();
        fs::set_permissions(path.join(tool), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let run = |net: &str| {
        let arguments = "run --workload classic --nemesis partition-random-node --seed 1 --rate 5 --max-faults 1 \
                         --time-before-partition 1 --partition-duration 1 --time-limit 4 --calm 0 --net";
        let mut command = Command::new(env!("CARGO_BIN_EXE_warren-jepsen"));
        command.env("PATH", format!("{}:{}", path.display(), std::env::var("PATH").unwrap()));
        command.args(arguments.split_whitespace()).arg(net).current_dir(path).output().unwrap()
    };

    let refused = run("netns");
    assert_eq!(refused.status.code(), Some(77), "{refused:?}");
    assert!(!path.join("store/latest/history.jsonl").exists(), "no load has begun");

    let passed = run("auto");
    assert_eq!(passed.status.code(), Some(0), "{passed:?}");
    let test: Value = fs::read_to_string(path.join("store/latest/test.json")).unwrap().parse().unwrap();
    assert_eq!([&test["host"]["net"], &test["host"]["disk"]], ["proxy", "dir"]);
}

#[test]
fn a_run_whose_clients_cannot_work_ends_before_its_first_fault() {
    let directory = tempfile::tempdir().unwrap();
    // The alarm blocks all publishers.
    let arguments = "run --disk dir --nodes 1 --rate 2 --node-setting disk_free_limit.absolute=1000000GB";
    let (status, output) = harness(directory.path(), arguments);

    // The run is inconclusive only if the host has stalled throughout.
    assert!(matches!(status, Some(1 | 2)), "{output}");
    for expected in ["ending before the first fault", "node 1 never served its bystander", "Faults injected: 0."] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    assert!(!output.contains("phase faults") && !output.contains("is lost"), "{output}");
}
