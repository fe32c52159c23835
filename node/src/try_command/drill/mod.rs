//! The drill: one fault at a time, and after each a wait for what the program did before it.
//!
//! The program is seen only through the nodes' statistics. The [observer] turns those into [samples](recording), from
//! which the [baseline] and the [verdict] follow without any I/O. A [control] run tells whether the program also stops
//! without a fault. [`inject`] causes the faults with signals and with operators' commands, so a node has no code for
//! the drill.

mod admin;
mod baseline;
mod control;
mod fault;
mod inject;
mod listing;
mod missing;
mod observer;
mod program;
mod recording;
mod report;
mod risks;
mod sockets;
mod stand_ins;
#[cfg(test)]
mod tests;
mod verdict;
mod wording;

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::cluster::Cluster;
use super::signals::Signals;
use super::{Error, Options};
use crate::process::exit::Exit;
use crate::process::output;
use admin::Admin;
use baseline::Baseline;
use control::Control;
pub use fault::Fault;
use inject::Injection;
use observer::Observer;
use program::Program;
use recording::{Ending, Recording};
use report::Report;
use risks::Inventory;
use verdict::{Doubt, Problem, Verdict};

/// The time between samples, and so the precision of the report's times.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The most that one sample counts towards a time limit. A machine that stalls the drill stalls the program too, which
/// must not run out of time for that.
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(1);
/// The least time that a program gets for its start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most that a long fault adds to the timeout. A client with exponential backoff may wait as long again as it has
/// failed to connect.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How long the nodes get to notice that a client has gone, or to close it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer than before a program may take to end or to pause by itself.
const LIFETIME_MARGIN: Duration = Duration::from_secs(10);
/// How often a fault is repeated because some of the program's work has stopped by itself.
const MAX_REPEATS: usize = 3;

struct Drill<'a> {
    cluster: &'a mut Cluster,
    options: &'a Options,
    signals: &'a mut Signals,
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
        signals,
        program: Program::default(),
        recording: Recording::default(),
        inventory: Inventory::default(),
        report: Report::new(faults, options.timeout),
    };

    let outcome = drill.run_all(faults).await;
    let is_interrupted = matches!(outcome, Err(Error::Interrupted(_)));
    // End the program first, so that its last lines do not follow the report.
    if is_interrupted {
        drill.program.interrupt(drill.cluster, drill.signals).await;
    } else {
        drill.program.stop(drill.cluster).await;
    }

    drill.report.risks.add_traffic(drill.observer.totals());
    if drill.report.has_results() || is_interrupted {
        output::print(&if options.json { drill.report.json() } else { drill.report.text() });
    }
    let status = outcome.err().map_or(Exit::Ok as u8, |error| {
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
            let needs_restart =
                self.program.has_ended() || matches!(verdict, Verdict::Failed(_) | Verdict::Unjudged(Doubt::OnlyIdle));
            self.report.add(event, verdict);
            if needs_restart && index + 1 < faults.len() {
                complain!("warren try: starting the program again");
                self.restart_program().await?;
            }
        }
        if self.report.has_judged_any() { Ok(()) } else { Err(Error::NothingJudged) }
    }

    /// Returns what was done, and how the program took it.
    async fn try_fault(&mut self, fault: Fault, step: &str) -> Result<(String, Verdict), Error> {
        let mut repeats = 0;
        loop {
            self.settle().await?;
            let event = match self.inject(fault, step).await? {
                Injection::Done(event) => event,
                Injection::Skipped(doubt) => {
                    self.recording.after = std::mem::take(&mut self.recording.before);
                    return Ok((String::new(), Verdict::Unjudged(doubt)));
                }
            };
            let verdict = self.await_recovery(fault).await?;
            let is_first_fault = !std::mem::replace(&mut self.program.has_had_fault, true);
            let has_failed = matches!(verdict, Verdict::Failed(_));

            // Work may be missing because it was done, as a batch or a warm-up is at some point. A new start tells.
            if has_failed && !self.program.has_ended() && repeats < MAX_REPEATS {
                complain!("{step} some work has not come back; checking whether it also stops without a fault");
                let recording = std::mem::take(&mut self.recording);
                let problems = self.caused_by_fault(&recording).await?;
                if !problems.is_empty() {
                    return Ok((event, verdict::failure(&recording, problems)));
                }
                complain!("{step} it does; repeating the fault now that it has stopped");
                self.report.has_own_pauses = true;
                self.program.has_had_fault = true;
                repeats += 1;
                continue;
            }

            // Status 0 may mean that the program gave up, or that its work was done. A new start tells which.
            if !self.program.has_succeeded() {
                return Ok((event, verdict));
            }
            if has_failed && !is_first_fault {
                complain!("{step} the program has ended, perhaps with its work done; repeating with a new start");
                self.restart_program().await?;
                continue;
            }
            let verdict = match (self.ends_by_itself().await?, has_failed) {
                (true, true) => Verdict::Unjudged(Doubt::EndsByItself),
                (false, false) => Verdict::Failed(vec![Problem::Exited(Ending::Status(0))]),
                (true, false) | (false, true) => verdict,
            };
            return Ok((event, verdict));
        }
    }

    /// Starts the program again, and returns the missing work of the recording that does not stop in that run too.
    async fn caused_by_fault(&mut self, recording: &Recording) -> Result<Vec<Problem>, Error> {
        // Work that ended before the program was back, or just after, cannot have been seen to recover.
        let back = recording.after.iter().find(|sample| sample.at >= recording.ended_at && sample.shows_program());
        let started_at = self.observer.now() - self.program.lifetime().as_secs_f64();
        let age = back.map_or(recording.ended_at, |sample| sample.at) - started_at + LIFETIME_MARGIN.as_secs_f64();

        self.restart_program().await?;
        let control = Control::new(recording, self.observer.now() + age);
        self.watch(Duration::MAX, |drill| drill.program.has_ended() || control.is_decided(&drill.recording.after))
            .await?;
        Ok(control.caused_by_fault(&self.recording.after))
    }

    /// Starts a program that has ended again, and returns whether it ends with status 0 before it is much older.
    async fn ends_by_itself(&mut self) -> Result<bool, Error> {
        complain!("warren try: the program has ended; checking whether it also does so without a fault");
        let limit = self.program.lifetime() + LIFETIME_MARGIN;
        self.restart_program().await?;
        self.watch(limit, |drill| drill.program.has_ended()).await?;
        Ok(self.program.has_succeeded())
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
            if !status.success() || !self.ends_by_itself().await? {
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

        // Work counts as resumed once it has been seen twice, which takes a slow worker two of its rounds.
        let proof = verdict::HOLD.max(2.0 * Baseline::of(&self.recording.before).slowest_pace());
        let timeout = Duration::from_secs(self.options.timeout.into()) + backoff + Duration::from_secs_f64(proof);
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

    /// Like [`Self::wait`], but a signal ends the drill. It must not be called during a fault.
    async fn watch(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Result<bool, Error> {
        let is_done = self.wait(limit, is_done).await?;
        self.signals.peek().map_or(Ok(is_done), |received| Err(Error::Interrupted(received.signal)))
    }

    /// Takes samples until `is_done`, for `limit`, or until a signal has come. Returns whether it is done.
    async fn wait(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Result<bool, Error> {
        let mut elapsed = Duration::ZERO;
        while !is_done(self) {
            if elapsed >= limit || self.signals.peek().is_some() {
                return Ok(false);
            }
            let began = Instant::now();
            self.take_sample().await?;
            elapsed += began.elapsed().min(MAX_SAMPLE_TIME);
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
