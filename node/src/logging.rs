//! Log lines: for people in RabbitMQ's shape (`time [level] text key=value`), or as one JSON object a line.

use std::fmt::{self, Write as _};
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, fmt as layer, reload};

use crate::config::settings::{Log, LogFormat, LogLevel, LogOutput};
use crate::log_rotation::Rotation;
use crate::output::escape_controls;

/// What each category of RabbitMQ's is called here: the crates' module paths.
const CATEGORIES: &[(&str, &[&str])] = &[
    ("connection", &["warren_amqp091::connection", "warren_net::listener", "warren_net::dispatch"]),
    ("channel", &["warren_amqp091::channel"]),
    ("queue", &["warren_queue_host::queue", "warren_broker::queue", "warren_queues"]),
    ("federation", &["warren_shovel"]),
    ("ra", &["warren_raft"]),
    ("user", &["warren_broker::access"]),
    ("default", &["warren"]),
];

/// The log file, which can be opened again after it was moved away.
#[derive(Clone, Debug)]
pub struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    file: Arc<Mutex<OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    size: u64,
    written: Timestamp,
}

impl LogFile {
    fn open(path: PathBuf, rotation: Rotation) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let file = append(&path)?;
        Ok(LogFile { path, rotation, file: Arc::new(Mutex::new(file)) })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the file again by its name.
    pub fn reopen(&self) -> io::Result<()> {
        *self.file.lock() = append(&self.path)?;
        Ok(())
    }
}

fn append(path: &Path) -> io::Result<OpenFile> {
    let file = OpenOptions::new().create(true).append(true).open(path)?;
    let metadata = file.metadata()?;
    Ok(OpenFile { file, size: metadata.len(), written: metadata.modified()?.try_into().map_err(io::Error::other)? })
}

impl Write for &LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (mut open, now) = (self.file.lock(), Timestamp::now());
        // Never renames a device or a link, such as /dev/stdout.
        let is_regular = || self.path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
        if self.rotation.is_due(open.size, open.written, now) && is_regular() {
            open.size = 0;
            match self.rotation.archive(&self.path).and_then(|()| append(&self.path)) {
                Ok(new) => *open = new,
                Err(error) => complain!("Error: failed to rotate {}: {error}", self.path.display()),
            }
        }
        open.size += bytes.len() as u64;
        open.written = now;
        open.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.lock().file.flush()
    }
}

impl<'a> MakeWriter<'a> for LogFile {
    type Writer = &'a LogFile;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

/// Starts logging. Returns the log file, if there is one. `default_dir` is used where no directory is configured.
pub fn start(log: &Log, default_dir: &Path, node: &str) -> io::Result<Option<LogFile>> {
    let file = if log.file.enabled {
        let name = log.file_name.clone().unwrap_or_else(|| format!("{node}.log"));
        Some(LogFile::open(log.dir.as_deref().unwrap_or(default_dir).join(name), log.rotation)?)
    } else {
        None
    };
    let colours = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let (console_filter, console_level) = reload::Layer::new(filter(log, &log.console));
    let (file_filter, file_level) = reload::Layer::new(filter(log, &log.file));
    let console = log.console.enabled.then(|| {
        layer::layer()
            .with_writer(io::stdout)
            .with_ansi(colours)
            .event_format(Lines { format: log.console.format, node: node.to_owned() })
            .with_filter(console_filter)
    });
    let to_file = file.clone().map(|file| {
        layer::layer()
            .with_writer(file)
            .with_ansi(false)
            .event_format(Lines { format: log.file.format, node: node.to_owned() })
            .with_filter(file_filter)
    });
    let subscriber = tracing_subscriber::registry().with(console).with(to_file);
    // Only tests start it twice in a process.
    let _ = tracing::subscriber::set_global_default(subscriber);
    let settings = log.clone();
    let set = move |level: LogLevel| -> Result<(), reload::Error> {
        let all = |output: &LogOutput| filter(&settings, &LogOutput { level, ..output.clone() });
        // An output that is not used has no layer whose level could be set.
        if settings.console.enabled {
            console_level.reload(all(&settings.console))?;
        }
        if settings.file.enabled {
            file_level.reload(all(&settings.file))?;
        }
        Ok(())
    };
    let _ = SET_LEVEL.set(Box::new(set));
    Ok(file)
}

/// Why the log level was not changed.
#[derive(Debug, thiserror::Error)]
pub enum SetLevelError {
    #[error("logging was not started")]
    NotStarted,
    #[error(transparent)]
    Reload(reload::Error),
}

type SetLevel = Box<dyn Fn(LogLevel) -> Result<(), reload::Error> + Send + Sync>;

/// Changes the level of all outputs, once logging was started.
static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();

/// From now on, all outputs have this level; those of single categories stay as they are configured.
pub fn set_level(level: LogLevel) -> Result<(), SetLevelError> {
    SET_LEVEL.get().ok_or(SetLevelError::NotStarted)?(level).map_err(SetLevelError::Reload)
}

/// Whether any output takes the node's general warnings.
pub fn shows_warnings(log: &Log) -> bool {
    [&log.console, &log.file]
        .iter()
        .any(|output| output.enabled && filter(log, output).would_enable("warren", &Level::WARN))
}

/// Whether the node's general errors reach the console.
pub fn prints_errors(log: &Log) -> bool {
    log.console.enabled && filter(log, &log.console).would_enable("warren", &Level::ERROR)
}

/// Warren's own lines at the configured level; those of libraries only from warning on, unless debugging.
fn filter(log: &Log, output: &LogOutput) -> Targets {
    let libraries = match output.level {
        LogLevel::Debug => LevelFilter::INFO,
        LogLevel::Info | LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::None => LevelFilter::OFF,
    };
    let mut targets = Targets::new().with_default(libraries).with_target("warren", level(output.level));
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

fn word(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warning",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

struct Lines {
    format: LogFormat,
    node: String,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let time = timestamp(Timestamp::now());
        let level = *event.metadata().level();
        match self.format {
            LogFormat::Plain => {
                // Indented, a continuation cannot pass for an event of its own.
                fields.message = escape_controls(&fields.message).replace('\n', "\n    ");
                write!(out, "{time} ")?;
                if out.has_ansi_escapes() && level <= Level::WARN {
                    let colour = if level == Level::ERROR { 31 } else { 33 };
                    write!(out, "\x1b[{colour}m[{}]\x1b[0m {}", word(level), fields.message)?;
                } else {
                    write!(out, "[{}] {}", word(level), fields.message)?;
                }
                for (name, value) in &fields.others {
                    match value {
                        Value::String(text) if !text.contains([' ', '"', '=']) && !text.contains(char::is_control) => {
                            write!(out, " {name}={text}")?;
                        }
                        value => write!(out, " {name}={}", escape_controls(&value.to_string()))?,
                    }
                }
                writeln!(out)
            }
            LogFormat::Json => {
                let mut object = Map::new();
                object.insert("time".to_owned(), Value::from(time.to_string()));
                object.insert("level".to_owned(), Value::from(word(level)));
                object.insert("msg".to_owned(), Value::from(fields.message));
                object.insert("node".to_owned(), Value::from(self.node.as_str()));
                for (name, value) in fields.others {
                    object.entry(name).or_insert(value);
                }
                writeln!(out, "{}", escape_controls(&Value::Object(object).to_string()))
            }
        }
    }
}

/// The fields of one event.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(String, Value)>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: Value) {
        self.others.push((field.name().to_owned(), value));
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.put(field, Value::from(format!("{value:?}")));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.put(field, Value::from(value));
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::from(value));
    }
}

/// Formats a time as `2026-01-31 10:44:33.654123+00:00`.
fn timestamp(time: Timestamp) -> impl fmt::Display {
    time.strftime("%Y-%m-%d %H:%M:%S%.6f+00:00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates_in_utc() {
        let text = |seconds| timestamp(Timestamp::new(seconds, 654_123_999).unwrap()).to_string();
        assert_eq!(text(0), "1970-01-01 00:00:00.654123+00:00");
        assert_eq!(text(951_782_400), "2000-02-29 00:00:00.654123+00:00");
        assert_eq!(text(1_769_856_273), "2026-01-31 10:44:33.654123+00:00");
        assert_eq!(text(4_107_542_399), "2100-02-28 23:59:59.654123+00:00");
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_archive_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let log =
            LogFile::open(directory.path().join("w.log"), Rotation { size: 2, count: 2, schedule: None }).unwrap();
        b"abcdefg".chunks(1).for_each(|line| (&log).write_all(line).unwrap());
        let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap_or_default();
        assert_eq!(["w.log", "w.log.0", "w.log.1", "w.log.2"].map(read), ["g", "ef", "cd", ""]);
    }

    #[test]
    fn a_moved_file_can_be_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let log = LogFile::open(directory.path().join("logs/w.log"), Rotation::default()).unwrap();
        writeln!(&log, "one").unwrap();
        std::fs::rename(log.path(), directory.path().join("old")).unwrap();
        log.reopen().unwrap();
        writeln!(&log, "two").unwrap();
        assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "two\n");
    }
}
