//! A warm standby between two real clusters, linked over TLS. The steps are in `clients/python/standby`.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;
use warren_cluster_tests::{Cluster, PortBlock, Pytest, Setup, warren_binary};

const CERTIFICATES: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    $new -keyout ca.key -out ca.pem -subj /CN=ca
    $new -keyout node.key -out node.pem -subj /CN=localhost -CA ca.pem -CAkey ca.key \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE";

const STATIC_SHOVEL: &str = "
shovel.static.configured.source.uris.1 = amqp://
shovel.static.configured.source.queue = incoming
shovel.static.configured.destination.uris.1 = amqp://
shovel.static.configured.destination.queue = payments
";

/// A cluster with a secret of its own, and with HTTPS, MQTT and the stream protocol.
struct Region {
    cluster: Cluster,
    clients: PortBlock,
    https: PortBlock,
}

impl Region {
    fn start(name: &'static str, count: usize, files: &Path) -> Region {
        Region::start_with(Setup::new().named(name), count, files)
    }

    fn start_with(setup: Setup, count: usize, files: &Path) -> Region {
        let mut cluster = setup.http().shovels().lay_out(count);
        let clients = PortBlock::new();
        let https = PortBlock::new();
        for (index, node) in cluster.iter().enumerate() {
            let lines = [
                format!("mqtt.listeners.tcp.1 = 127.0.0.1:{}", clients.amqp(index)),
                format!("stream.listeners.tcp.1 = 127.0.0.1:{}", clients.peer(index)),
                format!("management.ssl.ip = 127.0.0.1\nmanagement.ssl.port = {}", https.amqp(index)),
                format!(
                    "management.ssl.certfile = {0}/node.pem\nmanagement.ssl.keyfile = {0}/node.key",
                    files.display()
                ),
            ];
            node.configure(|text| text + &lines.join("\n") + "\n");
        }
        cluster.start_all();
        Region { cluster, clients, https }
    }

    fn describe(&self) -> Value {
        let nodes = self.cluster.iter().enumerate().map(|(index, node)| {
            json!({
                "name": node.name(), "data": node.data_dir(), "log": node.log_path(), "pid": node.pid(),
                "amqp": node.amqp_port(), "http": self.cluster.http_port(index), "https": self.https.amqp(index),
                "mqtt": self.clients.amqp(index), "stream": self.clients.peer(index),
            })
        });
        nodes.collect()
    }
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn directory_with_certificates() -> TempDir {
    let files = TempDir::new().unwrap();
    let made = Command::new("sh").args(["-e", "-c", CERTIFICATES]).current_dir(files.path()).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    files
}

#[test]
fn changed_arguments_outlast_a_new_replica_a_kill_a_restore_and_a_promotion() {
    let files = directory_with_certificates();
    let [mut east, mut north, west] =
        [("east", 3), ("north", 1), ("west", 1)].map(|(name, count)| Region::start(name, count, files.path()));
    Pytest::new("standby", "arguments")
        .arg("--nodes", json!({"east": east.describe(), "north": north.describe(), "west": west.describe()}))
        .arg("--warren", warren_binary().display())
        .arg("--files", files.path().display())
        .pass();

    // The steps have killed a node in each of these.
    east.cluster.kill_all();
    north.cluster.kill_all();
}

#[test]
fn two_clusters_follow_each_other_through_planned_and_unplanned_promotions() {
    let files = directory_with_certificates();
    let mut east = Region::start("east", 3, files.path());
    // A step expects this key of Tanzu RabbitMQ to draw a hint at the command that replaces it.
    let from_tanzu = Setup::new().named("west").line("standby.replication.operating_mode = upstream");
    let mut west = Region::start_with(from_tanzu, 1, files.path());
    let pass = |east: &Region, west: &Region, steps: &str| {
        Pytest::new("standby", steps)
            .arg("--nodes", json!({"east": east.describe(), "west": west.describe()}))
            .arg("--warren", warren_binary().display())
            .arg("--files", files.path().display())
            .arg("--maxfail", 1)
            .pass();
    };

    pass(&east, &west, "following,drill:begins");
    west.cluster.kill_all();
    west.cluster[0].configure(|text| text + STATIC_SHOVEL);
    west.cluster.start_all();
    pass(&east, &west, "drill:after_a_restart");

    // The last of these steps kills the nodes of both clusters.
    pass(&east, &west, "planned,unplanned:interrupted");
    for region in [&mut east, &mut west] {
        region.cluster.kill_all();
        region.cluster.start_all();
    }
    pass(&east, &west, "unplanned:after_the_crash");

    let snapshot = files.path().join("snapshot");
    west.cluster.kill_all();
    copy_directory(&west.cluster[0].data_dir(), &snapshot);
    west.cluster.start_all();
    pass(&east, &west, "unplanned:after_a_snapshot");

    west.cluster.kill_all();
    west.cluster[0].wipe();
    west.cluster.start_all();
    pass(&east, &west, "unplanned:wiped");

    west.cluster.kill_all();
    west.cluster[0].wipe();
    copy_directory(&snapshot, &west.cluster[0].data_dir());
    west.cluster.start_all();
    pass(&east, &west, "unplanned:set_back");
}
