//! The process that cleans up after a run, also if `warren try` is killed.
//!
//! The janitor reads a pipe from `warren try`, which closes when that process ends in any way. It then kills the
//! command and the nodes, and removes the directory. The nodes are members of the janitor's process group from their
//! first moment. The command is in another group, so its process id is sent through the pipe.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::process::status;
use crate::server::app::INSTALLED;

/// Begins the name of every run's directory.
const PREFIX: &str = "warren-try-";
/// The line in the pipe that stands for a command whose process id is not known yet.
const STARTING: &str = "starting";
/// Bounds the wait for a process that cannot be killed, such as one of another user.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The handle of `warren try` on its janitor. Dropping it cleans up, and waits until that is done.
pub struct Janitor {
    process: Child,
    /// The directory that it removes. It is yet to be created.
    pub directory: PathBuf,
}

impl Janitor {
    pub fn start(keep: bool) -> io::Result<Self> {
        let name = format!("{PREFIX}{:016x}", warren_env::random::id());
        let directory = std::path::absolute(std::env::temp_dir().join(name))?;
        let process = Command::new(&*INSTALLED)
            // With another name, it outlives a `pkill -f 'warren try'`.
            .arg0("warren-janitor")
            .args(["try", "--janitor"])
            .arg(&directory)
            .args(keep.then_some("--keep"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(Janitor { process, directory })
    }

    /// The process group whose members it kills.
    pub fn group(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Call it before starting a command, which may run for a while before its process id can be sent.
    pub fn expect_command(&mut self) {
        self.send(STARTING);
    }

    /// Names the command that it kills with its children. Call it with `None` once the command has ended, since
    /// another process may get that id.
    pub fn set_command(&mut self, command: Option<Pid>) {
        self.send(&Pid::as_raw(command).to_string());
    }

    fn send(&mut self, line: &str) {
        if let Some(pipe) = &mut self.process.stdin {
            // If somebody has killed the janitor, the run can still go on.
            let _ = pipe.write_all(format!("{line}\n").as_bytes());
        }
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // This closes the pipe first.
        let _ = self.process.wait();
    }
}

/// The janitor's own work. It must not end at SIGHUP, which its group gets if it is orphaned with a frozen node.
pub fn work(directory: &Path, keep: bool) {
    let last_line = io::stdin().lines().map_while(Result::ok).last();
    let is_of_a_run = directory.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    if !is_of_a_run {
        return;
    }

    let command = last_line.as_ref().and_then(|line| line.parse().ok()).filter(|id| *id > 1).and_then(Pid::from_raw);
    if command.is_some() || last_line.as_deref() == Some(STARTING) {
        kill_command(command, directory);
    }
    kill_family(getpid());
    if !keep {
        let _ = std::fs::remove_dir_all(directory);
    }
}

/// The processes that have inherited the variables of the run in this directory. This finds the command's children
/// also after their parents have ended.
pub fn started_in(directory: &Path) -> Vec<Pid> {
    let variable = format!("WARREN_DATA_DIR={}/", directory.display());
    status::with_variable(&variable).collect()
}

/// Kills the command of the run in this directory with its children, and waits until they have ended.
pub fn kill_command(command: Option<Pid>, directory: &Path) {
    if let Some(command) = command {
        kill_family(command);
    }
    started_in(directory).into_iter().for_each(kill_family);
}

/// Kills the [family](status::family) of a process, but for the caller, and waits until it has ended.
fn kill_family(root: Pid) {
    let began = Instant::now();
    let mut dying: Vec<Pid> = Vec::new();
    loop {
        // A killed parent's children are no longer its descendants, so remember those that were found.
        dying.retain(|pid| !status::has_ended(*pid));
        for pid in status::family(root) {
            if pid != getpid() && !dying.contains(&pid) {
                let _ = kill_process(pid, Signal::KILL);
                dying.push(pid);
            }
        }

        if dying.is_empty() || began.elapsed() > KILL_TIMEOUT {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
