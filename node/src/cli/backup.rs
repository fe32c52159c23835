//! `warren backup` and `warren messages`: connects [`warren_backup`] to a node.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use warren_backup::cli::{Command, Invocation, NodeOptions};
use warren_backup::{Link, METHOD, Reply, Request, S3Settings};
use warren_config::encoding;
use warren_config::files::Files;
use warren_management::{Code, Error};

use super::arguments::Globals;
use super::target::Target;
use crate::config::environment::{self, Environment};
use crate::config::{self, Origin, Overrides, Problem};
use crate::process::exit::Exit;

/// For one request. The longest is the import of all definitions.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long a tool may take to finish its page after a signal. One that waits for its pipe never does.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Without these keys a command could bypass a proxy, upload without its KMS key, or use another address or identity.
const BINDING_KEYS: [&str; 4] =
    ["backup.s3.proxy", "backup.s3.kms_key_id", "backup.s3.addressing_style", "backup.s3.instance_role"];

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
    fn s3_settings(&self) -> Result<S3Settings, Error> {
        load_s3_settings(&Overrides::default(), &Environment::new(&environment::process))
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

fn load_s3_settings(overrides: &Overrides, environment: &Environment<'_>) -> Result<S3Settings, Error> {
    let problems = match config::load(overrides, environment) {
        Ok(configuration) => return Ok(configuration.settings.backup.s3),
        Err(problems) => problems,
    };
    if let Some(key) = find_binding_key(overrides, environment, &problems) {
        let lines: Vec<String> = problems.iter().map(Problem::to_string).collect();
        let text = format!("the configuration does not load, so {key} cannot apply:\n{}", lines.join("\n"));
        return Err(Error::new(Code::Invalid, text));
    }

    // A restore must work on a machine whose configuration is broken, or is not readable for this user.
    complain!("Warning: the configuration does not load, so only the AWS_* variables apply");
    Ok(S3Settings::default())
}

/// One of the [`BINDING_KEYS`] that a broken configuration sets, or tries to set.
fn find_binding_key(
    overrides: &Overrides,
    environment: &Environment<'_>,
    problems: &[Problem],
) -> Option<&'static str> {
    let mut paths = Files::load(Path::new("/etc"), overrides, environment, &mut Vec::new()).paths;
    paths.extend(problems.iter().filter_map(|problem| match &problem.origin {
        Origin::Line(path, _) => Some(path.clone()),
        Origin::File(_) | Origin::Environment(_) => None,
    }));
    paths.dedup();

    // Search the text, because a line with a syntax error yields no key. The problem of a misspelt key names the right
    // one.
    let contents: Vec<Vec<u8>> = paths.iter().filter_map(|path| std::fs::read(path).ok()).collect();
    let texts: Vec<_> = contents.iter().filter_map(|bytes| encoding::to_string_lossy(bytes).ok()).collect();
    let text = texts.join("\n");
    BINDING_KEYS.into_iter().find(|key| {
        text.lines().any(|line| line.trim_start().starts_with(*key))
            || problems.iter().any(|problem| problem.text.contains(*key))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_configuration_fails_a_command_only_if_it_has_a_binding_key() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("warren.conf");
        let overrides = Overrides { config: Some(file.clone()), ..Overrides::default() };
        for (text, fails) in [
            ("backup.s3.proxy = htp:/proxy", true),
            ("backup.s3.proxy = $(UNSET)", true),
            ("\u{feff}backup.s3.kms_key_id = alias/backups\nheartbeat = soon", true),
            ("backup.s3.porxy = http://127.0.0.1:3128", true),
            ("backup.s3.kms_key_id = alias/backups\nheartbeat = soon", true),
            ("backup.s3.kms_key_id = alias/backups", false),
            ("# backup.s3.proxy = http://127.0.0.1:3128\nheartbeat = soon", false),
            ("backup.s3.endpoint = nowhere", false),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(load_s3_settings(&overrides, &Environment::new(&|_| None)).is_err(), fails, "{text}");
        }
    }
}
