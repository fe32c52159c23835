//! The data directories of a released version open whole. `data/warren-820713d/README.md` says what they hold.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use warren_cluster_tests::{Cluster, Program, Setup, isolated, namespaces_are_refused, skipped, wait_for};

/// The peer ports stored in the fixture.
const PEER_PORTS: [u16; 3] = [25672, 25772, 25872];

fn fixture(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/warren-820713d").join(file)
}

fn unpack() -> Cluster {
    let cluster = Setup::new().lay_out(3);
    let ports: BTreeMap<String, u16> =
        cluster.iter().map(|node| node.peer_address().port().to_string()).zip(PEER_PORTS).collect();
    let with_stored_port = |line: &str| {
        let stem = line.trim_end_matches(|c: char| c.is_ascii_digit());
        ports.get(&line[stem.len()..]).map_or_else(|| format!("{line}\n"), |port| format!("{stem}{port}\n"))
    };
    for node in cluster.iter() {
        node.configure(|text| text.lines().map(with_stored_port).collect());
        let status = Command::new("tar")
            .args(["--no-same-owner", "-xf"])
            .arg(fixture("data.tar.xz"))
            .arg(format!("data/{}", node.name()))
            .current_dir(node.data_dir().parent().unwrap())
            .status();
        assert!(status.unwrap().success());
    }
    cluster
}

fn check_listings(cluster: &Cluster) {
    let listings: BTreeMap<String, Vec<String>> =
        serde_json::from_slice(&std::fs::read(fixture("listings.json")).unwrap()).unwrap();
    for node in cluster.iter() {
        for (command, expected) in &listings {
            let arguments: Vec<&str> = ["-q"].into_iter().chain(command.split(' ')).collect();
            wait_for(command, Duration::from_secs(30), || {
                let output = node.ctl_ok(&arguments);
                let mut lines: Vec<&str> = output.lines().collect();
                lines.sort_unstable();
                (lines == *expected).then_some(())
            });
        }
    }
}

#[test]
fn data_of_0_1_is_whole_before_and_after_all_feature_flags_are_enabled() {
    if skipped(namespaces_are_refused()) {
        return;
    }
    // There the stored ports collide with nothing.
    isolated(|| {
        let mut cluster = unpack();
        let reader = |cluster: &Cluster| Program::python("released_data.py").arg("--ports", cluster.ports());
        cluster.start_all();
        check_listings(&cluster);
        reader(&cluster).arg("--redelivered", 1).pass();

        cluster[0].ctl_ok(&["enable_feature_flag", "all"]);
        cluster.kill_all();
        cluster.start_all();
        for node in cluster.iter() {
            assert!(node.ctl_ok(&["-q", "list_feature_flags"]).contains("warren_0.2.0\tenabled"));
        }
        check_listings(&cluster);
        reader(&cluster).arg("--redelivered", 600).pass();
    });
}
