//! What a person sees while a run goes on, also kept in `harness.log`.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::{Instant, interval};

use crate::context::Context;
use crate::history::{Actor, Kind};

/// Time between two lines.
const EVERY: Duration = Duration::from_secs(5);
/// Makes a terminal erase the line of its cursor.
const ERASE_LINE: &str = "\r\x1b[K";

/// Prints a line. Unlike `println!`, it outlasts a closed pipe or terminal, after which faults must still be healed.
pub(crate) fn print(line: &str) {
    let erase = if io::stdout().is_terminal() { ERASE_LINE } else { "" };
    let _ = writeln!(io::stdout(), "{erase}{line}");
}

/// Shows a line on a terminal until the next one replaces it.
pub(crate) fn update(context: &Context, text: &str) {
    let mut output = io::stdout();
    if output.is_terminal() {
        let _ = write!(output, "{ERASE_LINE}{}", stamped(context, text));
        let _ = output.flush();
    }
}

fn stamped(context: &Context, text: &str) -> String {
    format!("[{:>6.1} s] {text}", context.recorder.now() as f64 / 1e9)
}

/// Prints a line with the run's time before it.
pub(crate) fn say(context: &Context, text: &str) {
    let line = stamped(context, text);
    print(&line);
    let log = OpenOptions::new().create(true).append(true).open(context.directory.join("harness.log"));
    if let Ok(mut log) = log {
        let _ = writeln!(log, "{line}");
    }
}

/// Prints how it goes until it is aborted.
pub(super) fn show(context: Arc<Context>) -> AbortHandle {
    let shown = async move {
        let mut ticks = interval(EVERY);
        let mut seen = 0;
        let end = Instant::now() + super::QUIET + context.options.time_limit();
        loop {
            ticks.tick().await;
            let (text, length) = context.recorder.look(|records| {
                let count = |kind| records[seen..].iter().filter(|r| r.kind == kind && r.is_client()).count();
                let text =
                    format!("{} ok, {} failed, {} unknown", count(Kind::Ok), count(Kind::Fail), count(Kind::Info));
                let faults = records[seen..].iter().filter(|r| r.process == Actor::Nemesis && r.f.contains("-st"));
                let faults: Vec<_> = faults.map(|r| r.f.as_str()).collect();
                let text = if faults.is_empty() { text } else { format!("{text}; {}", faults.join(", ")) };
                (text, records.len())
            });
            seen = length;
            let left = end.saturating_duration_since(Instant::now());
            say(&context, &format!("{text} ({:.0} s left)", left.as_secs_f64()));
        }
    };
    tokio::spawn(shown).abort_handle()
}
