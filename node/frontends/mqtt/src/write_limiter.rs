//! Spreads out metadata writes that all sessions may need at once, as after a network outage.
//!
//! A write's timeout starts only once the session has a permit, so no write fails because many sessions are waiting.
//! Other clients' writes do not wait behind those sessions.

use tokio::sync::{Semaphore, SemaphorePermit};
use warren_broker::Broker;

/// Sessions that write at a time.
const CONCURRENCY: usize = 96;

pub struct WriteLimiter(Semaphore);

impl Default for WriteLimiter {
    fn default() -> Self {
        WriteLimiter(Semaphore::new(CONCURRENCY))
    }
}

impl WriteLimiter {
    /// Waits for a permit to write. Without a majority, it releases the permit at once and returns `None`, or the
    /// waiting writes would time out one after another.
    pub async fn take(&self, broker: &Broker) -> Option<SemaphorePermit<'_>> {
        self.0.acquire().await.ok().filter(|_| broker.metadata().has_majority())
    }

    /// Whether sessions may be waiting.
    pub fn is_busy(&self) -> bool {
        self.0.available_permits() == 0
    }
}
