//! The process of the program that is drilled.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::recording::Ending;
use crate::process::status;
use crate::try_command::cluster::Cluster;
use crate::try_command::{Error, janitor};

/// How long a program gets to end in order, so that it leaves no lock file in the way of its next start.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One start of the program. The default is none.
#[derive(Default)]
pub struct Program {
    /// Set by [`Program::poll`].
    pub exit: Option<ExitStatus>,
    pub has_had_fault: bool,
    process: Option<(Child, Instant)>,
}

impl Program {
    pub fn start(cluster: &mut Cluster, words: &[OsString]) -> Result<Self, Error> {
        // Standard output is the report's. A group of its own keeps Ctrl-C from the program, whose exit would be judged.
        let child = cluster.spawn_command(words, |command| {
            command.stdin(Stdio::null()).stdout(io::stderr()).process_group(0);
        })?;
        Ok(Program { process: Some((child, Instant::now())), ..Program::default() })
    }

    pub fn has_started(&self) -> bool {
        self.process.is_some()
    }

    pub fn has_ended(&self) -> bool {
        self.exit.is_some()
    }

    pub fn has_succeeded(&self) -> bool {
        self.exit.is_some_and(|status| status.success())
    }

    /// The time since its start.
    pub fn lifetime(&self) -> Duration {
        self.process.as_ref().map(|(_, started)| started.elapsed()).unwrap_or_default()
    }

    /// Notices an exit, and then kills the children that the program has left.
    pub fn poll(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        let Some((child, _)) = self.process.as_mut().filter(|_| self.exit.is_none()) else { return Ok(()) };
        self.exit = child.try_wait()?;
        if self.exit.is_some() {
            janitor::kill_family(Pid::from_child(child));
            cluster.janitor.set_command(None);
        }
        Ok(())
    }

    /// Signals the program and its children.
    pub fn signal(&self, signal: Signal) {
        for pid in self.pid().map(status::family).unwrap_or_default() {
            let _ = kill_process(pid, signal);
        }
    }

    /// Its process id, unless that may be another process's by now.
    fn pid(&self) -> Option<Pid> {
        self.process.as_ref().filter(|_| self.exit.is_none()).map(|(child, _)| Pid::from_child(child))
    }

    pub async fn stop(&mut self, cluster: &mut Cluster) {
        let Some(pid) = self.pid() else { return };
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        let began = Instant::now();
        while !status::has_ended(pid) && began.elapsed() < STOP_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        janitor::kill_family(pid);
        let _ = self.poll(cluster);
    }
}

pub fn ending(status: ExitStatus) -> Ending {
    status.code().map_or_else(|| Ending::Signal(status.signal().unwrap_or_default()), Ending::Status)
}
