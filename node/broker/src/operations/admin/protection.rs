//! The check before anybody deletes a queue or its messages.

use std::time::Duration;

use warren_cluster::metadata::Metadata;
use warren_error::{BrokerError, Precondition};
use warren_metastore::records::Queue;

const FENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails with `PreconditionFailed` if a policy protects the queue from deletion.
pub fn check_unprotected(metadata: &Metadata, queue: &Queue) -> Result<(), BrokerError> {
    let Some(policy) = metadata.protecting_policy(queue) else { return Ok(()) };
    Err(Precondition::Protected { queue: queue.name.to_string(), vhost: queue.vhost.to_string(), policy }.into())
}

/// Checks again right before a queue is deleted. If it has messages, this node first catches up with the policies.
pub(crate) async fn recheck_unprotected(metadata: &Metadata, queue: &Queue, messages: u64) -> Result<(), BrokerError> {
    if messages > 0 && metadata.has_majority() {
        // A failed fence is ignored: without a leader, the deletion itself fails and reports that.
        let _ = metadata.fence(FENCE_TIMEOUT).await;
    }
    check_unprotected(metadata, queue)
}
