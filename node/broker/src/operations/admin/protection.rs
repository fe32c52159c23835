//! The check before anybody deletes a queue or its messages.

use warren_cluster::metadata::Metadata;
use warren_metastore::records::Queue;
use warren_queue_host::error::{BrokerError, Precondition};

/// Fails with `PreconditionFailed` if a policy protects the queue from deletion.
pub fn check_unprotected(metadata: &Metadata, queue: &Queue) -> Result<(), BrokerError> {
    let Some(policy) = metadata.protecting_policy(queue) else { return Ok(()) };
    Err(Precondition::Protected { queue: queue.name.to_string(), vhost: queue.vhost.to_string(), policy }.into())
}
