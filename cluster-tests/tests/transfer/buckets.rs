//! Backups in a real S3 store, which `setup.sh s3` installs. The steps are in `clients/python/backup`.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tempfile::TempDir;
use warren_cluster_tests::{Load, PortBlock, Pytest, Setup, Stop, wait_for};

use super::backup::Site;

/// SeaweedFS on loopback. It checks signatures, and is killed when it is dropped.
struct Store {
    process: Child,
    endpoint: String,
    files: TempDir,
    _ports: PortBlock,
}

impl Store {
    fn start() -> Store {
        let files = TempDir::new().unwrap();
        let ports = PortBlock::new();
        let credentials = json!([{"accessKey": "warren", "secretKey": "open/sesame+"}]);
        let identity = json!({"name": "warren", "credentials": credentials, "actions": ["Admin"]});
        fs::write(files.path().join("s3.json"), json!({"identities": [identity]}).to_string()).unwrap();

        let options = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -volume.max=100
            -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 -s3.config=s3.json -s3.ip.bind=127.0.0.1
            -s3.port.iceberg=0 -s3.localSocket=s3.sock";
        let mut weed = Command::new("weed");
        weed.args(options.split_whitespace()).current_dir(&files);
        for (index, part) in ["s3", "master", "volume", "filer"].into_iter().enumerate() {
            weed.arg(format!("-{part}.port={}", ports.amqp(index)));
            weed.arg(format!("-{part}.port.grpc={}", ports.peer(index)));
        }
        let log = files.path().join("log");
        let output = File::create(&log).unwrap();
        let process = weed.stdout(output.try_clone().unwrap()).stderr(output).spawn();
        let process = process.expect("`make setup` installs SeaweedFS");

        let server = format!("127.0.0.1:{}", ports.amqp(0));
        let mut store = Store { process, endpoint: format!("http://{server}"), files, _ports: ports };
        wait_for("the store", Duration::from_secs(120), || {
            assert!(store.process.try_wait().unwrap().is_none(), "{:?}", fs::read_to_string(&log));
            TcpStream::connect(&server).ok()
        });
        store
    }

    /// A cluster that backs itself up to this store. It is not started yet.
    fn site(&self, count: usize, lines: &str) -> Site {
        let setup = Setup::new()
            .line("backup.destination = s3://backups/production")
            .line(&format!("backup.s3.endpoint = {0}\nbackup.s3.sts_endpoint = {0}", self.endpoint))
            .line("backup.s3.access_key_id = warren\nbackup.s3.secret_access_key = open/sesame+");
        Site::lay_out(setup.line(lines), count)
    }

    fn pass(&self, site: &Site, steps: &str) {
        let cases = Pytest::new("backup", steps).arg("--s3", &self.endpoint).arg("--s3-pid", self.process.id());
        site.run(&self.files, cases);
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts or restarts the only node, with an interval of a day that begins now.
fn begin_interval(site: &mut Site) {
    let node = &mut site.cluster[0];
    if node.pid().is_some() {
        node.stop(Stop::Terminate);
    }
    let offset_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() % 86_400_000;
    node.configure(|text| format!("{text}backup.offset = {offset_ms}ms\n"));
    site.cluster.start_all();
}

#[test]
fn the_commands_and_the_schedule_keep_backups_in_a_bucket() {
    let store = Store::start();
    let mut site = store.site(1, "backup.keep = 1");
    begin_interval(&mut site);
    store.pass(&site, "schedule:cause_of_a_failure,addresses:created,addresses:commands,addresses:results_are_saved");
    begin_interval(&mut site);
    store.pass(&site, "schedule:reported");
    begin_interval(&mut site);
    store.pass(&site, "schedule:pruned,addresses:results_reach,addresses:just_acknowledged");
}

#[test]
fn a_loaded_cluster_keeps_its_schedule_and_is_restored_after_losing_all_disks() {
    let store = Store::start();
    let mut site = store.site(3, "backup.interval = 1m\nbackup.keep = 1\nbackup.rate = 1");
    store.pass(&site, "addresses:created");
    site.cluster.start_all();
    let load = Load::start(&site.cluster, "busy");

    store.pass(&site, "disaster:killed");
    let killed = (0..3).find(|index| site.cluster[*index].exited().is_some()).unwrap();
    site.cluster.restart(killed);
    store.pass(&site, "disaster:rolling_restart");
    load.finish();

    site.cluster.kill_all();
    site.cluster.iter().for_each(|node| node.wipe());
    site.cluster.start_all();
    store.pass(&site, "disaster:restored");
}

#[test]
fn slow_and_large_backups_are_whole_and_hold_up_no_client() {
    let store = Store::start();
    let mut site = store.site(1, "backup.keep = 1\nbackup.rate = 1");
    store.pass(&site, "addresses:created");
    begin_interval(&mut site);
    store.pass(&site, "strain:two_minutes");
    for steps in ["strain:disk", "strain:stalled,strain:thousands", "strain:saved", "strain:pruned"] {
        begin_interval(&mut site);
        store.pass(&site, steps);
    }
}
