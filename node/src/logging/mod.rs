//! The node's log and audit file: which outputs there are, and what each takes.

mod audit;
mod file;
mod line;
mod output;
pub mod rotation;
mod spool;
mod syslog;
mod throttle;

use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry, reload};
use warren_broker::{Broker, log_exchange};
use warren_management::history::AuditSink;

use self::audit::AuditFile;
pub use self::file::LogFile;
pub use self::output::muted;
use self::output::{Destination, ExchangeBacklog, Output, OutputLayer, WriteLine};
use self::spool::Spool;
use crate::config::settings::{Log, LogLevel, LogOutput};

/// What each category of RabbitMQ's is called here: the crates' module paths.
const CATEGORIES: &[(&str, &[&str])] = &[
    ("connection", &["warren_amqp091::connection", "warren_net::listener", "warren_net::dispatch"]),
    ("channel", &["warren_amqp091::channel"]),
    (
        "queue",
        &[
            "warren_queue_host::evictions",
            "warren_queue_host::mqtt",
            "warren_queue_host::queue",
            "warren_queue_host::stream::machine",
            "warren_broker::queue",
            "warren_queues",
            "warren_replication::queue_supervisor",
        ],
    ),
    ("federation", &["warren_shovel"]),
    ("ra", &["warren_raft"]),
    ("user", &["warren_broker::access"]),
    ("default", &["warren"]),
];

/// The umask alone decides who reads a new log file.
const LOG_MODE: u32 = 0o666;
/// The audit file names users and their hosts, so only the node's user and group read it.
const AUDIT_MODE: u32 = 0o640;

/// How long the end of the process waits for each output.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The outputs of the process, once logging was started.
struct Outputs {
    settings: Log,
    logs: Vec<Arc<Output>>,
    filters: Vec<reload::Handle<Targets, Registry>>,
    spools: Vec<(&'static str, Arc<Spool>)>,
    audit: Option<AuditFile>,
}

static OUTPUTS: OnceLock<Outputs> = OnceLock::new();
static EXCHANGE: ExchangeBacklog = OnceLock::new();

/// Starts logging. Returns the log file, if there is one. `default_dir` is used where no directory is configured.
pub fn start(log: &Log, default_dir: &Path, node: &str) -> io::Result<Option<LogFile>> {
    let open = |name: &str, rotation, mode| {
        let path = log.dir.as_deref().unwrap_or(default_dir).join(name);
        LogFile::open(path.clone(), rotation, mode)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    };
    let [name, audit_name] = file_names(log, node);
    let file = log.file.enabled.then(|| open(&name, log.rotation, LOG_MODE)).transpose()?;

    let mut outputs =
        Outputs { settings: log.clone(), logs: Vec::new(), filters: Vec::new(), spools: Vec::new(), audit: None };
    if log.audit.enabled {
        let audit = AuditFile::start(open(&audit_name, log.audit.rotation, AUDIT_MODE)?)?;
        outputs.spools.push(("audit", Arc::clone(&audit.spool)));
        outputs.audit = Some(audit);
    }

    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = Vec::new();
    for (name, settings, destination) in destinations(log, file.clone())? {
        let (targets, handle) = reload::Layer::<Targets, Registry>::new(filter(log, settings.level));
        outputs.filters.push(handle);
        outputs.spools.extend(destination.spool().map(|spool| (name, spool)));
        let output = Output::new(destination, settings.format, settings.style.clone(), node);
        outputs.logs.push(Arc::clone(&output));
        layers.push(Box::new(Layer::<Registry>::with_filter(OutputLayer(output), targets)));
    }

    // These calls fail only if logging is started twice in a process, as it is in tests.
    let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layers));
    let _ = OUTPUTS.set(outputs);
    warren_env::blocking::thread("log-throttle".to_owned(), keep_reporting_suppressed)?;
    Ok(file)
}

#[allow(clippy::disallowed_methods, reason = "the log belongs to the real process, and starts before its runtime")]
fn keep_reporting_suppressed() {
    loop {
        std::thread::sleep(throttle::PERIOD);
        report_suppressed();
    }
}

fn report_suppressed() {
    OUTPUTS.get().into_iter().flat_map(|outputs| &outputs.logs).for_each(|log| log.report_suppressed());
}

/// Those of the log and of the audit log.
fn file_names(log: &Log, node: &str) -> [String; 2] {
    [
        log.file_name.clone().unwrap_or_else(|| format!("{node}.log")),
        log.audit.file_name.clone().unwrap_or_else(|| format!("{node}.audit.jsonl")),
    ]
}

/// Fails if [`start`] could not write its files. It creates nothing.
pub fn check(log: &Log, default_dir: &Path, node: &str) -> io::Result<()> {
    let files = file_names(log, node).into_iter().zip([log.file.enabled, log.audit.enabled]);
    for (name, _) in files.filter(|(_, is_enabled)| *is_enabled) {
        let path = std::path::absolute(log.dir.as_deref().unwrap_or(default_dir).join(name))?;
        // The file and its directories may not exist yet, so check that the nearest existing ancestor is writable.
        let mut results = path.ancestors().map(|path| rustix::fs::access(path, rustix::fs::Access::WRITE_OK));
        if let Some(Err(error)) = results.find(|result| *result != Err(rustix::io::Errno::NOENT)) {
            return Err(io::Error::other(format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

/// Opens those that are enabled, and gives each with its name and its settings.
fn destinations(log: &Log, file: Option<LogFile>) -> io::Result<Vec<(&'static str, &LogOutput, Destination)>> {
    let mut all = Vec::new();
    if log.console.enabled {
        all.push(("console", &log.console, Destination::console()?));
    }
    if let Some(file) = file {
        let is_regular_file = file.path().is_file();
        let write: WriteLine = Box::new(move |line| (&file).write_all(line.as_bytes()));
        all.push(("file", &log.file, Destination::local("file", is_regular_file, false, write)?));
    }
    if log.syslog.output.enabled {
        let spool = syslog::start(&log.syslog)?;
        all.push(("syslog", &log.syslog.output, Destination::Syslog { spool, settings: Box::new(log.syslog.clone()) }));
    }
    if log.exchange.enabled {
        all.push(("exchange", &log.exchange, Destination::Exchange(&EXCHANGE)));
    }
    Ok(all)
}

/// From now on, lines go to the log exchange too, if it is enabled.
pub async fn start_exchange(log: &Log, broker: &Broker) {
    if log.exchange.enabled {
        let _ = EXCHANGE.set(log_exchange::start(broker).await);
    }
}

/// Writes to the audit file, if there is one.
pub fn audit_sink() -> Option<AuditSink> {
    let audit = OUTPUTS.get()?.audit.as_ref()?;
    Some(Box::new(move |line: &str| audit.spool.push(line.to_owned())))
}

/// Opens the log file and the audit file again, after they were moved away. Blocks while the log's disk hangs.
pub fn reopen(log_file: Option<&LogFile>) -> io::Result<()> {
    if let Some(audit) = OUTPUTS.get().and_then(|outputs| outputs.audit.as_ref()) {
        audit.reopen();
    }
    log_file.map_or(Ok(()), LogFile::reopen)
}

fn spools() -> impl Iterator<Item = &'static (&'static str, Arc<Spool>)> {
    OUTPUTS.get().into_iter().flat_map(|outputs| &outputs.spools)
}

/// Gives the lines that wait a last chance, before the process ends or replaces itself.
pub fn flush() {
    report_suppressed();
    spools().for_each(|(_, spool)| spool.flush(EXIT_FLUSH_TIMEOUT));
}

/// The lines that were dropped, for each output that can drop any.
pub fn dropped() -> Vec<(&'static str, u64)> {
    let exchange = EXCHANGE.get().map(|backlog| ("exchange", backlog.dropped()));
    spools().map(|(name, spool)| (*name, spool.dropped())).chain(exchange).collect()
}

/// Why the log level was not changed.
#[derive(Debug, thiserror::Error)]
pub enum SetLevelError {
    #[error("logging was not started")]
    NotStarted,
    #[error(transparent)]
    Reload(reload::Error),
}

/// From now on, all outputs have this level; those of single categories stay as they are configured.
pub fn set_level(level: LogLevel) -> Result<(), SetLevelError> {
    let outputs = OUTPUTS.get().ok_or(SetLevelError::NotStarted)?;
    let targets = filter(&outputs.settings, level);
    outputs.filters.iter().try_for_each(|handle| handle.reload(targets.clone())).map_err(SetLevelError::Reload)
}

/// Whether the console or the file takes the node's general warnings.
pub fn shows_warnings(log: &Log) -> bool {
    [&log.console, &log.file]
        .iter()
        .any(|output| output.enabled && filter(log, output.level).would_enable("warren", &Level::WARN))
}

/// Whether the node's general errors reach the console.
pub fn prints_errors(log: &Log) -> bool {
    log.console.enabled && filter(log, log.console.level).would_enable("warren", &Level::ERROR)
}

/// Warren's own lines at the configured level; those of libraries only from warning on, unless debugging.
fn filter(log: &Log, least: LogLevel) -> Targets {
    let libraries = match least {
        LogLevel::Debug => LevelFilter::INFO,
        LogLevel::Info | LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::None => LevelFilter::OFF,
    };
    let mut targets = Targets::new().with_default(libraries).with_target("warren", level(least));
    for (category, chosen) in &log.categories {
        let modules = CATEGORIES.iter().find(|(name, _)| name == category).map_or(&[][..], |(_, modules)| modules);
        for module in modules {
            targets = targets.with_target(*module, level(*chosen));
        }
    }
    targets
}

fn level(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::None => LevelFilter::OFF,
    }
}
