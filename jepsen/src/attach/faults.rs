//! Runs the operator's fault commands in turn.
//!
//! The history gets only the faults' names, because a command or its output may hold a password.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::json;
use tokio::process::Command;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Arguments;
use super::fault_file::Fault;
use super::interrupts::Interrupts;
use crate::context::Context;
use crate::run::progress;

/// The record of a failed command. Its ending makes the run inconclusive.
pub(super) const COMMAND_FAILED: &str = "fault-broken";

/// Load before the first fault, unless faults are spaced more closely.
const LEAD_IN: Duration = Duration::from_secs(5);
/// How much of a failed command's output is shown, from its end.
const SHOWN_BYTES: u64 = 4096;

#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("could not be run: {0}")]
    Io(#[from] io::Error),
    #[error("failed with {0}")]
    Failed(ExitStatus),
    #[error("was killed after --command-timeout")]
    TimedOut,
    #[error("was interrupted")]
    Interrupted,
}

/// Decides how long the load lasts, and what is broken meanwhile.
pub(super) struct Driver<'a> {
    pub(super) context: &'a Context,
    pub(super) arguments: &'a Arguments,
    pub(super) interrupts: &'a Interrupts,
}

impl Driver<'_> {
    /// Returns at the time limit, an interrupt or a failed command, but never before it has tried to heal.
    pub(super) async fn run(&self, faults: &[Fault]) {
        let time_limit = self.context.options.time_limit();
        let deadline = Instant::now() + time_limit;
        let duration = Duration::from_secs(self.arguments.fault_duration.into());
        let spacing = Duration::from_secs(self.arguments.fault_spacing.into());
        self.rest(LEAD_IN.min(spacing).min(time_limit)).await;

        let turns = faults.iter().cycle().take(self.arguments.max_faults.unwrap_or(usize::MAX));
        for (turn, fault) in turns.enumerate() {
            if self.interrupts.first.is_cancelled() || Instant::now() + duration > deadline {
                break;
            }
            // After a failed command the cluster's state is unknown, and another fault could take its majority.
            if !self.inject(fault, turn + 1, duration).await {
                return;
            }
            // Also beyond the time limit, so that the end of the last outage is seen.
            self.rest(spacing).await;
        }
        self.rest(deadline.saturating_duration_since(Instant::now())).await;
    }

    async fn rest(&self, pause: Duration) {
        self.interrupts.first.run_until_cancelled(sleep(pause)).await;
    }

    /// Begins and heals a fault. Returns whether both commands succeeded.
    async fn inject(&self, fault: &Fault, turn: usize, duration: Duration) -> bool {
        let Fault { name, begin, heal } = fault;
        let id = json!({"id": format!("{name}-{turn}")});
        self.context.note(&format!("{name}-start"), id.clone());

        // The first interrupt lets the command end: killed, its remote part could take effect after the healing.
        let has_begun = self.step(&format!("{name}.begin"), begin, &self.interrupts.second).await;
        if has_begun {
            self.rest(duration).await;
        }

        // A command that failed may have done a part of its work.
        let is_healed = self.step(&format!("{name}.heal"), heal, &CancellationToken::new()).await;
        if is_healed {
            self.context.note(&format!("{name}-stop"), id);
        } else {
            progress::say(self.context, &format!("WARNING: {name} may still be in force. Heal it yourself."));
        }
        has_begun && is_healed
    }

    /// Runs a command, and records its failure. Returns whether it succeeded.
    async fn step(&self, key: &str, command: &str, cancel: &CancellationToken) -> bool {
        progress::say(self.context, key);
        let Err(error) = self.execute(command, cancel).await else { return true };

        let why = format!("{key} {error}");
        progress::say(self.context, &why);
        self.context.note(COMMAND_FAILED, json!({"why": why}));
        false
    }

    async fn execute(&self, command: &str, cancel: &CancellationToken) -> Result<(), CommandError> {
        // A file and a process group of its own keep Ctrl-C and a closed pipe from the command, and from any server
        // that it starts.
        let mut output = tempfile::tempfile()?;
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?)
            .process_group(0)
            .spawn()?;

        let error = tokio::select! {
            status = child.wait() => match status? {
                status if status.success() => return Ok(()),
                status => CommandError::Failed(status),
            },
            () = sleep(Duration::from_secs(self.arguments.command_timeout.into())) => CommandError::TimedOut,
            () = cancel.cancelled() => CommandError::Interrupted,
        };

        // A child has an id only until it is reaped, so the group is still its own.
        if let Some(id) = child.id() {
            let _ = killpg(Pid::from_raw(id as i32), Signal::SIGKILL);
        }
        tail(&mut output).unwrap_or_default().lines().for_each(|line| progress::print(&format!("  | {line}")));
        Err(error)
    }
}

fn tail(file: &mut File) -> io::Result<String> {
    let start = file.metadata()?.len().saturating_sub(SHOWN_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(SHOWN_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
