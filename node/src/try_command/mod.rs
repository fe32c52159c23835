//! `warren try`: a [temporary cluster](cluster) for one [command], or for a [drill] of that command under faults.
//!
//! The nodes are those of `local-cluster`. A [janitor] process removes whatever the run leaves, however it ends.

mod addresses;
mod cluster;
mod command;
mod configuration;
mod drill;
mod janitor;
mod job;
mod links;
mod signals;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;

use crate::local_cluster::{self, MAX_NODES, Ports};
use crate::process::exit::Exit;
use cluster::Cluster;
use drill::Fault;
use signals::Signals;

/// The nodes of a drill, at least: a majority must be left while one is away.
const DRILL_NODES: u16 = 3;

/// Runs a command with a temporary broker.
#[derive(clap::Args, Clone, Debug)]
#[command(
    after_help = "The command gets the broker's address in AMQP_URL. Without a command, the addresses are printed \
                        as one line\nof JSON, and the broker runs until standard input closes."
)]
pub struct Options {
    /// Number of nodes [default: 1, or 3 with --faults]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=MAX_NODES))]
    nodes: Option<u16>,
    /// Imports these definitions before the command starts
    #[arg(long, value_name = "FILE")]
    definitions: Option<PathBuf>,
    /// Configuration of the nodes, in rabbitmq.conf syntax
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also starts the shovels and federation links that connect to other brokers, and take their messages
    #[arg(long)]
    remote_links: bool,
    /// Listens on 5672 and the other default ports, instead of free ones
    #[arg(long)]
    default_ports: bool,
    /// Keeps the nodes' data and logs
    #[arg(long)]
    keep: bool,
    /// Drills the command with all faults, or with those of a comma-separated list
    #[arg(long, value_name = "LIST", num_args = 0..=1, value_delimiter = ',', requires = "command")]
    faults: Option<Vec<Fault>>,
    /// Seconds that the drill waits for a recovery, and for the first connection if more than 60
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "faults")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    timeout: u16,
    /// Prints the drill's report as JSON
    #[arg(long, requires = "faults")]
    json: bool,
    /// Marks the process that cleans up after the run in this directory.
    #[arg(long, hide = true)]
    janitor: Option<PathBuf>,
    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("--faults needs at least {DRILL_NODES} nodes")]
    TooFewNodes,
    #[error("cannot read {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, io::Error),
    #[error("invalid configuration:\n{}", .0.join("\n"))]
    Configuration(Vec<String>),
    #[error("cannot import {}:\n{}", .0.display(), .1)]
    Definitions(PathBuf, String),
    #[error("cannot listen on port {0}: {1}. Without --default-ports, the broker takes free ports")]
    Port(u16, io::Error),
    #[error("cannot create {}: {}", .0.display(), .1)]
    Directory(PathBuf, io::Error),
    #[error("the node {name} has failed ({status}); its log ends with:\n{tail}")]
    NodeFailed { name: String, status: ExitStatus, tail: String },
    #[error("the node {node} did not carry out `{command}`: {reason}")]
    Refused { node: String, command: &'static str, reason: String },
    #[error("cannot run `{}`: {}", .0.to_string_lossy(), .1)]
    Command(OsString, io::Error),
    #[error(
        "the program did not connect within {} s. It must take the broker's address from AMQP_URL, or from the \
         variable of its protocol. If it has localhost:5672 built in, add --default-ports",
        .0.as_secs()
    )]
    NeverConnected(Duration),
    #[error(
        "the program ended ({0}) before a fault could begin. A drill needs a program that connects to AMQP_URL, or \
         to localhost:5672 with --default-ports, and keeps running"
    )]
    EndedEarly(ExitStatus),
    #[error(
        "no fault could be judged. A drill needs a program that keeps running, and that consumes or publishes every \
         few seconds. The report says what each fault lacked"
    )]
    NothingJudged,
    #[error("interrupted by signal {}", .0.as_raw())]
    Interrupted(Signal),
    #[error(transparent)]
    Nodes(#[from] local_cluster::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// The exit status. Those for a command that cannot be run are a shell's.
    fn status(&self) -> u8 {
        match self {
            Error::TooFewNodes => Exit::Usage as u8,
            Error::Unreadable(..) | Error::Definitions(..) => Exit::Data as u8,
            Error::Configuration(_) => Exit::Config as u8,
            Error::Command(_, error) if error.kind() == io::ErrorKind::NotFound => 127,
            Error::Command(..) => 126,
            Error::Interrupted(signal) => signals::exit_status(signal.as_raw()),
            _ => Exit::Unavailable as u8,
        }
    }
}

impl Options {
    fn node_count(&self) -> Result<u16, Error> {
        match (self.nodes, &self.faults) {
            (Some(..DRILL_NODES), Some(_)) => Err(Error::TooFewNodes),
            (Some(count), _) => Ok(count),
            (None, Some(_)) => Ok(DRILL_NODES),
            (None, None) => Ok(1),
        }
    }

    fn ports(&self) -> Ports {
        if self.default_ports { Ports::Standard } else { Ports::Free }
    }
}

/// Runs until the command has ended and all is cleaned up. Returns the exit status.
pub fn run(options: &Options) -> u8 {
    // All children are started from this thread, and its runtime only waits.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Error::Io).and_then(|runtime| runtime.block_on(run_until_end(options))).unwrap_or_else(|error| {
        complain!("Error: {error}");
        error.status()
    })
}

async fn run_until_end(options: &Options) -> Result<u8, Error> {
    let mut signals = Signals::new()?;
    if let Some(directory) = &options.janitor {
        janitor::work(directory, options.keep);
        return Ok(0);
    }

    let mut cluster = tokio::select! {
        started = Cluster::start(options) => started?,
        received = signals.arrival() => return Ok(signals::exit_status(received.signal.as_raw())),
    };
    // The start ends with an import that blocks. A Ctrl-C during it would never reach the command.
    if let Some(received) = signals.peek() {
        return Ok(signals::exit_status(received.signal.as_raw()));
    }

    let status = match (&options.faults, options.command.is_empty()) {
        (Some(faults), _) => Ok(drill::run(&mut cluster, options, faults, &mut signals).await),
        (None, false) => command::run(&mut cluster, &options.command, &mut signals).await,
        (None, true) => command::serve_until_input_closes(&mut cluster, &mut signals).await,
    };

    // Data that is thrown away needs no orderly stop, which would wait for idle clients. Its nodes are just killed.
    if options.keep {
        tokio::select! {
            () = cluster.stop() => {}
            _ = signals.arrival() => {}
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn parse(line: &str) -> Result<Options, clap::Error> {
        let matches = crate::parser().try_get_matches_from(["warren", "try"].into_iter().chain(line.split(' ')))?;
        Options::from_arg_matches(matches.subcommand_matches("try").unwrap())
    }

    #[test]
    fn faults_take_an_optional_list_and_leave_the_command_its_own_options() {
        let all = parse("--faults -- worker --json").unwrap();
        assert_eq!((all.node_count().unwrap(), all.json, all.command.len()), (3, false, 2));
        assert_eq!(all.faults, Some(Vec::new()));
        assert_eq!(parse("--faults kill,close -- worker").unwrap().faults, Some(vec![Fault::Kill, Fault::Close]));
        assert_eq!(parse("-- pytest").unwrap().node_count().unwrap(), 1);
    }

    #[test]
    fn options_that_could_have_no_effect_are_refused() {
        for line in ["--faults", "--json -- worker", "--timeout 5 -- worker", "--faults flood -- worker"] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert!(matches!(parse("--nodes 2 --faults -- worker").unwrap().node_count(), Err(Error::TooFewNodes)));
    }
}
