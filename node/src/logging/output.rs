//! The places that log lines go to.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use warren_broker::events::BoundedQueue;
use warren_broker::log_exchange::LogLine;

use super::line::{Line, word};
use super::spool::Spool;
use super::syslog;
use super::throttle::{Throttle, is_client_problem};
use crate::config::log_style::LogStyle;
use crate::config::settings::LogFormat;
use crate::config::syslog::Syslog;

/// How long an error waits to be written: it may be the last line before the process exits.
const ERROR_FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long any other line waits to reach a regular file. On a healthy disk, a crash then loses no line.
const FILE_FLUSH_TIMEOUT: Duration = Duration::from_millis(20);

pub type WriteLine = Box<dyn Fn(&str) -> io::Result<()> + Send + Sync>;

/// Set once the broker runs.
pub type ExchangeBacklog = OnceLock<Arc<BoundedQueue<LogLine>>>;

pub enum Destination {
    /// A regular file. Its file system can hang too.
    File(Arc<Spool>),
    /// A pipe, a socket or a terminal.
    Stream {
        spool: Arc<Spool>,
        colours: bool,
    },
    Syslog {
        spool: Arc<Spool>,
        settings: Box<Syslog>,
    },
    Exchange(&'static ExchangeBacklog),
}

impl Destination {
    pub fn local(name: &str, is_regular_file: bool, colours: bool, write: WriteLine) -> io::Result<Self> {
        let spool = Spool::start(name, write)?;
        Ok(if is_regular_file { Self::File(spool) } else { Self::Stream { spool, colours } })
    }

    pub fn console() -> io::Result<Self> {
        use std::io::IsTerminal;
        use std::os::fd::AsFd;

        // Write through a duplicate descriptor, so that a stalled write does not hold the lock of standard output.
        let stdout = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let is_regular_file = stdout.metadata()?.is_file();
        let colours = stdout.is_terminal() && std::env::var_os("NO_COLOR").is_none();
        Self::local("console", is_regular_file, colours, Box::new(move |line| (&stdout).write_all(line.as_bytes())))
    }

    pub fn spool(&self) -> Option<Arc<Spool>> {
        match self {
            Self::File(spool) | Self::Stream { spool, .. } | Self::Syslog { spool, .. } => Some(Arc::clone(spool)),
            Self::Exchange(_) => None,
        }
    }
}

pub struct Output {
    destination: Destination,
    format: LogFormat,
    style: LogStyle,
    node: String,
    throttle: Mutex<Throttle>,
}

tokio::task_local! {
    static MUTED: ();
}

/// Runs `work` without its log lines. A dry run would otherwise log changes that were made only to a copy.
pub async fn muted<T>(work: impl Future<Output = T>) -> T {
    MUTED.scope((), work).await
}

/// Hands the events of `tracing` to an output.
pub struct OutputLayer(pub Arc<Output>);

impl<S: Subscriber> Layer<S> for OutputLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if MUTED.try_with(|()| ()).is_ok() {
            return;
        }

        let OutputLayer(output) = self;
        let line = Line::new(event, &output.style);
        let is_from_client = is_client_problem(event.metadata());
        if is_from_client && !output.throttle.lock().admit(&line) {
            return;
        }

        // A client's error never ends the process, so its thread need not wait for a slow destination.
        let may_be_last = line.level == Level::ERROR && !is_from_client;
        output.write(&line, may_be_last);
    }
}

impl Output {
    pub fn new(destination: Destination, format: LogFormat, style: LogStyle, node: &str) -> Arc<Self> {
        Arc::new(Output { destination, format, style, node: node.to_owned(), throttle: Mutex::default() })
    }

    /// Writes how many lines about clients were left out since the last call, and admits such lines again.
    pub fn report_suppressed(&self) {
        let summaries = self.throttle.lock().end_period(&self.style);
        summaries.iter().for_each(|line| self.write(line, false));
    }

    fn write(&self, line: &Line<'_>, may_be_last: bool) {
        let text = match (self.format, &self.destination) {
            (LogFormat::Json, _) => line.json(&self.node),
            // Send only the text, since the syslog header has the time and the level.
            (LogFormat::Plain, Destination::Syslog { .. }) if self.style.template.is_none() => line.text(),
            (LogFormat::Plain, other) => {
                line.plain(&self.node, matches!(other, Destination::Stream { colours: true, .. }))
            }
        };

        match &self.destination {
            Destination::File(spool) => {
                spool.push(text + "\n");
                spool.flush(if may_be_last { ERROR_FLUSH_TIMEOUT } else { FILE_FLUSH_TIMEOUT });
            }
            Destination::Stream { spool, .. } => {
                spool.push(text + "\n");
                if may_be_last {
                    spool.flush(ERROR_FLUSH_TIMEOUT);
                }
            }
            Destination::Syslog { spool, settings } => {
                let host = self.node.rsplit('@').next().unwrap_or_default();
                let time = line.time.to_zoned_datetime(jiff::tz::TimeZone::system());
                for message in syslog::messages(settings, host, line.level, &time, &text) {
                    spool.push(message);
                }
            }
            Destination::Exchange(backlog) => {
                let Some(backlog) = backlog.get() else { return };
                let content_type = if self.format == LogFormat::Json { "application/json" } else { "text/plain" };
                let at_s = line.time.as_second().unsigned_abs();
                backlog.push(|| {
                    (text.capacity(), LogLine { level: word(line.level), at_s, content_type, text: text.into() })
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn logging_goes_on_while_a_regular_file_hangs() {
        let (file, written) = std::sync::mpsc::sync_channel::<String>(0);
        let write: WriteLine = Box::new(move |line| file.send(line.to_owned()).map_err(io::Error::other));
        let destination = Destination::local("test", true, false, write).unwrap();
        let output = OutputLayer(Output::new(destination, LogFormat::Plain, LogStyle::default(), ""));

        tracing::subscriber::with_default(tracing_subscriber::registry().with(output), || {
            tracing::info!("first");
            tracing::error!("second");
        });

        assert!(written.recv().unwrap().ends_with("[info] first\n"));
        assert!(written.recv().unwrap().ends_with("[error] second\n"));
    }
}
