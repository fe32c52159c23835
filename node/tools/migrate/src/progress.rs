//! Progress lines on standard error.

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Text, if standard error is a terminal
    Auto,
    /// JSON lines
    Json,
    /// No progress
    #[default]
    None,
}

#[derive(Debug, Default)]
pub struct Progress {
    format: Format,
    phase: &'static str,
    done: usize,
    total: Option<usize>,
    printed: Option<Instant>,
}

impl Progress {
    pub fn new(format: Format) -> Self {
        let hidden = format == Format::Auto && !std::io::stderr().is_terminal();
        Progress { format: if hidden { Format::None } else { format }, ..Progress::default() }
    }

    pub fn start(&mut self, phase: &'static str, total: Option<usize>) {
        (self.phase, self.done, self.total) = (phase, 0, total);
        // Programs see every phase; people see only those that take a while.
        self.printed = (self.format != Format::Json).then(Instant::now);
        self.advance(0);
    }

    pub fn advance(&mut self, count: usize) {
        self.done += count;
        if self.format == Format::None || self.printed.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }
        self.printed = Some(Instant::now());
        let Progress { phase, done, total, .. } = *self;
        let line = match (self.format, total) {
            (Format::Json, _) => serde_json::json!({"phase": phase, "done": done, "total": total}).to_string(),
            (_, Some(total)) => format!("{phase}: {done} of {total}"),
            (_, None) => format!("{phase}: {done}"),
        };
        let _ = writeln!(std::io::stderr(), "{line}");
    }
}
