//! A node's time-limited right to run the jobs that are placed on it.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Longer than an election, so that one restarts no worker.
pub const LEASE: Duration = Duration::from_secs(5);

/// Once expired, it stays so: its jobs may have run elsewhere since.
pub struct Lease(Mutex<Instant>);

impl Lease {
    /// A lease that counts from when it was `asked` for.
    pub fn new(asked: Instant) -> Self {
        Lease(Mutex::new(asked + LEASE))
    }

    pub fn is_valid(&self) -> bool {
        let deadline = self.0.lock();
        Instant::now() < *deadline
    }

    pub fn renew(&self, asked: Instant) {
        let mut deadline = self.0.lock();
        if Instant::now() < *deadline {
            *deadline = asked + LEASE;
        }
    }

    /// Reads the clock at each poll: after a pause of the process, a socket can wake a task before its timer does.
    #[warren_env::boxed]
    pub async fn expired(&self) {
        let deadline = || *self.0.lock();
        let mut timer = pin!(sleep_until(deadline()));
        poll_fn(|cx| {
            while self.is_valid() {
                ready!(timer.as_mut().poll(cx));
                timer.as_mut().reset(deadline());
            }
            Poll::Ready(())
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_renewed_only_before_it_expires() {
        let lease = Lease::new(Instant::now());
        let mut expired = pin!(lease.expired());
        for _ in 0..4 {
            assert!(tokio::time::timeout(LEASE / 2, &mut expired).await.is_err());
            lease.renew(Instant::now());
        }
        expired.await;
        lease.renew(Instant::now());
        assert!(!lease.is_valid());
    }
}
