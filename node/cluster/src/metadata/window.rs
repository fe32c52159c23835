//! Bounds the writes that a node has in flight.
//!
//! A write is resent until it is applied, through the mailbox that also carries the group's Raft messages. Without a
//! bound, a burst such as a mass disconnect fills that mailbox and the log with copies, and heartbeats are lost.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// Writes in flight in each of the two lanes.
const LANE: usize = 256;

/// A write runs in its caller's task if the direct lane has room, and otherwise queues in a task of its own. A caller
/// can stop polling, for example a connection whose client does not read. It then holds only a permit of the direct
/// lane, for which nobody waits.
pub(super) struct Window {
    direct: Semaphore,
    queued: Arc<Semaphore>,
}

impl Default for Window {
    fn default() -> Self {
        Window { direct: Semaphore::new(LANE), queued: Arc::new(Semaphore::new(LANE)) }
    }
}

impl Window {
    /// Runs `write` when there is room. `None` if there was none before `deadline`.
    pub async fn run<T: Send + 'static>(
        &self,
        deadline: Instant,
        write: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if let Ok(_place) = self.direct.try_acquire() {
            return Some(write.await);
        }

        // The set aborts the task if the caller gives up.
        let queued = Arc::clone(&self.queued);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _place = timeout_at(deadline, queued.acquire()).await.ok().filter(|_| Instant::now() < deadline)?;
            Some(write.await)
        });
        task.join_next().await?.ok()?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::{sleep, sleep_until};

    use super::*;

    const COMMIT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_is_never_applied_sends_only_a_window() {
        static SENT: AtomicUsize = AtomicUsize::new(0);
        let window = Window::default();
        let deadline = Instant::now() + COMMIT;
        let write = || async move {
            SENT.fetch_add(1, Relaxed);
            sleep_until(deadline).await;
        };
        join_all((0..10 * LANE).map(|_| window.run(deadline, write()))).await;
        assert_eq!(SENT.load(Relaxed), 2 * LANE);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_stop_polling_block_no_others() {
        let window = Window::default();
        let deadline = Instant::now() + 30 * COMMIT;
        let write = || Box::pin(window.run(deadline, async { sleep(COMMIT).await }));
        let mut stalled: Vec<_> = (0..4 * LANE).map(|_| write()).collect();
        assert!(stalled.iter_mut().all(|write| write.now_or_never().is_none()));
        assert_eq!(write().await, Some(()));
    }
}
