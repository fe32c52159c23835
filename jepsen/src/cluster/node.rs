//! One node of a run.

use std::fs::OpenOptions;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use warren_proto::test_service::{Group, GroupsRequest};

use super::{Program, Settings, rabbitmq};
use crate::client::meta_kv::MetaKv;
use crate::host::{Disk, Network, NodeIndex};

/// Where nodes serve AMQP.
pub const AMQP_PORT: u16 = 5672;
/// Where nodes serve each other.
pub const PEER_PORT: u16 = 25672;

/// An empty file in a node's directory, which keeps tools from reading the configuration of the host's own broker.
pub(super) const TOOL_CONFIGURATION: &str = "home/tools.conf";

/// Longest time that a call for the state of the groups may take.
const STATE_LIMIT: Duration = Duration::from_secs(3);
/// Pause between two looks at something that is waited for.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node of a run: its process may run or not.
pub struct Node {
    index: NodeIndex,
    name: String,
    directory: PathBuf,
    settings: Arc<Settings>,
    network: Arc<dyn Network>,
    /// Its disk.
    pub disk: Arc<dyn Disk>,
    state: Mutex<State>,
    member: AtomicBool,
}

#[derive(Default)]
struct State {
    child: Option<Child>,
    paused: bool,
    /// Whether it is meant to run.
    wanted: bool,
    variables: Vec<(String, String)>,
    binary: Option<PathBuf>,
    /// How each life ended that nobody asked to end.
    deaths: Vec<ExitStatus>,
}

impl Node {
    pub(super) fn new(
        index: NodeIndex,
        name: String,
        directory: PathBuf,
        settings: Arc<Settings>,
        network: Arc<dyn Network>,
        disk: Arc<dyn Disk>,
    ) -> Self {
        let state = Mutex::default();
        let member = AtomicBool::new(false);
        Node { index, name, directory, settings, network, disk, state, member }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its number, from 0.
    pub fn index(&self) -> NodeIndex {
        self.index
    }

    /// Its name, `nN@ADDRESS`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The directory with its configuration and log.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The cluster's secret.
    pub fn secret(&self) -> &str {
        &self.settings.secret
    }

    /// Where clients connect.
    pub fn amqp(&self) -> SocketAddr {
        SocketAddr::new(self.network.address(self.index), AMQP_PORT)
    }

    /// Whether it is meant to be a member of the cluster.
    pub fn is_member(&self) -> bool {
        self.member.load(Ordering::Relaxed)
    }

    /// Says whether it is meant to be a member of the cluster.
    pub fn set_member(&self, member: bool) {
        self.member.store(member, Ordering::Relaxed);
    }

    /// Whether its process runs and does not stand still.
    pub fn is_working(&self) -> bool {
        let running = self.is_running();
        running && !self.state().paused
    }

    /// Whether its process runs.
    pub fn is_running(&self) -> bool {
        let mut state = self.state();
        let Some(child) = &mut state.child else { return false };
        let Ok(Some(status)) = child.try_wait() else { return true };
        state.child = None;
        state.paused = false;
        if state.wanted {
            state.deaths.push(status);
        }
        false
    }

    /// How its lives ended that nobody asked to end.
    pub fn deaths(&self) -> Vec<ExitStatus> {
        self.is_running();
        self.state().deaths.clone()
    }

    /// The process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.state().child.as_ref().map(Child::id)
    }

    /// Sets a variable of its environment; it counts from the next start on.
    pub fn set_variable(&self, name: &str, value: &str) {
        let mut state = self.state();
        state.variables.retain(|(known, _)| known != name);
        state.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Runs another program from the next start on.
    pub fn set_binary(&self, binary: &Path) {
        self.state().binary = Some(binary.to_owned());
    }

    pub(crate) fn is_rabbitmq(&self) -> bool {
        self.settings.program == Program::RabbitMq
    }

    fn log(&self) -> PathBuf {
        self.directory.join(if self.is_rabbitmq() { "rabbitmq.log" } else { "warren.log" })
    }

    /// The time limit for something that starts a process.
    fn with_boot_time(&self, limit: Duration) -> Duration {
        if self.is_rabbitmq() { limit + rabbitmq::BOOT_ALLOWANCE } else { limit }
    }

    /// `warren TOOL` or RabbitMQ's script for it, in the node's environment. The tool `server` is the node itself.
    fn command(&self, tool: &str) -> Command {
        let binary = self.state().binary.clone().unwrap_or_else(|| self.settings.binary.clone());
        let binary = if self.is_rabbitmq() { binary.with_file_name(rabbitmq::script(tool)) } else { binary };
        let mut command = Command::new(binary);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("WARREN_") || text.starts_with("RABBITMQ_") {
                command.env_remove(&name);
            }
        }
        command
            .env("HOME", self.directory.join("home"))
            .env("NO_COLOR", "1")
            .current_dir(&self.directory)
            .stdin(Stdio::null());

        if self.is_rabbitmq() {
            rabbitmq::set_environment(self, &mut command);
        } else {
            command
                .arg(tool)
                .env("WARREN_ERLANG_COOKIE", &self.settings.secret)
                .env("WARREN_DATA_DIR", self.disk.directory());
        }
        command
    }

    /// Starts its process, if it does not run.
    pub fn start(&self) -> io::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = self.command("server");
        if !self.is_rabbitmq() {
            command.args(["--longnames", "--node", &self.name, "--config"]).arg(self.directory.join("warren.conf"));
            command.arg("--data-dir").arg(self.disk.directory()).args(&self.settings.arguments);
        }
        command.envs(self.state().variables.iter().cloned());
        // Adds to the libraries to load that the variables may name.
        self.disk.enter(&mut command);
        self.network.enter(self.index, &mut command)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let mut state = self.state();
        (state.child, state.paused, state.wanted) = (Some(child), false, true);
        Ok(())
    }

    /// Waits until it serves clients, which it does last when it boots. An error if it ends instead, or takes too long.
    pub async fn wait_ready(&self, limit: Duration) -> io::Result<()> {
        let limit = self.with_boot_time(limit);
        let deadline = Instant::now() + limit;
        loop {
            if !self.is_running() {
                let log = std::fs::read_to_string(self.log()).unwrap_or_default();
                let last = log.lines().next_back().unwrap_or("its log is empty");
                return Err(io::Error::other(format!("{} ended instead of becoming ready: {last}", self.name)));
            }
            if self.responds().await {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("{} is not ready after {limit:?}", self.name),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether it takes AMQP connections.
    pub async fn responds(&self) -> bool {
        matches!(timeout(Duration::from_secs(1), TcpStream::connect(self.amqp())).await, Ok(Ok(_)))
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            let _ = kill(Pid::from_raw(pid as i32), signal);
        }
    }

    /// Kills it, as a power cut does, and waits until it is gone.
    pub async fn kill(&self) {
        self.state().wanted = false;
        self.signal(Signal::SIGKILL);
        while self.is_running() {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Asks it to stop in order, and waits; kills it after the limit. Whether it stopped by itself.
    pub async fn terminate(&self, limit: Duration) -> bool {
        self.state().wanted = false;
        self.signal(Signal::SIGTERM);
        let deadline = Instant::now() + limit;
        while self.is_running() {
            if Instant::now() > deadline {
                self.kill().await;
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Lets its process live on when the harness ends.
    pub fn let_go(&self) {
        self.state().child = None;
    }

    /// Makes it stand still.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
        self.state().paused = true;
    }

    /// Lets it go on.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
        self.state().paused = false;
    }

    /// Runs `warren TOOL ARGUMENTS` against it, for so long at most.
    pub async fn tool(&self, tool: &str, arguments: &[&str], limit: Duration) -> io::Result<Output> {
        let mut command = self.command(tool);
        command.args(["--longnames", "-n", &self.name]).args(arguments);
        if self.is_rabbitmq() {
            // The tool is an Erlang node too. Outside, it would start or use the host's epmd.
            self.network.enter(self.index, &mut command)?;
        } else {
            command.env("WARREN_CONFIG_FILE", self.directory.join(TOOL_CONFIGURATION));
        }

        let mut command = tokio::process::Command::from(command);
        let output = command.kill_on_drop(true).output();
        timeout(self.with_boot_time(limit), output).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// The same for a command that must succeed. Returns what it printed.
    pub async fn run(&self, tool: &str, arguments: &[&str], limit: Duration) -> io::Result<Vec<u8>> {
        let output = self.tool(tool, arguments, limit).await?;
        let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        // The checkers also judge what a node without a majority lists.
        if !output.status.success() && !text.contains("the listing may be out of date") {
            return Err(io::Error::other(format!("{tool} {arguments:?} on {}: {text}", self.name)));
        }
        Ok(output.stdout)
    }

    /// The same with `--formatter json`: what it printed, as rows.
    pub async fn rows(&self, tool: &str, arguments: &[&str], limit: Duration) -> io::Result<Vec<serde_json::Value>> {
        let printed = self.run(tool, &[arguments, &["--formatter", "json"]].concat(), limit).await?;
        match serde_json::from_slice(&printed)? {
            serde_json::Value::Array(rows) => Ok(rows),
            row => Ok(vec![row]),
        }
    }

    /// A connection to its test service.
    pub async fn meta_kv(&self) -> Result<MetaKv, tonic::Status> {
        let address = SocketAddr::new(self.network.address(self.index), PEER_PORT);
        MetaKv::connect(address, &self.settings.secret).await
    }

    /// Its members of all groups.
    pub async fn groups(&self, digest: bool) -> Result<Vec<Group>, tonic::Status> {
        let asked = async { self.meta_kv().await?.groups(GroupsRequest { digest }).await };
        match timeout(STATE_LIMIT, asked).await {
            Ok(reply) => Ok(reply?.groups),
            Err(_) => Err(tonic::Status::deadline_exceeded("no answer")),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.state().child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
