//! `warren local-cluster`: nodes on loopback as child processes, until Ctrl-C.

mod greeting;
mod layout;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::config::environment;
use crate::exit::Exit;
use layout::Layout;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Longer than a node's own `shutdown.timeout`.
const STOP_TIMEOUT: Duration = Duration::from_secs(70);
/// Lines of a failed node's log that are shown.
const LOG_TAIL: usize = 20;

/// Runs a cluster on this machine.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "WARREN_RUN_AMQP_PORTS and WARREN_RUN_PEER_PORTS list other ports, one for each node.\n\
                        WARREN_RUN_CONFIG holds further lines for the nodes' configuration.")]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: u16,
    /// Keeps the nodes' data and logs [default: $WARREN_RUN_DIR, else ./run]
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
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
    #[error("a node failed to start; its log is {}", .0.display())]
    Start(PathBuf),
    #[error("no node is left")]
    AllExited,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs until a signal arrives or no node is left.
pub fn run(options: Options) -> Exit {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Error::Io).and_then(|runtime| runtime.block_on(run_until_signal(options))) {
        Ok(()) => Exit::Ok,
        Err(error) => {
            complain!("Error: {error}");
            Exit::Unavailable
        }
    }
}

async fn run_until_signal(options: Options) -> Result<(), Error> {
    let directory = options.dir.or_else(|| environment::process("WARREN_RUN_DIR").map(PathBuf::from));
    let directory = std::path::absolute(directory.unwrap_or_else(|| "run".into()))?;
    if directory.join(format!("data/w{}@localhost", options.nodes + 1)).exists() {
        return Err(Error::LargerCluster(directory));
    }
    let layouts = Layout::choose(options.nodes)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut nodes = Vec::new();
    let result = tokio::select! {
        result = supervise(layouts, &directory, &mut nodes) => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    };
    if !nodes.is_empty() {
        say!("Stopping the nodes ...");
        tokio::select! {
            _ = tokio::time::timeout(STOP_TIMEOUT, stop(nodes)) => {}
            _ = interrupt.recv() => {}
        }
        say!("Stopped. Their data stays in {}.", directory.display());
    }
    result
}

async fn supervise(layouts: Vec<Layout>, directory: &Path, nodes: &mut Vec<Node>) -> Result<(), Error> {
    let program = std::env::current_exe()?;
    let configurations: Vec<String> = layouts.iter().map(|layout| layout.configuration(&layouts)).collect();
    for (layout, configuration) in layouts.into_iter().zip(configurations) {
        let node = Node::spawn(&program, directory, layout, &configuration);
        nodes.push(node.map_err(|error| Error::Spawn(directory.to_owned(), error))?);
    }
    wait_ready(nodes).await?;
    greeting::print(nodes, directory, &program);
    while !nodes.is_empty() {
        sleep(POLL_INTERVAL).await;
        for node in nodes.extract_if(.., |node| !node.is_running()) {
            say!("{} has exited; its log is {}. The next start brings it back.", node.layout.name, node.log.display());
        }
    }
    Err(Error::AllExited)
}

async fn wait_ready(nodes: &mut [Node]) -> Result<(), Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    while let Some(booting) = nodes.iter().position(|node| !node.is_ready()) {
        let exited = nodes.iter_mut().position(|node| !node.is_running());
        if let Some(failed) = exited.or((Instant::now() > deadline).then_some(booting)) {
            let log = fs::read_to_string(&nodes[failed].log).unwrap_or_default();
            log.lines().skip(log.lines().count().saturating_sub(LOG_TAIL)).for_each(|line| complain!("{line}"));
            return Err(Error::Start(nodes[failed].log.clone()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn stop(mut nodes: Vec<Node>) {
    nodes.retain_mut(Node::is_running);
    for node in &nodes {
        let _ = kill_process(Pid::from_child(&node.process), Signal::TERM);
    }
    while nodes.iter_mut().any(Node::is_running) {
        sleep(POLL_INTERVAL).await;
    }
}

/// A node's process, which is killed when this is dropped.
struct Node {
    layout: Layout,
    process: Child,
    log: PathBuf,
}

impl Node {
    fn spawn(program: &Path, directory: &Path, layout: Layout, configuration: &str) -> io::Result<Node> {
        let name = &layout.name;
        let (file, log) = (directory.join(format!("{name}.conf")), directory.join(format!("log/{name}.log")));
        fs::create_dir_all(directory.join("log"))?;
        fs::write(&file, configuration)?;
        let output = File::options().create(true).append(true).open(&log)?;
        // The caller's variables are meant for other nodes, as is the secret in the home directory.
        let is_foreign = |name: &str| name.starts_with("WARREN_") || name.starts_with("RABBITMQ_") || name == "HOME";
        let process = Command::new(program)
            .args(["server", "--node", &format!("{name}@localhost"), "--config"])
            .arg(file)
            .arg("--data-dir")
            .arg(directory.join("data"))
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !is_foreign(&name.to_string_lossy())))
            .env("WARREN_ENABLED_PLUGINS_FILE", directory.join(format!("{name}.enabled_plugins")))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Ctrl-C must not reach it too: a second signal cuts its shutdown short.
            .process_group(0)
            .spawn()?;
        Ok(Node { layout, process, log })
    }

    fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }

    /// A node replies on its AMQP port once all its listeners are bound. Closing the connection is a reply too.
    fn is_ready(&self) -> bool {
        let Ok(mut socket) = TcpStream::connect((Ipv4Addr::LOCALHOST, self.layout.amqp)) else { return false };
        let sent =
            socket.set_read_timeout(Some(Duration::from_secs(1))).and_then(|()| socket.write_all(b"AMQP\0\0\x09\x01"));
        !sent.and_then(|()| socket.read_exact(&mut [0])).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
