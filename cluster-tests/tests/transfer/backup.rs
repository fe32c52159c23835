//! Backups, and messages as files. The steps are in `clients/python/backup`.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use warren_cluster_tests::{Cluster, PortBlock, Pytest, Setup, Stop, amqp, runtime, wait_for, warren_binary};

/// A cluster with HTTP, and with MQTT and the stream protocol on a second claim's ports.
pub struct Site {
    pub cluster: Cluster,
    ports: PortBlock,
}

impl Site {
    pub fn lay_out(setup: Setup, count: usize) -> Site {
        let cluster = setup.http().lay_out(count);
        let ports = PortBlock::new();
        for (index, node) in cluster.iter().enumerate() {
            node.configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", ports.amqp(index)));
            node.configure(|text| format!("{text}stream.listeners.tcp.1 = 127.0.0.1:{}\n", ports.peer(index)));
        }
        Site { cluster, ports }
    }

    fn start(setup: Setup, count: usize) -> Site {
        let mut site = Site::lay_out(setup, count);
        site.cluster.start_all();
        site
    }

    /// Runs cases until one fails. They hand files to later ones in `files`.
    fn pass(&self, files: &TempDir, steps: &str) {
        self.run(files, Pytest::new("backup", steps));
    }

    /// The same for cases with options of their own.
    pub fn run(&self, files: &TempDir, cases: Pytest) {
        let nodes = self.cluster.iter().enumerate().map(|(index, node)| {
            json!({
                "name": node.name(), "data": node.data_dir(), "log": node.log_path(), "pid": node.pid(),
                "http": self.cluster.http_port(index), "mqtt": self.ports.amqp(index), "stream": self.ports.peer(index),
            })
        });
        cases
            .arg("--ports", self.cluster.ports())
            .arg("--nodes", nodes.collect::<Value>())
            .arg("--warren", warren_binary().display())
            .arg("--files", files.path().display())
            .arg("--maxfail", 1)
            .pass();
    }
}

#[test]
fn a_cluster_under_load_is_restored_into_one_node_with_another_name() {
    let files = TempDir::new().unwrap();
    Site::start(Setup::new(), 3).pass(&files, "whole_cluster:backed_up");
    Site::start(Setup::new().named("solo"), 1).pass(&files, "partial:damaged,whole_cluster:restored,partial:parts");
}

#[test]
fn a_cluster_under_load_is_restored_into_five_nodes_with_other_names() {
    let files = TempDir::new().unwrap();
    Site::start(Setup::new(), 3).pass(&files, "whole_cluster:backed_up");
    Site::start(Setup::new().named("site"), 5).pass(&files, "whole_cluster:restored");
}

#[test]
fn a_restore_repeats_no_message_after_the_command_or_the_node_is_killed() {
    let files = TempDir::new().unwrap();
    let mut site = Site::lay_out(Setup::new().tested(), 1);
    site.cluster[0].set_variable("FAILPOINTS", "restore.count=3*off->return");
    site.cluster.start_all();
    site.pass(&files, "interrupted:in_doubt");
    site.cluster[0].set_variable("FAILPOINTS", "");
    site.cluster.flush();
    site.pass(&files, "interrupted:finished,interrupted:killed");
}

fn replace_with_pipe(path: &Path) {
    fs::remove_file(path).unwrap();
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

/// Kills and restarts the queue's node after two of its three pages. Pipes in place of the last one hold the command there.
fn assert_restore_reports_crash(cluster: &mut Cluster, backup: &Path) {
    let mut files = fs::read_dir(backup).unwrap().map(Result::unwrap);
    let path = files.find(|file| file.file_name().to_string_lossy().ends_with(".pages.0.00000002")).unwrap().path();
    let content = fs::read(&path).unwrap();
    let mut restore = Command::new(warren_binary());
    restore.args(["backup", "-n", cluster[1].name(), "--data-dir"]).arg(cluster[1].data_dir());
    restore.arg("restore").arg(backup).stderr(Stdio::piped());

    // The command opens the file to verify it, and again to send it.
    replace_with_pipe(&path);
    let running = restore.spawn().unwrap();
    let mut verified = File::create(&path).unwrap();
    replace_with_pipe(&path);
    verified.write_all(&content).unwrap();
    drop(verified);
    let mut sent = File::create(&path).unwrap();
    fs::remove_file(&path).unwrap();
    fs::write(&path, &content).unwrap();

    wait_for("two pages", Duration::from_secs(60), || {
        let rows = cluster[1].ctl_rows(&["list_queues", "name", "messages"])?;
        rows.contains(&json!({"name": "transient", "messages": 4})).then_some(())
    });
    cluster[0].stop(Stop::Kill);
    cluster.restart(0);
    // After a restart, only the queue's depth can prove that nothing was lost. Another publisher takes that proof away.
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        for _ in 0..10 {
            amqp::publish_confirmed(&channel, "transient", b"other").await;
        }
    });
    sent.write_all(&content).unwrap();
    drop(sent);

    // The kill may also have failed the second page's request, so only the repeat is sure to reach the final check.
    let interrupted = running.wait_with_output().unwrap();
    assert!(matches!(interrupted.status.code(), Some(1 | 69 | 75)), "{interrupted:?}");
    let repeated = restore.output().unwrap();
    assert_eq!(repeated.status.code(), Some(1), "{repeated:?}");
    assert!(String::from_utf8_lossy(&repeated.stderr).contains("its node has restarted"), "{repeated:?}");
}

#[test]
fn a_killed_node_fails_a_restore_into_a_busy_queue_and_lets_imports_go_on() {
    let files = TempDir::new().unwrap();
    let mut site = Site::start(Setup::new(), 2);
    site.pass(&files, "crashed:backed_up,crashed:begun");
    assert_restore_reports_crash(&mut site.cluster, &files.path().join("backup"));
    site.pass(&files, "crashed:any_node");
    site.cluster[0].stop(Stop::Kill);
    site.pass(&files, "crashed:no_majority");
}

#[test]
fn messages_are_exported_imported_and_salvaged() {
    let files = TempDir::new().unwrap();
    let mut site = Site::start(Setup::new(), 1);
    site.pass(&files, "lines,over_http,salvage:filled");
    site.cluster[0].stop(Stop::Terminate);
    site.pass(&files, "salvage:stopped_node");
    site.cluster.restart(0);
    site.pass(&files, "salvage:quarantine");
}

/// The test above has one node, where classic queues have no replicas.
#[test]
fn messages_of_replicated_classic_queues_are_exported_and_imported() {
    Site::start(Setup::new(), 3).pass(&TempDir::new().unwrap(), "lines");
}
