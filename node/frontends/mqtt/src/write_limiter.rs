//! Spreads out metadata writes that all sessions may need at once, as after a network outage.
//!
//! A write's timeout begins with its turn, so none fails for the length of the queue, and other clients' writes pass
//! it.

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
    /// Waits for a turn. Without a majority it passes on at once, or the writes would time out one after another.
    pub async fn take(&self, broker: &Broker) -> Option<SemaphorePermit<'_>> {
        self.0.acquire().await.ok().filter(|_| broker.metadata().has_majority())
    }

    /// Whether sessions may be waiting.
    pub fn is_busy(&self) -> bool {
        self.0.available_permits() == 0
    }
}
