//! `warren server`: its options, and the process around a node's [`boot`], [`serving`] and [`stop`].

pub mod app;
mod boot;
mod changed_defaults;
pub mod check;
pub mod detach;
pub mod exposure;
mod http;
mod leaving;
pub mod listeners;
mod notify;
pub mod readiness;
mod running_node;
mod serving;
mod stop;
mod subscriber_readers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use warren_management::{App, Transition};

use self::stop::restart;
use crate::config::environment::{self, Environment};
use crate::config::{self, Configuration, Overrides};
use crate::data_dir::DataDir;
use crate::logging::{self, LogFile};
use crate::process::exit::Exit;

/// Runs a node in the foreground.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Configuration file, in rabbitmq.conf syntax
    #[arg(long)]
    config: Option<PathBuf>,
    /// Data directory; each node has a subdirectory in it
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Name of the node: name@host
    #[arg(long, short = 'n')]
    node: Option<String>,
    /// Allows long host names
    #[arg(long, short = 'l')]
    longnames: bool,
    /// Recreates a lost feature_flags.json from these comma-separated flags
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    recreate_feature_flags: Option<Vec<String>>,
    /// Runs in the background and logs to a file; also written -detached
    #[arg(long)]
    detached: bool,
    /// Only checks the configuration, secrets and definitions, and prints JSON
    #[arg(long)]
    check: bool,
    /// Marks the process that `--detached` started.
    #[arg(long, hide = true)]
    background: bool,
    /// Start scripts say `rabbitmq-server start`.
    #[arg(hide = true, value_parser = ["start"], value_name = "start")]
    _verb: Option<String>,
    #[cfg(feature = "unsafe-test")]
    #[command(flatten)]
    defects: Switches,
}

/// Switches that break a guarantee on purpose, to show that the checkers notice.
#[cfg(feature = "unsafe-test")]
#[derive(Args, Clone, Copy, Debug)]
struct Switches {
    /// Tests only: logs are written and not synced
    #[arg(long)]
    unsafe_no_fsync: bool,
    /// Tests only: leaders confirm messages that they have appended
    #[arg(long)]
    unsafe_confirm_on_append: bool,
    /// Tests only: terms and votes are not written
    #[arg(long)]
    unsafe_skip_hardstate: bool,
    /// Tests only: linearizable reads of registers are answered from local state
    #[arg(long)]
    unsafe_local_reads: bool,
    /// Tests only: the legacy metadata store takes writes without a majority
    #[arg(long)]
    unsafe_minority_writes: bool,
}

#[cfg(feature = "unsafe-test")]
impl Switches {
    /// Injects the defect of each switch that is on, and logs a warning for it.
    fn inject(self) {
        use warren_broker::defect::Defect;

        let switches = [
            (self.unsafe_no_fsync, Defect::NoFsync, "logs are not synced: a power cut loses confirmed messages"),
            (
                self.unsafe_confirm_on_append,
                Defect::ConfirmOnAppend,
                "messages are confirmed before a majority has them",
            ),
            (
                self.unsafe_skip_hardstate,
                Defect::SkipHardState,
                "terms and votes are not written: two leaders may be elected",
            ),
            (self.unsafe_local_reads, Defect::LocalReads, "linearizable reads may be stale"),
            (self.unsafe_minority_writes, Defect::LegacyMinorityWrites, "a partition makes the legacy tables diverge"),
        ];
        for (is_on, defect, warning) in switches {
            if is_on {
                defect.inject_in_process();
                tracing::warn!("UNSAFE, for tests only: {warning}");
            }
        }
    }
}

/// Runs a node until it is stopped.
pub fn run(options: Options) -> Exit {
    std::sync::LazyLock::force(&app::INSTALLED);
    let overrides = Overrides {
        config: options.config,
        data_dir: options.data_dir,
        node: options.node,
        long_names: options.longnames,
        recreate_flags: options.recreate_feature_flags,
    };
    let mut configuration = match config::load(&overrides, &Environment::new(&environment::process)) {
        Ok(configuration) => configuration,
        Err(problems) => {
            for problem in &problems {
                complain!("Configuration error: {problem}");
            }
            return Exit::Config;
        }
    };

    if options.check {
        return crate::cli::block_on(check::run(&configuration));
    }
    if options.detached || options.background {
        detach::log_to_file(&mut configuration.settings.log);
    }
    if options.background {
        detach::leave_session();
    }

    let exit = match Server::prepare(configuration) {
        Ok(server) if options.detached => server.detach(),
        Ok(server) => {
            #[cfg(feature = "unsafe-test")]
            options.defects.inject();
            server.run()
        }
        Err(error) => {
            complain!("Error: {error}");
            error.exit()
        }
    };
    logging::flush();
    exit
}

/// A node whose data directory is locked and whose log is open.
struct Server {
    configuration: Configuration,
    data: DataDir,
    secret: String,
    log_file: Option<LogFile>,
}

impl Server {
    /// Leaves the node to a process in the background. What stops a start early has been reported to the caller by now.
    fn detach(self) -> Exit {
        let peer = &self.configuration.settings.peer;
        let ip = exposure::peer_ip(&self.configuration).unwrap_or(std::net::Ipv4Addr::LOCALHOST.into());
        let address = SocketAddr::new(ip, peer.port);
        self.data.close();
        match detach::spawn() {
            Ok(mut node) => {
                if !detach::await_port(&mut node, address) {
                    complain!("Warning: the node does not listen on {address}; see its log");
                }
                Exit::Ok
            }
            Err(error) => {
                complain!("Error: failed to start the node in the background: {error}");
                Exit::Software
            }
        }
    }

    fn run(self) -> Exit {
        raise_file_limit();
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        if let Some(cores) = self.configuration.settings.cpu_cores {
            warren_env::blocking::set_cores(cores);
            builder.worker_threads(cores);
        }
        warren_env::tick::start();
        let runtime = match builder.enable_all().thread_name("warren").build() {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::error!(%error, "failed to start the async runtime");
                return Exit::Software;
            }
        };

        let outcome = runtime.block_on(self.serve());
        // The timeout keeps a stuck task from delaying the exit.
        runtime.shutdown_timeout(Duration::from_millis(500));

        let exit = match outcome {
            Ok(Transition::Exit) => Exit::Ok,
            Ok(Transition::Restart(app)) => restart(Path::new(app::RUNNING), app),
            Ok(Transition::Upgrade) => restart(&app::INSTALLED, App::Started),
            Err(error) => {
                tracing::error!("{error}");
                if !logging::prints_errors(&self.configuration.settings.log) {
                    complain!("Error: {error}");
                }
                error.exit()
            }
        };
        self.data.close();
        exit
    }
}

/// Each connection and each database file needs a descriptor.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}
