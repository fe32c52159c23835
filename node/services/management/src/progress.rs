//! Long operations: bounded concurrency and progress reports.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use warren_env::time::Instant;

/// Interval between progress reports.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// Queues that one operation queries or changes concurrently.
pub(crate) const CONCURRENT_QUEUES: usize = 64;

/// Where an operation reports its progress. The default discards reports.
#[derive(Debug, Default)]
pub struct Progress(Option<watch::Sender<(usize, usize)>>);

impl Progress {
    /// A reporter, and the receiver of its latest `(done, total)`.
    pub fn watched() -> (Self, watch::Receiver<(usize, usize)>) {
        let (sender, receiver) = watch::channel((0, 0));
        (Progress(Some(sender)), receiver)
    }

    /// A function that takes `(done, total)`, and reports them once in each [`INTERVAL`].
    pub(crate) fn throttled(&self) -> impl FnMut(usize, usize) + Send {
        let mut reported = Instant::now();
        move |done, total| {
            if reported.elapsed() >= INTERVAL {
                reported = Instant::now();
                self.report(done, total);
            }
        }
    }

    pub(crate) fn report(&self, done: usize, total: usize) {
        if let Some(sender) = &self.0 {
            sender.send_replace((done, total));
        }
    }
}

/// Runs `work` on all items, `limit` at a time. Results keep the items' order and are `None` where the work panicked.
pub(crate) async fn concurrently<T, R, F>(
    limit: usize,
    items: impl IntoIterator<Item = T>,
    progress: &Progress,
    work: impl Fn(T) -> F,
) -> Vec<Option<R>>
where
    R: Send + 'static,
    F: Future<Output = R> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(limit));
    let mut working = JoinSet::new();
    let mut results = Vec::new();
    for (at, item) in items.into_iter().enumerate() {
        let permits = Arc::clone(&permits);
        let work = work(item);
        working.spawn(async move {
            let _permit = permits.acquire().await;
            (at, work.await)
        });
        results.push(None);
    }
    let mut done = 0;
    let mut report = progress.throttled();
    while let Some(ended) = working.join_next().await {
        done += 1;
        if let Ok((at, result)) = ended {
            results[at] = Some(result);
        }
        report(done, results.len());
    }
    results
}
