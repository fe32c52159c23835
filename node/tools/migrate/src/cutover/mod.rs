//! `warren migrate cutover`: moves a running cluster's definitions and messages, in steps that can be repeated and
//! undone.

mod addresses;
mod backlog_tracking;
mod changes;
mod checks;
mod choices;
mod copies;
mod federation;
mod link_checks;
mod link_receipts;
mod losses;
mod plan;
mod policies;
mod preflight;
mod restore;
mod retained;
mod stranded;
mod streams;
mod tallies;
mod tight_queues;
mod undo;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use warren_client::{Receipt, Uri};

use crate::api::{Api, Name, SHOVEL, UPSTREAM, name_of, parameter, path, text};
use crate::cli::{Console, TargetOptions, seconds, take_cluster_id};
use crate::definitions::{Definitions, Key, Kind, Transform, defaults};
use crate::error::{Error, Result, Status};
use crate::http_target::HttpTarget;
use crate::report::Report;
use crate::sync::{Follower, OnConflict};
use crate::transfer::{self, Journal, Nodes, Pace, Transfer, pause};
use crate::{Target, http};
use changes::Direction;
use choices::Choices;
use link_receipts::LinkReceipt;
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
    #[arg(long, value_name = "STEP", conflicts_with = "status")]
    accept: Vec<Step>,
    /// Undoes the steps from the latest back to and including this one
    #[arg(long, value_name = "STEP", conflicts_with = "status")]
    undo: Option<Step>,
    /// Changes nothing, and shows the steps and the next one's check
    #[arg(long)]
    status: bool,
    /// Moves only this virtual host of the source; repeatable, and remembered
    #[arg(long, value_name = "NAME")]
    vhost: Vec<String>,
    /// Returns a queue's messages to the source while only the source has consumers; remembered
    #[arg(long)]
    two_way: bool,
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
        let mut state = State::load(&self.file("state"))?;
        let mut source = plan.source.connect("source")?;
        let mut target = plan.target.connect("target")?;
        let export = plan.source.http("source", self.target.timeout)?;
        let import = plan.target.http("target", self.target.timeout)?;
        let clusters = [export.url.clone(), import.url.clone()];
        if clusters[0] == clusters[1] {
            return Err(Error::usage("target", "is the source"));
        }
        if *state.clusters.get_or_insert(clusters.clone()) != clusters {
            return Err(Error::OtherCluster("source or target"));
        }

        let choices = self.choices().resume(&state)?;
        if let Some(warning) = choices.late_option_warning(&state) {
            console.note(warning);
        }
        if state.done == 0 && self.undo.is_none() {
            require_vhosts(&source.api, &choices)?;
        }
        if !self.status {
            state.choices = Some(choices.clone());
        }
        source.api.vhosts.clone_from(&choices.vhosts);
        target.api.vhosts = choices.target_vhosts();

        let mut import = HttpTarget::from(import);
        let node: &mut dyn Target = if self.target.to.is_some() { node } else { &mut import };
        let retained_topics = plan.retained_topics;
        let mut cutover = Cutover {
            options: self,
            choices: &choices,
            source,
            target,
            retained_topics,
            export,
            node,
            state,
            stop,
            console,
        };
        match self.undo {
            Some(step) => cutover.back_to(step),
            None if self.status => cutover.status().map(|()| Status::Ok),
            None => {
                let outcome = cutover.forward();
                if matches!(outcome, Ok(_) | Err(Error::Interrupted)) {
                    cutover.print_balance();
                }
                outcome
            }
        }
    }

    fn choices(&self) -> Choices {
        Choices {
            transform: self.transform.clone(),
            vhosts: self.vhost.iter().cloned().collect(),
            is_two_way: self.two_way,
            links_may_change_messages: self.pace.allow_changed_messages,
        }
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.plan.with_added_extension(extension)
    }
}

fn require_vhosts(source: &Api, choices: &Choices) -> Result<()> {
    for vhost in &choices.vhosts {
        if vhost.is_empty() || source.find(&path(&["vhosts", vhost]))?.is_none() {
            return Err(Error::usage("--vhost", format!("the source has no virtual host {vhost:?}")));
        }
    }
    Ok(())
}

struct Cutover<'a, 'c> {
    options: &'a CutoverOptions,
    choices: &'a Choices,
    source: Cluster,
    target: Cluster,
    retained_topics: BTreeMap<String, Vec<String>>,
    export: http::Api,
    node: &'a mut dyn Target,
    state: State,
    stop: &'a Receiver<()>,
    console: &'a mut Console<'c>,
}

impl Cutover<'_, '_> {
    fn save(&self) -> Result<()> {
        self.state.save(&self.options.file("state"))
    }

    fn reach(&mut self, done: usize, begun: bool) -> Result<()> {
        (self.state.done, self.state.begun) = (done, begun);
        self.save()
    }

    fn counterpart(&self, (vhost, name): &Name) -> Name {
        (self.state.vhosts.get(vhost).unwrap_or(vhost).clone(), name.clone())
    }

    /// Where source and target serve `mqtt` or `stream`. Returns neither if both addresses are the same, since one of
    /// them must be wrong.
    fn endpoints(&self, protocol: &str) -> Result<(Option<Uri>, Option<Uri>)> {
        Ok(match (self.source.endpoint(protocol)?, self.target.endpoint(protocol)?) {
            (Some(source), Some(target)) if (&source.host, source.port) == (&target.host, target.port) => (None, None),
            both => both,
        })
    }

    fn forward(&mut self) -> Result<Status> {
        let last = self.options.until.unwrap_or(Step::Cleanup);
        // Repeat the verification before the cleanup, since a late client may have used the source meanwhile.
        if self.state.done == Step::Cleanup as usize && !self.state.begun && last == Step::Cleanup {
            self.reach(Step::Verify as usize, true)?;
        }

        let first = self.state.done;
        if (Step::Federation as usize..=Step::Cleanup as usize).contains(&first) {
            let differ = self.definitions_differ(Direction::Forward)?;
            // Poll the clusters after comparing definitions, so that the poll covers queues that were just imported.
            self.watch()?;
            self.save()?;
            if differ {
                return Ok(Status::Unfinished);
            }
        }
        // Until the drain, which does both anyway, each run brings the streams up to date and checks the target's queues.
        if (Step::Consumers as usize..Step::Drain as usize).contains(&self.state.done) {
            self.refresh_streams()?;
            // The option may have been added after the preflight.
            if self.options.two_way {
                self.tight_queues()?.iter().for_each(|line| self.console.note(&format!("Warning: {line}")));
            }
            let problems = self.unsafe_links()?;
            if !problems.is_empty() {
                problems.iter().for_each(|line| self.console.print(&format!("  {line}")));
                self.console.note(
                    "Their links still run. Change these queues' policies, or continue with --accept definitions.",
                );
                return Ok(Status::Unfinished);
            }
        }
        if self.state.done > last as usize && self.has_losses(last)? {
            return Ok(Status::Unfinished);
        }
        for &step in Step::value_variants().iter().skip(self.state.done).filter(|step| **step <= last) {
            self.console.print(&format!("{} ...", step.name()));
            if step >= Step::Drain && step as usize > first && self.definitions_differ(Direction::Forward)? {
                return Ok(Status::Unfinished);
            }
            self.reach(step as usize, true)?;
            let mut problems = self.act(step)?;
            problems.retain(|line| !self.was_accepted(step, line));
            if problems.is_empty() || self.options.accept.contains(&step) {
                problems.extend(self.await_check(step)?);
            } else if step >= Step::Drain {
                problems.extend(self.check(step)?);
            }
            if step == Step::Publishers && !problems.is_empty() {
                self.note_links()?;
            }
            problems.iter().for_each(|line| self.console.print(&format!("  {line}")));
            self.watch()?;
            let has_losses = self.has_losses(step)?;
            if !problems.is_empty() && !self.options.accept.contains(&step) {
                self.console.note(&format!("{}, then repeat the command.", step.advice()));
                return Ok(Status::Unfinished);
            }
            if has_losses {
                return Ok(Status::Unfinished);
            }
            if step == Step::Verify {
                self.print_counts();
                // The messages are verified, so stop tracking them in the target.
                self.state.drained.iter_mut().for_each(|account| account.receipt = Receipt::default());
                self.state.linked.iter_mut().for_each(LinkReceipt::close);
            }
            if step >= Step::Drain {
                self.state.accepted.entry(step.name()).or_default().extend(problems);
            }
            self.reach(step as usize + 1, false)?;
            self.console.print(&format!("{}: done", step.name()));
            if step == Step::Cleanup {
                self.list_remains();
            }
        }
        Ok(Status::Ok)
    }

    fn print_balance(&mut self) {
        if self.state.done < Step::Federation as usize {
            return;
        }
        self.copies_balance().iter().for_each(|line| self.console.note(line));
        let returned = match self.choices.is_two_way {
            true => format!("; returned {} to the source", self.state.returned_by_links),
            false => String::new(),
        };
        self.console.note(&format!("Balance of the cutover: {}{returned}", self.balance()));
    }

    /// Prints what remains in the source. The cutover is already complete, so a failure here is only a warning.
    fn list_remains(&mut self) {
        match self.remains() {
            Ok(lines) if lines.is_empty() => self.console.print("Nothing remains in the source."),
            Ok(lines) => {
                self.console.print("Remaining in the source:");
                lines.iter().for_each(|line| self.console.print(&format!("  {line}")));
            }
            Err(error) => self.console.note(&format!("Warning: cannot list what remains in the source: {error}")),
        }
    }

    /// Copies new stream messages. Problems are only warnings here, and block the cutover at the drain step.
    fn refresh_streams(&mut self) -> Result<()> {
        self.copy_streams()?.iter().for_each(|problem| self.console.note(&format!("Warning: {problem}")));
        Ok(())
    }

    /// Whether the operator has accepted this problem when the step was done before.
    fn was_accepted(&self, step: Step, line: &String) -> bool {
        self.state.accepted.get(&step.name()).is_some_and(|lines| lines.contains(line))
    }

    fn await_check(&mut self, step: Step) -> Result<Vec<String>> {
        let deadline = Instant::now() + self.options.wait;
        loop {
            let mut problems = self.check(step)?;
            problems.retain(|line| !self.was_accepted(step, line));
            if problems.is_empty() && matches!(step, Step::Consumers | Step::Publishers) {
                // Check again after a pause, because RabbitMQ takes seconds to list a new client.
                pause(self.stop, self.options.pace.settle)?;
                problems = self.check(step)?;
            }
            if problems.is_empty() || Instant::now() >= deadline || self.options.accept.contains(&step) {
                return Ok(problems);
            }
            pause(self.stop, CHECK_INTERVAL)?;
        }
    }

    /// Keeps the source's shovels and upstreams for the last step, before the operator is told to delete them.
    fn note_links(&mut self) -> Result<()> {
        let vhosts = self.state.vhosts.clone();
        self.definitions(&mut Report::default())?;
        self.state.vhosts = vhosts;
        self.save()
    }

    fn status(&mut self) -> Result<()> {
        if self.state.done == Step::Publishers as usize {
            self.note_links()?;
        }
        for &step in Step::value_variants() {
            self.console.print(&format!(
                "{}: {}",
                step.name(),
                if (step as usize) < self.state.done { "done" } else { "to do" }
            ));
            if step as usize == self.state.done {
                self.check(step)?.iter().for_each(|line| self.console.print(&format!("  {line}")));
                self.watch()?;
                self.print_losses();
            }
        }
        self.stranded()?.iter().for_each(|line| self.console.print(line));
        Ok(())
    }

    /// Carries out a step, and returns a line for each thing that it could not do.
    fn act(&mut self, step: Step) -> Result<Vec<String>> {
        match step {
            Step::Definitions => {
                if !self.options.file("created").exists() {
                    self.state.target_nodes = Nodes::read(&self.target.api)?;
                }
                let mut report = Report::default();
                // An earlier attempt may have covered other virtual hosts.
                let covered = self.state.vhosts.clone();
                let held_back = std::mem::take(&mut self.state.held_back);
                let definitions = self.definitions(&mut report)?;
                if self.state.vhosts == covered {
                    let current = std::mem::replace(&mut self.state.held_back, held_back);
                    self.state.held_back.extend(current);
                }
                self.state.native_links = self.target_links()?.into_keys().collect();
                report.summary().iter().for_each(|line| self.console.note(line));
                self.save()?;
                self.sync(&definitions, self.options.on_conflict, report)?;
                self.accept_definitions()?;
            }
            Step::Federation => {
                let problems = [self.preflight()?, self.unsafe_links()?].concat();
                if problems.is_empty() || self.options.accept.contains(&step) {
                    self.watch()?;
                    self.save()?;
                    self.federate()?;
                    self.refresh_streams()?;
                }
                return Ok(problems);
            }
            Step::Consumers | Step::Publishers => {}
            // Drain again if a late client has published to the source.
            Step::Verify if !self.check(Step::Drain)?.is_empty() => return self.drain(),
            Step::Verify => {
                let mut problems = [self.copy_streams()?, self.copy_retained()?].concat();
                problems.retain(|line| !self.state.accepted.values().flatten().any(|accepted| accepted == line));
                problems.extend(self.audit());
                return Ok(problems);
            }
            Step::Drain => return self.drain(),
            Step::Cleanup => {
                self.unfederate()?;
                self.clear_copies()?;
                self.addressed_links()?.iter().for_each(|line| self.console.note(&format!("Warning: {line}")));
                for (path, value) in &self.state.held_back {
                    self.target.api.set(path, value)?;
                    self.console.print(&format!("  set {path}"));
                }
            }
        }
        Ok(Vec::new())
    }

    /// The definitions to import. Notes the virtual hosts, and the parameters that are held back.
    fn definitions(&mut self, report: &mut Report) -> Result<Definitions> {
        let mut definitions = self.export.fetch(report)?;
        let transform = &self.choices.transform;
        take_cluster_id(&mut definitions);
        changes::drop_empty_limits(&mut definitions);
        changes::drop_shovel_queues(&mut definitions);
        self.choices.select(&mut definitions);
        definitions.retain(|key, _| !federation::is_of_way_back(key));
        let name = |key: &Key| text(&key.fields(), "name").to_owned();
        let vhosts = definitions.keys().filter(|key| key.kind == Kind::Vhost);
        self.state.vhosts = vhosts.map(|key| (name(key), name(&transform.rename(key.clone())))).collect();
        let mut definitions = transform.apply(definitions, report)?;
        report.notices = defaults::notices(&definitions, report.origin);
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

    /// Imports definitions, and deletes the unused objects that an earlier import created and that `definitions` lacks.
    fn sync(&mut self, definitions: &Definitions, on_conflict: OnConflict, mut report: Report) -> Result<()> {
        let ledger = self.options.file("created");
        let mut follower = Follower::new(&self.choices.transform, on_conflict, Some(&ledger))?;
        // Poll twice to delete everything, because the follower deletes an object only after two polls have lacked it.
        let polls = if definitions.is_empty() { 2 } else { 1 };
        let outcome = (0..polls).try_for_each(|_| {
            follower.poll(definitions, self.node, &mut report, &mut |change| self.console.print(&format!("  {change}")))
        });
        report.warnings.iter().for_each(|warning| self.console.note(&format!("Warning: {warning}")));
        outcome
    }

    fn transfer(&self, vhosts: BTreeMap<String, String>) -> transfer::Options {
        transfer::Options {
            vhost: vhosts.keys().cloned().collect(),
            target_vhost_map: vhosts.into_iter().collect(),
            all_queues: true,
            // The transformations of the definitions may have changed the queues' types or arguments.
            allow_different_queues: true,
            compares_lifetimes: !self.options.accept.contains(&Step::Definitions),
            pace: self.options.pace.clone(),
            ..Default::default()
        }
    }

    /// Imports the topology that the source has gained or the target has lost since the first step.
    fn restore_topology(&mut self) -> Result<()> {
        let mut topology = self.definitions(&mut Report::default())?;
        topology.retain(|key, _| matches!(key.kind, Kind::Vhost | Kind::Exchange | Kind::Queue | Kind::Binding));
        self.save()?;
        match self.sync(&topology, OnConflict::Skip, Report::default()) {
            // Ignore rejected objects here. The list at the end of the cutover names them.
            Err(Error::Rejected(_)) => Ok(()),
            outcome => outcome,
        }
    }

    fn drain(&mut self) -> Result<Vec<String>> {
        self.close_way_back()?;
        if self.state.counts.is_none() {
            self.look()?;
            self.state.counts = Some(self.state.backlogs.iter().filter(|count| count.ready > 0).cloned().collect());
            self.save()?;
        }
        let options = transfer::Options { is_cutover: true, ..self.transfer(self.state.vhosts.clone()) };
        let from = Some(self.source.amqp.clone());
        let earlier = self.state.drained.clone();
        let path = self.options.file("state");
        let mut save = |accounts| {
            self.state.drained = accounts;
            self.state.save(&path)
        };
        let mut transfer = Transfer::new(&self.source.api, &options, self.stop, self.console);
        transfer.journal = Journal::Cutover(&mut save);
        transfer.resume(earlier);
        transfer.remembers_sources = false;
        transfer.target_api = Some(self.target.api.clone());
        let drained = transfer.run(from, &mut self.target.amqp);

        let losses = transfer.into_losses();

        // Add the transfer's losses for queues that this poll of the clusters does not report, since the transfer has
        // seen newer backlogs. If the poll fails, the next run repeats it.
        let named = self.look().unwrap_or_default();
        for loss in losses.into_iter().filter(|loss| !named.contains(&loss.queue)) {
            self.lose(format!("the source's {}", loss.line));
        }
        self.note_unverified();
        self.save()?;
        self.target.amqp.disconnect();
        let problem = match drained {
            Ok(_) if self.state.drained.iter().any(|account| account.is_unchecked) => {
                Some("queues of the target could not be checked".to_owned())
            }
            Ok(Status::Ok | Status::Warnings) => None,
            Ok(_) => Some("queues were skipped, or have gone with their node".to_owned()),
            Err(error @ Error::GaveUp(_)) => Some(error.to_string()),
            Err(error) => return Err(error),
        };
        Ok([Vec::from_iter(problem), self.copy_streams()?, self.copy_retained()?].concat())
    }
}
