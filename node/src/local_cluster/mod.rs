//! `warren local-cluster`: nodes on loopback as child processes, until Ctrl-C.

mod control;
mod directory;
mod greeting;
mod layout;
mod node;
mod supervisor;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use crate::process::exit::Exit;
pub use directory::Directory;
pub use layout::{Layout, Ports, Reservation};
pub use node::{Node, inherits_variable};
use supervisor::Supervisor;

pub const MAX_NODES: i64 = 7;
/// Longer than a node's own `shutdown.timeout`.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(70);

/// Runs a cluster on this machine.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "WARREN_RUN_AMQP_PORTS and WARREN_RUN_PEER_PORTS list other ports, one for each node.\n\
                        WARREN_RUN_CONFIG holds further lines for the nodes' configuration.")]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=MAX_NODES))]
    nodes: u16,
    /// Keeps the nodes' data and logs [default: $WARREN_RUN_DIR, else ./run]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Starts a node of the running cluster again, such as w2. A removed node joins as a new one
    #[arg(long, value_name = "NODE", conflicts_with = "nodes")]
    start: Option<String>,
}

/// Why a local cluster, or one of its nodes, does not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot listen on port {0}: {1}. Is the cluster running already, or a RabbitMQ? \
         WARREN_RUN_AMQP_PORTS and WARREN_RUN_PEER_PORTS choose other ports"
    )]
    Port(u16, io::Error),
    #[error("{0} must list {1} ports")]
    PortList(&'static str, u16),
    #[error("{} holds a larger cluster: raise --nodes, or choose another --dir", .0.display())]
    LargerCluster(PathBuf),
    #[error("cannot start a node in {}: {}", .0.display(), .1)]
    Spawn(PathBuf, io::Error),
    #[error("{name} failed to start; its log, {}, ends with:\n{tail}", .log.display())]
    Start { name: String, log: PathBuf, tail: String },
    #[error("{name} was removed from the cluster. Add it as a new, empty node:  {command}")]
    Removed { name: String, command: String },
    #[error("cannot move the data of the removed node {0} aside: {1}")]
    Archive(String, io::Error),
    #[error("a cluster is already running in {}: --dir chooses another directory", .0.display())]
    InUse(PathBuf),
    #[error("no cluster is running in {}: --dir names its directory", .0.display())]
    NotRunning(PathBuf),
    #[error("the cluster has no node `{0}`: its nodes are w1 to w{1}")]
    NoSuchNode(String, usize),
    #[error("{0} is already running")]
    AlreadyRunning(String),
    /// One of the others, as the running cluster worded it.
    #[error("{0}")]
    Refused(String),
    #[error("no node is left")]
    AllExited,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs until a signal arrives or no node is left; with `--start`, until that node is ready.
pub fn run(options: Options) -> Exit {
    let outcome = Directory::new(options.dir).map_err(Error::Io).and_then(|directory| match &options.start {
        Some(name) => control::request_start(&directory, name),
        None => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(run_until_signal(options.nodes, directory))
        }
    });
    match outcome {
        Ok(()) => Exit::Ok,
        Err(error) => {
            complain!("Error: {error}");
            Exit::Unavailable
        }
    }
}

async fn run_until_signal(count: u16, directory: Directory) -> Result<(), Error> {
    if (i64::from(count) + 1..=MAX_NODES).any(|number| directory.node_data(&format!("w{number}")).exists()) {
        return Err(Error::LargerCluster(directory.path().to_owned()));
    }
    let (layouts, _reservations) = Layout::choose(count, Ports::FromEnvironment)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut supervisor = Supervisor::new(directory.clone(), layouts)?;
    let result = tokio::select! {
        result = supervisor.run() => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    if supervisor.has_nodes() {
        say!("Stopping the nodes ...");
        tokio::select! {
            _ = tokio::time::timeout(STOP_TIMEOUT, supervisor.stop()) => {}
            _ = interrupt.recv() => {}
        }
        say!("Stopped. Their data stays in {}.", directory.path().display());
    }
    result
}
