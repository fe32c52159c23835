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
use crate::workload::Broken;

const INTERVAL: Duration = Duration::from_millis(500);
/// A shorter delay in one interval makes a node at most twice as slow, for which the checkers' limits have room.
const NOTICEABLE: Duration = Duration::from_millis(250);
/// Stalls of this length in all can make a single request time out, since the shortest such timeout is 3 s.
const DISRUPTIVE: Duration = Duration::from_secs(2);
/// Stalls extend a wait to at most this many times its limit.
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

/// The time between two moments of the history, without stalls, as the checkers will count it.
pub(super) fn unstalled_between(context: &Context, from_ns: u64, to_ns: u64) -> Duration {
    let conditions = context.recorder.look(|history| Conditions::of(0, history, &Faults::of(history)));
    Duration::from_nanos(conditions.unstalled_ns(from_ns, to_ns))
}

/// The same, once the stalls up to now are in the history. After a standstill all timers fire together, so a caller
/// may run before [`watch`] has recorded it.
async fn measure_unstalled(context: &Context, from_ns: u64, to_ns: u64) -> Duration {
    sleep(INTERVAL).await;
    unstalled_between(context, from_ns, to_ns)
}

/// Whether stalls since a moment of the history can explain that a request got no answer in time.
pub(crate) async fn was_disrupted(context: &Context, since_ns: u64) -> bool {
    let now_ns = context.recorder.now();
    measure_unstalled(context, since_ns, now_ns).await + DISRUPTIVE <= Duration::from_nanos(now_ns - since_ns)
}

/// Repeats a read that ends at the first silence, if it is incomplete and a stall can explain that silence.
pub(crate) async fn reread<T, F: Future<Output = T>>(
    context: &Context,
    read: impl Fn() -> F,
    is_complete: impl Fn(&T) -> bool,
) -> Result<T, Broken> {
    for _ in 0..MOST_LIMITS {
        let began_ns = context.recorder.now();
        let found = read().await;
        let is_whole = is_complete(&found);
        if is_whole || !was_disrupted(context, began_ns).await {
            return Ok(found);
        }
    }
    Err(Broken::Stalled)
}

/// A time limit that counts without stalls.
pub(crate) struct Limit<'a> {
    context: &'a Context,
    began: Instant,
    began_ns: u64,
    limit: Duration,
    /// What remained of the limit at `counted_at`.
    left: Duration,
    counted_at: Instant,
}

impl<'a> Limit<'a> {
    pub(crate) fn start(context: &'a Context, limit: Duration) -> Self {
        let began_ns = context.recorder.now();
        let now = Instant::now();
        Limit { context, began: now, began_ns, limit, left: limit, counted_at: now }
    }

    /// Starts `--recovery-limit`.
    pub(crate) fn for_recovery(context: &'a Context) -> Self {
        Limit::start(context, Duration::from_secs(context.options.recovery_limit))
    }

    /// The time until the limit can have passed.
    pub(crate) fn remaining(&self) -> Duration {
        let end = (self.counted_at + self.left).min(self.began + self.limit * MOST_LIMITS);
        end.saturating_duration_since(Instant::now())
    }

    /// Whether to stop waiting.
    pub(crate) async fn has_passed(&mut self) -> bool {
        // Counting reads the whole history, so it waits until the limit can have passed.
        if !self.remaining().is_zero() {
            return false;
        }

        let now = Instant::now();
        let unstalled = measure_unstalled(self.context, self.began_ns, self.context.recorder.now()).await;
        self.left = self.limit.saturating_sub(unstalled);
        self.counted_at = now;
        self.left.is_zero() || now >= self.began + self.limit * MOST_LIMITS
    }

    /// Once the wait is over: whether stalls kept the cluster from having its full time.
    pub(crate) fn is_stalled(&self) -> bool {
        !self.left.is_zero()
    }

    /// Whether the cluster has had its full time. Fails if the wait has to end without that.
    pub(crate) async fn is_used_up(&mut self) -> Result<bool, Broken> {
        let has_passed = self.has_passed().await;
        if has_passed && self.is_stalled() { Err(Broken::Stalled) } else { Ok(has_passed) }
    }
}

/// Runs `work` within a [`Limit`]. Returns `None` if the work has had its full time, and fails if stalls took that.
pub(crate) async fn timeout<T>(
    context: &Context,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<Option<T>, Broken> {
    let mut limit = Limit::start(context, limit);
    let expiry = async {
        while !limit.is_used_up().await? {
            sleep(limit.remaining()).await;
        }
        Ok::<(), Broken>(())
    };
    tokio::select! {
        biased;
        done = work => Ok(Some(done)),
        expired = expiry => expired.map(|()| None),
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
