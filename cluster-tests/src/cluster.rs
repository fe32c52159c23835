//! Several nodes that know of each other.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;

use crate::disk::{self, LoopDisk};
use crate::node::{Node, Stop};
use crate::ports::PortBlock;
use crate::{Host, SharedCluster, wait_for};

/// Longest time that a node may take from its start until it serves clients. Generous: the machine may be busy.
pub const READY_LIMIT: Duration = Duration::from_secs(60);

/// Longest time that a queue may be without a leader.
const LEADER_LIMIT: Duration = Duration::from_secs(60);

/// What a test wants of its cluster beyond the number of nodes. Nodes run the shipped defaults unless it says otherwise.
#[derive(Default)]
pub struct Setup {
    extra: Vec<String>,
    http: bool,
    faulty_disks: bool,
    own_disks: Option<u64>,
    tested: bool,
    shovels: bool,
    prefix: Option<&'static str>,
    address: Option<&'static str>,
}

impl Setup {
    /// The defaults.
    pub fn new() -> Setup {
        Setup::default()
    }

    /// Adds a line to every node's configuration file.
    pub fn line(mut self, line: &str) -> Setup {
        self.extra.push(line.to_owned());
        self
    }

    /// Serves the HTTP API of every node, on [`Cluster::http_port`].
    pub fn http(mut self) -> Setup {
        self.http = true;
        self
    }

    /// Lets the test break every node's disk with [`Node::break_disk`].
    pub fn faulty_disks(mut self) -> Setup {
        self.faulty_disks = true;
        self
    }

    /// Gives every node's data directory a file system of its own, of so many megabytes. That needs root and loop
    /// devices.
    pub fn own_disks(mut self, megabytes: u64) -> Setup {
        self.own_disks = Some(megabytes);
        self
    }

    /// Runs `warren-tested`: its nodes have a service for tests, failpoints, and switches that break promises.
    pub fn tested(mut self) -> Setup {
        self.tested = true;
        self
    }

    /// Lets shovels and federation links run. They are off otherwise, because fixtures name brokers that no test owns.
    pub fn shovels(mut self) -> Setup {
        self.shovels = true;
        self
    }

    /// Keeps leaders where they were elected. By default they return to a restarted node after 30 s, which upsets a test
    /// that looks a leader up and then stops its node or counts its work.
    pub fn leaders_stay(self) -> Setup {
        self.line("queue_leader_return.enabled = false")
    }

    /// Chooses where durable classic queues are kept. A test says why it asks for [`Host::Local`], unless it runs
    /// [on both hosts](crate::on_both_hosts).
    pub fn host(self, host: Host) -> Setup {
        match host {
            Host::Local => self.line("classic_queue.default_replicas = 1"),
            Host::Group => self,
        }
    }

    /// Begins the nodes' names with this instead of `w`.
    pub fn named(mut self, prefix: &'static str) -> Setup {
        self.prefix = Some(prefix);
        self
    }

    /// Ends the nodes' names with this address instead of `localhost`. The test sets `peer.ip` to match.
    pub fn at(mut self, address: &'static str) -> Setup {
        self.address = Some(address);
        self
    }

    /// Lays out `count` nodes and starts none.
    pub fn lay_out(self, count: usize) -> Cluster {
        let directory =
            tempfile::Builder::new().prefix("warren-cluster-").tempdir().expect("a temporary folder can be made");
        let ports = PortBlock::new();
        let http_ports = self.http.then(PortBlock::new);
        let binary = if self.tested { tested_binary() } else { warren_binary() };
        let host = self.address.unwrap_or("localhost");
        let names: Vec<String> = (1..=count).map(|n| format!("{}{n}@{host}", self.prefix.unwrap_or("w"))).collect();
        let mut peers = String::from("cluster_formation.peer_discovery_backend = classic_config\n");
        for (index, name) in names.iter().enumerate() {
            let number = index + 1;
            let port = ports.peer(index);
            let _ = writeln!(peers, "cluster_formation.classic_config.nodes.{number} = {name}:{port}");
        }
        let _ = writeln!(peers, "shovel.enabled = {0}\nfederation.enabled = {0}", self.shovels);
        let library = self.faulty_disks.then(|| disk::compile_preload("src/faults/disk.c", directory.path()));
        let secret = format!("secret-of-{}", directory.path().display());
        let nodes: Vec<Node> = names
            .into_iter()
            .enumerate()
            .map(|(index, name)| {
                let amqp = ports.amqp(index);
                let peer = ports.peer(index);
                let configuration = format!(
                    "listeners.tcp.1 = 127.0.0.1:{amqp}\npeer.ip = 127.0.0.1\npeer.port = {peer}\n{peers}{}\n",
                    self.extra.join("\n")
                );
                let http = http_ports.as_ref().map_or("none".to_owned(), |ports| ports.amqp(index).to_string());
                let configuration =
                    format!("management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http}\n{configuration}");
                let home = directory.path().join(format!("w{}", index + 1));
                let mut node = Node::lay_out(name, (amqp, peer), home, &configuration, &secret, &binary)
                    .expect("a node's folder can be laid out");
                if let Some(library) = &library {
                    node.put_on_faulty_disk(library);
                }
                node
            })
            .collect();
        let mount = |node: &Node| {
            let megabytes = self.own_disks?;
            let image = directory.path().join(format!("{}.img", node.name()));
            Some(LoopDisk::mount(&image, megabytes, node.data_dir()))
        };
        let disks = nodes.iter().filter_map(mount).collect();
        Cluster { nodes, disks, directory: Some(directory), _ports: Some(ports), http_ports }
    }

    /// Lays out `count` nodes, and one more that they do not know: it joins them when it starts.
    pub fn lay_out_with_one_to_come(self, count: usize) -> Cluster {
        let cluster = self.lay_out(count + 1);
        let last = format!("cluster_formation.classic_config.nodes.{} ", count + 1);
        for node in &cluster.nodes[..count] {
            node.configure(|text| {
                let kept = text.lines().filter(|line| !line.starts_with(&last));
                kept.flat_map(|line| [line, "\n"]).collect()
            });
        }
        cluster
    }

    /// Lays out `count` nodes, starts them all and waits until each serves clients.
    pub fn start(self, count: usize) -> Cluster {
        let mut cluster = self.lay_out(count);
        cluster.start_all();
        cluster
    }
}

/// Nodes on loopback with a shared secret; all are killed when this value is dropped.
pub struct Cluster {
    nodes: Vec<Node>,
    disks: Vec<LoopDisk>,
    directory: Option<TempDir>,
    _ports: Option<PortBlock>,
    http_ports: Option<PortBlock>,
}

impl Cluster {
    /// Starts `count` nodes with the default settings and waits until each serves clients.
    pub fn start(count: usize) -> Cluster {
        Setup::new().start(count)
    }

    /// Borrows `count` running nodes with the default settings, which other tests use before and after this one.
    pub fn shared(count: usize) -> SharedCluster {
        SharedCluster::borrow(count)
    }

    /// Nodes of another process, and a new directory for the test's own files.
    pub(crate) fn attach(nodes: Vec<Node>) -> Cluster {
        let directory = TempDir::with_prefix("warren-test-").expect("a temporary folder can be made");
        Cluster { nodes, disks: Vec::new(), directory: Some(directory), _ports: None, http_ports: None }
    }

    /// Leaves the directory in place when the cluster ends.
    pub(crate) fn keep_files(&mut self) {
        if let Some(directory) = self.directory.take() {
            eprintln!("the cluster's files are kept in {}", directory.keep().display());
        }
    }

    /// Starts every node that does not run, and waits until each serves clients.
    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            if node.pid().is_none() {
                node.start();
            }
        }
        self.wait_ready();
    }

    /// Starts the first nodes, and waits until each serves clients.
    pub fn start_first(&mut self, count: usize) {
        self.nodes[..count].iter_mut().for_each(Node::start);
        self.wait_ready();
    }

    /// Waits until every running node serves clients.
    pub fn wait_ready(&mut self) {
        for node in &mut self.nodes {
            if node.pid().is_some() {
                node.wait_ready(READY_LIMIT);
            }
        }
    }

    /// Starts one node and waits until it serves clients.
    pub fn restart(&mut self, index: usize) {
        self.nodes[index].start();
        self.nodes[index].wait_ready(READY_LIMIT);
    }

    /// Kills and starts every node, so that what they stored is in table files and not in the write-ahead log alone.
    pub fn flush(&mut self) {
        self.kill_all();
        self.start_all();
    }

    /// Kills every running node, as nearly at once as one thread can.
    pub fn kill_all(&mut self) {
        for node in &mut self.nodes {
            if node.pid().is_some() {
                node.stop(Stop::Kill);
            }
        }
    }

    /// Lets writes to the node's disk wait.
    pub fn freeze_disk(&mut self, index: usize) {
        self.disks[index].freeze();
    }

    /// Lets writes to the node's disk go on.
    pub fn thaw_disk(&mut self, index: usize) {
        self.disks[index].thaw();
    }

    /// Takes all the space that is left on the node's disk.
    pub fn fill_disk(&self, index: usize) {
        self.disks[index].fill();
    }

    /// Takes all but so many bytes of the space that is left on the node's disk.
    pub fn fill_disk_up_to(&self, index: usize, left: u64) {
        self.disks[index].fill_up_to(left);
    }

    /// Gives the space back that [`fill_disk`](Self::fill_disk) took.
    pub fn release_disk(&self, index: usize) {
        self.disks[index].release();
    }

    /// The HTTP port of a node.
    pub fn http_port(&self, index: usize) -> u16 {
        self.http_ports.as_ref().expect("the setup asked for HTTP").amqp(index)
    }

    /// The AMQP ports of all nodes, as the client programs take them.
    pub fn ports(&self) -> String {
        let ports: Vec<String> = self.nodes.iter().map(|n| n.amqp_port().to_string()).collect();
        ports.join(",")
    }

    /// A directory for a test's own files. Unless the cluster is shared, it also holds the nodes' directories.
    pub fn directory(&self) -> PathBuf {
        self.directory.as_ref().map(|directory| directory.path().to_owned()).unwrap_or_default()
    }

    /// Sets a policy by which the classic queues of `/` that match the pattern have one copy, on the node that declares them.
    pub fn keep_one_copy(&self, pattern: &str) {
        let node = self.nodes.iter().find(|node| node.pid().is_some()).expect("a node runs");
        let definition = r#"{"ha-mode": "exactly", "ha-params": 1}"#;
        node.ctl_ok(&["set_policy", "one-copy", pattern, definition, "--apply-to", "classic_queues"]);
        self.await_metadata();
    }

    /// Waits until every running node has applied the changes of the metadata that have been answered. Listings and logins
    /// on other nodes may otherwise lag behind a change.
    pub fn await_metadata(&self) {
        let running: Vec<&Node> = self.nodes.iter().filter(|node| node.pid().is_some()).collect();
        let applied = || -> Option<Vec<u64>> {
            let rows = running.first()?.ctl_rows(&["metadata_store_status"])?;
            let of = |node: &&Node| rows.iter().find(|row| row["Node Name"] == node.name())?["Last Applied"].as_u64();
            running.iter().map(of).collect()
        };

        let mut goal = None;
        wait_for("every node to apply the metadata", READY_LIMIT, || {
            let indexes = applied()?;
            let goal = *goal.get_or_insert(*indexes.iter().max()?);
            indexes.iter().all(|index| *index >= goal).then_some(())
        });
    }

    /// Waits until the queue has a leader; the index of its node.
    pub fn wait_leader(&self, queue: &str) -> usize {
        wait_for("the queue to have a leader", LEADER_LIMIT, || self.leader_of(queue))
    }

    /// The index of the node that leads the queue's group, asked of any running node.
    pub fn leader_of(&self, queue: &str) -> Option<usize> {
        let running = self.nodes.iter().filter(|node| node.pid().is_some());
        for node in running {
            let rows = node.ctl_rows(&["list_queues", "name", "leader"]);
            let leader = rows
                .into_iter()
                .flatten()
                .find_map(|row| (row["name"] == queue).then(|| row["leader"].as_str().map(str::to_owned))?);
            let index = leader.and_then(|name| self.nodes.iter().position(|n| n.name() == name));
            if index.is_some() {
                return index;
            }
        }
        None
    }
}

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        // A process does not end while it waits for a frozen disk.
        self.disks.iter_mut().for_each(LoopDisk::thaw);
        for node in &mut self.nodes {
            if node.is_child() {
                node.stop(Stop::Kill);
            }
            if failed {
                eprintln!("---- last lines of {}\n{}", node.log_path().display(), node.log_tail(40));
            }
        }
        self.disks.clear();
        if failed {
            self.keep_files();
        }
    }
}

/// `$WARREN_BIN`, else the `warren` of the profile that this test was built with.
pub fn warren_binary() -> PathBuf {
    binary("WARREN_BIN", "warren", "cargo build -p warren")
}

/// `$WARREN_TESTED_BIN`, else the `warren-tested` of the profile that this test was built with.
pub fn tested_binary() -> PathBuf {
    let command = "cargo build -p warren --features tested --bin warren-tested";
    binary("WARREN_TESTED_BIN", "warren-tested", command)
}

fn binary(variable: &str, name: &str, command: &str) -> PathBuf {
    if let Some(path) = std::env::var_os(variable).filter(|path: &OsString| !path.is_empty()) {
        return PathBuf::from(path);
    }
    let this = std::env::current_exe().expect("a test knows its own path");
    let profile = this.ancestors().nth(5).expect("a test lies in PROFILE/build/PACKAGE/HASH/out");
    let binary = profile.join(name);
    assert!(binary.exists(), "{} does not exist: build it with `{command}`, or set {variable}", binary.display());
    binary
}
