//! Waits for current metadata before a worker acts on a missing route or queue.
//!
//! This node's metadata may be behind or, on the legacy store, have diverged. A new binding or queue then looks like a
//! missing one.

use std::time::Duration;

use warren_cluster::metadata::{Authority, Metadata};
use warren_env::time::Instant;
use warren_proto::ids::GroupId;

/// How long one attempt waits. It is short because the worker does nothing else meanwhile.
const TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the metadata is at least as new as all that a worker has fetched. One round trip covers a whole page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fence {
    Needed,
    Passed,
    Failed { retry_at: Instant },
}

impl Fence {
    /// Requires a new wait, because the worker has fetched letters or targets that may depend on newer metadata.
    pub fn invalidate(&mut self) {
        if *self == Fence::Passed {
            *self = Fence::Needed;
        }
    }

    /// Whether the last wait failed and it is too early to try again.
    pub fn is_backing_off(&self) -> bool {
        matches!(self, Fence::Failed { retry_at } if Instant::now() < *retry_at)
    }

    /// Waits for the metadata if necessary, and returns whether it is current enough to route the messages of `source`.
    pub async fn pass(&mut self, metadata: &Metadata, source: GroupId) -> bool {
        if *self != Fence::Passed && !self.is_backing_off() {
            let is_current = metadata.has_majority()
                && metadata.fence(TIMEOUT).await.is_ok()
                && metadata.authority_over(source, None) == Authority::Decide;
            *self =
                if is_current { Fence::Passed } else { Fence::Failed { retry_at: Instant::now() + RETRY_INTERVAL } };
        }
        *self == Fence::Passed
    }
}
