//! Lets a commit or a permission check finish before a drain or an orderly stop closes its connection.
//!
//! A commit first publishes and then acknowledges. A close between the two steps would leave a worker's results in their
//! queue and give its job to another worker. A publish that waits for an authorisation backend may come from a client
//! that has since closed in order, and that client will not send it again.

use tokio::time::Instant;
use warren_broker::CloseReason;

/// A close that waits for the connection's commits and checks. The connection must begin no further commit meanwhile.
#[derive(Debug)]
pub struct DeferredClose {
    /// What to tell the client.
    pub reason: CloseReason,
    commit_deadline: Instant,
    check_deadline: Instant,
}

impl DeferredClose {
    /// Starts the grace periods.
    pub fn new(reason: CloseReason) -> Box<Self> {
        let now = Instant::now();
        let check_deadline = now + reason.check_grace();
        Box::new(DeferredClose { reason, commit_deadline: now + CloseReason::COMMIT_GRACE, check_deadline })
    }

    /// Whether the connection has to close now.
    pub fn is_due(&self, is_committing: bool, awaits_backend: bool) -> bool {
        let now = Instant::now();
        let may_wait = (is_committing && now < self.commit_deadline) || (awaits_backend && now < self.check_deadline);
        !may_wait
    }

    /// When the next grace period ends.
    pub fn next_deadline(&self) -> Instant {
        if Instant::now() < self.commit_deadline { self.commit_deadline } else { self.check_deadline }
    }
}
