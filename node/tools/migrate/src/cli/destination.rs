//! Where definitions and the report go: what `mnesia` and `definitions` have in common.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Console;
use crate::definitions::{Definitions, Key, Kind, diff, document, normalize, obfuscate};
use crate::error::{Error, Result, Status};
use crate::progress::{self, Progress};
use crate::report::Report;
use crate::sync::{self, OnConflict, Placement, Plan};
use crate::{Target, file};

/// The Warren node to import into, and how to reach it.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Target")]
pub struct TargetOptions {
    /// A running Warren node, named as for `warren ctl -n`, or its HTTP API as a URL like that of --from
    #[arg(long, visible_alias = "import", value_name = "NODE")]
    pub to: Option<String>,
    /// The node's peer address, if its name does not lead there
    #[arg(long, value_name = "HOST:PORT", requires = "to")]
    pub address: Option<String>,
    /// Warren's data directory, with the node's admin socket
    #[arg(long, value_name = "DIR", requires = "to")]
    pub data_dir: Option<PathBuf>,
    /// A file with the Warren cluster's secret
    #[arg(long, value_name = "FILE", requires = "to")]
    pub cookie_file: Option<PathBuf>,
    /// Reads the password of a --to URL from a file
    #[arg(long, value_name = "FILE", requires = "to")]
    pub to_password_file: Option<PathBuf>,
    /// Trusts these PEM certificates for a --to URL
    #[arg(long, value_name = "FILE", requires = "to")]
    pub to_ca_file: Option<PathBuf>,
    /// Time limit for each request to the source or the target
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = seconds)]
    pub timeout: Duration,
}

impl TargetOptions {
    /// `--to` if it is a URL. No node name has a slash.
    pub(crate) fn url(&self) -> Option<&str> {
        self.to.as_deref().filter(|to| to.contains('/'))
    }
}

/// The text is no number of seconds, or out of range.
#[derive(Debug, thiserror::Error)]
#[error("expected 0.001 to 86400 seconds")]
pub struct InvalidSeconds;

pub fn seconds(text: &str) -> Result<Duration, InvalidSeconds> {
    let seconds = text.parse().ok().filter(|seconds| (0.001..=86_400.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or(InvalidSeconds)
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Output")]
#[command(group = clap::ArgGroup::new("action").args(["dry_run", "out", "to"]).required(true).multiple(true))]
pub struct Destination {
    /// Changes nothing; with --to, lists what would be written
    #[arg(long)]
    dry_run: bool,
    /// Writes a definitions file; - is standard output
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["dry_run", "to", "address", "data_dir", "cookie_file", "on_conflict"])]
    pub out: Option<PathBuf>,
    /// Replaces names and removes credentials in --out
    #[arg(long, conflicts_with_all = ["to", "dry_run"])]
    obfuscate: bool,
    /// Keeps the source's internal_cluster_id in --out
    #[arg(long, conflicts_with_all = ["to", "dry_run", "obfuscate"])]
    keep_cluster_id: bool,
    /// Writes the report as JSON
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Progress lines on standard error
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    pub progress: progress::Format,
    #[command(flatten)]
    pub target: TargetOptions,
    /// What to do if the target has an object in another form
    #[arg(long, value_name = "ACTION", default_value = "refuse", requires = "to")]
    pub on_conflict: OnConflict,
}

/// Removes the source's cluster id, which means nothing to another cluster.
pub fn take_cluster_id(definitions: &mut Definitions) -> Option<String> {
    let parameter = definitions.remove(&Key::named(Kind::GlobalParameter, normalize::CLUSTER_ID))?;
    parameter["value"].as_str().map(str::to_owned)
}

impl Destination {
    /// Runs `work`, and prints and saves its report even if it fails. Returns the exit status.
    pub(super) fn reported(
        &self,
        console: &mut Console<'_>,
        work: impl FnOnce(&mut Console<'_>, &mut Report) -> Result<()>,
    ) -> Result<Status> {
        if self.report.is_some() && self.report == self.out {
            return Err(Error::usage("--report", "names the same file as --out"));
        }
        let mut report = Report::default();
        report.progress = Progress::new(self.progress);
        let result = work(console, &mut report);
        report.error = result.as_ref().err().map(Error::to_string);
        report.warnings.iter().for_each(|warning| console.note(&format!("Warning: {warning}")));
        if report.omitted_warnings > 0 {
            console.note(&format!("Warning: {} more warnings are not shown", report.omitted_warnings));
        }
        report.summary().iter().for_each(|line| console.note(line));
        let saved = self.report.as_ref().map_or(Ok(()), |path| {
            write(path, console, |out| {
                serde_json::to_writer_pretty(&mut *out, &report)?;
                writeln!(out)
            })
        });
        let incomplete = report.import.is_some_and(|stats| stats.not_imported > 0);
        result.and(saved).map(|()| if incomplete || report.warning_count() > 0 { Status::Warnings } else { Status::Ok })
    }

    pub(super) fn deliver(
        &self,
        mut definitions: Definitions,
        placement: &Placement,
        target: &mut dyn Target,
        console: &mut Console<'_>,
        report: &mut Report,
    ) -> Result<()> {
        if !self.keep_cluster_id {
            take_cluster_id(&mut definitions);
        }
        console.note(&format!("Read {} objects from {}", definitions.len(), report.source));
        if let Some(path) = &self.out {
            let definitions = if self.obfuscate { obfuscate(definitions)? } else { definitions };
            report.progress.start("writing", Some(definitions.len()));
            let objects = definitions.iter().inspect(|_| report.progress.advance(1));
            return write(path, console, |out| document::write(objects, out));
        }
        if self.target.to.is_none() {
            return Ok(());
        }
        if self.target.url().is_some() && !placement.is_empty() {
            return Err(Error::usage("--to", "must be a node name to place queues on other nodes"));
        }
        let before = sync::export(target)?;
        let plan = Plan::new(&definitions, &before, self.on_conflict, |_, _| false, report)?;
        if self.dry_run {
            plan.lines().for_each(|line| console.print(&line));
            return Ok(());
        }
        let imported = sync::import(&plan, placement, target, report)?;
        diff::unmatched(&definitions, &imported.target).for_each(|line| console.print(&line));
        if imported.rejected > 0 { Err(Error::Rejected(imported.rejected)) } else { Ok(()) }
    }
}

/// Writes a file, or standard output for `-`.
pub fn write(
    path: &Path,
    console: &mut Console<'_>,
    content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<()> {
    if path == Path::new("-") {
        file::buffered(console.out, content).map_err(|source| Error::Write { path: path.into(), source })
    } else {
        file::write(path, content)
    }
}
