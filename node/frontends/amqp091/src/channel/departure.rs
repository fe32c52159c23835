//! What channels do once their client has gone, or has sent `connection.close`.
//!
//! The connection lives on until it has handled what the client sent before, such as publishes and acknowledgements
//! behind a slow method. Nothing that is written reaches the application any more. So no message may be taken from a
//! queue for it, and a method that only serves its client must not keep consumers and exclusive queues alive.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::Notify;
use warren_env::time::Instant;

/// How long a method that only serves its client may go on after the client has left. That lets it finish on an
/// available queue, with its usual side effects: an error closes the channel, and an auto-delete queue has had its
/// consumer.
const GRACE: Duration = Duration::from_secs(1);
/// The least time that a `basic.consume` gets, even after `GRACE` has passed. An available queue replies sooner.
const LATE_GRACE: Duration = Duration::from_millis(250);

/// Whether and when a connection's client left.
#[derive(Default)]
pub struct Departure {
    at: OnceLock<Instant>,
    announced: Notify,
}

impl Departure {
    /// The client has left. Only the first call counts.
    pub fn announce(&self) {
        self.at.get_or_init(Instant::now);
        self.announced.notify_waiters();
    }

    /// Whether the client has left.
    pub fn has_happened(&self) -> bool {
        self.at.get().is_some()
    }

    /// Whether the client has left and the grace period is over.
    pub fn is_overdue(&self) -> bool {
        self.at.get().is_some_and(|at| at.elapsed() >= GRACE)
    }

    /// Runs `work`, which makes no further step once the client has left.
    pub async fn unless_left<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.left() => None,
            done = work => Some(done),
        }
    }

    /// Runs `work` until the grace period is over. After that it is not begun.
    pub async fn unless_overdue<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if self.is_overdue() {
            return None;
        }
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.overdue() => None,
        }
    }

    /// Like [`unless_overdue`](Self::unless_overdue), but `work` always has a short turn. An auto-delete queue that was
    /// slow to be declared would otherwise never get the consumer whose end deletes it.
    pub async fn at_least_briefly<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let earliest = Instant::now() + LATE_GRACE;
        tokio::select! {
            biased;
            done = work => Some(done),
            () = async { tokio::time::sleep_until((self.left().await + GRACE).max(earliest)).await } => None,
        }
    }

    /// Completes once the client has left and the grace period is over.
    pub async fn overdue(&self) {
        tokio::time::sleep_until(self.left().await + GRACE).await;
    }

    async fn left(&self) -> Instant {
        loop {
            // The future is created before the check, so that an announcement in between is not missed.
            let announced = self.announced.notified();
            if let Some(at) = self.at.get() {
                return *at;
            }
            announced.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn work_ends_when_the_client_leaves_or_after_the_grace_period() {
        let departure = Departure::default();
        assert_eq!(departure.unless_left(ready(1)).await, Some(1));
        let (cut_off, ()) = tokio::join!(departure.unless_left(pending::<()>()), async { departure.announce() });
        assert_eq!(cut_off, None);
        assert_eq!(departure.unless_left(ready(1)).await, None);
        assert_eq!(departure.unless_overdue(pending::<()>()).await, None);
        assert_eq!(departure.unless_overdue(ready(1)).await, None);
        assert_eq!(departure.at_least_briefly(ready(1)).await, Some(1));
        assert_eq!(departure.at_least_briefly(pending::<()>()).await, None);
    }
}
