//! The record of a run: faults, what clients see and what nodes log, in order. Its hash shows that a seed replays.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Write as _};
use std::hash::Hasher;
use std::io;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;
use twox_hash::XxHash64;
use warren_env::simulation::Exit;

use crate::{interruptions, system};

#[derive(Default)]
struct Trace {
    hasher: XxHash64,
    line: String,
    prints: bool,
    /// Violations that contain one of these are only noted.
    ignored: Vec<String>,
    /// The first broken invariant. What follows it may only be its consequence.
    violation: Option<String>,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
    /// Whose code runs now.
    pub static SOURCE: Cell<&'static str> = const { Cell::new("faults") };
    /// In a run with two clusters, the name of that one's site and a space.
    pub static SITE: Cell<&'static str> = const { Cell::new("") };
    /// The status with which the running node has exited.
    pub static EXIT: Cell<Option<i32>> = const { Cell::new(None) };
}

/// Adds a line to the trace.
macro_rules! note {
    ($($text:tt)*) => { $crate::trace::record(format_args!($($text)*)) };
}

/// Fails the run.
macro_rules! violation {
    ($($text:tt)*) => { $crate::trace::fail(format!($($text)*)) };
}

pub(crate) use {note, violation};

/// Begins to collect this thread's logs and panics. `filter` chooses the log lines, and so changes the hash.
pub fn start(prints: bool, filter: &str) {
    TRACE.with_borrow_mut(|trace| trace.prints = prints);
    let logs = tracing_subscriber::fmt::layer().without_time().with_ansi(false).with_target(false);
    let logs = logs.with_writer(|| LogLines).with_filter(EnvFilter::new(filter));
    tracing_subscriber::registry().with(logs).with(interruptions::layer()).init();
    std::panic::set_hook(Box::new(|panic| match panic.payload().downcast_ref::<Exit>() {
        // A real process would be gone by now. Its exit unwinds here, and a panic guard may then exit again.
        _ if EXIT.get().is_some() => {}
        Some(Exit(status)) => EXIT.set(Some(*status)),
        None => fail(format!("{} {}", SOURCE.get(), panic.to_string().replace('\n', " "))),
    }));
}

pub fn record(text: fmt::Arguments<'_>) {
    TRACE.with_borrow_mut(|Trace { hasher, line, prints, .. }| {
        let now = system::now();
        line.clear();
        let _ = write!(line, "{:4}.{:03} {}{:7} {text}", now / 1000, now % 1000, SITE.get(), SOURCE.get());
        hasher.write(line.as_bytes());
        if *prints {
            // The reader may have gone, as `head` does.
            let _ = io::Write::write_fmt(&mut io::stdout(), format_args!("{line}\n"));
        }
    });
}

/// Lets a run go on past violations that contain one of these texts.
pub fn ignore(texts: &[String]) {
    TRACE.with_borrow_mut(|trace| trace.ignored = texts.to_vec());
}

pub fn fail(text: String) {
    if TRACE.with_borrow(|trace| trace.ignored.iter().any(|ignored| text.contains(ignored))) {
        note!("IGNORED: {text}");
    } else if !has_failed() {
        note!("VIOLATION: {text}");
        TRACE.with_borrow_mut(|trace| trace.violation = Some(text));
    }
}

pub fn has_failed() -> bool {
    TRACE.with_borrow(|trace| trace.violation.is_some())
}

/// The hash so far, and the first violation.
pub fn summary() -> (u64, Option<String>) {
    TRACE.with_borrow(|trace| (trace.hasher.finish(), trace.violation.clone()))
}

struct LogLines;

impl io::Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        note!("{}", String::from_utf8_lossy(line).trim());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
