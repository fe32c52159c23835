//! `warren backup` and `warren messages`: connects [`warren_backup`] to a node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use warren_backup::cli::{Command, Invocation, NodeOptions};
use warren_backup::{Link, METHOD, Reply, Request, S3Settings};
use warren_management::{Code, Error};

use super::arguments::Globals;
use super::target::Target;
use crate::config::environment::{self, Environment};
use crate::config::{self, Overrides};
use crate::process::exit::Exit;

/// For one request. The longest is the import of all definitions.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long a tool may take to finish its page after a signal. One that waits for its pipe never does.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

struct Remote {
    runtime: Runtime,
    target: Target,
    /// The exit status for the signal that has come.
    signalled: Arc<OnceLock<i32>>,
}

/// Runs a subcommand.
pub fn run(invocation: &Invocation<impl Command>) -> Exit {
    let signalled = Arc::new(OnceLock::new());
    match Remote::new(&invocation.node, Arc::clone(&signalled)).and_then(|link| Ok(invocation.run(&link)?)) {
        Ok(0) => Exit::Ok,
        Ok(_) => Exit::Warnings,
        Err(error) => {
            complain!("Error: {error}");
            if let Some(status) = signalled.get() {
                std::process::exit(*status);
            }
            error.code.into()
        }
    }
}

impl Remote {
    fn new(options: &NodeOptions, signalled: Arc<OnceLock<i32>>) -> Result<Self, Error> {
        let globals = Globals {
            node: options.node.clone(),
            address: options.address.clone(),
            data_dir: options.data_dir.clone(),
            secret_file: options.cookie_file.clone(),
            ..Globals::default()
        };
        let target = Target::new(&globals, &Environment::new(&environment::process));
        let target = target.map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().map_err(Error::internal)?;
        let remote = Remote { runtime, target, signalled };
        remote.catch_signals().map_err(Error::internal)?;
        Ok(remote)
    }

    /// Lets the tool clean up and say how far it came. A second signal ends it at once.
    fn catch_signals(&self) -> std::io::Result<()> {
        let _context = self.runtime.enter();
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let mut signals = signal(kind)?;
            let signalled = Arc::clone(&self.signalled);
            self.runtime.spawn(async move {
                if signals.recv().await.is_some() {
                    let status = *signalled.get_or_init(|| 128 + kind.as_raw_value());
                    let _ = tokio::time::timeout(STOP_TIMEOUT, signals.recv()).await;
                    std::process::exit(status);
                }
            });
        }
        Ok(())
    }
}

impl Link for Remote {
    fn s3_settings(&self) -> S3Settings {
        match config::load(&Overrides::default(), &Environment::new(&environment::process)) {
            Ok(configuration) => configuration.settings.backup.s3,
            // A restore must work on a machine whose configuration is broken, or is not readable for this user.
            Err(_) => {
                complain!("Warning: the configuration does not load, so only the AWS_* variables apply");
                S3Settings::default()
            }
        }
    }

    fn is_interrupted(&self) -> bool {
        self.signalled.get().is_some()
    }

    fn is_stdout_closed(&self) -> bool {
        crate::process::closed_stdout::was_closed()
    }

    fn call(&self, mut request: Request) -> Result<Reply, Error> {
        request.node = Some(self.target.node.to_string());
        let call = async { self.target.start(METHOD, request.encode(), TIMEOUT).await?.one().await };
        Reply::decode(self.runtime.block_on(call))
    }
}
