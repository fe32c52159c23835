//! `warren migrate cutover`: moves a running cluster's definitions and messages, in steps that can be repeated and undone.

mod checks;
mod federation;
mod plan;

use std::path::PathBuf;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use crate::api::{SHOVEL, UPSTREAM, name_of, parameter, text};
use crate::cli::{Console, TargetOptions, seconds, take_cluster_id};
use crate::definitions::{Definitions, Key, Kind, Transform};
use crate::error::{Error, Result, Status};
use crate::http_target::HttpTarget;
use crate::report::Report;
use crate::sync::{Follower, OnConflict};
use crate::transfer::{self, Pace, Transfer, pause};
use crate::{Target, file, http};
use plan::{Cluster, Plan, State};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, ValueEnum)]
enum Step {
    Definitions,
    Federation,
    Consumers,
    Publishers,
    Drain,
    Verify,
    Cleanup,
}

impl Step {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn advice(self) -> &'static str {
        match self {
            Step::Consumers => "Move the consumers to Warren",
            Step::Publishers => "Move the remaining clients to Warren and delete the source's shovels and upstreams",
            _ => "Resolve this or accept it with --accept",
        }
    }
}

#[derive(clap::Args)]
pub struct CutoverOptions {
    /// A JSON file with the "api" URL and "amqp" URI of the "source" and the "target"
    plan: PathBuf,
    /// Stops after this step
    #[arg(long, value_name = "STEP", conflicts_with_all = ["undo", "status"])]
    until: Option<Step>,
    /// Goes on although the check of this step fails; repeatable
    #[arg(long, value_name = "STEP", conflicts_with_all = ["undo", "status"])]
    accept: Vec<Step>,
    /// Undoes the steps from the latest back to and including this one
    #[arg(long, value_name = "STEP", conflicts_with = "status")]
    undo: Option<Step>,
    /// Changes nothing, and shows the steps and the next one's check
    #[arg(long)]
    status: bool,
    /// How long a step's check may take to pass
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    wait: Duration,
    #[command(flatten)]
    pace: Pace,
    #[command(flatten)]
    pub(crate) target: TargetOptions,
    /// What to do if the target has an object in another form
    #[arg(long, value_name = "ACTION", default_value = "refuse")]
    on_conflict: OnConflict,
    #[command(flatten)]
    transform: Transform,
}

impl CutoverOptions {
    pub(crate) fn run(&self, node: &mut dyn Target, stop: &Receiver<()>, console: &mut Console<'_>) -> Result<Status> {
        let plan: Plan = plan::read(&self.plan)?;
        let mut state: State =
            if self.file("state").exists() { plan::read(&self.file("state"))? } else { State::default() };
        let (source, target) = (plan.source.connect("source")?, plan.target.connect("target")?);
        let export = plan.source.http("source", self.target.timeout)?;
        let import = plan.target.http("target", self.target.timeout)?;
        let clusters = [export.url.clone(), import.url.clone()];
        if clusters[0] == clusters[1] {
            return Err(Error::usage("target", "is the source"));
        }
        if *state.clusters.get_or_insert(clusters.clone()) != clusters {
            return Err(Error::OtherCluster("source or target"));
        }
        let mut import = HttpTarget::from(import);
        let node: &mut dyn Target = if self.target.to.is_some() { node } else { &mut import };
        let mut cutover = Cutover { options: self, source, target, export, node, state, stop, console };
        match self.undo {
            Some(step) => cutover.back_to(step).map(|()| Status::Ok),
            None if self.status => cutover.status().map(|()| Status::Ok),
            None => cutover.forward(),
        }
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.plan.with_added_extension(extension)
    }
}

struct Cutover<'a, 'c> {
    options: &'a CutoverOptions,
    source: Cluster,
    target: Cluster,
    export: http::Api,
    node: &'a mut dyn Target,
    state: State,
    stop: &'a Receiver<()>,
    console: &'a mut Console<'c>,
}

impl Cutover<'_, '_> {
    fn save(&self) -> Result<()> {
        file::write(&self.options.file("state"), |out| Ok(serde_json::to_writer(out, &self.state)?))
    }

    fn reach(&mut self, done: usize, begun: bool) -> Result<()> {
        (self.state.done, self.state.begun) = (done, begun);
        self.save()
    }

    fn forward(&mut self) -> Result<Status> {
        let last = self.options.until.unwrap_or(Step::Cleanup);
        for &step in Step::value_variants().iter().skip(self.state.done).filter(|step| **step <= last) {
            self.console.print(&format!("{} ...", step.name()));
            self.reach(step as usize, true)?;
            let problems = [self.act(step)?, self.await_check(step)?].concat();
            problems.iter().for_each(|line| self.console.print(&format!("  {line}")));
            if !problems.is_empty() && !self.options.accept.contains(&step) {
                self.console.note(&format!("{}, then repeat the command.", step.advice()));
                return Ok(Status::Unfinished);
            }
            if step == Step::Verify {
                self.compare()?.iter().for_each(|(_, line)| self.console.print(&format!("  {line}")));
            }
            self.reach(step as usize + 1, false)?;
            self.console.print(&format!("{}: done", step.name()));
        }
        Ok(Status::Ok)
    }

    fn await_check(&mut self, step: Step) -> Result<Vec<String>> {
        let deadline = Instant::now() + self.options.wait;
        loop {
            let mut problems = self.check(step)?;
            if problems.is_empty() && matches!(step, Step::Consumers | Step::Publishers) {
                // RabbitMQ lists a new client only after seconds.
                pause(self.stop, self.options.pace.settle)?;
                problems = self.check(step)?;
            }
            if problems.is_empty() || Instant::now() >= deadline || self.options.accept.contains(&step) {
                return Ok(problems);
            }
            pause(self.stop, CHECK_INTERVAL)?;
        }
    }

    fn status(&mut self) -> Result<()> {
        for &step in Step::value_variants() {
            self.console.print(&format!(
                "{}: {}",
                step.name(),
                if (step as usize) < self.state.done { "done" } else { "to do" }
            ));
            if step as usize == self.state.done {
                self.check(step)?.iter().for_each(|line| self.console.print(&format!("  {line}")));
            }
        }
        Ok(())
    }

    /// Returns what it could not do.
    fn act(&mut self, step: Step) -> Result<Vec<String>> {
        match step {
            Step::Definitions => {
                let mut report = Report::default();
                let definitions = self.definitions(&mut report)?;
                self.save()?;
                self.sync(&definitions, report)?;
            }
            Step::Federation => self.federate()?,
            Step::Consumers | Step::Publishers => {}
            // Again, for what a late client has published.
            Step::Verify if !self.check(Step::Drain)?.is_empty() => return self.drain(),
            Step::Verify => {}
            Step::Drain => return self.drain(),
            Step::Cleanup => {
                self.unfederate()?;
                self.state.held_back.iter().try_for_each(|(path, value)| self.target.api.set(path, value))?;
            }
        }
        Ok(Vec::new())
    }

    fn back_to(&mut self, first: Step) -> Result<()> {
        let begun = Step::value_variants().iter().take(self.state.done + usize::from(self.state.begun));
        for &step in begun.rev().filter(|step| **step >= first) {
            self.reach(step as usize, true)?;
            self.undo(step)?;
            self.reach(step as usize, false)?;
            self.console.print(&format!("{}: undone", step.name()));
        }
        Ok(())
    }

    fn undo(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Cleanup => {
                self.state.held_back.keys().try_for_each(|path| self.target.api.delete(path))?;
                self.federate()?;
            }
            Step::Verify => {}
            Step::Drain => {
                Transfer::new(&self.source.api, &self.transfer(self.state.vhosts.clone()), self.stop, self.console)
                    .restore()?;
                self.state.counts = None;
            }
            Step::Publishers | Step::Consumers => {
                self.console.note(&format!("Move the {} back to the source.", step.name()))
            }
            // From this step on, the target's queues may hold messages.
            Step::Federation => {
                self.unfederate()?;
                let back =
                    self.transfer(self.state.vhosts.iter().map(|(old, new)| (new.clone(), old.clone())).collect());
                Transfer::new(&self.target.api, &back, self.stop, self.console).run(&mut self.source.amqp)?;
            }
            Step::Definitions => self.sync(&Definitions::new(), Report::default())?,
        }
        Ok(())
    }

    /// The definitions to import. Notes the virtual hosts, and the parameters that are held back.
    fn definitions(&mut self, report: &mut Report) -> Result<Definitions> {
        let (mut definitions, transform) = (self.export.fetch()?, &self.options.transform);
        take_cluster_id(&mut definitions);
        let name = |key: &Key| text(&key.fields(), "name").to_owned();
        let vhosts = definitions.keys().filter(|key| key.kind == Kind::Vhost);
        self.state.vhosts = vhosts.map(|key| (name(key), name(&transform.rename(key.clone())))).collect();
        let mut definitions = transform.apply(definitions, report)?;
        for (key, body) in
            definitions.extract_if(.., |key, _| matches!(text(&key.fields(), "component"), SHOVEL | UPSTREAM))
        {
            let fields = key.fields();
            self.state
                .held_back
                .insert(parameter(text(&fields, "component"), &name_of(&fields)), body["value"].clone());
        }
        Ok(definitions)
    }

    /// Imports definitions, and deletes the unused objects that an earlier import created and these lack.
    fn sync(&mut self, definitions: &Definitions, mut report: Report) -> Result<()> {
        let ledger = self.options.file("created");
        let mut follower = Follower::new(&self.options.transform, self.options.on_conflict, Some(&ledger))?;
        // It deletes what two polls lack.
        let polls = if definitions.is_empty() { 2 } else { 1 };
        let outcome = (0..polls).try_for_each(|_| {
            follower.poll(definitions, self.node, &mut report, &mut |change| self.console.print(&format!("  {change}")))
        });
        report.warnings.iter().for_each(|warning| self.console.note(&format!("Warning: {warning}")));
        outcome
    }

    fn transfer(&self, vhosts: std::collections::BTreeMap<String, String>) -> transfer::Options {
        transfer::Options {
            vhost: vhosts.keys().cloned().collect(),
            target_vhost_map: vhosts.into_iter().collect(),
            all_queues: true,
            // The transformations may have changed them.
            allow_different_queues: true,
            pace: self.options.pace.clone(),
            ..Default::default()
        }
    }

    fn drain(&mut self) -> Result<Vec<String>> {
        if self.state.counts.is_none() {
            self.state.counts = Some(self.count()?);
            self.save()?;
        }
        let options = self.transfer(self.state.vhosts.clone());
        let drained = Transfer::new(&self.source.api, &options, self.stop, self.console).run(&mut self.target.amqp);
        self.target.amqp.disconnect();
        match drained {
            Ok(Status::Ok) => Ok(Vec::new()),
            Ok(_) => Ok(vec!["queues were skipped".to_owned()]),
            Err(error @ Error::GaveUp(_)) => Ok(vec![error.to_string()]),
            Err(error) => Err(error),
        }
    }
}
