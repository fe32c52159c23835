//! The process of the program that is drilled.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};

use super::recording::Ending;
use crate::try_command::Error;
use crate::try_command::cluster::Cluster;
use crate::try_command::job::{Job, POLL_INTERVAL};
use crate::try_command::signals::Signals;

/// How long a program gets to end in order, so that it leaves no lock file in the way of its next start.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// One start of the program. The default is none.
#[derive(Default)]
pub struct Program {
    /// Set by [`Program::poll`].
    pub exit: Option<ExitStatus>,
    pub has_had_fault: bool,
    started: Option<Instant>,
    /// `None` once it has ended.
    job: Option<Job>,
}

impl Program {
    pub fn start(cluster: &mut Cluster, words: &[OsString]) -> Result<Self, Error> {
        // Standard output is the report's. A group of its own keeps Ctrl-C from the program, whose exit would be judged.
        let job = Job::start(cluster, words, |command| {
            command.stdin(Stdio::null()).stdout(io::stderr()).process_group(0);
        })?;
        Ok(Program { started: Some(Instant::now()), job: Some(job), ..Program::default() })
    }

    pub fn has_started(&self) -> bool {
        self.started.is_some()
    }

    pub fn has_ended(&self) -> bool {
        self.exit.is_some()
    }

    pub fn has_succeeded(&self) -> bool {
        self.exit.is_some_and(|status| status.success())
    }

    /// The time since its start.
    pub fn lifetime(&self) -> Duration {
        self.started.map(|started| started.elapsed()).unwrap_or_default()
    }

    /// Notices an exit, and then kills the children that the program has left.
    pub fn poll(&mut self, cluster: &mut Cluster) -> io::Result<()> {
        if self.job.as_ref().map_or(Ok(false), Job::has_ended)? {
            self.exit = self.job.take().map(|job| job.kill(cluster)).transpose()?;
        }
        Ok(())
    }

    /// Signals the program and its children.
    pub fn signal(&self, signal: Signal) {
        for pid in self.job.iter().flat_map(Job::processes) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Ends the program because the drill is done with it.
    pub async fn stop(&mut self, cluster: &mut Cluster) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        let Some(job) = self.job.take() else { return };
        let began = Instant::now();
        while !job.processes().is_empty() && began.elapsed() < STOP_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.exit = job.kill(cluster).ok();
    }

    /// Passes on the signals that have interrupted the drill, and leaves it to the program when it ends.
    pub async fn interrupt(&mut self, cluster: &mut Cluster, signals: &mut Signals) {
        if let Some(job) = self.job.take() {
            complain!("warren try: passing the signal on, and waiting for the program to end");
            self.exit = job.wait(cluster, signals, |_| {}).await.ok();
        }
    }
}

pub fn ending(status: ExitStatus) -> Ending {
    status.code().map_or_else(|| Ending::Signal(status.signal().unwrap_or_default()), Ending::Status)
}
