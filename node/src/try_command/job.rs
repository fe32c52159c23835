//! The user's command with its children. Each signal reaches them once, and the broker outlasts them.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::signals::{Received, Signals};
use super::{Error, janitor};
use crate::process::status;

/// How long the children get to tidy up once the command has ended after a signal. The wait needs a bound, since a
/// shell's background jobs ignore SIGINT.
const CHILDREN_TIMEOUT: Duration = Duration::from_secs(10);
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One start of the command. Its exit status is collected last, so that no other process can get its id meanwhile.
pub struct Job {
    child: Child,
    /// The directory of the run.
    directory: PathBuf,
}

impl Job {
    /// Starts the command with the nodes' addresses, and tells the janitor of it.
    pub fn start(cluster: &mut Cluster, words: &[OsString], adjust: impl FnOnce(&mut Command)) -> Result<Self, Error> {
        let program = words.first().cloned().unwrap_or_default();
        let mut command = Command::new(&program);
        command.args(words.iter().skip(1)).envs(&cluster.variables);
        adjust(&mut command);

        cluster.janitor.expect_command();
        let child = command.spawn();
        cluster.janitor.set_command(child.as_ref().ok().map(Pid::from_child));
        let child = child.map_err(|error| Error::Command(program, error))?;
        Ok(Job { child, directory: cluster.janitor.directory.clone() })
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Whether the command itself has ended. Its children may still run.
    pub fn has_ended(&self) -> io::Result<bool> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(self.pid()), options)?.is_some())
    }

    /// The command and its children, as far as they still run.
    pub fn processes(&self) -> Vec<Pid> {
        let mut processes = status::family(self.pid());
        let mut orphans = janitor::started_in(&self.directory);
        orphans.retain(|pid| !processes.contains(pid));
        processes.extend(orphans);
        processes
    }

    /// Passes on all signals until the command has ended. If there were any, it then ends the children too.
    /// `on_exit` is called whenever a child of this process, such as a node, may have exited.
    pub async fn wait(
        self,
        cluster: &mut Cluster,
        signals: &mut Signals,
        mut on_exit: impl FnMut(&mut Cluster),
    ) -> io::Result<ExitStatus> {
        let mut exits = signal(SignalKind::child())?;
        let mut was_signalled = false;
        loop {
            // Look for signals after the exit, so as not to miss the Ctrl-C that has caused it.
            let has_ended = self.has_ended()?;
            on_exit(cluster);
            was_signalled |= self.pass_on_all(signals);
            if has_ended {
                break;
            }
            tokio::select! {
                _ = exits.recv() => {}
                _ = signals.arrival() => {}
            }
        }
        if !was_signalled {
            return self.release(cluster);
        }

        let began = Instant::now();
        while !self.processes().is_empty() {
            if began.elapsed() >= CHILDREN_TIMEOUT {
                complain!("warren try: killing the command's children, which have not ended");
                break;
            }
            sleep(POLL_INTERVAL).await;
            self.pass_on_all(signals);
        }
        self.kill(cluster)
    }

    /// Returns whether there was any signal.
    fn pass_on_all(&self, signals: &mut Signals) -> bool {
        let mut has_any = false;
        while let Some(received) = signals.take() {
            self.pass_on(received);
            has_any = true;
        }
        has_any
    }

    /// Signals the command's process group, as a terminal does. Children in other groups are their parents' business.
    fn pass_on(&self, Received { signal, is_from_terminal }: Received) {
        if !status::shares_group(self.pid()) {
            let _ = kill_process_group(self.pid(), signal);
            // Outside the foreground, a read from the terminal stops the command, and the signal would stay pending.
            let _ = kill_process_group(self.pid(), Signal::CONT);
        } else if !is_from_terminal {
            // The group also has this process, and perhaps the script that started it.
            for pid in self.processes().into_iter().filter(|pid| status::shares_group(*pid)) {
                let _ = kill_process(pid, signal);
            }
        }
    }

    /// Kills whatever still runs. Returns the command's exit status.
    pub fn kill(self, cluster: &mut Cluster) -> io::Result<ExitStatus> {
        janitor::kill_command(Some(self.pid()), &self.directory);
        self.release(cluster)
    }

    fn release(mut self, cluster: &mut Cluster) -> io::Result<ExitStatus> {
        cluster.janitor.set_command(None);
        self.child.wait()
    }
}
