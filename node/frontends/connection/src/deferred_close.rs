//! Lets a commit that has begun finish before a drain or an orderly stop closes its connection.
//!
//! A commit first publishes and then acknowledges. A close between the two steps would leave a worker's results in their
//! queue and give its job to another worker.

use tokio::time::Instant;
use warren_broker::CloseReason;

/// A close that waits for the connection's commits. The connection must begin no further commit meanwhile.
#[derive(Debug)]
pub struct DeferredClose {
    /// What to tell the client.
    pub reason: CloseReason,
    /// When to close the connection even if a commit is unfinished.
    pub deadline: Instant,
}

impl DeferredClose {
    /// Starts the grace period.
    pub fn new(reason: CloseReason) -> Box<Self> {
        Box::new(DeferredClose { reason, deadline: Instant::now() + CloseReason::COMMIT_GRACE })
    }

    /// Whether the connection has to close now.
    pub fn is_due(&self, is_committing: bool) -> bool {
        !is_committing || Instant::now() >= self.deadline
    }
}
