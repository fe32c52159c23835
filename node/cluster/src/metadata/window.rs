//! Bounds the writes that a node has in flight, and lets virtual hosts take turns.
//!
//! A write is resent until it is applied, through the mailbox that also carries the group's Raft messages. Without a
//! bound, a burst such as a mass disconnect fills that mailbox and the log with copies, and heartbeats are lost.
//!
//! The clients of each virtual host wait in a *line* of their own. Operators and the cluster itself share one more.
//!
//! Up to 512 writes are in flight: 64 that found a free place at once, and 448 from the lines.

use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

use super::PerVhost;

/// Writes in flight that have not stood in a line.
const DIRECT: usize = 64;
/// Writes in flight from all lines.
const QUEUED: usize = 448;
/// Writes in flight from one line. A single crowd leaves room, so that others need not wait even for one commit.
const PER_LINE: usize = 320;

tokio::task_local! {
    static CLIENT_VHOST: Option<Arc<str>>;
}

/// Makes the metadata writes of `work` wait in the line of a virtual host's clients, or with `None` in that of
/// operators.
pub fn in_line_of<F: Future>(vhost: Option<Arc<str>>, work: F) -> impl Future<Output = F::Output> {
    CLIENT_VHOST.scope(vhost, work)
}

/// A write runs in its caller's task if there is a direct place, and otherwise queues in a task of its own. A caller
/// can stop polling, for example a connection whose client does not read. It then holds only a direct place, for which
/// nobody waits.
pub(super) struct WriteWindow {
    direct: Semaphore,
    queued: Arc<Semaphore>,
    clients: PerVhost<WaitingLine>,
    operators: Arc<WaitingLine>,
}

struct WaitingLine {
    places: Semaphore,
    /// Held while waiting for a shared place. Those are granted in order, so one waiter for each line makes a round
    /// robin.
    head: Mutex<()>,
}

impl Default for WriteWindow {
    fn default() -> Self {
        WriteWindow {
            direct: Semaphore::new(DIRECT),
            queued: Arc::new(Semaphore::new(QUEUED)),
            clients: PerVhost::default(),
            operators: Arc::new(WaitingLine::new()),
        }
    }
}

impl WriteWindow {
    /// Runs `write` in its turn. `None` if `timeout` resolves before that turn comes.
    pub async fn run<T: Send + 'static>(
        &self,
        timeout: impl Future<Output = ()> + Send + 'static,
        write: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if let Ok(_place) = self.direct.try_acquire() {
            return Some(write.await);
        }

        let queued = Arc::clone(&self.queued);
        let line = match CLIENT_VHOST.try_with(Clone::clone).ok().flatten() {
            Some(vhost) => self.clients.get_or_insert_with(&vhost, WaitingLine::new),
            None => Arc::clone(&self.operators),
        };

        // The set aborts the task if the caller gives up.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _places = tokio::select! {
                biased;
                () = timeout => return None,
                places = line.turn(&queued) => places?,
            };
            Some(write.await)
        });
        task.join_next().await?.ok()?
    }
}

impl WaitingLine {
    fn new() -> Self {
        WaitingLine { places: Semaphore::new(PER_LINE), head: Mutex::new(()) }
    }

    async fn turn<'a>(&'a self, shared: &'a Semaphore) -> Option<[SemaphorePermit<'a>; 2]> {
        let own = self.places.acquire().await.ok()?;
        // This passes nobody, since a place is free only while nobody waits for one.
        if let Ok(place) = shared.try_acquire() {
            return Some([own, place]);
        }

        let _head = self.head.lock().await;
        Some([own, shared.acquire().await.ok()?])
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;

    const COMMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_is_never_applied_sends_only_a_window() {
        static SENT: AtomicUsize = AtomicUsize::new(0);
        let window = WriteWindow::default();
        let deadline = Instant::now() + COMMIT;
        let write = || async move {
            SENT.fetch_add(1, Relaxed);
            sleep_until(deadline).await;
        };
        let run = |n: usize| in_line_of(Some((n % 5).to_string().into()), window.run(sleep_until(deadline), write()));
        join_all((0..10 * QUEUED).map(run)).await;
        assert_eq!(SENT.load(Relaxed), DIRECT + QUEUED);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_stop_polling_block_no_others() {
        let window = WriteWindow::default();
        let write = || Box::pin(window.run(sleep(30 * COMMIT), async { sleep(COMMIT).await }));
        let mut stalled: Vec<_> = (0..4 * QUEUED).map(|_| write()).collect();
        assert!(stalled.iter_mut().all(|write| write.now_or_never().is_none()));
        assert_eq!(write().await, Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn others_wait_for_no_commit_beside_one_crowd_and_for_one_beside_many() {
        for (crowds, commits) in [(1, 0), (8, 1)] {
            let window = WriteWindow::default();
            let began = Instant::now();
            let write = |vhost: Option<String>| {
                let commit = async move {
                    let waited = began.elapsed();
                    sleep(COMMIT).await;
                    waited
                };
                Box::pin(in_line_of(vhost.map(Arc::from), window.run(pending(), commit)))
            };
            let mut crowd: Vec<_> = (0..10 * QUEUED).map(|n| write(Some((n % crowds).to_string()))).collect();
            assert!(crowd.iter_mut().all(|write| write.now_or_never().is_none()));

            assert_eq!(join_all([write(Some("shop".into())), write(None)]).await, [Some(commits * COMMIT); 2]);
        }
    }
}
