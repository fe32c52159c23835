//! The process of one node of a local cluster.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use warren_broker::start::StartError;
use warren_management::wire::{AREA, Request};
use warren_raft::transport::{CallError, CallTarget, ClientTls, client_call};

use super::{Directory, Error, Layout};
use crate::process::exit::Exit;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between reports of what a starting node waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Lines of a failed node's log that are shown.
const LOG_TAIL: usize = 20;

/// Whether nodes get this environment variable. The broker's variables, and `HOME` with its secret, are meant for the
/// caller's other nodes.
pub fn inherits_variable(name: &str) -> bool {
    !(name.starts_with("WARREN_") || name.starts_with("RABBITMQ_") || name == "HOME")
}

/// A node's process, which is killed when this is dropped.
pub struct Node {
    pub layout: Layout,
    pub log: PathBuf,
    process: Child,
    node_dir: PathBuf,
    /// Where the lines of this run begin in the log.
    log_start: u64,
    started: Instant,
    reported: Instant,
}

impl Node {
    /// Starts it with the configuration file that it has in the directory. It joins the process group `group`, or gets
    /// one of its own.
    pub fn spawn(program: &Path, directory: &Directory, layout: Layout, group: Option<Pid>) -> io::Result<Node> {
        let name = &layout.name;
        let path = directory.path();
        let node = format!("{name}@localhost");
        let log = path.join(format!("log/{name}.log"));
        fs::create_dir_all(path.join("log"))?;
        let output = File::options().create(true).append(true).open(&log)?;
        let log_start = output.metadata()?.len();
        let process = Command::new(program)
            .args(["server", "--node", &node, "--config"])
            .arg(directory.configuration(name))
            .arg("--data-dir")
            .arg(directory.data())
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| inherits_variable(&name.to_string_lossy())))
            .env("WARREN_ENABLED_PLUGINS_FILE", path.join(format!("{name}.enabled_plugins")))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Another process group keeps Ctrl-C from the node. The supervisor signals the node itself, and a
            // second signal would cut the shutdown short.
            .process_group(Pid::as_raw(group))
            .spawn()?;
        let node_dir = directory.node_data(name);
        let started = Instant::now();
        Ok(Node { layout, log, process, node_dir, log_start, started, reported: started })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }

    /// Whether the node has exited because it was decommissioned or forgotten. Only its log tells, since other failures
    /// have the same exit status.
    pub fn was_removed(&mut self) -> bool {
        let status = self.exit_status().and_then(|status| status.code());
        status == Some(Exit::Config as i32) && self.log_tail().contains(&StartError::Removed.to_string())
    }

    /// How it has ended, if it has.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }

    /// Asks it to stop.
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(&mut self, signal: Signal) {
        if self.is_running() {
            let _ = kill_process(Pid::from_child(&self.process), signal);
        }
    }

    /// Whether a node that is starting is ready by now. Tells from time to time what it waits for.
    pub async fn poll_ready(&mut self) -> Result<bool, Error> {
        if !self.is_running() {
            return Err(self.failure());
        }
        let Some(obstacle) = self.obstacle().await else { return Ok(true) };
        if self.started.elapsed() > START_TIMEOUT {
            return Err(self.failure());
        }
        if self.reported.elapsed() > PROGRESS_INTERVAL {
            self.reported = Instant::now();
            complain!("Waiting for {}: {obstacle}", self.layout.name);
        }
        Ok(false)
    }

    /// Why it is not ready. An open port would not tell: a node binds all its ports first, and exits if one is taken.
    async fn obstacle(&self) -> Option<String> {
        let request = Request { node: format!("{}@localhost", self.layout.name), ..Request::default() };
        let socket = CallTarget::Unix(crate::data_dir::admin_socket::find(&self.node_dir));
        let method = format!("{AREA}check_running");
        let payload = serde_json::to_vec(&request).unwrap_or_default();
        let reply = match client_call(socket, &[], ClientTls::default(), &method, payload, QUERY_TIMEOUT).await {
            Ok(mut replies) => replies.next().await.transpose(),
            Err(error) => Err(error),
        };
        match reply {
            Ok(_) => None,
            Err(CallError::Failed { message, .. }) => Some(message),
            Err(error) => Some(error.to_string()),
        }
    }

    fn failure(&self) -> Error {
        Error::Start { name: self.layout.name.clone(), log: self.log.clone(), tail: self.log_tail() }
    }

    /// The last lines that this run of the node has logged.
    pub fn log_tail(&self) -> String {
        let mut bytes = Vec::new();
        // If the log cannot be read, the report just quotes nothing from it.
        let _ = File::open(&self.log)
            .and_then(|mut file| file.seek(SeekFrom::Start(self.log_start)).and_then(|_| file.read_to_end(&mut bytes)));
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
