//! The drill: one fault at a time, and after each a wait for what the program did before it.
//!
//! The program is seen only through the nodes' statistics. The [observer] turns those into [samples](recording), from
//! which the [baseline] and the [verdict] follow without any I/O. [`inject`] causes the faults with signals and with
//! operators' commands, so a node has no code for the drill.

mod admin;
mod baseline;
mod fault;
mod inject;
mod observer;
mod program;
mod recording;
mod report;
mod risks;
mod sockets;
#[cfg(test)]
mod tests;
mod verdict;
mod wording;

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::cluster::Cluster;
use super::signals::{Signals, exit_status};
use super::{Error, Options};
use crate::process::exit::Exit;
use crate::process::output;
use admin::Admin;
use baseline::Baseline;
pub use fault::Fault;
use inject::Injection;
use observer::Observer;
use program::Program;
use recording::{Activity, Recording};
use report::Report;
use risks::Inventory;
use verdict::{Doubt, Verdict};

/// The time between samples, and so the precision of the report's times.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The least time that a program gets for its start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most that a long fault adds to the timeout. A client with exponential backoff may wait as long again as it has
/// failed to connect.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How long the nodes get to notice that a client has gone, or to close it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer than before a program may take to end or to pause by itself.
const LIFETIME_MARGIN: Duration = Duration::from_secs(10);

struct Drill<'a> {
    cluster: &'a mut Cluster,
    options: &'a Options,
    admin: Admin,
    observer: Observer,
    program: Program,
    /// The current fault. Between faults, new samples gather in its `after`.
    recording: Recording,
    inventory: Inventory,
    report: Report,
}

/// Drills the command with these faults, or with all if there are none, and prints the report. Returns the exit status.
pub async fn run(cluster: &mut Cluster, options: &Options, faults: &[Fault], signals: &mut Signals) -> u8 {
    let faults = if faults.is_empty() { &Fault::ALL[..] } else { faults };
    let admin = Admin::new(cluster);
    let mut drill = Drill {
        observer: Observer::new(admin.clone()),
        admin,
        cluster,
        options,
        program: Program::default(),
        recording: Recording::default(),
        inventory: Inventory::default(),
        report: Report::new(faults),
    };

    let outcome = tokio::select! {
        outcome = drill.run_all(faults) => outcome.map(|()| Exit::Ok as u8),
        signal = signals.next() => Ok(exit_status(signal.as_raw())),
    };
    // End the program first, so that its last lines do not follow the report.
    drill.program.stop(drill.cluster).await;

    drill.report.risks.add_traffic(drill.observer.totals());
    if drill.report.has_results() || outcome.is_ok() {
        output::print(&if options.json { drill.report.json() } else { drill.report.text() });
    }
    let status = outcome.unwrap_or_else(|error| {
        complain!("Error: {error}");
        error.status()
    });
    if drill.report.has_failures() { 1 } else { status }
}

impl Drill<'_> {
    async fn run_all(&mut self, faults: &[Fault]) -> Result<(), Error> {
        complain!("warren try: {} nodes are running; waiting for the program to connect", self.cluster.nodes.len());
        self.restart_program().await?;

        for (index, fault) in faults.iter().copied().enumerate() {
            let step = format!("warren try: [{}/{}] {fault}:", index + 1, faults.len());
            let (event, verdict) = self.try_fault(fault, &step).await?;
            complain!("{step} {}", wording::outcome(&verdict));

            // The next fault needs a program that is whole again.
            let needs_restart = matches!(verdict, Verdict::Failed(_) | Verdict::Unjudged(Doubt::OnlyIdle));
            self.report.add(event, verdict);
            if needs_restart && index + 1 < faults.len() {
                complain!("warren try: starting the program again");
                self.restart_program().await?;
            }
        }
        Ok(())
    }

    /// Returns what was done, and how the program took it.
    async fn try_fault(&mut self, fault: Fault, step: &str) -> Result<(String, Verdict), Error> {
        let mut has_checked_pace = false;
        loop {
            self.settle().await?;
            let event = match self.inject(fault, step).await? {
                Injection::Done(event) => event,
                Injection::Skipped(doubt) => {
                    self.recording.after = std::mem::take(&mut self.recording.before);
                    return Ok((String::new(), Verdict::Unjudged(doubt)));
                }
            };
            let age = self.program.lifetime();
            let verdict = self.await_recovery(fault).await?;
            let is_first_fault = !std::mem::replace(&mut self.program.has_had_fault, true);

            // Publishing may have stopped because a batch was done. A new start tells.
            let stalled = verdict::only_stalled(&verdict, &self.recording);
            if !stalled.is_empty() && !std::mem::replace(&mut has_checked_pace, true) {
                complain!("{step} the program has stopped its work; checking whether it also does so without a fault");
                if !self.pauses_by_itself(&stalled, age).await? {
                    return Ok((event, verdict));
                }
                complain!("{step} it does; repeating the fault during the pause");
                self.report.has_own_pauses = true;
                self.program.has_had_fault = true;
                continue;
            }

            // Status 0 may mean that the program gave up, or that its work was done. A new start tells which.
            let lifetime = self.program.lifetime();
            if !matches!(verdict, Verdict::Failed(_)) || !self.program.has_succeeded() {
                return Ok((event, verdict));
            }
            if !is_first_fault {
                complain!("{step} the program has ended, perhaps with its work done; repeating with a new start");
                self.restart_program().await?;
                continue;
            }

            complain!("{step} the program has ended; checking whether it also does so without a fault");
            self.restart_program().await?;
            self.watch(lifetime + LIFETIME_MARGIN, |drill| drill.program.has_ended()).await?;
            if self.program.has_succeeded() {
                self.program.has_had_fault = true;
                return Ok((event, Verdict::Unjudged(Doubt::EndsByItself)));
            }
            return Ok((event, verdict));
        }
    }

    /// Starts the program again, and returns whether these activities stop before it is much older than `age`.
    async fn pauses_by_itself(&mut self, activities: &[Activity], age: Duration) -> Result<bool, Error> {
        self.restart_program().await?;
        let limit = age + LIFETIME_MARGIN + Duration::from_secs_f64(baseline::MAX_SETTLING);
        let has_paused =
            |drill: &Self| activities.iter().all(|activity| baseline::has_paused(activity, &drill.recording.after));
        self.watch(limit, |drill| has_paused(drill) || drill.program.has_ended()).await?;
        Ok(has_paused(self))
    }

    async fn restart_program(&mut self) -> Result<(), Error> {
        if self.program.has_started() {
            self.program.stop(self.cluster).await;
            // The old connections must not pass for those of the new process.
            self.recording = Recording::default();
            self.watch(CLOSE_TIMEOUT, |drill| drill.recording.after.last().is_some_and(|now| !now.shows_program()))
                .await?;
        }
        self.recording = Recording::default();
        self.program = Program::start(self.cluster, &self.options.command)?;
        Ok(())
    }

    /// Waits until the program runs steadily, and begins a new recording with that as its `before`.
    async fn settle(&mut self) -> Result<(), Error> {
        let timeout = Duration::from_secs(self.options.timeout.into()).max(CONNECT_TIMEOUT);
        loop {
            let has_connected = |drill: &Self| drill.recording.after.iter().any(|sample| sample.shows_program());
            if !self.watch(timeout, |drill| has_connected(drill) || drill.program.has_ended()).await? {
                return Err(Error::NeverConnected(timeout));
            }
            let is_settled = |drill: &Self| baseline::is_settled(&drill.recording.after) || drill.program.has_ended();
            self.watch(Duration::MAX, is_settled).await?;

            let Some(status) = self.program.exit else { break };
            if !self.program.has_had_fault {
                return Err(Error::EndedEarly(status));
            }
            if !status.success() {
                self.report.add_late_exit(program::ending(status));
            }
            complain!("warren try: the program has ended ({status}); starting it again");
            self.restart_program().await?;
        }

        self.recording = Recording { before: std::mem::take(&mut self.recording.after), ..Recording::default() };
        let baseline = Baseline::of(&self.recording.before);
        self.inventory = Inventory::take(&self.admin).await?;
        self.report.risks.add_usage(&baseline, &self.inventory);
        self.report.describe_program(&baseline);
        Ok(())
    }

    /// Judges a fault that has just ended.
    async fn await_recovery(&mut self, fault: Fault) -> Result<Verdict, Error> {
        let now = self.observer.now();
        let began_at = self.recording.before.last().map_or(now, |sample| sample.at);
        let backoff = Duration::from_secs_f64(now - began_at).min(MAX_BACKOFF);
        self.recording.ended_at = now;

        let timeout =
            Duration::from_secs(self.options.timeout.into()) + backoff + Duration::from_secs_f64(verdict::HOLD);
        self.watch(timeout, |drill| drill.program.has_ended() || verdict::has_recovered(&drill.recording)).await?;
        self.recording.exit = self.program.exit.map(program::ending);
        let verdict = verdict::judge(fault, &self.recording);

        // With `--keep`, this shows what a verdict rests on.
        let file = self.cluster.directory.path().join(format!("{fault}.json"));
        std::fs::write(file, serde_json::to_vec(&self.recording).unwrap_or_default())?;

        let since = self.observer.now() - verdict::HOLD;
        self.recording.after.retain(|sample| sample.at >= since);
        Ok(verdict)
    }

    /// Takes samples until `is_done`, or for `limit`. Returns whether it is done.
    async fn watch(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Result<bool, Error> {
        let began = Instant::now();
        while !is_done(self) {
            if began.elapsed() >= limit {
                return Ok(false);
            }
            self.take_sample().await?;
        }
        Ok(true)
    }

    async fn take_sample(&mut self) -> Result<(), Error> {
        sleep(SAMPLE_INTERVAL).await;
        for index in (0..self.cluster.nodes.len()).filter(|index| self.observer.away != Some(*index)) {
            let node = &mut self.cluster.nodes[index];
            if let Some(status) = node.exit_status() {
                return Err(Error::NodeFailed { name: node.layout.name.clone(), status, tail: node.log_tail() });
            }
        }

        self.program.poll(self.cluster)?;
        let sample = self.observer.sample().await?;
        self.report.risks.add_sample(&sample);
        self.recording.after.push(sample);
        Ok(())
    }
}
