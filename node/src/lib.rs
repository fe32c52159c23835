//! One program with many names. Its binaries only call [`main`], so that it is compiled once.
//!
//! | invocation | module |
//! |---|---|
//! | `warren server`, `rabbitmq-server` | `server` |
//! | `warren ctl`, `diagnostics`, `queues`, `upgrade`, `rabbitmqctl` and its family | `cli`; served by `admin` |
//! | `warren local-cluster` | `local_cluster` |
//! | `warren try` | `try_command` |
//! | `warren migrate`, `transfer` | [`warren_migrate`], through `cli::migrate` |
//! | `warren backup`, `messages` | [`warren_backup`], through `cli::backup` |
//! | `warren perf` | [`warren_perf`] |

#![allow(
    clippy::disallowed_methods,
    reason = "the configuration, the log and the command line belong to the real process"
)]

#[macro_use]
mod process;

mod admin;
mod boot;
mod cli;
mod config;
mod data_dir;
mod frontends;
mod local_cluster;
mod logging;
mod server;
mod try_command;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use warren_backup::cli::{Backup, Invocation, Messages};

use cli::Tool;
#[doc(hidden)]
pub use config::fuzzing;
use process::exit::Exit;
use process::{allocator, output, processor};

/// A message broker for RabbitMQ's clients.
#[derive(Parser)]
#[command(name = "warren", version, arg_required_else_help = true)]
struct Warren {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a node in the foreground
    Server(server::Options),
    /// Runs a cluster on this machine until Ctrl-C
    LocalCluster(local_cluster::Options),
    /// Runs a command with a temporary broker, and can drill it with faults
    Try(try_command::Options),
    /// Generates load on any broker
    #[command(subcommand)]
    Perf(warren_perf::Command),
    /// Moves definitions and messages from RabbitMQ
    #[command(subcommand)]
    Migrate(Box<warren_migrate::Command>),
    /// Drains federated queues into another cluster
    Transfer(Box<warren_migrate::TransferCommand>),
    /// Backs up and restores a cluster with its messages
    Backup(Box<Invocation<Backup>>),
    /// Exports, imports and salvages messages as JSON Lines
    Messages(Box<Invocation<Messages>>),
    /// Operates a running node
    #[command(disable_help_flag = true)]
    Ctl(Words),
    /// Inspects and checks a running node
    #[command(disable_help_flag = true)]
    Diagnostics(Words),
    /// Enables and disables built-in features
    #[command(disable_help_flag = true)]
    Plugins(Words),
    /// Operates quorum queues
    #[command(disable_help_flag = true)]
    Queues(Words),
    /// Follows another cluster as its warm standby, and takes over from it
    #[command(disable_help_flag = true)]
    Standby(Words),
    /// Operates streams
    #[command(disable_help_flag = true)]
    Streams(Words),
    /// Takes a node out of service for an upgrade
    #[command(disable_help_flag = true)]
    Upgrade(Words),
}

/// Everything that follows, whatever it looks like: these tools have rules of their own.
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
struct Words {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

fn parser() -> clap::Command {
    cli::examples::add(Warren::command(), "warren")
}

/// Runs the command that the name and the arguments of the process select.
pub fn main() -> ExitCode {
    allocator::release_large_at_once();
    if let Some(feature) = processor::missing() {
        complain!(
            "Error: this binary needs a processor with {feature}; build it on this machine without .cargo/config.toml"
        );
        return Exit::Software.into();
    }
    #[cfg(feature = "failpoints")]
    warren_raft::failpoint::set_from_environment();
    run().into()
}

fn run() -> Exit {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let program = arguments.first().map(|program| Path::new(program).file_name().unwrap_or_default().to_owned());
    let program = program.unwrap_or_default().to_string_lossy().into_owned();
    if let Some(tool) = Tool::from_program(&program) {
        return tool_with(tool, arguments.drain(1..));
    }
    if program == "rabbitmq-server" {
        arguments.insert(1, "server".into());
    }
    if arguments.get(1).is_some_and(|word| word == "server") {
        server::detach::accept_erlang_flag(&mut arguments);
    }
    // Only a tool itself knows its commands: `help ctl` becomes `ctl help`.
    if matches!(&arguments[..], [_, help, tool, ..] if help == "help" && tool.to_str().and_then(Tool::from_subcommand).is_some())
    {
        arguments.swap(1, 2);
    }
    // The tools parse their own arguments. Dispatching here saves the time of building clap's parser.
    let tool = arguments.get(1).and_then(|word| word.to_str()).and_then(Tool::from_subcommand);
    if let Some(tool) = tool {
        return tool_with(tool, arguments.drain(2..));
    }
    match parser().try_get_matches_from(&arguments).and_then(|matches| Warren::from_arg_matches(&matches)) {
        Ok(warren) => match warren.command {
            Command::LocalCluster(options) => local_cluster::run(options),
            Command::Try(options) => std::process::exit(try_command::run(&options).into()),
            Command::Server(options) => server::run(options),
            Command::Perf(command) => print_report(command.run()),
            Command::Migrate(command) => cli::migrate::run(&command),
            Command::Transfer(command) => cli::migrate::transfer(&command),
            Command::Backup(invocation) => cli::backup::run(&*invocation),
            Command::Messages(invocation) => cli::backup::run(&*invocation),
            Command::Ctl(Words { words }) => cli::run(Tool::Ctl, words),
            Command::Diagnostics(Words { words }) => cli::run(Tool::Diagnostics, words),
            Command::Plugins(Words { words }) => cli::run(Tool::Plugins, words),
            Command::Queues(Words { words }) => cli::run(Tool::Queues, words),
            Command::Standby(Words { words }) => cli::run(Tool::Standby, words),
            Command::Streams(Words { words }) => cli::run(Tool::Streams, words),
            Command::Upgrade(Words { words }) => cli::run(Tool::Upgrade, words),
        },
        Err(error) => print_parser_error(&error, &arguments),
    }
}

/// The parser does not know the tools' commands, so it would suggest `warren streams` for `warren status`.
fn print_parser_error(error: &clap::Error, arguments: &[OsString]) -> Exit {
    if error.kind() == clap::error::ErrorKind::InvalidSubcommand
        && let Some(word) = arguments.iter().skip(1).find(|word| *word != "help").and_then(|word| word.to_str())
        && let Some(meant) = cli::suggestion::without_tool(word, &parser())
    {
        complain!("Command '{word}' not found. Did you mean '{meant}'?");
        complain!("`warren help` lists the commands.");
        return Exit::Usage;
    }
    let _ = error.print();
    if error.use_stderr() { Exit::Usage } else { Exit::Ok }
}

fn print_report(result: Result<warren_perf::Report, warren_perf::Error>) -> Exit {
    match result {
        Ok(report) => {
            output::print(&report.output);
            if report.failed { Exit::Unavailable } else { Exit::Ok }
        }
        Err(error) => {
            complain!("Error: {error}");
            match error {
                warren_perf::Error::Usage(_) => Exit::Usage,
                warren_perf::Error::Io(_) => Exit::Unavailable,
            }
        }
    }
}

fn tool_with(tool: Tool, words: impl Iterator<Item = OsString>) -> Exit {
    let mut read = Vec::new();
    for word in words {
        match word.into_string() {
            Ok(word) => read.push(word),
            Err(word) => {
                complain!("Error (argument validation): `{}` is not UTF-8", word.to_string_lossy());
                return Exit::Usage;
            }
        }
    }
    cli::run(tool, read)
}
