//! Records when the host keeps the harness or a node from running, so that this is not taken for an outage.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::check::conditions::{Conditions, STALL};
use crate::check::faults::Faults;
use crate::context::Context;

const INTERVAL: Duration = Duration::from_millis(500);
/// A shorter delay in one interval makes a node at most twice as slow, for which the checkers' limits have room.
const NOTICEABLE: Duration = Duration::from_millis(250);
/// Stalls extend the wait for a recovery to at most this many times its limit.
const MOST_LIMITS: u32 = 3;

/// Watches until it is aborted.
///
/// A late timer shows that the harness or the whole machine stood still. It does not show that a node was starved,
/// because the scheduler favours a process that mostly sleeps. The kernel's count of each thread's wait for a processor
/// does, and it does not grow while a node is paused, blocked or computing.
pub(crate) fn watch(context: Arc<Context>) -> AbortHandle {
    let watching = async move {
        let mut before = run_queue_waits(&context);
        let mut looked = Instant::now();
        loop {
            sleep(INTERVAL).await;
            let waits = run_queue_waits(&context);
            let late = looked.elapsed().saturating_sub(INTERVAL);
            looked = Instant::now();

            let growth =
                waits.iter().map(|(thread, wait)| wait.saturating_sub(before.get(thread).copied().unwrap_or_default()));
            let stalled = growth.fold(late, Duration::max);
            if stalled >= NOTICEABLE {
                context.note(STALL, json!({"ms": stalled.as_millis() as u64}));
            }
            before = waits;
        }
    };
    tokio::spawn(watching).abort_handle()
}

/// The time since a moment of the history, without stalls, as the checkers will count it.
pub(super) fn unstalled_since(context: &Context, from_ns: u64) -> Duration {
    let conditions = context.recorder.look(|history| Conditions::of(0, history, &Faults::of(history)));
    Duration::from_nanos(conditions.unstalled_ns(from_ns, context.recorder.now()))
}

/// `--recovery-limit`, counted without stalls.
pub(crate) struct RecoveryLimit {
    began: Instant,
    began_ns: u64,
    limit: Duration,
    /// What remained of the limit at `counted_at`.
    left: Duration,
    counted_at: Instant,
}

impl RecoveryLimit {
    pub(crate) fn start(context: &Context) -> Self {
        let limit = Duration::from_secs(context.options.recovery_limit);
        let now = Instant::now();
        RecoveryLimit { began: now, began_ns: context.recorder.now(), limit, left: limit, counted_at: now }
    }

    /// Whether to stop waiting.
    pub(crate) fn has_passed(&mut self, context: &Context) -> bool {
        let is_too_late = self.began.elapsed() >= self.limit * MOST_LIMITS;
        // Counting reads the whole history, so it waits until the limit can have passed.
        if is_too_late || self.counted_at.elapsed() >= self.left {
            self.left = self.limit.saturating_sub(unstalled_since(context, self.began_ns));
            self.counted_at = Instant::now();
        }
        is_too_late || self.left.is_zero()
    }

    /// Once the wait is over: whether stalls kept the cluster from having its full time.
    pub(crate) fn is_stalled(&self) -> bool {
        !self.left.is_zero()
    }
}

/// How long each thread of the nodes and of the clients has been ready to run without running.
fn run_queue_waits(context: &Context) -> HashMap<PathBuf, Duration> {
    let processes = context.cluster.nodes.iter().filter_map(|node| node.pid()).map(|pid| pid.to_string());
    let processes = processes.chain(["self".to_owned()]);
    let threads = processes.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();
    let wait_of = |thread: PathBuf| {
        let counts = fs::read_to_string(thread.join("schedstat")).ok()?;
        let ns = counts.split_whitespace().nth(1)?.parse().ok()?;
        Some((thread, Duration::from_nanos(ns)))
    };
    threads.filter_map(|thread| wait_of(thread.path())).collect()
}
