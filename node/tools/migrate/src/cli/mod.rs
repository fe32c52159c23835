//! The command line. Results go to standard output; warnings, counts and progress to standard error.

mod console;
mod definitions;
mod destination;
mod mnesia;

use std::sync::mpsc::Receiver;

pub use console::Console;
pub use destination::{TargetOptions, seconds, take_cluster_id};

use crate::Target;
use crate::error::{Result, Status};
use crate::http_target::HttpTarget;

/// The subcommands of `warren migrate`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Reads definitions from the data directory of a stopped RabbitMQ 3.8-3.13 node
    Mnesia(mnesia::Options),
    /// Copies definitions from a running RabbitMQ, once or continuously
    Definitions(definitions::Options),
    /// Compares the definitions of a running RabbitMQ with Warren's
    Diff(definitions::DiffOptions),
    /// Moves definitions and messages from a running RabbitMQ, step by step
    Cutover(crate::cutover::CutoverOptions),
}

impl Command {
    /// How to reach the target.
    pub fn target(&self) -> &TargetOptions {
        match self {
            Command::Mnesia(options) => &options.destination.target,
            Command::Definitions(options) => &options.destination.target,
            Command::Diff(options) => &options.target,
            Command::Cutover(options) => &options.target,
        }
    }

    /// Whether the command polls, and is told of signals through `stop`.
    pub fn follows(&self) -> bool {
        matches!(self, Command::Definitions(options) if options.follow) || matches!(self, Command::Cutover(_))
    }

    /// Runs the command and returns its exit status. `target` is used only with `--to NODE`. A message on `stop` ends
    /// `--follow` after the current poll.
    pub fn run(&self, target: &mut dyn Target, stop: &Receiver<()>, console: &mut Console<'_>) -> Status {
        self.try_run(target, stop, console).unwrap_or_else(|error| {
            console.note(&format!("Error: {error}"));
            error.status()
        })
    }

    fn try_run(&self, target: &mut dyn Target, stop: &Receiver<()>, console: &mut Console<'_>) -> Result<Status> {
        // Validate the `--to` URL here, because clap would print the value, with any password in it.
        let mut http = HttpTarget::new(self.target())?;
        let target: &mut dyn Target = match &mut http {
            Some(http) => http,
            None => target,
        };
        match self {
            Command::Mnesia(options) => {
                options.check_outputs()?;
                options.destination.reported(console, |console, report| options.run(target, console, report))
            }
            Command::Definitions(options) if options.follow => {
                options.follow(target, stop, console).map(|()| Status::Ok)
            }
            Command::Definitions(options) => {
                options.destination.reported(console, |console, report| options.run(target, console, report))
            }
            Command::Diff(options) => options.run(target, console),
            Command::Cutover(options) => options.run(target, stop, console),
        }
    }
}

/// The text lacks `=`, or a name on one side of it.
#[derive(Debug, thiserror::Error)]
#[error("expected OLD=NEW")]
pub struct InvalidMapping;

/// Parses `OLD=NEW`.
pub fn mapping(text: &str) -> Result<(String, String), InvalidMapping> {
    let names = text.split_once('=').filter(|(old, new)| !old.is_empty() && !new.is_empty());
    names.map(|(old, new)| (old.to_owned(), new.to_owned())).ok_or(InvalidMapping)
}
