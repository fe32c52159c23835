//! What a run needs of its host: a network between the nodes, a disk for each, both of which can be broken.

pub mod clean;
pub mod directory;
pub mod doctor;
pub mod fault;
pub mod image;
pub mod netns;
pub mod network_state;
pub mod probe;
pub mod proxy;
pub mod runs;
mod spaces;
mod sys;
pub mod tap;
pub(crate) mod tool;
pub mod userns;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

pub use network_state::{Cut, NetworkState, PathState, Shape};

use crate::options::{DiskKind, NetKind};
use directory::DirectoryDisk;
use image::{FileSystem, ImageDisk};
use netns::NetnsNetwork;
use runs::{RunId, RunIdLock};

/// A node's number in its run, from 0.
pub type NodeIndex = usize;

/// Whether packets from one node's place arrive at another's, by (from, to). Where both directions work, a TCP
/// connection between them does too.
pub type Probes = BTreeMap<(NodeIndex, NodeIndex), bool>;

/// What a network or a disk can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ability {
    /// Packets between two nodes are dropped, in one direction or both.
    Cut,
    /// Packets between a node and the clients are dropped.
    CutClients,
    /// Packets between two nodes are refused, and the sender is told.
    Reject,
    /// Packets are lost at random.
    Loss,
    /// A node's bandwidth is limited.
    Bandwidth,
    /// Packets take longer.
    Delay,
    /// Packets overtake each other, come twice, are corrupted.
    Disorder,
    /// A file system forgets what was not synced.
    PowerLoss,
    /// A file system stands still.
    Freeze,
    /// A file system has no room.
    Fill,
    /// Syncs are slow.
    SlowSync,
    /// Syncs fail.
    FailSync,
}

/// The network between the nodes of a run. Clients are at the harness's own place in it.
#[async_trait]
pub trait Network: Send + Sync {
    /// What it can do.
    fn can(&self, ability: Ability) -> bool;

    /// Where a node listens, and where clients reach it.
    fn address(&self, node: NodeIndex) -> IpAddr;

    /// Where one node reaches another one's port.
    fn between(&self, from: NodeIndex, to: NodeIndex, port: u16) -> SocketAddr;

    /// Makes the process that a command will start live at that node's place.
    fn enter(&self, node: NodeIndex, command: &mut Command) -> io::Result<()>;

    /// Makes the network so; what is not named works. Connections that stand are not closed by it.
    async fn apply(&self, links: &NetworkState) -> io::Result<()>;

    /// Tries every ordered pair of different nodes, for at most a second.
    async fn probe(&self) -> io::Result<Probes>;

    /// Closes every connection that a node has, without losing a packet.
    async fn reset_connections(&self, _node: NodeIndex) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes everything that was made for it.
    async fn close(&self) -> io::Result<()>;
}

/// A fault of a disk that lasts until it is lifted.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// Every sync takes so much longer.
    SlowSync(Duration),
    /// The next sync fails with EIO, later ones work.
    FailNextSync,
}

/// The file system of one node's data.
#[async_trait]
pub trait Disk: Send + Sync {
    /// What it can do.
    fn can(&self, ability: Ability) -> bool;

    /// The directory to give to `--data-dir`.
    fn directory(&self) -> &Path;

    /// Makes the process that a command will start use it.
    fn enter(&self, command: &mut Command);

    /// The power goes: from now on nothing reaches the disk, and what was not synced is lost. The process is killed
    /// right after.
    async fn power_off(&self) -> io::Result<()>;

    /// The power is back; the process is dead.
    async fn power_on(&self) -> io::Result<()>;

    /// Writes and syncs wait until [`thaw`](Disk::thaw).
    async fn freeze(&self) -> io::Result<()>;

    /// Ends [`freeze`](Disk::freeze).
    async fn thaw(&self) -> io::Result<()>;

    /// Takes all the room.
    async fn fill(&self) -> io::Result<()>;

    /// Gives the room back.
    async fn release(&self) -> io::Result<()>;

    /// Sets or lifts a fault.
    async fn set_fault(&self, fault: Option<DiskFault>) -> io::Result<()>;

    /// Whether a fault was set that is to strike once and has not yet.
    fn fault_is_pending(&self) -> bool {
        false
    }

    /// Deletes everything on it; the process is dead.
    async fn wipe(&self) -> io::Result<()>;

    /// Bytes in use.
    fn used(&self) -> io::Result<u64>;

    /// Removes everything that was made for it.
    async fn close(&self) -> io::Result<()>;
}

/// What is wanted of a host.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The network between the nodes.
    pub net: NetKind,
    /// Their disks.
    pub disk: DiskKind,
    /// How many places, those included of nodes that are to join later.
    pub nodes: usize,
    /// The run's results, for plain directories as disks.
    pub directory: PathBuf,
}

/// A network and disks, made for one run. Unless it is told to [`stay`](Host::stay), everything goes with it.
pub struct Host {
    /// What the network is.
    pub net: &'static str,
    /// What the disks are.
    pub disk: &'static str,
    /// The network.
    pub network: Arc<dyn Network>,
    /// A disk for each place.
    pub disks: Vec<Arc<dyn Disk>>,
    /// The run's number, from which all names follow.
    pub run: RunId,
    guard: Guard,
}

/// Removes what was made for a run when it is dropped.
struct Guard {
    lock: RunIdLock,
    keeps: std::sync::atomic::AtomicBool,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if !self.keeps.load(std::sync::atomic::Ordering::Relaxed)
            && let Err(error) = clean::remove(self.lock.run)
        {
            eprintln!("run {} leaves something behind: {error}", self.lock.run.0);
        }
    }
}

/// Whether this process may make namespaces and mounts.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Makes a network and disks. An error says what the host lacks.
pub async fn open(wanted: &Wanted) -> io::Result<Host> {
    let guard = Guard { lock: RunIdLock::acquire()?, keeps: false.into() };
    let run = guard.lock.run;
    let wanted = wanted.clone();
    let runtime = tokio::runtime::Handle::current();
    let make = move || {
        let _within = runtime.enter();
        Ok((make_network(&wanted, run)?, make_disks(&wanted, run)?))
    };
    let ((net, network), (disk, disks)) = tool::aside(make).await?;
    Ok(Host { net, disk, network, disks, run, guard })
}

fn make_network(wanted: &Wanted, run: RunId) -> io::Result<(&'static str, Arc<dyn Network>)> {
    let kind = match wanted.net {
        NetKind::Auto if is_root() => match netns::check_support() {
            Ok(()) => NetKind::Netns,
            Err(error) => {
                eprintln!("Using proxies between the nodes, because this host cannot filter packets: {error}");
                NetKind::Proxy
            }
        },
        NetKind::Auto => NetKind::Proxy,
        NetKind::Userns if userns::is_within() => NetKind::Netns,
        kind => kind,
    };
    match kind {
        NetKind::Netns => {
            let name = if userns::is_within() { "userns" } else { "netns" };
            Ok((name, Arc::new(NetnsNetwork::create(run, wanted.nodes)?)))
        }
        NetKind::Proxy => Ok(("proxy", Arc::new(proxy::ProxyNetwork::create(run, wanted.nodes)?))),
        NetKind::Tap => Ok(("tap", Arc::new(tap::TapNetwork::create(run, wanted.nodes)?))),
        other => Err(io::Error::new(io::ErrorKind::Unsupported, format!("there is no network {other:?} here"))),
    }
}

fn make_disks(wanted: &Wanted, run: RunId) -> io::Result<(&'static str, Vec<Arc<dyn Disk>>)> {
    // Without a compiler there are no slow and failing syncs.
    let library: Option<Arc<Path>> = fault::compile(&run.directory()).ok().map(Arc::from);
    let image = |node, system| Ok(Arc::new(ImageDisk::create(run, node, system, library.clone())?) as Arc<dyn Disk>);
    let directory = |node, within: &Path| {
        std::fs::create_dir_all(within)?;
        Ok(Arc::new(DirectoryDisk::create(run, within, node, library.clone())?) as Arc<dyn Disk>)
    };
    let kind = match wanted.disk {
        // Nobody but the host's root mounts images.
        DiskKind::Auto if userns::is_within() => DiskKind::Tmpfs,
        DiskKind::Auto if is_root() => DiskKind::Ext4,
        DiskKind::Auto => DiskKind::Dir,
        kind => kind,
    };
    let nodes = 0..wanted.nodes;
    let (name, disks): (_, io::Result<_>) = match kind {
        DiskKind::Ext4 => ("ext4", nodes.map(|node| image(node, FileSystem::Ext4)).collect()),
        DiskKind::Xfs => ("xfs", nodes.map(|node| image(node, FileSystem::Xfs)).collect()),
        DiskKind::Tmpfs => ("tmpfs", nodes.map(|node| directory(node, &run.directory())).collect()),
        DiskKind::Dir | DiskKind::Auto => {
            ("dir", nodes.map(|node| directory(node, &wanted.directory.join("disks"))).collect())
        }
    };
    match disks {
        // The root of a container usually has no loop devices.
        Err(error) if wanted.disk == DiskKind::Auto && kind == DiskKind::Ext4 => {
            eprintln!("Using directories as disks, because this host cannot mount images: {error}");
            make_disks(&Wanted { disk: DiskKind::Dir, ..wanted.clone() }, run)
        }
        disks => Ok((name, disks?)),
    }
}

impl Host {
    /// Whether network or disks can do that.
    pub fn can(&self, ability: Ability) -> bool {
        self.network.can(ability) || self.disks.iter().all(|disk| disk.can(ability))
    }

    /// Leaves everything as it is, for nodes that are left running: `warren-jepsen clean` removes it.
    pub fn stay(&self) {
        self.guard.keeps.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Removes everything that was made.
    pub async fn close(&self) -> io::Result<()> {
        let run = self.run;
        tool::aside(move || clean::remove(run).map(drop)).await
    }
}
