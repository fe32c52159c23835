//! The command line for operators: `warren ctl`, `diagnostics`, `queues`, `upgrade`, and the same under rabbitmqctl's
//! names.
//!
//! Each command is a row in [`commands`]. [`validation`] checks a command line against the row and makes a [`Call`].
//! Most calls send one request ([`requests`]) and print the reply ([`printing`], [`failures`]). The other commands are
//! in [`client_side`].

mod alarms;
pub mod backup;
mod client_side;
pub(crate) mod commands;
mod connectivity;
mod consumer_watch;
mod definitions;
mod document;
mod dry_run;
mod error;
mod eval;
pub mod examples;
mod exit_watch;
mod failures;
mod format;
mod hidden_input;
mod input;
mod jobs;
mod limits;
mod meanings;
mod metadata;
pub mod migrate;
mod offline;
mod plugins;
mod printing;
#[cfg(test)]
mod reference;
mod relocation;
mod report;
mod requests;
mod rolling_restart;
mod secrets;
pub mod suggestion;
pub mod target;
mod usage;
mod validation;

use std::time::Duration;

use serde_json::{Map, Value};
pub use warren_arguments::Tool;
use warren_arguments::{self as arguments, Globals};

use crate::process::exit::Exit;
use crate::process::output::print;
use commands::{Command, Flow, Kind};
use target::Target;
use validation::{REQUIRED, Refused};

/// Time for commands without a limit of their own.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A command with its arguments.
struct Call {
    /// The tool that was called. Several tools may have the command.
    tool: Tool,
    command: &'static Command,
    globals: Globals,
    /// Arguments and options by name.
    args: Map<String, Value>,
    columns: Vec<String>,
    timeout: Duration,
    target: Target,
}

/// Runs a tool with the words after its name.
pub fn run(tool: Tool, words: impl IntoIterator<Item = String>) -> Exit {
    // Other tools have `-e` for `--if-empty`.
    let expand =
        |word: String| if tool == Tool::Plugins && word == "-e" { "--implicitly-enabled".into() } else { word };
    let words = words.into_iter().map(expand);
    let arguments = match arguments::parse(words) {
        Ok(arguments) => arguments,
        Err(error) => return usage::wrong(tool, None, &error.to_string()),
    };
    let Some(name) = arguments.command.clone() else {
        return usage::tool(tool, arguments.globals.help);
    };
    let Some(command) = commands::find(tool, &name) else {
        return usage::unknown(tool, &name);
    };
    if arguments.globals.help {
        say!("{}", usage::command(tool, command));
        return Exit::Ok;
    }
    match Call::new(tool, command, arguments) {
        Ok(call) if call.globals.validate => call.validate(),
        Ok(call) if relocation::handles(&call) => block_on(relocation::run(&call)),
        Ok(call) if call.globals.dry_run => call.rehearse(),
        Ok(call) => call.run(),
        Err(Refused::Usage(error)) => usage::wrong(tool, Some(command), &error.to_string()),
        Err(Refused::Data(why)) => {
            complain!("Error:\n{why}");
            Exit::Data
        }
    }
}

impl Call {
    fn run(mut self) -> Exit {
        match self.command.kind {
            Kind::Deprecated(notice) => {
                say!("{notice}");
                return Exit::Ok;
            }
            Kind::Refused(why) => {
                complain!("Error:\n{why}");
                return Exit::Unavailable;
            }
            Kind::NotOffered => {
                complain!("Error:\nthis command is not available in Warren");
                return Exit::Usage;
            }
            Kind::Own(commands::Own::Help) => return usage::help(self.tool, self.text("command")),
            Kind::Own(commands::Own::Autocomplete) => {
                print(&usage::beginning(self.tool, self.text("prefix")));
                return Exit::Ok;
            }
            _ => {}
        }
        if let Err(exit) = self.read_password() {
            return exit;
        }
        self.banner();
        block_on(async {
            match (self.command.kind, self.command.flow) {
                (Kind::Own(own), _) => client_side::run(&self, own).await,
                (_, Flow::Metadata) => metadata::run(&self).await,
                (_, Flow::Convert) => self.convert().await,
                (_, Flow::Promote) => self.promote().await,
                _ => self.ask().await,
            }
        })
    }

    fn text(&self, name: &str) -> &str {
        self.args.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    fn flag(&self, name: &str) -> bool {
        self.args.get(name).and_then(Value::as_bool).unwrap_or_default()
    }
}

/// Runs a command's asynchronous work on this thread.
pub fn block_on(work: impl Future<Output = Exit>) -> Exit {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => {
            complain!("Error:\n{error}");
            Exit::Software
        }
    }
}
