//! `warren migrate definitions` and `warren migrate diff`.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::destination::{Destination, seconds, take_cluster_id};
use super::{Console, TargetOptions};
use crate::Target;
use crate::definitions::{Key, Kind, Transform, defaults, diff};
use crate::error::{Error, Result, Status};
use crate::http::{Api, SourceOptions};
use crate::progress::Progress;
use crate::report::Report;
use crate::sync::{self, Follower, Placement};

/// Options of a single run.
const NOT_WITH_FOLLOW: [&str; 3] = ["out", "dry_run", "report"];

#[derive(clap::Args)]
pub struct Options {
    /// Keeps applying the source's changes until stopped; deletes only what it created
    #[arg(long, conflicts_with_all = NOT_WITH_FOLLOW)]
    pub(super) follow: bool,
    /// Pause between polls of the source
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = seconds)]
    #[arg(requires = "follow", conflicts_with_all = NOT_WITH_FOLLOW)]
    interval: Duration,
    /// Remembers across restarts what --follow created
    #[arg(long, value_name = "FILE", requires = "follow", conflicts_with_all = NOT_WITH_FOLLOW)]
    state: Option<PathBuf>,
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    pub(super) destination: Destination,
    #[command(flatten)]
    transform: Transform,
}

impl Options {
    pub(super) fn run(&self, target: &mut dyn Target, console: &mut Console<'_>, report: &mut Report) -> Result<()> {
        let source = Api::source(&self.source, self.destination.target.timeout)?;
        report.source.clone_from(&source.url);
        let definitions = self.transform.apply(source.fetch(report)?, report)?;
        report.notices = defaults::notices(&definitions, report.origin);
        self.destination.deliver(definitions, &Placement::new(), target, console, report)
    }

    /// Polls the source and applies its changes until stopped. The first poll must succeed. Later outages of either
    /// cluster are reported, and polling continues.
    pub(super) fn follow(&self, target: &mut dyn Target, stop: &Receiver<()>, console: &mut Console<'_>) -> Result<()> {
        let source = Api::source(&self.source, self.destination.target.timeout)?;
        let mut follower = Follower::new(&self.transform, self.destination.on_conflict, self.state.as_deref())?;
        // A warning is printed when it appears, not at every poll.
        let mut printed = HashSet::new();
        let mut started = false;
        let mut outage = None;
        loop {
            let mut report = Report::default();
            report.progress = Progress::new(self.destination.progress);
            let result = self.poll(&source, &mut follower, target, console, &mut report);
            for warning in report.warnings.iter().filter(|warning| !printed.contains(*warning)) {
                console.note(&format!("Warning: {warning}"));
            }
            match result {
                Ok(()) => {
                    if outage.take().is_some() || !started {
                        report.summary().iter().for_each(|line| console.note(line));
                        console.note(&format!("Following {}", source.url));
                    }
                    started = true;
                    printed = report.warnings.into_iter().collect();
                }
                Err(error) if started && is_outage(&error) => {
                    let message = format!("Warning: {error}; retrying");
                    if outage.as_ref() != Some(&message) {
                        console.note(&message);
                    }
                    outage = Some(message);
                }
                Err(error) => return Err(error),
            }
            if stop.recv_timeout(self.interval) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        }
    }

    fn poll(
        &self,
        source: &Api,
        follower: &mut Follower<'_>,
        target: &mut dyn Target,
        console: &mut Console<'_>,
        report: &mut Report,
    ) -> Result<()> {
        let mut definitions = self.transform.apply(source.fetch(report)?, report)?;
        report.notices = defaults::notices(&definitions, report.origin);
        let cluster = take_cluster_id(&mut definitions).unwrap_or_else(|| source.url.clone());
        follower.check_clusters(cluster, self.destination.target.to.clone().unwrap_or_default())?;
        follower.poll(&definitions, target, report, &mut |change| console.print(&change))
    }
}

fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Fetch { .. } | Error::Unauthorized { .. } | Error::Document { .. } | Error::Target(_))
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("action").arg("to").required(true))]
pub struct DiffOptions {
    #[command(flatten)]
    source: SourceOptions,
    #[command(flatten)]
    pub(super) target: TargetOptions,
    #[command(flatten)]
    transform: Transform,
}

impl DiffOptions {
    pub(super) fn run(&self, target: &mut dyn Target, console: &mut Console<'_>) -> Result<Status> {
        let source = Api::source(&self.source, self.target.timeout)?.fetch(&mut Report::default())?;
        let mut source = self.transform.apply(source, &mut Report::default())?;
        take_cluster_id(&mut source);
        let mut found = sync::export(target)?;
        // Compare the cluster name only if somebody has chosen one for the source.
        let name = Key::named(Kind::GlobalParameter, "cluster_name");
        found.retain(|key, _| self.transform.includes(key) && (*key != name || source.contains_key(key)));
        let mut differences = 0;
        for line in diff::all(&source, &found) {
            console.print(&line);
            differences += 1;
        }
        console.note(&format!("{} objects in the source, {differences} differences", source.len()));
        Ok(if differences > 0 { Status::Warnings } else { Status::Ok })
    }
}
