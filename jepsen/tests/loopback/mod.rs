//! Runs of real nodes on loopback and in directories, which nothing can break but their end.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use clap::Parser;
use warren_jepsen::cluster::{Cluster, Settings, is_program};
use warren_jepsen::context::Context;
use warren_jepsen::history::{Record, Recorder};
use warren_jepsen::host::{Ability, Disk, DiskFault, Network, NetworkState, NodeIndex, Probes};
use warren_jepsen::options::Options;
use warren_jepsen::random::Streams;
use warren_jepsen::workload::by_name;

struct Loopback {
    net: u8,
    _claim: TcpListener,
}

impl Loopback {
    /// Takes a subnet that no other test has, by listening on an address in it that no node gets.
    fn claim() -> Loopback {
        const CLAIM_PORT: u16 = 11_999;
        let claim = |net| {
            let listener = TcpListener::bind((Ipv4Addr::new(127, 77, net, 254), CLAIM_PORT)).ok()?;
            Some(Loopback { net, _claim: listener })
        };
        // Starting from the process id avoids the nodes of a test that was killed.
        let first = std::process::id() as u8;
        (0..=u8::MAX).find_map(|step| claim(first.wrapping_add(step))).expect("a free subnet of 127.77.0.0/16")
    }
}

#[test]
fn concurrent_runs_get_different_addresses() {
    let (one, other) = (Loopback::claim(), Loopback::claim());
    assert_ne!(one.address(0), other.address(0));
}

#[async_trait]
impl Network for Loopback {
    fn can(&self, _: Ability) -> bool {
        false
    }

    fn address(&self, node: NodeIndex) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(127, 77, self.net, node as u8 + 1))
    }

    fn between(&self, _: NodeIndex, to: NodeIndex, port: u16) -> SocketAddr {
        SocketAddr::new(self.address(to), port)
    }

    fn enter(&self, _: NodeIndex, _: &mut Command) -> io::Result<()> {
        Ok(())
    }

    async fn apply(&self, _: &NetworkState) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn probe(&self) -> io::Result<Probes> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn close(&self) -> io::Result<()> {
        Ok(())
    }
}

struct Directory(PathBuf);

#[async_trait]
impl Disk for Directory {
    fn can(&self, _: Ability) -> bool {
        false
    }

    fn directory(&self) -> &Path {
        &self.0
    }

    fn enter(&self, _: &mut Command) {}

    async fn power_off(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn power_on(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn freeze(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn thaw(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn fill(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn release(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn set_fault(&self, _: Option<DiskFault>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn wipe(&self) -> io::Result<()> {
        std::fs::remove_dir_all(&self.0)?;
        std::fs::create_dir_all(&self.0)
    }

    fn used(&self) -> io::Result<u64> {
        Ok(0)
    }

    async fn close(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A program of this build's profile, or the one that a variable names. It must be there.
fn program(name: &str, variable: &str) -> PathBuf {
    let built = || {
        let test = std::env::current_exe().expect("the test has a path");
        test.ancestors().nth(2).expect("tests lie in a folder of the profile's").join(name)
    };
    let path = std::env::var_os(variable).map_or_else(built, PathBuf::from);
    assert!(is_program(&path), "{} is not built; {variable} may name another", path.display());
    path
}

/// What a test breaks while clients are at work.
pub enum Break {
    /// Nothing.
    Nothing,
    /// A node is killed, and started again some seconds later.
    Kill(NodeIndex),
}

/// A run of one workload.
pub struct Run {
    /// Its name.
    pub workload: &'static str,
    /// Whether the nodes need the test service.
    pub tested: bool,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Nodes that are not in it at first.
    pub spare: usize,
    /// Seconds of work.
    pub seconds: u64,
    /// What is broken.
    pub breaks: Break,
    /// Further options.
    pub options: &'static [&'static str],
}

impl Run {
    /// Three nodes, of which none is broken.
    pub fn of(workload: &'static str, tested: bool) -> Run {
        Run { workload, tested, nodes: 3, spare: 0, seconds: 8, breaks: Break::Nothing, options: &[] }
    }
}

#[derive(Parser)]
struct Words {
    #[command(flatten)]
    options: Options,
}

const READY: Duration = Duration::from_secs(60);

/// Carries a run out; returns its history.
pub fn history(run: Run) -> Vec<Record> {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(carry_out(run))
}

async fn carry_out(run: Run) -> Vec<Record> {
    let (name, variable) = if run.tested { ("warren-tested", "WARREN_TESTED_BIN") } else { ("warren", "WARREN_BIN") };
    let directory = tempfile::tempdir().unwrap();
    let words = ["run", "--seed", "5", "--rate", "20", "--workload", run.workload];
    let mut options = Words::parse_from(words.iter().chain(run.options)).options;
    options.nodes = run.nodes;
    let settings = Settings {
        binary: program(name, variable),
        secret: "only-for-tests".into(),
        lines: Vec::new(),
        arguments: Vec::new(),
        directory: directory.path().join("nodes"),
    };
    let network = Arc::new(Loopback::claim());
    let disk = |index: usize| {
        let data = directory.path().join(format!("data{index}"));
        std::fs::create_dir_all(&data).unwrap();
        Arc::new(Directory(data)) as Arc<dyn Disk>
    };
    let disks = (0..run.nodes + run.spare).map(disk).collect();
    let cluster = Cluster::lay_out(settings, run.nodes, network, disks).unwrap();
    cluster.start(READY).await.unwrap();
    let recorder = Recorder::create(&directory.path().join("history.jsonl")).unwrap();
    let workload = by_name(run.workload, &options).expect("a known workload");
    let processes = workload.processes(options.processes().unwrap());
    let context = Context::new(options, Streams::new(5), cluster, recorder, directory.path().to_owned());

    workload.set_up(&context).await.unwrap();
    let clients: Vec<_> = (0..processes)
        .map(|slot| {
            let (workload, context) = (workload.clone(), context.clone());
            tokio::spawn(async move { workload.process(context, slot).await })
        })
        .collect();
    work(&context, &run).await;
    context.stop.cancel();
    for client in clients {
        tokio::time::timeout(Duration::from_secs(60), client).await.expect("clients end").unwrap();
    }
    for node in context.cluster.members() {
        probe(&context, &workload, node).await;
    }
    workload.finish(&context).await.unwrap();
    context.cluster.kill_all().await;
    let records = context.recorder.finish().unwrap();
    if let Some(keep) = std::env::var_os("WARREN_JEPSEN_KEEP") {
        let keep = Path::new(&keep).join(run.workload);
        std::fs::create_dir_all(&keep).unwrap();
        std::fs::copy(directory.path().join("history.jsonl"), keep.join("history.jsonl")).unwrap();
    }
    records
}

async fn work(context: &Context, run: &Run) {
    let third = Duration::from_secs(run.seconds) / 3;
    tokio::time::sleep(third).await;
    if let Break::Kill(node) = run.breaks {
        context.cluster.node(node).kill().await;
    }
    tokio::time::sleep(third).await;
    if let Break::Kill(node) = run.breaks {
        context.cluster.node(node).start().unwrap();
        context.cluster.node(node).wait_ready(READY).await.unwrap();
    }
    tokio::time::sleep(third).await;
}

/// A node may need some seconds after its start.
async fn probe(context: &Arc<Context>, workload: &Arc<dyn warren_jepsen::workload::Workload>, node: NodeIndex) {
    let mut last = String::new();
    for _ in 0..30 {
        match workload.probe(context, node).await {
            Ok(()) => return,
            Err(why) => last = why.to_string(),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    panic!("the probe by way of node {node} fails: {last}");
}
