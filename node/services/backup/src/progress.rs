//! How far a tool is, for whoever watches it from another thread. It also paces and cancels the tool.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use warren_client::Ledger;

use crate::{Error, Result};

/// Warnings that are kept; further ones are counted.
const MAX_WARNINGS: usize = 1000;

/// The counts of a tool's current phase.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Status {
    /// What it is doing, such as "verifying".
    pub phase: &'static str,
    /// The queues to work through.
    pub queues: usize,
    /// The queues that are done.
    pub queues_done: usize,
    /// The done queues that an earlier restore had already completed.
    pub queues_restored_before: usize,
    /// Messages so far.
    pub messages: u64,
    /// Bytes so far.
    pub bytes: u64,
    /// Messages that were published with no time left to live.
    pub expired: u64,
    /// Messages that were on their way to a dead-letter exchange, and are ready again.
    pub revived: u64,
    /// Whether it waits for a resource alarm to end.
    pub blocked: bool,
    /// What was left out, in all phases.
    pub warnings: Vec<String>,
    /// The number of warnings that did not fit into `warnings`.
    pub more_warnings: usize,
    /// What the operator should know while the tool still runs. These do not change its exit status.
    pub notices: Vec<String>,
    /// What became of the messages, in all phases.
    pub balance: Ledger,
}

/// Shared by a tool and its watcher.
#[derive(Debug, Default)]
pub struct Progress {
    status: Mutex<Status>,
    /// The rate limit in megabytes per second, and the earliest time at which it allows the next page.
    pace: Mutex<Option<(NonZeroU32, Instant)>>,
    cancelled: AtomicBool,
    steps: AtomicU64,
}

impl Progress {
    /// The counts now.
    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// Makes the tool fail after its current page.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn begin(&self, phase: &'static str, queues: usize, rate: Option<NonZeroU32>) {
        *self.pace.lock() = rate.map(|rate| (rate, Instant::now()));
        let status = &mut *self.status.lock();
        let Status { warnings, more_warnings, notices, balance, .. } = std::mem::take(status);
        *status = Status { phase, queues, warnings, more_warnings, notices, balance, ..Status::default() };
    }

    /// A count that grows for as long as the tool is not stuck.
    pub(crate) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// Counts a step that moves no message, and fails if the tool is cancelled.
    pub(crate) fn step(&self) -> Result<()> {
        self.add(0, 0)
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Status)) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        change(&mut self.status.lock());
    }

    pub(crate) fn warn(&self, warning: String) {
        self.update(|status| match status.warnings.len() {
            ..MAX_WARNINGS => status.warnings.push(warning),
            _ => status.more_warnings += 1,
        });
    }

    pub(crate) fn notify(&self, notice: String) {
        self.update(|status| status.notices.push(notice));
    }

    pub(crate) fn account(&self, change: impl FnOnce(&mut Ledger)) {
        self.update(|status| change(&mut status.balance));
    }

    /// Counts a page, and waits for as long as the rate demands.
    pub(crate) fn add(&self, messages: u64, bytes: usize) -> Result<()> {
        self.update(|status| {
            (status.messages, status.bytes) = (status.messages.saturating_add(messages), status.bytes + bytes as u64)
        });
        let wait = self.pace.lock().as_mut().map(|(rate, until)| {
            let now = Instant::now();
            // Time that passed unused is not saved up for a burst.
            *until = now.max(*until + Duration::from_micros(bytes as u64) / rate.get());
            *until - now
        });
        wait.into_iter().for_each(std::thread::sleep);
        self.check_cancelled()
    }

    pub(crate) fn check_cancelled(&self) -> Result<()> {
        if self.cancelled.load(Ordering::Relaxed) { Err(Error::Cancelled) } else { Ok(()) }
    }
}
