//! Limits warnings that clients can cause with every message or connection.

use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);

/// When a warning was last logged.
#[derive(Default)]
pub struct Warning(Mutex<Option<Instant>>);

impl Warning {
    /// Whether to log it now.
    pub fn is_due(&self) -> bool {
        let mut logged = self.0.lock();
        let due = logged.is_none_or(|at| at.elapsed() >= INTERVAL);
        if due {
            *logged = Some(Instant::now());
        }
        due
    }
}

/// The limited warnings of a node.
#[derive(Default)]
pub struct Warnings {
    pub dots_differ: Warning,
    pub literal_star: Warning,
    pub retained_limit: Warning,
    pub retain_failed: Warning,
    pub takeover_limit: Warning,
    pub withheld: Warning,
}
